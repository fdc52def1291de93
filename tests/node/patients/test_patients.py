"""Two people are never shown as one, and one person's studies are found at all clinics."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from meshpacs.common.cache import unchanging
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.limits import MAX_IDS_OF_PERSON
from meshpacs.common.patient_id import PatientId, parse_patient_id
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.node.patients.match_decisions import MatchDecisions
from meshpacs.node.patients.patient_links import NewDecision, PatientLinks
from meshpacs.node.patients.patients import KNOWN_S, Patients
from meshpacs.node.patients.person import Person, patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.mixed_studies import patient_of
from meshpacs.query.query import Query
from tests.dataset.small_files import instance, tag_of
from tests.node.sample_views import NORD, SUED
from tests.node.whole_nodes import local_mesh

STUDY_UID = tag_of("StudyInstanceUID")
ANNA = {"PatientName": "Muster^Anna", "PatientBirthDate": "19700101"}
BELA = {"PatientName": "Beispiel^Bela", "PatientBirthDate": "19550505"}


def study(uid, number="4711", issuer="", holders=(NORD,), **texts):
    texts = {"PatientID": number, "IssuerOfPatientID": issuer, "StudyInstanceUID": uid} | texts
    return Match({tag_of(name): (text,) for name, text in texts.items()}, holders)


def patients(folder, *studies, issuer="NORD"):
    """The patients of a node that finds these studies, whatever it is asked for."""

    async def search(_query, *, local_only=False, names_patient=False):
        del local_only
        return QueryResult(studies, None, truncated=False, unresolved=0)

    return Patients(
        PatientLinks(folder / "patients.json"),
        search,
        lambda: issuer,
        unchanging,
        audit=Mock(),
        not_asked_about=AsyncMock(return_value=None),
        known_studies=AsyncMock(return_value=studies),
    )


async def uids_with(found, match):
    result = await found.studies(found.person(match))
    return [each.record[STUDY_UID][0] for each in result.matches]


async def test_one_number_of_two_issuers_is_two_people(tmp_path):
    first = study("1.1", issuer="NORD", **ANNA)
    found = patients(
        tmp_path, first, study("1.2", issuer="NORD", **ANNA), study("1.3", issuer="SUED", **ANNA)
    )
    assert await uids_with(found, first) == ["1.1", "1.2"]


@pytest.mark.parametrize(
    ("number", "issuer", "name", "born", "relation"),
    [
        ("4711", "NORD", "Verheiratet^Jürgen", "19700101", "same"),
        ("4711", "NORD", "MUELLER^JUERGEN", "", "same"),
        ("4711", "NORD", "Beispiel^Bela", "19550505", "possible"),  # a CD with this ID
        ("4711", "NORD", "", "", "possible"),
        ("4711", "SUED", "Müller^Jürgen", "", "possible"),
        ("4711", "SUED", "Beispiel^Bela", "19700101", "other"),
        ("K-8", "SUED", "Mueller^Juergen", "1970.01.01", "possible"),
        ("K-8", "", "Jurgen Muller", "19700101", "possible"),
        ("", "", "Müller-Roth^Jürgen^^Dr.", "19700101", "possible"),
        ("K-8", "SUED", "Müller^Jörg", "19700101", "similar"),  # a twin
        ("K-8", "SUED", "Müller^Jürgen", "19700102", "similar"),
        ("K-8", "SUED", "Müller^Jürgen", "", "similar"),
        ("K-8", "SUED", "Müller^Jürgen", "19551103", "other"),
    ],
)
def test_an_equal_id_is_certain_only_with_the_name_or_the_birth_date(
    number, issuer, name, born, relation
):
    first = study("1.1", issuer="NORD", PatientName="Müller^Jürgen", PatientBirthDate="19700101")
    other = study("1.2", number, issuer, PatientName=name, PatientBirthDate=born)
    assert Person(first).relation(other) == Person(other).relation(first) == relation


def test_an_invalid_birth_date_agrees_with_nothing():
    one, other = (
        study(uid, issuer="NORD", PatientName=uid, PatientBirthDate="00000000") for uid in "AB"
    )
    assert not Person(one).has(other)


def test_a_copy_does_not_make_two_clinics_patients_one():
    unknown = {"PatientName": "Unbekannt", "holders": (NORD, SUED)}
    ours, theirs = study("1.1", **unknown), study("1.2", **unknown)
    assert not Person(ours).has(theirs)
    assert not Person(replace(ours, origin=NORD)).has(replace(theirs, origin=SUED))
    assert Person(replace(ours, origin=NORD)).has(replace(theirs, origin=NORD))


async def test_a_link_is_for_one_of_two_people_with_one_id(tmp_path):
    anna, bela = study("1.1", issuer="NORD", **ANNA), study("1.2", issuer="NORD", **BELA)
    there = study("1.3", "K-8", "SUED", **ANNA)
    found = patients(tmp_path, bela, anna, there)
    await MatchDecisions(found).link(
        PatientId("4711", ""), PatientId("K-8", "SUED"), "eva", confirmed=True
    )
    assert await uids_with(found, there) == ["1.1", "1.3"]
    assert await uids_with(found, bela) == ["1.2"]
    with pytest.raises(LocalFault, match="Several patients"):
        await found.person_with(PatientId("4711", ""))


def test_a_rejection_parts_patients_that_the_data_makes_one_and_keeps_their_links_apart(tmp_path):
    anna, there = study("1.1", issuer="NORD", **ANNA), study("1.3", "K-8", "SUED", **ANNA)
    namesake = study("1.2", issuer="NORD", **ANNA | {"PatientName": "Anders^Anna"})
    links = PatientLinks(tmp_path / "patients.json")
    one, other, far = (patient_in(each.record) for each in (anna, namesake, there))
    links.decide(one, far, "eva", same=True)
    assert links.person(namesake).has(anna)
    links.decide(one, other, "eva", same=False)
    assert [links.person(anna).relation(each) for each in (namesake, there)] == ["rejected", "same"]
    assert [links.person(namesake).has(each) for each in (anna, there)] == [False, False]
    assert not links.person(there).has(namesake)
    links.decide(other, one, "eva", same=None)
    assert links.person(namesake).has(anna)


def namesakes(*issuers):
    return [patient_in(study("1.1", f"{each}-7", each, **ANNA).record) for each in issuers]


@pytest.mark.parametrize("is_reversed", [False, True])
def test_no_link_joins_patients_whose_linked_ids_are_different_people(tmp_path, is_reversed):
    north, west, south, east = namesakes("N", "W", "S", "E")
    links = PatientLinks(tmp_path / "patients.json")
    links.decide(north, west, "eva", same=True)
    links.decide(south, east, "eva", same=True)
    links.decide(north, south, "eva", same=False)
    before = links.all(), links.rejected()
    for pair in ((west, south), (west, east), (north, east)):
        one, other = pair[::-1] if is_reversed else pair
        with pytest.raises(LocalFault, match=r"different patients") as raised:
            links.decide(one, other, "eva", same=True)
        assert all(each in raised.value.what for each in ("N-7^^^N", "S-7^^^S"))
        assert isinstance(links.add_new([NewDecision(one, other, "eva", same=True)])[0], LocalFault)
    assert (links.all(), links.rejected()) == before
    links.decide(north, south, "eva", same=None)
    links.decide(west, south, "eva", same=True)
    assert len(links.linked_ids(north.patient_id)) == 4


def test_no_match_is_rejected_while_a_third_patient_links_the_two(tmp_path):
    north, west, south = namesakes("N", "W", "S")
    links = PatientLinks(tmp_path / "patients.json")
    links.decide(north, west, "eva", same=True)
    links.decide(west, south, "eva", same=True)
    with pytest.raises(LocalFault, match=r"W-7.*S-7.* are one person"):
        links.decide(north, south, "eva", same=False)
    assert not links.rejected()
    for one in (west, north):  # a decision about the same two patients replaces their link
        links.decide(one, south, "eva", same=False)
    assert (len(links.all()), len(links.rejected())) == (1, 2)


def test_a_link_makes_a_twins_study_only_a_possible_prior_until_staff_confirm_it(tmp_path):
    anna, there = study("1.1", issuer="NORD", **ANNA), study("1.3", "K-8", "SUED", **ANNA)
    twin = study("1.2", issuer="NORD", **ANNA | {"PatientName": "Muster^Berta"})
    links = PatientLinks(tmp_path / "patients.json")

    def relations():
        pairs = (anna, twin), (twin, anna), (there, twin), (twin, there)
        return {links.person(one).relation(other) for one, other in pairs}

    links.decide(patient_in(anna.record), patient_in(there.record), "eva", same=True)
    assert relations() == {"possible"}
    links.decide(patient_in(anna.record), patient_in(twin.record), "eva", same=True)
    assert relations() == {"same"}


def test_links_of_the_last_release_still_apply(tmp_path):
    ids = '"first":{"number":"4711","issuer":"NORD"},"second":{"number":"K-8","issuer":"SUED"}'
    (tmp_path / "patients.json").write_text(f'{{"links":[{{{ids},"by":"eva","at_us":1}}]}}')
    (tmp_path / "patients.json").chmod(0o600)
    person = PatientLinks(tmp_path / "patients.json").person(study("1.1", issuer="NORD", **ANNA))
    assert person.has(study("1.2", "K-8", "SUED", PatientName="Unbekannt"))
    assert not person.has(study("1.3", issuer="NORD", **BELA))


async def test_without_issuer_name_and_birth_date_must_be_the_same(tmp_path):
    first = study("1.1", **ANNA)
    others = (
        study("1.2", holders=(SUED,), **ANNA),
        study("1.3", holders=(SUED,), issuer="SUED", **ANNA),
        study("1.4", holders=(SUED,), **BELA),
        study("1.5", holders=(SUED,), **ANNA | {"PatientBirthDate": "19700102"}),
        study("1.6", number="4712", holders=(SUED,), **ANNA),
        study("1.7", **ANNA | {"PatientName": "MUSTER^ANNA^"}),
    )
    found = patients(tmp_path, first, *others)
    assert await uids_with(found, first) == ["1.1", "1.2", "1.3", "1.7"]


async def test_without_birth_date_only_studies_of_one_archive_are_one_persons(tmp_path):
    emergency = {"PatientName": "Unbekannt", "PatientBirthDate": ""}
    first = study("1.1", **emergency)
    there = study("1.3", holders=(SUED,), **emergency)
    found = patients(tmp_path, first, study("1.2", **emergency), there)
    assert await uids_with(found, first) == ["1.1", "1.2"]


async def test_a_study_without_patient_number_is_alone(tmp_path):
    first = study("1.1", number="", **ANNA)
    found = patients(tmp_path, first, study("1.2", number="", **ANNA), study("1.3", **ANNA))
    assert await uids_with(found, first) == ["1.1"]


async def test_linked_numbers_are_one_person_until_they_are_unlinked(tmp_path):
    here, there = study("1.1", issuer="NORD", **ANNA), study("1.2", "K-8", "SUED", **ANNA)
    found = patients(tmp_path, here, there, study("1.3", "4711", "SUED", **BELA))
    numbers = PatientId("4711", ""), PatientId("K-8", "SUED")

    view = await MatchDecisions(found).link(*numbers, "eva", confirmed=False)
    assert [each.patient_name for each in view.patients] == ["Muster^Anna"] * 2
    assert await uids_with(found, here) == ["1.1"]

    await MatchDecisions(found).link(*numbers, "eva", confirmed=True)
    after_restart = patients(tmp_path, here, there, study("1.3", "4711", "SUED", **BELA))
    assert await uids_with(after_restart, here) == ["1.1", "1.2"]
    assert await uids_with(after_restart, there) == ["1.1", "1.2"]
    assert after_restart.person(there).numbers == (numbers[1], PatientId("4711", "NORD"))
    (link,) = after_restart.links.all()
    assert link.by == "eva"

    assert (
        await MatchDecisions(after_restart).take_back(
            MatchDecisions(after_restart).links_with(numbers[1]).__contains__, "eva"
        )
        == 1
    )
    assert await uids_with(after_restart, here) == ["1.1"]
    with pytest.raises(LocalFault, match="no other Patient ID"):
        MatchDecisions(after_restart).links_with(numbers[1])


async def test_a_number_without_a_study_or_an_issuer_is_not_linked(tmp_path):
    here = study("1.1", issuer="NORD", **ANNA)
    numbers = PatientId("4711", ""), PatientId("K-8", "SUED")
    with pytest.raises(LocalFault, match="No study has the Patient ID K-8"):
        await MatchDecisions(patients(tmp_path, here)).link(*numbers, "eva", confirmed=True)
    with pytest.raises(LocalFault, match="no issuer"):
        await MatchDecisions(patients(tmp_path, here, issuer="")).link(
            *numbers, "eva", confirmed=True
        )


def test_one_person_has_a_limited_number_of_numbers(tmp_path):
    links = PatientLinks(tmp_path / "patients.json")
    first, *others = (StudyPatient(str(n), "NORD", "A", "") for n in range(MAX_IDS_OF_PERSON + 1))
    for other in others[:-1]:
        links.decide(first, other, "eva", same=True)
        links.decide(other, first, "eva", same=True)  # changes nothing
    with pytest.raises(LocalFault, match="One person would have"):
        links.decide(first, others[-1], "eva", same=True)
    assert len(links.all()) == MAX_IDS_OF_PERSON - 1


def test_a_damaged_file_of_links_is_reported(tmp_path):
    (tmp_path / "patients.json").write_text("{")
    (tmp_path / "patients.json").chmod(0o600)
    with pytest.raises(Damaged, match="cannot be read"):
        PatientLinks(tmp_path / "patients.json").all()


async def test_people_with_the_birth_date_and_a_similar_name_are_suggested(tmp_path):
    there, here = study("1.2", "K-8", "SUED", **ANNA), study("1.1", issuer="NORD", **ANNA)
    namesake = study(
        "1.3", "5", "NORD", PatientName="Muster^Annabelle", PatientBirthDate="19700101"
    )
    stranger = study("1.4", "6", "NORD", PatientName="Fremd^Karl", PatientBirthDate="19700101")
    found = patients(tmp_path, there, namesake, stranger, here)
    suggested = await found.similar("MUSTER^ANNA", "19700101")
    assert [view.number for view in suggested] == [patient_in(here.record).number, "5", "K-8"]
    assert await found.similar("", "19700101") == ()
    assert await found.similar("Muster^Anna", "1970") == ()


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("4711", PatientId("4711", "")),
        (" 4711^^^NORD ", PatientId("4711", "NORD")),
        ("4711^^^NORD&1.2.3&ISO^PI", PatientId("4711", "NORD")),
        ("4711^^^&1.2.3&ISO", PatientId("4711", "1.2.3")),
    ],
)
def test_patient_numbers_are_read_as_in_hl7(text, number):
    assert parse_patient_id(text) == number


def test_a_text_without_number_is_refused():
    for text in ("", "^^^NORD", "47\n11"):
        with pytest.raises(LocalFault):
            parse_patient_id(text)


async def test_a_search_is_narrowed_to_the_numbers_of_the_person(tmp_path):
    first = study("1.1", issuer="NORD", **ANNA)
    person = Person(first, (PatientId("K-8", "SUED"),))
    number = tag_of("PatientID")
    for wanted in ((), ("4711",), ("K-*",), ("*",)):
        narrowed = person.narrowed(Query(Level.STUDY, ((number, wanted),)))
        assert dict(narrowed.keys)[number] == ("4711", "K-8")
    assert person.narrowed(Query(Level.STUDY, ((number, ("4712",)),))) is None


async def test_a_study_has_one_patient(tmp_path):
    with pytest.raises(NoHolderFound):
        await patients(tmp_path).person_of("1.1")
    two = study("1.1", **ANNA), study("1.1", **BELA)
    both = tuple(patient_of(each.record) for each in two)
    two = [replace(each, patients=both) for each in two]
    with pytest.raises(LocalFault, match="two patients"):
        await patients(tmp_path, *two).person_of("1.1")
    with pytest.raises(LocalFault, match="not a Study Instance UID"):
        await patients(tmp_path, *two).person_of("Muster Ä")


async def test_a_study_is_searched_once_for_many_requests_and_again_after_a_minute(autojump_clock):
    searches = []

    async def search(query, *, local_only=False, names_patient=False):
        searches.append((query, local_only))
        await trio.sleep(1)
        return QueryResult((study("1.1", issuer="NORD"),), None, truncated=False, unresolved=0)

    found = Patients(
        PatientLinks(Path("no-links.json")),
        search,
        lambda: "NORD",
        unchanging,
        audit=Mock(),
        not_asked_about=AsyncMock(return_value=None),
    )
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(found.person_of, "1.1")
    assert len(searches) == 1
    await trio.sleep(KNOWN_S + 1)  # the study may have been corrected
    await found.person_of("1.1")
    assert len(searches) == 2


async def test_requests_that_wait_for_one_search_fail_with_it(autojump_clock):
    searches = []

    async def search(_query, *, local_only=False, names_patient=False):
        searches.append(local_only)
        await trio.sleep(3)
        return QueryResult((), None, truncated=False, unresolved=0)

    found = Patients(
        PatientLinks(Path("no-links.json")),
        search,
        lambda: "NORD",
        unchanging,
        audit=Mock(),
        not_asked_about=AsyncMock(return_value=None),
    )

    async def ask():
        with pytest.raises(NoHolderFound):
            await found.person_of("1.1")

    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(ask)
    assert searches == [True, False]


async def test_a_persons_studies_are_found_at_other_clinics(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await nord.take_in(
            tmp_path / "n", {"1": instance("1", study="1.1", PatientID="4711", **ANNA)}
        )
        files = {
            "2": instance("2", study="1.2", PatientID="4711", **BELA),
            "3": instance("3", study="1.3", PatientID="K-8", **ANNA),
        }
        await sued.take_in(tmp_path / "s", files)
        found = nord.service.patients
        view = await found.similar("Muster^Anna", "19700101")
        numbers = [each.patient_id for each in view]
        assert numbers == [PatientId("4711", "NORD"), PatientId("K-8", "SUED")]
        await MatchDecisions(found).link(*numbers, "eva", confirmed=True)
        person = await found.person_of("1.3")
        result = await found.studies(person)
        assert {each.record[STUDY_UID][0] for each in result.matches} == {"1.1", "1.3"}
        other = await found.studies(await found.person_of("1.2"))
        assert [each.record[STUDY_UID][0] for each in other.matches] == ["1.2"]


@pytest.mark.expensive
async def test_a_copy_keeps_the_issuer_of_its_number_while_that_clinic_is_off(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await sued.take_in(tmp_path / "s", {"1": instance("1", study="1.1", PatientID="4711")})
        await nord.fetch("1.1")
        await sued.stop()
        person = await nord.service.patients.person_of("1.1")
        assert person.numbers == (PatientId("4711", "SUED"),)


@pytest.mark.parametrize("issuer", ["SUED", ""])
async def test_a_copy_with_added_images_is_still_of_the_owners_patient(tmp_path, issuer):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord, issuer=issuer)
        await sued.take_in(tmp_path / "s", {"1": instance("1", study="1.1", PatientID="4711")})
        await nord.fetch("1.1")
        await nord.take_in(tmp_path / "n", {"2": instance("2", study="1.1", PatientID="4711")})
        for local_only in (False, True):
            (match,) = (await nord.find(local_only=local_only)).matches
            assert patient_in(match.record).issuer == issuer
            assert match.origin == (None if issuer else sued.context.node)
