"""DICOMweb below `/collections/NAME` serves that collection, and nothing else."""

import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.features.research.reviews.reviews import Subject
from meshpacs.node.outgoing.gate import CollectionReader
from meshpacs.web.users import UserRole
from tests.features.research.collections.lab import ct, research, store
from tests.features.research.datasets.laboratory import released, segmentation, stow
from tests.waiting import until
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive

ROOT, ORIGINAL = "/collections/lungs", "1.2.826.0.1.1"


async def user(node, folder, role=UserRole.STAFF):
    browser = Browser(node.service, folder / f"{node.name}-{role}", role)
    await browser.sign_in()
    return browser


def uids(reply, tag="0020000D"):
    return sorted(each[tag]["Value"][0] for each in reply.json)


async def test_a_reader_searches_and_retrieves_until_a_study_is_withdrawn(tmp_path):
    async with research(tmp_path, released=True) as found:
        browser, (study, series) = await user(found.lab, tmp_path), released(found, 1)
        listed = await browser.get(f"{ROOT}/studies")
        assert uids(listed) == sorted(found.at(found.lab).offered)
        assert f"{ROOT}/studies/{study}".encode() in listed.body
        assert (b"Hidden" in listed.body, b"North" in listed.body) == (False, False)
        of_series = f"{ROOT}/studies/{study}/series/{series}"
        first, _ = uids(await browser.get(f"{of_series}/metadata"), "00080018")
        paths = [
            f"{ROOT}/studies/{study}", f"{of_series}/metadata", f"{of_series}/thumbnail",
            *(f"{of_series}/instances/{first}{end}" for end in ("", "/frames/1", "/rendered")),
            f"{ROOT}/wado?requestType=WADO&studyUID={study}&seriesUID={series}&objectUID={first}",
        ]  # fmt: skip
        assert {(await browser.get(path)).status for path in paths} == {200}
        assert (await browser.get(f"{of_series}/instances/1.2")).status == 404
        assert "/workitems" not in (await browser.get(f"{ROOT}/openapi.json")).json["paths"]
        assert (await browser.get(f"{ROOT}/workitems")).status == 404

        await found.north.service.collections.opt_out(PatientId("ID77A", "NORTH"))
        await found.settled(found.north)
        assert {(await browser.get(path)).status for path in paths} == {404}
        assert study not in uids(await browser.get(f"{ROOT}/series"))
        browser.cookies.clear()
        assert (await browser.get(f"{ROOT}/studies")).status == 401


async def test_a_thumbnail_shows_the_middle_of_a_series(tmp_path):
    async with research(tmp_path) as found:
        await store(found.north, *(ct(1, "A", image=number) for number in range(3, 22)))
        await found.ask()
        await found.release(found.north)
        middle = found.at(found.north).pseudonyms.uid(f"{ORIGINAL}.1.11")
        studies = found.lab.service.datasets.open("lungs")
        assert await studies.middle_of(released(found, 1)[1]) == middle


async def test_at_a_source_only_administrators_read_it_and_the_archives_stay_apart(tmp_path):
    async with research(tmp_path, released=True) as found:
        study, series = released(found, 1)
        staff = await user(found.north, tmp_path)
        admin = await user(found.north, tmp_path, UserRole.ADMINISTRATOR)
        assert (await staff.get(f"{ROOT}/studies")).status == 404
        assert (await staff.get(f"{ROOT}/images/{study}/contents")).status == 400
        assert uids(await admin.get(f"{ROOT}/studies")) == sorted([study, released(found, 2)[0]])
        assert (await admin.get(f"{ROOT}/studies/{ORIGINAL}/metadata")).status == 404
        assert (await admin.get(f"{ROOT}/studies/{ORIGINAL}/series")).json == []
        assert (await admin.get(f"/dicomweb/studies/{study}/metadata")).status == 404
        assert (await stow(admin, segmentation(study, series))).status == 403


async def test_a_reader_adds_new_series_to_offered_studies_and_nothing_else(tmp_path):
    async with research(tmp_path, released=True) as found:
        browser, (study, series) = await user(found.lab, tmp_path), released(found, 1)
        collection, good = found.at(found.lab), segmentation(study, series)
        taken = collection.archive.study_entries(study)[0].sop_uid
        viewer = await user(found.lab, tmp_path, UserRole.VIEWER)
        assert (await stow(viewer, good)).status == 403
        assert [(await stow(browser, good)).status for _ in range(2)] == [200, 200]
        for refused in (
            ct(1, "A"),
            segmentation(study, series, SeriesInstanceUID=series, SOPInstanceUID="1.7"),
            segmentation(study, series, SOPInstanceUID=taken),
            segmentation(study, series, PatientName="Other"),
            segmentation(study, series, SOPInstanceUID="1.8", PatientID="ID77A"),
        ):
            assert (await stow(browser, refused)).status == 409
        assert len((await browser.get(f"{ROOT}/studies/{study}/series")).json) == 2
        assert len((await browser.get(f"{ROOT}/studies")).json) == 3
        assert collection.fetched_root(study) == collection.offered[study][1].root
        assert found.lab.context.archive.study_uids() == ()


async def test_a_community_serves_once_accepted_and_fetches_what_is_opened(tmp_path):
    async with research(tmp_path) as found:
        north, south = found.north.service, found.south.service
        own = await north.collections.create("chest", ["South"], community=True)
        browser = await user(found.south, tmp_path, UserRole.ADMINISTRATOR)
        assert (await browser.get("/collections/chest/studies")).status == 404
        other = found.at(found.south, "chest")
        await south.collections.act(other, "accept")
        cohorts = north.collections.sources.cohorts
        subjects = [Subject(ORIGINAL, cohorts.identity(cohorts.eligible([ORIGINAL])[ORIGINAL]))]
        key = await north.collections.sources.key(own)
        await north.reviews.prepare("case", key, subjects, CollectionReader())
        await north.collections.sources.release(own, "case", subjects)
        await until(lambda: other.offered)
        (study,) = other.offered
        assert (await browser.get("/collections/chest/studies")).json == []
        contents = await browser.get(f"/collections/chest/images/{study}/contents")
        assert len(contents.lines[0]["series"][0]["instances"]) == 2
        assert uids(await browser.get("/collections/chest/studies")) == [study]
        assert (await stow(browser, segmentation(study, "1.2"), "/collections/chest")).status == 403
