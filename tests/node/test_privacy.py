"""What a node logs names nodes, counts and reasons; never a patient."""

import io

import pydicom
import structlog.testing

from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, Level
from meshpacs.query.query import Query
from tests.node.whole_nodes import local_mesh, study

NAME, NUMBER, BORN = "Zyxwvutsky^Quirin", "PID-938171", "19410203"


def of_a_patient(number, variant=0):
    """An instance of a patient with data that is easy to find in a log."""
    data = pydicom.dcmread(io.BytesIO(study(number, variant=variant)))
    data.PatientName = NAME
    data.PatientID = NUMBER
    data.PatientBirthDate = BORN
    data.AccessionNumber = f"ACC-{NUMBER}"
    out = io.BytesIO()
    data.save_as(out)
    return out.getvalue()


async def test_no_log_line_contains_patient_data(tmp_path):
    with structlog.testing.capture_logs() as logs:
        async with local_mesh(tmp_path) as mesh:
            nord = await mesh.founder()
            sued = await mesh.member("Sued", nord)
            # Folders and files are named after the patient, as they are in practice.
            folder = tmp_path / f"{NAME} {BORN}"
            await sued.take_in(folder, {f"{NAME}.dcm": of_a_patient(1), "x": b"DICM" * 100})
            await nord.take_in(
                tmp_path / NUMBER,
                {"a": of_a_patient(1, variant=1), "torn.dcm": of_a_patient(2)[:700]},
            )
            by_name = ((PATIENT_NAME, (NAME,)), (PATIENT_ID, (NUMBER,)))
            found = await nord.find(Query(Level.PATIENT, keys=by_name))
            assert NAME in str(found.matches), "the patient was found"
            async with nord.service.retrievals.fetch(
                "1.2.826.0.1.1", to=tmp_path / "out"
            ) as fetching:
                assert [event async for event in fetching]
            links = nord.context.connections.bulk  # only a copy takes the other owner's version
            await nord.service.fetcher.copy("1.2.826.0.1.1", [sued.context.node], links)
            assert await nord.service.corrections.conflicts()
            await sued.stop()
            await nord.find(Query(Level.STUDY, keys=by_name))
    assert len(logs) > 10
    logged = " ".join(repr(line) for line in logs).lower()
    for fact in (NAME, *NAME.split("^"), NUMBER, BORN):
        assert fact.lower() not in logged
