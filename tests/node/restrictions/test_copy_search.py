"""A restriction finds this clinic's version of a deleted study that has a second owner."""

import pytest

from tests.node.replication.copy_counts import COPYING
from tests.node.restrictions.test_covered_studies import FIRST, held, receive
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.test_old_home_import import correct
from tests.waiting import until

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize("number", ["S7", "S8"], ids=["as received", "corrected"])
async def test_a_deleted_version_is_restricted_although_holders_show_another(tmp_path, number):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD", **COPYING)
        sued = await mesh.member("Sued", nord, issuer="SUED", **COPYING | {"copies_space_gib": 0})
        west = await mesh.member("West", nord, issuer="WEST", **COPYING)
        for owner in (nord, sued):
            await owner.service.change_settings({"copies.members": ("West",)})
        await receive(nord)
        await until(lambda: held(west))
        await receive(sued, FIRST, "S7")
        await until(lambda: west.context.archive.versions.inactive([f"{FIRST}.1.1"]))
        # Without West's lease, Sued would fetch the deleted study again as a last copy.
        leases = "SELECT 1 FROM copies WHERE holder = ?", (west.service.node,)
        await until(lambda: sued.service.copies.store._con.execute(*leases).fetchone())
        if number != "S7":
            await correct(sued, FIRST, number)
        await sued.service.deletion.delete(FIRST, confirmed=True, even_if_last=True)
        assert not (await sued.service.restrictions.restrict("S9")).studies
        assert not held(sued)
        view = await sued.service.restrictions.restrict(number)
        assert (view.studies, view.other_owners) == (1, ("Nord",))
