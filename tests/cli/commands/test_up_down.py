"""`init`, `join`, `up` and `down` with nodes as real processes."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pydicom
import pytest

from meshpacs.common.addresses import parse_address
from meshpacs.daemon import OPEN_FILES, STOP_S
from meshpacs.dicom.protocol.pdu import (
    AssociateReject,
    AssociateRequest,
    ProposedContext,
    UserInformation,
    describe_reject,
    encode,
)
from meshpacs.dicom.protocol.pdu_reader import PduReader
from meshpacs.node.core.config_file import load_config
from tests.cli.installed_program import ANYWHERE, Live, meshpacs, up

pytestmark = [pytest.mark.live, pytest.mark.timeout(180)]

TEST_FILES = Path(pydicom.__file__).parent / "data" / "test_files"


@pytest.fixture
def home(tmp_path: Path) -> Path:
    folder = tmp_path / "nord"
    created = meshpacs(folder, "init", "--name", "Nord", *ANYWHERE, "--json")
    assert created.code == 0, created.err
    assert created.json["recovery_key"]
    return folder


def test_init_makes_a_separate_practice_and_says_so(tmp_path: Path) -> None:
    created = meshpacs(tmp_path, "init", "--name", "Nord", "--separate-practices")
    assert "Separate practices" in created.out
    assert "\nbrowse = []\n" in (tmp_path / "config.toml").read_text(encoding="utf-8")


def test_init_shows_the_recovery_key_and_the_next_step(tmp_path: Path) -> None:
    created = meshpacs(tmp_path, "init", "--name", "Nord", "--mesh-name", "Küste")
    assert "Nord has founded the mesh Küste." in created.out
    assert "recovery key" in created.out
    assert "One organisation" in created.out
    assert "meshpacs up" in created.out
    again = meshpacs(tmp_path, "init", "--name", "Nord")
    assert again.code == 2
    assert "already a node in" in again.err


@pytest.mark.parametrize(
    ("options", "least", "words"),
    [
        (["--space", "70"], 2, ["is copied to 1 other clinic", "up to 3", "up to 75.2 GB"]),
        (["--space", "0"], 2, ["keeps no copies", "are cached in"]),
        (["--copies", "9"], 9, ["is copied to 8 other clinics", "of the mesh. This"]),
        (["--copies", "1"], 1, ["only when another clinic fetches", "keeps copies for other"]),
        (["--copies", "0"], 0, ["only when another clinic fetches", "keeps no copies"]),
    ],
)
def test_init_says_what_leaves_the_clinic_and_what_is_stored_for_others(
    tmp_path: Path, options: list[str], least: int, words: list[str]
) -> None:
    created = meshpacs(tmp_path, "init", "--name", "Nord", *options)
    assert all(word in " ".join(created.out.split()) for word in words), created.out
    assert load_config(tmp_path / "config.toml").copies_least == least


def test_init_creates_nothing_if_an_address_is_wrong(tmp_path: Path) -> None:
    created = meshpacs(tmp_path / "new", "init", "--name", "Nord", "--mesh-listen", "7117")
    assert created.code == 2
    assert "mesh.listen: '7117' has no port" in created.err
    assert not (tmp_path / "new").exists()


@pytest.mark.expensive
def test_init_and_join_warn_of_a_port_that_is_in_use(home: Path, tmp_path: Path) -> None:
    with up(home), socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        options = "--name", "Süd", *ANYWHERE, "--web-listen", f"127.0.0.1:{port}", "--json"
        invite = meshpacs(home, "invite", "--local", "--json").json["text"]
        for command in (["init"], ["join", invite]):
            created = meshpacs(tmp_path / command[0], *command, *options)
            assert (created.code, created.json["name"]) == (0, "Süd")
            assert f"cannot start yet. The port {port} is in use." in created.err
    assert meshpacs(tmp_path / "free", "init", *options).err == ""


def test_join_refuses_a_wrong_invite(tmp_path: Path) -> None:
    joined = meshpacs(tmp_path / "new", "join", "meshpacs:abc", "--name", "Süd")
    assert joined.code == 2
    assert "Traceback" not in joined.err
    assert "invite" in joined.err


def dicom_rejection(address: str) -> str:
    """Request an association with an unknown called AE title, and return why it is rejected."""
    request = AssociateRequest(
        "NOBODY", "TEST", (ProposedContext(1, "1.2.840.10008.1.1", ("1.2.840.10008.1.2",)),),
        UserInformation(0, "1.2.3"),
    )  # fmt: skip
    with socket.create_connection(parse_address(address), timeout=10) as connection:
        connection.sendall(encode(request))
        (answer,) = PduReader().feed(memoryview(bytearray(connection.recv(100))))
    assert isinstance(answer, AssociateReject)
    return describe_reject(answer)


@pytest.mark.expensive
@pytest.mark.parametrize(
    "by",
    [
        "down",
        *(s for s in ("SIGTERM", "SIGINT") if hasattr(signal, s) and sys.platform != "win32"),
    ],
)
def test_up_prints_ready_when_it_serves_and_stops_within_five_seconds(home: Path, by: str) -> None:
    with up(home) as node:
        assert node.ready["pid"] == node.process.pid
        assert node.ready["name"] == "Nord"
        status = meshpacs(home, "status", "--json")
        assert status.code == 0, status
        assert status.json["listening"] == node.ready["mesh"]
        assert json.loads((home / "running.json").read_text())["http"] == node.ready["http"]
        (dicom,) = node.ready["dicom"]
        assert dicom_rejection(dicom) == "permanent: called AE title not recognized"
        if by == "down":
            assert meshpacs(home, "down").out == "Stopped.\n"
        else:
            node.process.send_signal(getattr(signal, by))
        assert STOP_S == 5, "after which the process ends itself, with the exit code 1"
        assert node.end() == 0, node.log
        assert not (home / "running.json").exists()
        assert '"stopped"' in node.log
        assert "Traceback" not in node.log


@pytest.mark.expensive
def test_a_second_up_names_the_process_of_the_first(home: Path) -> None:
    with up(home) as node:
        second = meshpacs(home, "up")
        assert second.code == 2
        assert f"process {node.process.pid}" in second.err
        assert "meshpacs down" in second.err
        assert meshpacs(home, "import", str(TEST_FILES / "CT_small.dcm")).code == 0


@pytest.mark.expensive
def test_a_killed_node_starts_again_with_its_archive(home: Path) -> None:
    with up(home) as node:
        assert meshpacs(home, "import", str(TEST_FILES / "CT_small.dcm")).code == 0
        node.process.kill()
        node.process.wait()
    assert (home / "running.json").exists()
    assert "No node is running" in meshpacs(home, "status").err
    with up(home) as node:
        found = meshpacs(home, "find", "PatientName=CompressedSamples*", "--json")
        assert found.code == 0, found.err
        assert len(found.json["matches"]) == 1


@pytest.mark.expensive
def test_a_port_in_use_is_named(home: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        for option in ("--http-listen", "--mesh-listen", "--dicom-listen"):
            refused = meshpacs(home, "up", option, address)
            assert refused.code == 2, refused
            assert address in refused.err
            assert "Traceback" not in refused.err
    assert not (home / "running.json").exists()


@pytest.mark.expensive
def test_a_wrong_config_file_prevents_a_start_and_does_not_stop_a_running_node(home: Path) -> None:
    good = (home / "config.toml").read_text(encoding="utf-8")
    bad = good.replace('level = "info"', 'level = "loud"')
    with up(home, "--log-level", "debug", "--log-format", "json", "--advertise", "[::1]:1") as node:
        status = meshpacs(home, "status", "--json").json
        assert status["advertised"] == ["[::1]:1"]
        (home / "config.toml").write_text(bad, encoding="utf-8")
        if sys.platform != "win32":
            node.process.send_signal(signal.SIGHUP)
        assert "log.level" in wait_for_refusal(home)
        assert meshpacs(home, "status").code == 1
        (home / "config.toml").write_text(good, encoding="utf-8")
        assert meshpacs(home, "down").code == 0
        node.end()
    (home / "config.toml").write_text(bad, encoding="utf-8")
    refused = meshpacs(home, "up")
    assert refused.code == 2
    assert "config.toml: log.level: the value 'loud' is not one of" in refused.err


def wait_for_refusal(home: Path) -> str:
    """Wait until the node has read its changed configuration, and return what is wrong."""
    until = time.monotonic() + 60
    while time.monotonic() < until:
        refused: str = meshpacs(home, "status", "--json").json["config"]["refused"]
        if refused:
            return refused
    raise AssertionError("the node has not read its configuration")


@pytest.mark.expensive
@pytest.mark.skipif(sys.platform != "linux", reason="systemd's sockets")
@pytest.mark.no_fork
def test_systemd_is_notified_of_start_and_stop(home: Path, tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(str(tmp_path / "notify"))
        supervisor.settimeout(30)
        process = subprocess.Popen(
            [sys.executable, "-m", "meshpacs.cli", "--home", str(home), "up"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={**os.environ, "NOTIFY_SOCKET": str(tmp_path / "notify")},
        )
        try:
            assert supervisor.recv(100) == b"READY=1"
            process.send_signal(signal.SIGTERM)
            assert supervisor.recv(100) == b"STOPPING=1"
            assert process.wait(15) == 0
        finally:
            if process.poll() is None:
                process.kill()
                process.wait()


@contextlib.contextmanager
def two_nodes(nord: Path, sued: Path) -> Iterator[tuple[Live, Live]]:
    with up(nord) as first:
        invite = meshpacs(nord, "invite", "--local")
        assert invite.code == 0, invite.err
        joined = meshpacs(sued, "join", invite.out.strip(), "--name", "Süd", *ANYWHERE)
        assert joined.code == 0, joined.err
        assert "Süd has joined the mesh Nord, which has 2 members. Nord admitted it." in joined.out
        reused = meshpacs(sued.parent / "x", "join", invite.out.strip(), "--name", "X", *ANYWHERE)
        assert reused.code == 2
        with up(sued) as second:
            yield first, second


@pytest.mark.expensive
@pytest.mark.skipif(sys.platform != "linux", reason="prlimit is Linux's")
@pytest.mark.no_fork
def test_a_node_continues_when_it_may_open_no_more_files(home: Path) -> None:
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 500), hard))
    try:
        running = up(home)
        node = running.__enter__()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    try:
        limits = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
        assert limits[0] == min(OPEN_FILES, hard), "the node has raised its limit"
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (60, 60))
        addresses = [node.ready["mesh"][0], node.ready["http"]]
        targets = [(host, int(port)) for host, _, port in (d.rpartition(":") for d in addresses)]
        with contextlib.ExitStack() as connections:
            for number in range(300):
                one = connections.enter_context(socket.socket())
                one.settimeout(5)
                one.connect(targets[number % 2])
            status = meshpacs(home, "status", "--json")
            assert status.code == 0, status
        assert "connections_not_accepted" in node.log, "it did run out of files"
        assert node.log.count("connections_not_accepted") <= 4
        assert "Traceback" not in node.log
        assert meshpacs(home, "down").out == "Stopped.\n"
        assert node.end() == 0, node.log
    finally:
        running.__exit__(None, None, None)


@pytest.mark.journey
@pytest.mark.no_fork
def test_two_nodes_find_and_fetch_studies_of_each_other(home: Path, tmp_path: Path) -> None:
    sued = tmp_path / "sued"
    with two_nodes(home, sued) as (_, second):
        assert meshpacs(sued, "import", str(TEST_FILES / "MR_small.dcm")).code == 0
        found = meshpacs(home, "find", "ModalitiesInStudy=MR", "--json")
        assert found.code == 0, found.out
        (match,) = found.json["matches"]
        assert [holder["name"] for holder in match["holders"]] == ["Süd"]
        uid = match["attributes"]["StudyInstanceUID"]
        fetched = meshpacs(home, "fetch", uid, "--to", str(tmp_path / "out"), "--json")
        assert fetched.code == 0, fetched.err
        assert fetched.json["instances"] == 1
        assert meshpacs(home, "fetch", uid, "--json").json["already_here"]
        peers = meshpacs(home, "peers", "--json")
        assert peers.code == 0
        assert [peer["name"] for peer in peers.json["peers"]] == ["Süd"]
        assert meshpacs(sued, "down").code == 0
        second.end()
        missing = meshpacs(home, "find", "ModalitiesInStudy=MR")
        assert missing.code == 1
        assert "1 of 2 clinics answered" in missing.out
        assert "Süd has not been heard from since" in missing.out
        local = meshpacs(home, "find", "ModalitiesInStudy=MR", "--scope", "local")
        assert local.code == 0
        revoked = meshpacs(home, "revoke", "Süd", "--yes")
        assert revoked.code == 0, revoked.err
        assert meshpacs(home, "find", "ModalitiesInStudy=MR", "--json").code == 0


@pytest.mark.expensive
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.no_fork
def test_a_node_loads_no_codec_and_its_workers_decode(home: Path) -> None:
    file = TEST_FILES / "MR_small_jp2klossless.dcm"
    study = pydicom.dcmread(file).StudyInstanceUID
    with up(home) as node:
        assert meshpacs(home, "import", str(file)).code == 0
        token = meshpacs(home, "token", "add", "viewer").out.strip()
        request = urllib.request.Request(
            f"http://{node.ready['web']}/dicomweb/studies/{study}",
            headers={
                "Authorization": f"Bearer {token}",
                "Accept": 'multipart/related; type="application/dicom"',
            },
        )
        with urllib.request.urlopen(request) as response:
            assert pydicom.dcmread(TEST_FILES / "MR_small.dcm").PixelData in response.read()
        loaded = Path(f"/proc/{node.process.pid}/maps").read_text()
        libraries = "/numpy/", "/PIL/", "gdcm", "imagecodecs", "openjpeg"
        assert not [name for name in libraries if name in loaded]


@pytest.mark.expensive
@pytest.mark.no_fork
@pytest.mark.skipif(sys.platform == "win32", reason="POSIX signals")
def test_a_signal_after_a_clean_stop_keeps_the_exit_code(home: Path) -> None:
    script = (
        "import atexit, signal, sys; from meshpacs.cli.main import run; "
        "atexit.register(signal.raise_signal, signal.SIGTERM); sys.exit(run(sys.argv[1:]))"
    )
    command = [sys.executable, "-c", script, "--home", str(home), "up"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdout.readline().startswith(b"ready")
            process.terminate()
            assert process.wait(15) == 0
        finally:
            process.kill()
