"""`meshpacs dicom echo`, `store`, `get` and `move`, between two nodes and with DCMTK's storescp."""

import json
import queue
import shutil
import signal
import subprocess
import sys
import threading
import time
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pydicom
import pytest
import trio

from meshpacs.dicom.ae_registry import RemoteAe as Known
from meshpacs.transcoding.transfer_syntax import installed
from testbed.nodes import free_ports, wait_listening
from tests.cli.installed_program import ANYWHERE, meshpacs, up
from tests.dicom.running_server import running_server
from tests.dicom.scp.test_c_get_move import KnownAes
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.fake_node_service import FakeNodeService

REAL = Path(pydicom.__file__).parent / "data" / "test_files"
NAMES = (
    "MR_small.dcm", "MR_small_implicit.dcm", "MR_small_bigendian.dcm", "image_dfl.dcm",
    "JPEG2000.dcm", "MR_small_RLE.dcm", "rtplan.dcm", "reportsi.dcm",
)  # fmt: skip
STUDY = "1.2.826.0.1.7"


@pytest.fixture
def home(tmp_path: Path) -> Path:
    return create_node(tmp_path / "n", "Nord")


def create_node(folder: Path, name: str, title: str = "MESHPACS") -> Path:
    arguments = ("init", "--name", name, "--ae-title", title, *ANYWHERE)
    assert meshpacs(folder, *arguments).code == 0
    return folder


def media(folder: Path) -> Path:
    """Write eight different instances, two of them in a zip file, and a text file."""
    folder.mkdir()
    for name in NAMES[2:]:
        shutil.copy(REAL / name, folder / name)
    with zipfile.ZipFile(folder / "two.zip", "w") as box:
        for name in NAMES[:2]:
            box.write(REAL / name, f"in/{name}")
    (folder / "notes.txt").write_text("none")
    return folder


@pytest.mark.expensive
def test_an_ae_is_named_by_title_or_address_or_both(home: Path) -> None:
    with up(home) as node:
        (address,) = node.ready["dicom"]
        done = meshpacs(home, "dicom", "echo", address, "--called", "MESHPACS", "--times", "3")
        assert done.code == 0, done.err
        assert done.out.count("MESHPACS answers in") == 3
        assert meshpacs(home, "dicom", "echo", f"MESHPACS@{address}", "--json").code == 0
        meshpacs(home, "dicom", "ae", "add", "PACS", address)
        named = meshpacs(home, "dicom", "echo", "PACS", "--called", "MESHPACS", "--json")
        assert len(named.json["took_us"]) == 1
        wrong = meshpacs(home, "dicom", "echo", "PACS")
        assert wrong.code == 2
        assert "The title of that AE is not PACS" in wrong.err
        untitled = meshpacs(home, "dicom", "store", address, str(REAL / NAMES[0]))
        assert untitled.code == 2
        assert "Add --called TITLE." in untitled.err


@pytest.mark.journey
def test_files_folders_and_zip_files_are_sent_unchanged(home: Path, tmp_path: Path) -> None:
    other = create_node(tmp_path / "o", "Ost", "OST")
    folder = media(tmp_path / "media")
    with up(other) as node:
        (address,) = node.ready["dicom"]
        sent = meshpacs(home, "dicom", "store", f"OST@{address}", str(folder), "--json")
        assert sent.code == 0, sent.err
        assert sent.json["statuses"] == {"0000": len(NAMES)}
        assert (sent.json["skipped"], sent.json["troubled"]) == (1, [])
        again = meshpacs(home, "dicom", "store", f"OST@{address}", str(folder / NAMES[4]))
        assert "1 instance stored (status 0000)." in again.out
        for name in NAMES:
            data = pydicom.dcmread(REAL / name)
            out = tmp_path / "out" / name
            result = meshpacs(
                home, "dicom", "get", f"OST@{address}", data.StudyInstanceUID,
                f"SeriesInstanceUID={data.SeriesInstanceUID}",
                f"SOPInstanceUID={data.SOPInstanceUID}", "--out", str(out), "--json",
            )  # fmt: skip
            assert result.code == 0, (name, result.out, result.err)
            (file,) = out.rglob("*.dcm")
            received = pydicom.dcmread(file)
            assert received.SOPInstanceUID == data.SOPInstanceUID
            syntax = data.file_meta.TransferSyntaxUID
            if syntax.is_encapsulated:
                assert received.file_meta.TransferSyntaxUID == syntax
            assert [path for path in out.iterdir() if path.name.startswith(".")] == []


