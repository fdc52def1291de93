"""Marks and reopenings hold at other clinics after their owner's clean stop."""

import pytest

from meshpacs.features.reports import stated_needs
from meshpacs.features.reports.needs import NeedMark
from meshpacs.features.reports.stated_needs import needs_to_state
from meshpacs.node.replication.statements import statement_of
from meshpacs.query.reported_images import Reopening
from tests.dicom.scp.dates import today
from tests.features.reports.test_report_needs import imported, mark, old
from tests.features.reports.test_report_states import listed, send, two
from tests.node.replication.test_absences import stop_cleanly, three_clinics
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.page.sample_patients import browser

__all__ = ["two"]


@pytest.mark.journey
async def test_a_clean_stop_changes_no_status_at_another_clinic(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, east, south = await three_clinics(mesh)
        await send(south, *(old(f"1.{n}", StudyDate=today()) for n in range(1, 6)))
        await imported(south, tmp_path / "a", old("1.6"), old("1.7"))
        for uid in ("1.3", "1.4", "1.5"):
            await south.service.reports.sign(uid, "Normal", signer="Eva")
        south.context.archive.reopen(("1.4", "", ""), Reopening.ORDER)
        await send(south, old("1.5", 2, StudyDate=today()))
        await mark(south, NeedMark.NOT_NEEDED, "1.2")
        await mark(south, NeedMark.NEEDED, "1.7")
        person = await browser(north.service, tmp_path / "web")
        before = await listed(person)
        unread = dict.fromkeys(("1.1", "1.4", "1.7"), "unread")
        assert before == unread | {"1.3": "reported", "1.5": "incomplete"}
        owner = south.context.node
        await stop_cleanly(south, north, east)
        assert await listed(person) == before
        assert await listed(person, "reported") == {"1.3": "reported"}
        assert "1.2" not in await listed(person, "unread")
        await south.start()
        await until(lambda: statement_of(north.context, owner).needs is None)


async def test_a_full_statement_keeps_the_studies_that_wait(two, monkeypatch):
    nord = two[0]
    monkeypatch.setattr(stated_needs, "MAX_STATED_NEEDS", 1)
    await send(nord, old("1.2", StudyDate=today()))
    await mark(nord, NeedMark.NEEDED, "1.1")
    await mark(nord, NeedMark.NOT_NEEDED, "1.2")
    assert [need for _, need in await needs_to_state(nord.service)] == [1]


async def test_no_erased_or_restricted_study_is_stated(two):
    nord = two[0]
    await send(nord, old("1.2", PatientID="8", PatientName="Fremd^Otto"))
    await mark(nord, NeedMark.NEEDED, "1.1", "1.2")
    await nord.service.erasures.erase("1.1", "faulty", confirmed=True)
    assert len(await needs_to_state(nord.service)) == 1
    await nord.service.restrictions.restrict("8")
    assert await needs_to_state(nord.service) == ()


@pytest.mark.parametrize("limit", [{"readers_browse": ()}, {"readers_blocked": ("Sued",)}])
async def test_an_owner_that_limits_its_readers_states_no_needs(tmp_path, limit):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**limit)
        await send(nord, old("1.1"))
        assert await mark(nord, NeedMark.NEEDED, "1.1") == 1
        assert await needs_to_state(nord.service) == ()
