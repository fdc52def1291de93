"""The page's search lists all confirmed studies of a patient, and mixes nobody into her rows."""

import json
import re

import pytest

from meshpacs.common.structs import replace
from meshpacs.node.local_ids import person_search
from tests.node.local_ids.test_local_patients import two_clinics
from tests.node.readers.practices import receive
from tests.web.page.sample_patients import ANNA, BELA, browser, file

pytestmark = pytest.mark.expensive

MAIDEN = ANNA | {"PatientName": "Dorn^Anna"}
HERS = {"1.1", "1.2"}


class Page:
    def __init__(self, nord, user):
        self.nord, self.user = nord, user
        self.state = ""

    async def search(self, text, *, strangers=False, **filters):
        address = (await self.user.post("/studies", {"text": text, **filters})).headers["location"]
        if strangers:
            switch = address.replace("/studies", "/studies/strangers")
            address = (await self.user.post(switch)).headers["location"]
        events = await self.user.get(address.replace("/studies", "/studies/found"))
        last = json.loads(events.body.splitlines()[-1])
        self.state = last["state"]
        return set(re.findall(r'id="open-([\d.]+)"', last["rows"]))


@pytest.fixture
async def page(tmp_path):
    """Anna is 4711 at Nord, and W77 at Sued. Others have these numbers, too."""
    async with two_clinics(tmp_path) as (nord, sued):
        await receive(
            nord,
            file("1.1", "4711", ANNA, accession="A7"),
            file("1.3", "9", BELA, accession="4711"),
            file("1.4", "9", BELA, accession="W77"),
        )
        await receive(sued, file("1.2", "W77", MAIDEN), file("1.5", "4711", BELA))
        await nord.service.match_decisions.decide("1.1", "1.2", "dora", same=True)
        yield Page(nord, await browser(nord.service, tmp_path))


async def test_each_name_and_id_lists_her_confirmed_studies_until_that_is_undone(page):
    name = ANNA["PatientName"]
    for text in (name, "dorn", "4711", "W77", "w77", "Dorn W77"):
        assert await page.search(text) == HERS, text
    assert await page.search("A7") == {"1.1"}
    assert await page.search("dorn", description="no such words") == set()
    assert await page.search("dorn", since="2099-01-01") == set()
    await page.nord.service.match_decisions.decide("1.1", "1.2", "dora", same=None)
    assert (await page.search(name), await page.search("dorn")) == ({"1.1"}, {"1.2"})


async def test_others_with_her_number_are_counted_and_listed_apart(page):
    for text, others in (("4711", {"1.3", "1.5"}), ("W77", {"1.4"})):
        assert await page.search(text) == HERS
        assert "equal accession number" in page.state
        assert await page.search(text, strangers=True) == others
    assert await page.search(f"{BELA['PatientName']} 4711") == {"1.3", "1.5"}


async def test_a_text_that_fits_many_patients_gets_no_further_studies(page, monkeypatch):
    monkeypatch.setattr(person_search, "MAX_PATIENTS", 0)
    assert await page.search("dorn") == {"1.2"}


async def test_no_other_clinic_is_asked_by_the_ids_of_a_restricted_patient(page):
    await page.nord.service.restrictions.restrict("4711")
    assert await page.search(ANNA["PatientName"]) == {"1.1"}
    assert await page.search("dorn") == HERS


async def test_her_name_and_id_list_a_confirmed_study_without_an_id(page):
    await receive(page.nord, file("1.6", "", MAIDEN), file("1.7", "", MAIDEN))
    await page.nord.service.match_decisions.decide("1.1", "1.6", "dora", same=True)
    for text in ("4711", ANNA["PatientName"]):
        assert await page.search(text) == HERS | {"1.6"}, text


async def test_a_merged_id_lists_the_survivors_confirmed_studies(page):
    anna = (await page.nord.service.patients.person_of("1.1")).patient
    await page.nord.service.match_decisions.keep_decision(
        replace(anna, number="12"), anna, "dora", same=True, is_merge=True
    )
    assert await page.search("12") == HERS
