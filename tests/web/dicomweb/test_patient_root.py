"""The DICOMweb address of one person has this person's studies of all clinics, and no others."""

import pytest
import requests
from dicomweb_client.api import DICOMwebClient

from meshpacs.common.patient_id import PatientId
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.web_client import WebClient, web_client

ANNA = {"PatientName": "Muster^Anna", "PatientBirthDate": "19700101"}
BELA = {"PatientName": "Beispiel^Bela", "PatientBirthDate": "19550505"}


def uids(found):
    return {each["0020000D"]["Value"][0] for each in found}


def file(uid, number, person):
    return instance(f"{uid}.1.1", study=uid, series=f"{uid}.1", PatientID=number, **person)


async def test_a_viewer_that_knows_only_the_patient_id_sees_one_person(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA)})
        files = {"2": file("1.2", "4711", BELA), "3": file("1.3", "K-8", ANNA)}
        await sued.take_in(tmp_path / "s", files)
        numbers = PatientId("4711", "NORD"), PatientId("K-8", "SUED")
        await nord.service.match_decisions.link(*numbers, "eva", confirmed=True)

        async with web_client(nord.service, tmp_path) as web:
            by_number = {"search_filters": {"PatientID": "4711"}}
            assert uids(await web("search_for_studies", **by_number)) == {"1.1"}
            root = f"{web.url}/patients/1.1"
            anna = WebClient(DICOMwebClient(root, session=web.session), web.session, root)
            assert uids(await anna("search_for_studies", **by_number)) == {"1.1", "1.3"}
            assert uids(await anna("search_for_studies")) == {"1.1", "1.3"}
            assert uids(await anna("search_for_instances")) == {"1.1", "1.3"}
            other = {"search_filters": {"PatientID": "4712"}}
            assert await anna("search_for_studies", **other) == []

            (series,) = await anna("search_for_series", "1.3")
            assert series["00081190"]["Value"] == [f"{root}/studies/1.3/series/1.3.1"]
            assert [each.PatientID for each in await anna("retrieve_study", "1.3")] == ["K-8"]
            for request in ("retrieve_study", "retrieve_study_metadata", "search_for_series"):
                with pytest.raises(requests.HTTPError, match="404"):
                    await anna(request, "1.2")


async def test_a_study_of_two_people_at_two_clinics_opens_as_neither(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "4711", ANNA)})
        other = instance("1.1.2.1", study="1.1", series="1.1.2", PatientID="K-8", **BELA)
        await sued.take_in(tmp_path / "s", {"2": other})
        async with web_client(nord.service, tmp_path) as web:
            for path in ("/series", "/metadata", "/instances"):
                answer = await web.get(f"/patients/1.1/studies/1.1{path}", "application/dicom+json")
                assert answer.json()["what"] == "The study has images of two patients."
