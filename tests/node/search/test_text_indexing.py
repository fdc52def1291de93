"""Text queries over the mesh, and the task that fills the index."""

import pytest

from meshpacs.archive.text import index
from meshpacs.dataset.attributes import Level
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.search.routes import ROUTES
from meshpacs.node.search.text_indexing import TextIndexing
from meshpacs.query.query import Query, Status
from meshpacs.web.admin_json import query_json
from tests.archive.text.test_index import file_of, index_bytes
from tests.node.whole_nodes import local_mesh, uids
from tests.waiting import until

pytestmark = pytest.mark.expensive

FILES = {
    "1": file_of("1.1.1", StudyDescription="Schädel", private="GE_Zebra", PatientName="Xylophon"),
    "2": file_of("2.1.1", Modality="CT"),
    "3": file_of("2.2.1", Modality="SR", report="Pneumothorax of the left lung. 右気胸"),
}


def text(typed, **more):
    return Query(Level.STUDY, text=typed, **more)


@pytest.fixture
async def clinics(tmp_path):
    """Three clinics, of which the last has all studies."""
    async with local_mesh(tmp_path) as mesh:
        a = await mesh.founder("A")
        b, c = await mesh.member("B", a), await mesh.member("C", a)
        await c.take_in(tmp_path / "in", FILES)
        yield a, b, c


async def test_any_value_is_found_at_another_clinic_with_one_row_for_all_holders(clinics):
    a, b, _ = clinics
    wanted = {"00091001:GE*": 1, "schadel": 1, '"left lung" Modality:CT': 2, "気胸": 2}
    for typed, number in wanted.items():
        found = await a.find(text(typed))
        assert (uids(found), found.complete) == ([f"2.25.{number}"], True)
    await b.fetch("2.25.1")
    (match,) = query_json(await a.find(text("schadel")))["matches"]
    assert len(match["holders"]) == 2
    assert match["snippet"] == {
        "attribute": "StudyDescription", "before": "", "match": "Schädel", "after": "",
    }  # fmt: skip
    async with a.service.finder.find_pages(text("Modality:CT OR zebra", limit=1), None) as pages:
        listed = [each async for page in _all(pages) for each in page.matches]
    assert sorted(each.snippet.match for each in listed) == ["CT", "Zebra"]


async def _all(pages):
    while (page := await pages.next()) is not None:
        yield page


async def test_restricted_corrected_and_erased_values_are_not_found(clinics):
    a, b, c = clinics
    await b.fetch("2.25.2")
    assert uids(await a.find(text("xylophon OR pneumothorax"))) == ["2.25.1", "2.25.2"]
    new = typed_values("Aal, Otto", None, None, None)
    await c.service.patient_corrections.correct("2.25.1", "", new, confirmed=True)
    assert (uids(await a.find(text("xylophon"))), uids(await a.find(text("aal")))) == (
        [],
        ["2.25.1"],
    )
    await c.service.restrictions.restrict("P1")
    assert (uids(await a.find(text("aal"))), uids(await c.find(text("aal")))) == ([], ["2.25.1"])
    assert (await c.service.erasures.erase("2.25.2", "request", confirmed=True)).erased
    await until(lambda: b.context.archive.absent_studies(["2.25.2"]))
    for clinic in (b, c):
        assert uids(await clinic.find(text("pneumothorax"))) == []
        await TextIndexing(clinic.context).look()
        assert b"neumothorax" not in index_bytes(clinic.context.archive)


async def test_an_index_that_is_incomplete_or_off_gives_no_complete_answer(clinics, monkeypatch):
    a, _, c = clinics
    monkeypatch.setattr(index, "AT_ONCE_INSTANCES", 0)
    await c.service.restrictions.restrict("P1")
    found = await a.find(text("lung"))
    assert (uids(found), found.complete) == ([], False)
    assert sorted(each.unindexed for each in found.report.members) == [0, 0, 1]  # not P1's
    assert not (await c.find(text("lung"), local_only=True)).complete
    assert (await c.service.status.report()).archive.text_index.pending == 2
    await TextIndexing(c.context).look()
    assert c.context.archive.text.is_current
    found = await a.find(text("lung"))
    assert (uids(found), found.complete) == (["2.25.2"], True)
    (reindex,) = ROUTES
    assert await reindex.handler(c.service.context) == {"pending": 2}
    assert not (await a.find(text("lung"))).complete

    await c.stop()
    c.flags["search_text"] = False
    await c.start()
    await TextIndexing(c.context).worker._step()
    assert not index_bytes(c.context.archive)
    found = await c.find(text("lung"))
    statuses = {each.node: each.status for each in found.report.members}
    assert (statuses[c.context.node], found.complete) == (Status.TEXT_OFF, False)
