"""A patient's timeline when studies are received twice, restricted or corrected."""

import pytest

from meshpacs.common.errors import Unavailable
from meshpacs.dataset.attributes import PATIENT_NAME
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.patients.timeline import find_timeline
from tests.dataset.small_files import instance
from tests.features.practice_software.results.practice import image
from tests.node.rejections.sent_files import send
from tests.node.whole_nodes import local_mesh
from tests.patient_pairs import each_pair, keywords
from tests.web.page.sample_patients import ANNA, file


async def relations(node, study_uid):
    timeline = await find_timeline(node.service.patients, study_uid)
    return {study_uid_of(match): relation for match, relation in timeline.studies}


async def test_studies_that_two_clinics_have_received_are_certain_at_both(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        for node in (nord, sued):
            await node.take_in(tmp_path / "in", {n: file(f"1.{n}", "7", ANNA) for n in "12"})
        for node in (nord, sued):
            assert await relations(node, "1.1") == {"1.1": "same", "1.2": "same"}


@pytest.mark.expensive
async def test_a_confirmed_prior_leaves_when_it_is_given_to_another_person_or_restricted(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "", ANNA)})
        await sued.take_in(tmp_path / "s", {n: file(f"1.{n}", "K-8", ANNA) for n in "23"})
        await nord.service.match_decisions.decide("1.1", "1.2", "eva", same=True)
        assert await relations(nord, "1.1") == dict.fromkeys(("1.1", "1.2", "1.3"), "same")
        assert (await relations(sued, "1.2"))["1.1"] == "possible"

        other = typed_values("Beispiel, Bela", "K-9", "1955-05-05", None)
        await sued.service.patient_corrections.correct("1.3", "", other, confirmed=True)
        assert (await relations(nord, "1.1")).keys() == {"1.1", "1.2"}
        await sued.service.restrictions.restrict("K-8")
        assert await relations(nord, "1.1") == {"1.1": "same"}


async def test_other_clinics_are_not_asked_for_the_priors_of_a_restricted_patient(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "7", ANNA)})
        await sued.take_in(tmp_path / "s", {"2": file("1.2", "K-8", ANNA)})
        assert (await relations(nord, "1.1")).keys() == {"1.1", "1.2"}
        await nord.service.restrictions.restrict("7")
        assert (await relations(nord, "1.1")).keys() == {"1.1"}


async def test_a_prior_is_found_among_too_many_with_its_birth_date(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.archive.index.search.MAX_ROWS_PER_HOLDER", 2)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        others = {n: file(f"1.{n}", n, ANNA | {"PatientName": "Andere"}) for n in "345"}
        await nord.take_in(tmp_path / "a", others)
        await nord.take_in(tmp_path / "b", {n: file(f"1.{n}", n, ANNA) for n in "12"})
        assert await relations(nord, "1.1") == {"1.1": "same", "1.2": "possible"}


async def test_queries_that_fail_together_give_one_error(tmp_path):
    async def refuse(*_, **__):
        raise Unavailable("This node asks the mesh too often.")

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "7", ANNA)})
        await nord.service.patients.person_of("1.1")
        nord.service.patients.search = refuse
        with pytest.raises(Unavailable):
            await relations(nord, "1.1")


@each_pair
@pytest.mark.filterwarnings("ignore:Invalid value for VR DA")
async def test_a_prior_is_as_certain_as_the_manual_says(tmp_path, pair):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await send(nord, image("1.1", **keywords(pair.one)))
        await send(nord, image("1.2", **keywords(pair.other)))
        expected = {"certain": "same", "no": None}.get(pair.prior, pair.prior)
        assert (await relations(nord, "1.1")).get("1.2") == expected


def born(name, day, sex=""):
    return {"PatientName": name, "PatientBirthDate": day, "PatientSex": sex}


async def test_a_namesake_with_a_missing_or_mistyped_birth_date_is_similar(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "7", born("Müller^Eva", "19700219"))})
        priors = {
            "2": born("MUELLER^EVA MARIA", ""),
            "3": born("Müller^Eva", "19700220"),
            "4": born("Müller^Eva", "19551103"),
            "5": born("Müller^Evamarie", ""),
        }
        await sued.take_in(tmp_path / "s", {n: file(f"1.{n}", n, p) for n, p in priors.items()})
        assert await relations(nord, "1.1") == {"1.1": "same", "1.2": "similar", "1.3": "similar"}


async def test_separate_practices_get_no_name_that_may_not_be_named(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        files = {n: file(f"1.{n}", n, born("Muster^Eva", "")) for n in "12"}
        await nord.take_in(tmp_path / "n", files)
        patients = nord.service.patients
        search, sent = patients.search, []

        async def noted(query, *, local_only=False, names_patient=False):
            sent.extend(() if local_only else dict(query.keys))
            return await search(query, local_only=local_only)

        patients.search, patients.has_separate_practices = noted, lambda: True
        assert await relations(nord, "1.1") == {"1.1": "same", "1.2": "similar"}
        assert sent
        assert PATIENT_NAME not in sent


async def test_a_study_with_a_mended_birth_date_is_listed_once(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for uid, number, day in ("1.1", "7", "14"), ("1.2", "8", "15"), ("1.2", "8", "14"):
            patient = born("Muster^Eva", f"197002{day}") | {"PatientID": number}
            sent = instance(f"{uid}.{day}.1", study=uid, series=f"{uid}.{day}", **patient)
            await nord.take_in(tmp_path / f"{uid}{day}", {"1": sent})
        timeline = await find_timeline(nord.service.patients, "1.1")
        assert sorted(relation for _, relation in timeline.studies) == ["possible", "same"]


async def test_twins_of_different_sex_are_two_people_until_staff_link_these_two(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        boy, girl = born("Roth^Daniel", "20150305", "M"), born("Roth^Daniela", "20150305", "F")
        files = file("1.1", "7", boy), file("1.2", "7", girl), file("1.3", "8", boy)
        await nord.take_in(tmp_path / "n", dict(zip("123", files, strict=True)))
        await nord.service.match_decisions.decide("1.1", "1.3", "eva", same=True)
        assert await relations(nord, "1.2") == {"1.1": "possible", "1.2": "same", "1.3": "possible"}
        await nord.service.match_decisions.decide("1.1", "1.2", "eva", same=True)
        assert (await relations(nord, "1.2"))["1.1"] == "same"
        assert (await relations(nord, "1.1"))["1.2"] == "same"
