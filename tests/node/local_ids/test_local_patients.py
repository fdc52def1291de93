"""A workstation's Patient ID means this clinic's patient."""

import pytest

from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, first_text
from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.query.parser import parse_query
from tests.dicom.running_server import running_server
from tests.dicom.scp.test_c_find import find
from tests.node.readers.practices import listed, receive
from tests.node.whole_nodes import local_mesh
from tests.web.dicomweb.test_patient_root import uids
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import ANNA, BELA, file


@pytest.mark.expensive
async def test_only_a_query_by_the_id_alone_leaves_out_another_issuers_stranger(tmp_path):
    expected = {
        "PatientID=7": "1.1 1.3",
        "PatientID=7&PatientName=*": "1.1 1.3",
        "PatientID=7&IssuerOfPatientID=": "1.1 1.2 1.3",
        "PatientID=7&IssuerOfPatientID=SUED": "1.2 1.3",
        "PatientID=7&PatientBirthDate=19550505": "1.2",
        "PatientID=7&StudyInstanceUID=1.2": "1.2",
        "PatientID=7*": "1.1 1.2 1.3",
        "PatientID=8": "1.4",
        "PatientID=SCHEDULED": "",
        "PatientID=OF-RIS": "1.6",
    }
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord, issuer="SUED")
        married, of_ris = ANNA | {"PatientName": "Roth^Anna"}, ANNA | {"IssuerOfPatientID": "RIS"}
        await receive(nord, file("1.1", "7", ANNA), file("1.6", "OF-RIS", of_ris))
        strangers = {"1.2": "7", "1.4": "8", "1.5": "SCHEDULED", "1.7": "OF-RIS"}
        await receive(sued, file("1.3", "7", married), *(file(*e, BELA) for e in strangers.items()))
        save_entry(
            nord.home,
            Entry("Klee^Kurt", "SCHEDULED", "19620708", modality="CT", description="Knee"),
            "",
        )
        async with (
            web_client(nord.service, tmp_path) as web,
            running_server(nord.service) as server,
            server.associate() as requestor,
        ):
            for query, studies in expected.items():
                rows, _, _ = await find(
                    requestor, Level.STUDY, parse_query(query.split("&"), Level.STUDY).keys
                )
                by_qido = uids((await web.get(f"/studies?{query}", "*/*")).json())
                assert (
                    {first_text(e, STUDY_INSTANCE_UID) for e in rows}
                    == by_qido
                    == {*studies.split()}
                ), query
            answer = await web.get("/studies?PatientID=7&includefield=00100021", "*/*")
            assert uids(answer.json()) == await listed(nord, "PatientID=7") == {"1.1", "1.2", "1.3"}