@pytest.mark.parametrize("decodes", [False, True])
def test_store_says_why_an_instance_was_not_sent(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, decodes: bool
) -> None:
    if decodes and not installed():
        pytest.skip("pip install 'meshpacs[pixel]'")
    monkeypatch.setattr("meshpacs.transcoding.worker_pool.installed", lambda: decodes)
    folder = media(tmp_path / "media")
    (folder / "cut.dcm").write_bytes((REAL / NAMES[0]).read_bytes()[:400])
    with storescp(tmp_path / "got", "+xe") as address:
        sent = meshpacs(home, "dicom", "store", f"WARD@{address}", str(folder), "--json")
    assert sent.code == 1
    assert sent.json["statuses"] == {"0000": 8 if decodes else 6}
    assert sent.json["not_sent"] == (0 if decodes else 2)
    assert all("pip install 'meshpacs[pixel]'" in reason for reason in sent.json["reasons"])
    assert sent.json["unreadable"] == 1
    # Some are one instance in several transfer syntaxes; storescp keeps the last.
    assert len(list((tmp_path / "got").iterdir())) == (5 if decodes else 4)
    off = meshpacs(home, "dicom", "store", f"WARD@{address}", str(folder))
    assert off.code == 2
    assert "WARD cannot be reached at" in off.err


def test_store_reports_ctrl_c_and_not_that_there_is_nothing_to_send(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupted(*_: object) -> None:
        await trio.lowlevel.checkpoint()
        raise KeyboardInterrupt

    monkeypatch.setattr("meshpacs.cli.commands.dicom.store._send", interrupted)
    done = meshpacs(home, "dicom", "store", "WARD@127.0.0.1:1", str(REAL / NAMES[0]))
    assert (done.code, done.out, done.err) == (130, "", "interrupted\n")


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("running", [False, True])
def test_get_adds_a_study_to_the_archive(home: Path, tmp_path: Path, running: bool) -> None:
    other = create_node(tmp_path / "o", "Ost", "OST")
    for number in range(3):
        (tmp_path / f"{number}.dcm").write_bytes(instance(number))
    assert meshpacs(other, "import", *(str(tmp_path / f"{n}.dcm") for n in range(3))).code == 0
    with up(other) as node:
        (address,) = node.ready["dicom"]

        def get_study() -> None:
            done = meshpacs(home, "dicom", "get", f"OST@{address}", STUDY)
            assert done.code == 0, done.err
            assert "3 instances received." in done.out
            assert "3 instances stored" in done.out
            again = meshpacs(home, "dicom", "get", f"OST@{address}", STUDY, "--json")
            assert (again.json["received"], again.json["unchanged"]) == (3, 3)

        if running:
            with up(home):
                get_study()
                found = meshpacs(home, "find", f"StudyInstanceUID={STUDY}", "--json").json
                assert found["matches"][0]["attributes"]["NumberOfStudyRelatedInstances"] == "3"
        else:
            get_study()
        nothing = meshpacs(home, "dicom", "get", f"OST@{address}", "1.2.3", "--json")
        assert (nothing.code, nothing.json["status"], nothing.json["received"]) == (1, "0000", 0)
        text = meshpacs(home, "dicom", "get", f"OST@{address}", "1.2.3")
        assert "has nothing that matches" in text.err
    assert not list(home.glob(".coming-*"))


@pytest.mark.slow
@pytest.mark.live
def test_move_sends_a_study_to_this_node_by_its_title(home: Path, tmp_path: Path) -> None:
    other = create_node(tmp_path / "o", "Ost", "OST")
    (tmp_path / "1.dcm").write_bytes(instance(1))
    with up(other) as node:
        (address,) = node.ready["dicom"]
        meshpacs(other, "import", str(tmp_path / "1.dcm"))
        down = meshpacs(home, "dicom", "move", f"OST@{address}", STUDY)
        assert down.code == 2
        assert "Start it with `meshpacs up" in down.err
        with up(home) as ours:
            unknown = meshpacs(home, "dicom", "move", f"OST@{address}", STUDY)
            assert unknown.code == 1
            assert "Status A801" in unknown.out
            assert "Enter MESHPACS at the other archive" in unknown.err
            meshpacs(other, "dicom", "ae", "add", "MESHPACS", ours.ready["dicom"][0])
            wait_until_listed(home, address)
            nothing = meshpacs(home, "dicom", "move", f"OST@{address}", "1.2.3")
            assert nothing.code == 1
            assert "has nothing that matches" in nothing.err
            found = meshpacs(home, "find", "--json").json
            assert found["matches"][0]["attributes"]["StudyInstanceUID"] == STUDY


def wait_until_listed(home: Path, address: str) -> None:
    """Repeat the C-MOVE until the other node has read its changed list of AEs."""
    until_s = time.monotonic() + 30
    while True:
        moved = meshpacs(home, "dicom", "move", f"OST@{address}", STUDY, "--json")
        if moved.code == 0 or time.monotonic() > until_s:
            break
    assert (moved.json["to"], moved.json["completed"]) == ("MESHPACS", 1), moved.out


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("PatientName=X",), "PatientName cannot select what is sent"),
        (("SeriesInstanceUID=1.2",), "StudyInstanceUID is missing"),
        (("PatientID=7", "--level", "study"), "StudyInstanceUID is missing"),
        (("IssuerOfPatientID=X",), "StudyInstanceUID is missing"),
    ],
)
def test_wrong_keys_are_refused_before_a_connection_is_made(
    home: Path, arguments: tuple[str, ...], message: str
) -> None:
    done = meshpacs(home, "dicom", "get", "PACS@127.0.0.1:1", *arguments)
    assert done.code == 2
    assert message in done.err


