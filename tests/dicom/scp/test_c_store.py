"""C-STORE as SCP, with real nodes (PS3.4 annex B)."""

import io
from pathlib import Path
from typing import Any

import pydicom
import pytest
import trio
from pydicom.filereader import read_file_meta_info

from meshpacs.archive.contents import Contents
from meshpacs.dataset.attributes import Level
from meshpacs.dicom.protocol.messages import StoreRequest
from meshpacs.query.query import Query
from tests.dicom.running_server import CT, RunningServer, run_dcmtk, running_server
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import LocalNode, local_mesh

FILES = Path(pydicom.__file__).parent / "data" / "test_files"
SENT = (
    "CT_small.dcm",
    "MR_small_RLE.dcm",
    "ExplVR_BigEnd.dcm",
    "JPEG2000.dcm",
    "JPEG-lossy.dcm",
    "rtplan.dcm",
    "reportsi.dcm",
    "image_dfl.dcm",
)
"""Uncompressed, big-endian, deflated, RLE, JPEG and JPEG 2000; each SOP Instance UID once."""


def send(server: RunningServer, files: list[Path]) -> dict[str, tuple[int, str]]:
    """Send files with pynetdicom; status and comment by name."""
    from pynetdicom import AE

    ae = AE(ae_title="PYNET")
    metas = {path: read_file_meta_info(path) for path in files}
    for meta in metas.values():
        ae.add_requested_context(meta.MediaStorageSOPClassUID, meta.TransferSyntaxUID)
    association = ae.associate(server.host, server.port, ae_title="MESHPACS", max_pdu=0)
    assert association.is_established
    found: dict[str, Any] = {}
    for path in files:
        answer = association.send_c_store(path)
        found[path.name] = int(answer.Status), str(answer.get("ErrorComment", ""))
    association.release()
    return found


async def sent_raw(server: RunningServer, path: Path) -> int:
    """Send a file's data set byte for byte. pynetdicom would decode and encode it."""
    meta, head = read_file_meta_info(path), pydicom.dcmread(path, stop_before_pixels=True)
    sop_class = str(head.SOPClassUID)
    async with server.associate(pairs=((sop_class, (str(meta.TransferSyntaxUID),)),)) as requestor:
        (context,) = requestor.agreement.of(sop_class)
        request = StoreRequest(
            has_data=True, message_id=1, sop_class=sop_class, sop_uid=str(head.SOPInstanceUID)
        )
        return (await requestor.ask(context.id, request, data_set(path))).status


def data_set(path: Path) -> bytes:
    """The data set of a DICOM file, without the file meta information."""
    return data_set_of(path.read_bytes())


def data_set_of(data: bytes) -> bytes:
    """The same for the content of a file."""
    length = int.from_bytes(data[140:144], "little")
    assert data[132:138] == b"\2\0\0\0UL"
    return data[144 + length :]


async def kept(node: LocalNode, sop_uid: str, study_uid: str) -> bytes:
    """The stored data set of one instance."""
    archive = node.context.executor.archive
    (entry,) = [e for e in archive.study_entries(study_uid) if e.sop_uid == sop_uid]
    leaves = range(-(-entry.size_bytes // 2**20))
    return b"".join(
        Contents(archive).read_leaf(entry.root, n, entry.transfer_syntax) for n in leaves
    )


@pytest.mark.timeout(120)
async def test_data_sets_of_any_transfer_syntax_are_stored_unchanged(tmp_path: Path) -> None:
    files = [FILES / name for name in SENT]
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        async with running_server(nord.service) as server:
            for path in files:
                assert await sent_raw(server, path) == 0, path.name
        for path in files:
            head = pydicom.dcmread(path, stop_before_pixels=True)
            stored = await kept(nord, head.SOPInstanceUID, head.StudyInstanceUID)
            assert stored == data_set(path), path.name


@pytest.mark.timeout(120)
async def test_storing_an_instance_again_changes_nothing(tmp_path: Path) -> None:
    file = tmp_path / "a.dcm"
    file.write_bytes(instance(1, size=300_000))
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        async with running_server(nord.service) as server:
            for _ in range(2):
                output = await run_dcmtk("storescu", server, str(file))
                assert "Received Store Response (Success)" in output
        found = await nord.find(Query(Level.STUDY), local_only=True)
        assert [m.record[0x0020_1208] for m in found.matches] == [("1",)]


@pytest.mark.timeout(120)
async def test_refused_instances_get_the_status_and_reason(tmp_path: Path) -> None:
    lacking = pydicom.dcmread(io.BytesIO(instance(1)))
    del lacking.StudyInstanceUID
    lacking.save_as(tmp_path / "lacking.dcm")
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        async with running_server(nord.service) as server:
            statuses = await trio.to_thread.run_sync(send, server, [tmp_path / "lacking.dcm"])
            async with server.associate() as requestor:
                # The request names another instance than the data set.
                (context,) = requestor.agreement.of(CT)
                request = StoreRequest(has_data=True, message_id=1, sop_class=CT, sop_uid="1.2.3")
                (tmp_path / "b.dcm").write_bytes(instance(2))
                mixed = await requestor.ask(context.id, request, data_set(tmp_path / "b.dcm"))
        assert statuses["lacking.dcm"][0] == 0xC000
        assert "Study Instance UID" in statuses["lacking.dcm"][1]
        assert mixed.status == 0xA900
        assert (await nord.find(local_only=True)).matches == ()
