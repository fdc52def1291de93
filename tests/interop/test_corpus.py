"""The node stores all of pydicom's files exactly as DCMTK's storescu sends them.

storescu may send other bytes than the file has, because it encodes data sets anew. So it also sends
the files to DCMTK's storescp, which writes exactly what it receives (`+B`).
"""

import hashlib
import os
import subprocess
import warnings
from collections import defaultdict
from pathlib import Path

import pydicom
import pytest
import trio
from pydicom.filereader import read_file_meta_info
from structlog.testing import capture_logs

from meshpacs.archive.context import CorrectionPolicy
from meshpacs.archive.files.folder_id import ID_FILE
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.transcoding.worker_pool import DecoderPool
from testbed.nodes import free_ports
from tests.dataset.small_files import corpus
from tests.dicom.running_server import running_server, tool
from tests.node.whole_nodes import local_mesh

BIG_ENDIAN = "1.2.840.10008.1.2.2"

PROPOSED = {
    "1.2.840.10008.1.2": "-xi",
    "1.2.840.10008.1.2.1": "-xe",
    BIG_ENDIAN: "-xb",
    "1.2.840.10008.1.2.1.99": "-xd",
    "1.2.840.10008.1.2.5": "-xr",
    "1.2.840.10008.1.2.4.50": "-xy",
    "1.2.840.10008.1.2.4.51": "-xx",
    "1.2.840.10008.1.2.4.70": "-xs",
    "1.2.840.10008.1.2.4.80": "-xt",
    "1.2.840.10008.1.2.4.81": "-xu",
    "1.2.840.10008.1.2.4.90": "-xv",
    "1.2.840.10008.1.2.4.91": "-xw",
}
"""storescu's option for each transfer syntax that it supports."""

NODELAY = {**os.environ, "TCP_NODELAY": "1"}
"""Environment of DCMTK's tools. Without it each file takes 40 ms longer."""

NO_STUDY = "C000 It has no Study Instance UID."
REFUSED = {
    **{
        f"{palette}.dcm": NO_STUDY  # palettes belong to no patient (PS3.4 annex GG)
        for palette in (
            "fall", "hotiron", "hotmetalblue", "pet", "pet20step", "spring", "summer", "winter"
        )
    },
    "JPEGLSNearLossless_08.dcm": NO_STUDY,
    "JPEGLSNearLossless_16.dcm": NO_STUDY,
    "SC_rgb_jls_lossy_line.dcm": NO_STUDY,
    "SC_rgb_jls_lossy_sample.dcm": NO_STUDY,
}  # fmt: skip
"""Files that the node refuses, with its status and reason."""


def syntax_of(file: Path) -> str:
    """A file's transfer syntax, or "" if storescu cannot read it."""
    head = file.read_bytes()[:132]
    if head[128:] != b"DICM":
        return ""
    return str(read_file_meta_info(file).get("TransferSyntaxUID", ""))


def instance_of(file: Path) -> str:
    """The SOP Instance UID that storescu sends for a file."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # some files are damaged on purpose
        head = pydicom.dcmread(file, stop_before_pixels=True, force=True)
        return str(head.get("SOPInstanceUID", ""))


def sendable() -> dict[str, list[Path]]:
    """The files that storescu can send, by transfer syntax."""
    found: dict[str, list[Path]] = defaultdict(list)
    for file in corpus():
        if (syntax := syntax_of(file)) in PROPOSED:
            found[syntax].append(file)
    return dict(found)


def data_sets(folder: Path) -> dict[str, str]:
    """SOP Instance UIDs by the digest of the data set, of all files below a folder."""
    found = {}
    for file in folder.rglob("*"):
        if file.is_file() and file.name != ID_FILE:
            data = file.read_bytes()
            preface = read_file_meta(data, whole=True)
            assert preface is not None
            found[hashlib.sha256(data[preface.offset :]).hexdigest()] = preface.media_uid
    return found


def values(folder: Path) -> dict[str, list[list[tuple[int, object]]]]:
    """The elements of all files below a folder, by SOP Instance UID, without group lengths.

    Text is decoded, so the name of its character set does not count.
    """
    found = defaultdict(list)
    for file in folder.rglob("*"):
        if file.is_file() and file.name != ID_FILE:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")
                data_set = pydicom.dcmread(file, force=True)
                uid = str(data_set.file_meta.MediaStorageSOPInstanceUID)
                swapped = data_set.file_meta.TransferSyntaxUID == BIG_ENDIAN
                found[uid].append(
                    [
                        (e.tag, swap_words(e.value) if swapped and e.VR == "OW" else e.value)
                        for e in data_set
                        if e.tag.element and e.keyword != "SpecificCharacterSet"
                    ]
                )
    return found


def swap_words(data: bytes) -> bytes:
    """Change the byte order of 16-bit words."""
    return bytes(data[at ^ 1] for at in range(len(data)))


async def send(port: int, option: str, files: list[Path]) -> int:
    """Send files, and return the number of responses: some servers accept fewer SOP classes."""
    with trio.fail_after(120):
        done = await trio.run_process(
            [tool("storescu"), "-v", "-nh", "-R", option, "-aec", "MESHPACS",
             "127.0.0.1", str(port), *map(str, files)],
            capture_stdout=True, stderr=subprocess.STDOUT, check=False, env=NODELAY,
        )  # fmt: skip
    return done.stdout.count(b"Received Store Response")


@pytest.mark.slow
@pytest.mark.live
async def test_all_files_are_stored_as_storescu_sends_them(tmp_path, monkeypatch):
    received = tmp_path / "storescp"
    received.mkdir()
    (port,) = free_ports(1)
    recorder = await trio.lowlevel.open_process(
        [tool("storescp"), "+B", "+xa", "+uf", "-od", str(received), str(port)],
        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=NODELAY,
    )  # fmt: skip
    by_syntax = sendable()
    responses = 0
    try:
        async with local_mesh(tmp_path) as houses:
            # So that images which differ only in their description or compression are all kept.
            monkeypatch.setattr(DecoderPool, "for_threads", lambda _: lambda *_: None)
            nord = await houses.founder(corrections=CorrectionPolicy.ASK)
            with capture_logs() as logs:
                async with running_server(nord.service) as door:
                    for syntax, files in by_syntax.items():
                        responses += await send(door.port, PROPOSED[syntax], files)
                        await send(port, PROPOSED[syntax], files)
            blobs = nord.context.executor.archive.folder / "blobs"
            stored, stored_values = data_sets(blobs), values(blobs)
    finally:
        recorder.kill()
        with trio.move_on_after(10, shield=True):
            await recorder.wait()
    names = {instance_of(file): file.name for files in by_syntax.values() for file in files}
    refused = {
        names[line["sop_instance"]]: f"{line['status']} {line['what']}"
        for line in logs
        if line["event"] == "dicom_instance_refused"
    }
    assert refused == REFUSED
    sent = data_sets(received)
    assert not stored.keys() - sent.keys(), "the node stores data sets that were not sent"
    # Several files are the same image in different encodings. The node stores one of them.
    missing = {sent[digest] for digest in sent.keys() - stored.keys()}
    sent_values = values(received)
    different = {
        names[uid] for uid in missing for sent in sent_values[uid] if sent not in stored_values[uid]
    }
    assert different <= REFUSED.keys()
    assert responses >= 230, (
        "of 254; storescu cannot read the others, or does not know their SOP class"
    )
