"""The decisions of release 0.3.0 move into the table, whole and once."""

import pytest

from meshpacs.common.errors import Damaged
from meshpacs.common.patient_id import PatientId
from meshpacs.node.outgoing.gate import CollectionReader
from meshpacs.node.restrictions.table import Objection
from tests.node.restrictions.test_covered_studies import receive, withheld
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.backed_up_nodes import save
from tests.operation.backup.test_old_home_import import imported
from tests.upgrades.old_homes import write_former_files

pytestmark = pytest.mark.expensive


@pytest.fixture
async def old(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        for number in "1234":
            await receive(node, f"1.{number}", number)
        await node.stop()
        node.home.decisions.unlink()
        write_former_files(node.home)
        node.mesh = mesh
        yield node


async def test_all_decisions_move_also_if_a_crash_repeats_it(old, tmp_path):
    await save(old, tmp_path / "backup")
    await old.start()
    await old.stop()
    write_former_files(old.home)
    service = await old.start()
    assert await withheld(old) == {"1.1", "1.3", "1.9"}
    assert service.restrictions.entries() == (Objection(PatientId("1", ""), "eva", 5),)
    assert service.restrictions._now.lifted == {PatientId("4", "")}
    assert service.recipients._unreleased.untold() == ["1.4"]
    assert list(service.opt_outs.studies()) == ["1.2"]
    assert (await save(old, tmp_path / "backup")).kept == ()
    await service.restrictions.lift("1")
    await service.opt_outs.end(PatientId("2", ""))
    await service.migration.release()
    await old.stop()
    await old.start()
    assert set(await old.service.gate.withheld(CollectionReader())) == {"1.9"}


async def test_damaged_opt_outs_stop_research_until_they_are_repaired(old):
    good = old.home.opt_outs_file.read_bytes()
    old.home.opt_outs_file.write_bytes(good[:20])
    await old.start()
    assert "1.2" not in await withheld(old)
    with pytest.raises(Damaged):
        await old.service.gate.withheld(CollectionReader())
    old.home.opt_outs_file.write_bytes(good)
    await old.stop()
    await old.start()
    assert "1.2" in await old.service.gate.withheld(CollectionReader())


async def test_a_damaged_list_of_unreleased_studies_stops_each_start(old):
    old.home.unreleased.write_bytes(b"no database" * 100)
    for _ in range(2):
        with pytest.raises(Damaged, match="migrated studies"):
            await old.start()


async def test_an_import_reads_the_former_files(old):
    new = await old.mesh.founder("New")
    summary = await imported(new, old.home.folder)
    assert (summary.restricted, summary.opted_out) == (1, 1)
    assert set(await new.service.gate.withheld(CollectionReader())) == {"1.1", "1.2", "1.3"}
