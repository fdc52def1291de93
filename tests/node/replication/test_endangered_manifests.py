"""A holder on a release up to 0.5.0 keeps only the highest version of its owner's manifest."""

from unittest.mock import AsyncMock

import pytest

from meshpacs.mesh.fetching.competing_manifests import read_stored
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.core.context import NodeContext
from meshpacs.node.repair.own_studies import UnlistedImages
from meshpacs.node.replication import endangered_manifests
from meshpacs.node.replication.forgotten_instances import ForgottenInstances
from tests.node.backup.backed_up_nodes import uid
from tests.node.replication.test_forgotten_instances import COPIES, count, diverged, grow
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive


@pytest.fixture(autouse=True)
def _older_release(monkeypatch):
    rows = ManifestStore._rows

    def only_newest(*arguments):
        return {origin: (n, read_stored(row)[0]) for origin, (n, row) in rows(*arguments).items()}

    monkeypatch.setattr(ManifestStore, "_rows", only_newest)
    monkeypatch.setattr(NodeContext, "knows_competing_manifests", lambda *_: False)


async def test_a_holders_fetch_loses_no_instance_even_after_the_owners_restart(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await diverged(mesh, forgotten=1, new=2)
        await north.stop()
        await north.start()
        await until(south.context.connections.neighbours)
        await south.fetch(uid(1))
        found = await north.service.own_studies.lacking()
        assert (found.studies, found.unlisted) == ((uid(1),), ())
        assert (await north.fetch(uid(1))).instances == 4


async def test_a_copy_loses_no_instance(tmp_path, monkeypatch):
    monkeypatch.setattr(ForgottenInstances, "_ask", AsyncMock())  # the copy is faster
    async with local_mesh(tmp_path, simulated=True) as mesh:
        both = await diverged(mesh, forgotten=1, new=2, **COPIES)
        await until(lambda: [*map(count, both)] == [4, 4], limit_s=300)


async def test_unlisted_instances_are_reported_until_the_owner_has_imported_them(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await diverged(mesh, forgotten=1, new=2)
        north.service.member_sources.before_manifests = None  # as if a third clinic answered
        await south.fetch(uid(1))
        found = await north.service.own_studies.lacking()
        assert found.unlisted == (UnlistedImages(uid(1), "South"),)
        for each in (south, north):
            await each.stop()
        await north.start()
        assert not (await north.service.own_studies.lacking()).complete
        (problem,) = north.service.own_studies.problems()
        assert "cannot fetch from South" in problem.what
        await south.start()
        await until(north.context.connections.neighbours)
        await grow(north, tmp_path, 10)
        assert not (await north.service.own_studies.lacking()).unlisted
        assert not [*north.service.own_studies.problems()]


async def test_an_owner_that_was_never_restored_does_not_ask(tmp_path, monkeypatch):
    monkeypatch.setattr(endangered_manifests, "relist_forgotten", ask := AsyncMock())
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder()
        south = await mesh.member("South", north)
        for number in (1, 2):
            await grow(north, tmp_path, number)
        assert (await south.fetch(uid(1))).instances == 2
        ask.assert_not_called()