@pytest.mark.parametrize("title", ["", "Ä", "MORE THAN SIXTEEN", "A\\B", " A"])
def test_a_wrong_ae_title_is_refused_before_a_connection_is_made(home: Path, title: str) -> None:
    for arguments in (
        ("echo", f"{title}@127.0.0.1:1"),
        ("check", "127.0.0.1:1", "--called", title),
        ("find", "PACS@127.0.0.1:1", "--calling", title),
        ("move", "PACS@127.0.0.1:1", "1.2.3", "--to", title),
    ):
        done = meshpacs(home, "dicom", *arguments)
        assert done.code == 2
        assert f"{title!r} is not an AE title." in done.err


@pytest.mark.expensive
@pytest.mark.skipif(sys.platform == "win32", reason="Ctrl-C is sent as a signal")
def test_ctrl_c_cancels_a_move_at_the_other_archive(home: Path) -> None:
    requests: list[object] = []
    with archive_that_waits(requests) as address:
        arguments = ("dicom", "move", f"PACS@{address}", "1.2.3", "--to", "WARD", "--json")
        process = subprocess.Popen(
            [sys.executable, "-m", "meshpacs.cli", "--home", str(home), *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        while not requests:
            assert process.poll() is None
            time.sleep(0.01)
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=60)
    assert process.returncode == 130, err
    assert "cancelling" in err
    assert json.loads(out)["status"] == "FE00"


@contextmanager
def archive_that_waits(requests: list[object]) -> Iterator[str]:
    """Run an archive that answers a C-MOVE only once it is cancelled. Yields the address."""
    mesh = FakeNodeService(silent=True)
    ready: queue.Queue[str] = queue.Queue()
    ended = threading.Event()

    async def serve() -> None:
        async with running_server(
            mesh, "PACS", ae_registry=KnownAes(Known("WARD", "127.0.0.1", 1))
        ) as server:
            ready.put(f"{server.host}:{server.port}")
            while not ended.is_set():
                await trio.sleep(0.01)
                requests[:] = mesh.asked

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    try:
        yield ready.get()
    finally:
        ended.set()
        thread.join()


@contextmanager
def storescp(folder: Path, *options: str) -> Iterator[str]:
    """Run DCMTK's storescp. Yields its address."""
    found = shutil.which("storescp")
    if found is None:
        pytest.skip("storescp is not installed; on Debian: apt-get install dcmtk")
    folder.mkdir()
    (port,) = free_ports(1)
    process = subprocess.Popen([found, *options, "-aet", "WARD", "-od", str(folder), str(port)])
    try:
        wait_listening(port, process)
        yield f"127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()
