"""One PatientID of two people at two clinics, with DCMTK."""

import io
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pydicom
import pytest

from meshpacs.dicom.ae_registry import RemoteAe
from testbed.nodes import free_ports
from tests.dicom.running_server import RunningServer, run_dcmtk, run_failing_dcmtk, running_server
from tests.dicom.scp.test_c_find import printed_values
from tests.dicom.scp.test_c_get_move import KnownAes, storescp
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import LocalNode, local_mesh

ANNA, BERT = "1.2.826.0.1.1", "1.2.826.0.1.2"


def study(uid: str, name: str) -> bytes:
    data = pydicom.dcmread(io.BytesIO(instance(1, study=uid)))
    data.PatientName = name
    out = io.BytesIO()
    data.save_as(out, enforce_file_format=True)
    return out.getvalue()


@asynccontextmanager
async def two_clinics(folder: Path) -> AsyncIterator[tuple[LocalNode, RunningServer]]:
    """PatientID 7 is Anna at Nord and Bert at Süd. Yields Nord and its DICOM server."""
    (port,) = free_ports(1)
    async with local_mesh(folder) as nodes, storescp(folder / "received", port):
        nord = await nodes.founder(issuer="NORTH")
        sued = await nodes.member("Süd", nord, issuer="SOUTH")
        await nord.take_in(folder / "n", {"a": study(ANNA, "Muster^Anna")})
        await sued.take_in(folder / "s", {"b": study(BERT, "Muster^Bert")})
        registry = KnownAes(RemoteAe("WARD", "127.0.0.1", port))
        async with running_server(nord.service, ae_registry=registry, issuer="NORTH") as server:
            yield nord, server


NUMBER = ("-k", "PatientID=7")
NORTH, SOUTH = ("-k", "IssuerOfPatientID=NORTH"), ("-k", "IssuerOfPatientID=SOUTH")


async def patients(server: RunningServer, *keys: str) -> list[tuple[str, ...]]:
    words = ("-P", "-k", "QueryRetrieveLevel=PATIENT", "-k", "PatientName", *NUMBER, *keys)
    output = await run_dcmtk("findscu", server, *words)
    return list(
        zip(
            printed_values(output, "PatientName"),
            printed_values(output, "IssuerOfPatientID"),
            strict=True,
        )
    )


@pytest.mark.expensive
@pytest.mark.timeout(180)
async def test_one_patient_id_of_two_people_is_never_mixed(tmp_path: Path) -> None:
    anna, bert = ("Muster^Anna", "NORTH"), ("Muster^Bert", "SOUTH")
    async with two_clinics(tmp_path) as (nord, server):
        assert await patients(server) == [anna]
        assert await patients(server, *SOUTH) == [bert]
        assert await patients(server, "-k", "IssuerOfPatientID=*H") == [anna, bert]
        # A copy of Bert's study at Nord does not change that.
        async with nord.service.retrievals.fetch(BERT) as fetching:
            assert [event async for event in fetching]
        assert await patients(server) == [anna]
        assert await patients(server, *SOUTH) == [bert]
        studies = "-S", "-k", "QueryRetrieveLevel=STUDY", "-k", "PatientName", *NUMBER
        for issuer, expected in (("", [anna]), ("?*", [anna, bert])):
            keys = *studies, "-k", f"IssuerOfPatientID={issuer}"
            output = await run_dcmtk("findscu", server, *keys)
            rows = zip(
                printed_values(output, "PatientName"),
                printed_values(output, "IssuerOfPatientID"),
                strict=True,
            )
            assert list(rows) == expected


@pytest.mark.expensive
@pytest.mark.timeout(180)
async def test_movescu_sends_only_studies_of_the_selected_patient(tmp_path: Path) -> None:
    received = tmp_path / "received"

    async def move(
        server: RunningServer, level: str, *keys: str, number: str = "7"
    ) -> tuple[str, list[str]]:
        keys = "-k", f"QueryRetrieveLevel={level}", "-k", f"PatientID={number}", *keys
        words = ("-P", "-aem", "WARD", *keys)
        done = await run_failing_dcmtk("movescu", server, *words)
        uids = [str(pydicom.dcmread(path).StudyInstanceUID) for path in received.iterdir()]
        for path in received.iterdir():
            path.unlink()
        return done.stdout, uids

    async with two_clinics(tmp_path) as (_, server):
        for keys, uids in ((SOUTH, [BERT]), (NORTH, [ANNA]), ((), [ANNA])):
            output, brought = await move(server, "PATIENT", *keys)
            assert "Received Final Move Response (Success)" in output
            assert brought == uids
        uid = ("-k", f"StudyInstanceUID={BERT}")
        assert (await move(server, "STUDY", *uid))[1] == [BERT]
        assert (await move(server, "STUDY", *uid, *SOUTH))[1] == [BERT]
        assert (await move(server, "STUDY", *uid, *NORTH))[1] == []
        assert (await move(server, "STUDY", *uid, number="8"))[1] == []


@pytest.mark.timeout(180)
async def test_the_default_issuer_hides_no_patient_whose_images_name_another(
    tmp_path: Path,
) -> None:
    data = pydicom.dcmread(io.BytesIO(study(ANNA, "Muster^Anna")))
    data.IssuerOfPatientID = "RIS"
    data.save_as(file := io.BytesIO(), enforce_file_format=True)
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        await nord.take_in(tmp_path / "n", {"a": file.getvalue()})
        await sued.take_in(tmp_path / "s", {"b": study(BERT, "Muster^Bert")})
        await nord.fetch(BERT)
        async with running_server(nord.service, issuer=nord.service.patients.own_issuer) as server:
            assert await patients(server) == [("Muster^Anna", "RIS")]
            (folder := tmp_path / "got").mkdir()
            level = "-k", "QueryRetrieveLevel=PATIENT"
            await run_dcmtk("getscu", server, "-P", "-od", str(folder), *level, *NUMBER)
        assert [pydicom.dcmread(each).StudyInstanceUID for each in folder.iterdir()] == [ANNA]


@pytest.mark.timeout(180)
async def test_a_patient_is_not_retrieved_with_another_persons_cd(tmp_path: Path) -> None:
    (folder := tmp_path / "got").mkdir()
    words = "-P", "-od", str(folder), "-k", "QueryRetrieveLevel=PATIENT", *NUMBER
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder(issuer="NORTH")
        files = {"a": study(ANNA, "Muster^Anna"), "b": study(BERT, "Anders^Bert")}
        await nord.take_in(tmp_path / "n", files)
        async with running_server(nord.service, issuer="NORTH") as server:
            for keys in ((), NORTH):
                done = await run_failing_dcmtk("getscu", server, "-d", *words, *keys)
                assert "several patients" in done.stdout
                assert not [*folder.iterdir()]
            await nord.service.match_decisions.decide(ANNA, BERT, "Eva", same=True)
            await run_dcmtk("getscu", server, *words)
        assert [*folder.iterdir()]
