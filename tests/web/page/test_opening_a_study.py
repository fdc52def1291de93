"""The list from the index says what a search of all clinics says, with less work."""

import pytest
import trio

from meshpacs.dataset.attributes import SOP_INSTANCE_UID, STUDY_INSTANCE_UID, Level
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.search.finder import Finder
from meshpacs.query.query import Query
from meshpacs.web.page.viewer import early_listing
from meshpacs.web.page.viewer.images import RETURNED
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.page.sample_patients import browser
from tests.web.sharing.clinic import STUDY, file_of

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def image(number, name="Berg^Anna", patient="7"):
    values = {"SOPInstanceUID": f"1.9.{number}", "PatientName": name, "PatientID": patient}
    return {str(number): file_of("CT_small.dcm", InstanceNumber=number, **values)}


@pytest.fixture
async def clinics(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("South", north)
        await north.take_in(tmp_path / "files", image(1) | image(2))
        yield north, south


@pytest.fixture
def searches(monkeypatch):
    """The queries at image level."""
    queries, find_pages = [], Finder.find_pages

    def noting(self, query, *more, **options):
        queries.extend([query] * (query.level is Level.IMAGE))
        return find_pages(self, query, *more, **options)

    monkeypatch.setattr(Finder, "find_pages", noting)
    return queries


async def shown(person):
    """For each list that the page gets, the patients' names by Instance Number."""
    events = (await person.get(f"/images/{STUDY}/contents")).lines
    *lists, end = (event for event in events if event["event"] != "owners")
    assert end == {"event": "end", "missing": []}
    return [
        {
            each["number"]: contents["people"][each["person"]]["names"][0]
            for series in contents["series"]
            for each in series["instances"]
        }
        for contents in lists
    ]


ANNA = {1: "Berg, Anna", 2: "Berg, Anna"}


async def test_images_are_searched_for_only_if_a_holder_has_others(clinics, searches, tmp_path):
    north, south = clinics
    await south.fetch(STUDY)
    person = await browser(north.service, tmp_path / "n")
    assert (await shown(person), searches) == ([ANNA], [])
    await south.take_in(tmp_path / "south", image(3))
    await north.take_in(tmp_path / "north", image(4))  # both have three
    here, *_, everywhere = await shown(person)
    assert ({*here}, {*everywhere}) == ({1, 2, 4}, {1, 2, 3, 4})


@pytest.mark.parametrize("change", ["corrected", "restricted", "partly erased", "two patients"])
async def test_the_list_has_what_a_search_finds(clinics, searches, tmp_path, change):
    north, _ = clinics
    node, expected = north.service, ANNA
    if change == "corrected":
        values = typed_values("Meier, Eva", "8", None, None)
        await node.patient_corrections.correct(STUDY, "", values, confirmed=True)
        expected = dict.fromkeys(ANNA, "Meier, Eva")
    elif change == "restricted":
        await node.restrictions.restrict("7")
    elif change == "partly erased":
        await node.erasures.erase(STUDY, "other", instances=("1.9.1",), confirmed=True)
        expected = {2: "Berg, Anna"}
    else:
        await north.take_in(tmp_path / "more", image(3, "Meier^Eva", "8"))
        expected = ANNA | {3: "Meier, Eva"}
    searches.clear()
    assert (await shown(await browser(node, tmp_path / "n")), searches) == ([expected], [])
    listed = await node.retrievals.list_instances(STUDY, RETURNED)
    found = await north.find(Query(Level.IMAGE, ((STUDY_INSTANCE_UID, (STUDY,)),), RETURNED))
    assert sorted(listed.matches, key=lambda m: m.record[SOP_INSTANCE_UID]) == [*found.matches]


async def test_a_list_is_not_confirmed_after_another_image_has_arrived(clinics, tmp_path):
    north, _ = clinics
    listed = await north.service.retrievals.list_instances(STUDY, RETURNED)
    await north.take_in(tmp_path / "more", image(3))
    assert await north.service.finder.confirm_listed(STUDY, RETURNED, listed, None) is None


async def press(person):
    headers = {"sec-fetch-site": "same-origin"}
    assert (await person._ask("POST", f"/images/{STUDY}/prepare", b"", headers)).status == 204


async def test_a_list_from_the_press_gets_the_images_that_have_arrived_since(
    clinics, tmp_path, monkeypatch
):
    north, _ = clinics
    person, listed = await browser(north.service, tmp_path), trio.Event()
    list_here = Finder.list_here

    async def noting(*arguments):
        try:
            return await list_here(*arguments)
        finally:
            listed.set()

    monkeypatch.setattr(Finder, "list_here", noting)
    monkeypatch.setattr(early_listing, "KEPT_S", 60)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(press, person)
        await listed.wait()
        await north.take_in(tmp_path / "more", image(3))
        await person.get(f"/images/{STUDY}")
        assert await shown(person) == [ANNA, ANNA | {3: "Berg, Anna"}]


async def test_a_press_lists_a_study_and_only_its_page_fetches_it(
    clinics, searches, tmp_path, monkeypatch
):
    _, south = clinics
    person, fetcher = await browser(south.service, tmp_path), south.service.retrievals._fetcher
    monkeypatch.setattr(early_listing, "KEPT_S", 0)
    await press(person)
    (fetch,) = fetcher._prepared.values()
    assert (len(searches), fetch.selected.is_set()) == (1, False)
    monkeypatch.setattr(early_listing, "KEPT_S", 60)
    monkeypatch.setattr("meshpacs.web.page.viewer.images.FIRST_ANSWERS_US", None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(press, person)
        await until(lambda: len(searches) == 2)
        await person.get(f"/images/{STUDY}")
        await fetch.selected.wait()
        assert (await shown(person), len(searches)) == ([ANNA], 2)


async def test_the_first_images_metadata_comes_with_it_and_not_from_another_query(
    clinics, tmp_path
):
    _, south = clinics
    person = await browser(south.service, tmp_path)
    await person.get(f"/images/{STUDY}")
    first = (await person.get(f"/images/{STUDY}/contents")).lines[0]["first"]
    series, instances = (frozenset({uid}) for uid in first)
    found = await south.service.retrievals.find_metadata(STUDY, series=series, instances=instances)
    assert (len([*found.documents()]), found.report) == (1, None)
