"""Delivery for another member, between clinics in network namespaces (PROTOCOL 12).

A veth pair connects the clinics `nord` and `sued`, another one `sued` and the workstation `ward`.
`nord` cannot reach `ward`, so its C-MOVE to the workstation is carried out by `sued`.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pydicom
import pytest

from tests.mesh.fetching.fetch_nodes import instance

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(300)]

STUDY = "1.2.826.0.1.7"
CLINICS = {"nord": "10.0.0.1", "sued": "10.0.0.2"}
"""Private addresses, as members are searched by mDNS in local networks only."""
WARD, SUED_AT_WARD = "10.1.0.2", "10.1.0.1"
PORT = 11112
STUDY_KEYS = ("-S", "-k", "QueryRetrieveLevel=STUDY", "-k", f"StudyInstanceUID={STUDY}")


@dataclass
class Namespaces:
    """The network namespaces of this test."""

    prefix: str

    def inside(self, namespace: str, *words: str) -> list[str]:
        """Return the command that runs another one in a namespace."""
        return ["ip", "netns", "exec", self.prefix + namespace, *words]

    def run(self, namespace: str, *words: str) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            self.inside(namespace, *words),
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            check=False,
            timeout=120,
        )

    def meshpacs(self, namespace: str, home: Path, *words: str) -> str:
        done = self.run(
            namespace, sys.executable, "-m", "meshpacs.cli", "--home", str(home), *words
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


def ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True, timeout=30)


@pytest.fixture
def namespaces() -> Iterator[Namespaces]:
    """Create and connect the namespaces: nord - sued - ward."""
    if sys.platform != "linux" or os.geteuid() != 0 or shutil.which("ip") is None:
        pytest.skip("Network namespaces need Linux, root and `ip`.")
    found = Namespaces(f"mp{os.getpid()}")
    prefix = found.prefix
    created: list[str] = []
    try:
        try:
            for namespace in ("nord", "sued", "ward"):
                ip("netns", "add", prefix + namespace)
                created.append(prefix + namespace)
            for one, other, here, there in (
                ("nord", "sued", CLINICS["nord"], CLINICS["sued"]),
                ("sued", "ward", SUED_AT_WARD, WARD),
            ):
                # Both ends are created inside the namespaces: the machine's network stays as it is.
                ip(
                    *("link", "add", f"to-{other}", "netns", prefix + one, "type", "veth"),
                    *("peer", "name", f"to-{one}", "netns", prefix + other),
                )
                for namespace, device, address in (
                    (one, f"to-{other}", here),
                    (other, f"to-{one}", there),
                ):
                    ip("-n", prefix + namespace, "addr", "add", f"{address}/24", "dev", device)
                    ip("-n", prefix + namespace, "link", "set", device, "up")
            for namespace in created:
                ip("-n", namespace, "link", "set", "lo", "up")
            for one, other in (("nord", "sued"), ("sued", "nord")):
                multicast = ("route", "add", "224.0.0.0/4", "dev", f"to-{other}")
                ip("-n", prefix + one, *multicast)
        except subprocess.CalledProcessError as error:
            pytest.skip(f"Network namespaces cannot be created here: {error.stderr!r}.")
        yield found
    finally:
        for namespace in created:
            subprocess.run(["ip", "netns", "del", namespace], check=False, timeout=30)


@contextmanager
def process(words: list[str], log: Path) -> Iterator["subprocess.Popen[str]"]:
    """Run a program for as long as the block lasts, and write its standard error to a file."""
    with log.open("a", encoding="utf-8") as errors:
        running = subprocess.Popen(
            words, stdout=subprocess.PIPE, stderr=errors, encoding="utf-8",
            env={**os.environ, "NOTIFY_SOCKET": ""},
        )  # fmt: skip
    try:
        yield running
    finally:
        running.kill()
        running.wait()
        if running.stdout is not None:
            running.stdout.close()


@contextmanager
def up(namespaces: Namespaces, namespace: str, home: Path) -> Iterator["subprocess.Popen[str]"]:
    words = (sys.executable, "-m", "meshpacs.cli", "--home", str(home), "up")
    with process(namespaces.inside(namespace, *words), home / "log") as running:
        assert running.stdout is not None
        line = running.stdout.readline()
        assert line.startswith("ready "), (home / "log").read_text(encoding="utf-8")
        yield running


@contextmanager
def receiver(namespaces: Namespaces, namespace: str, folder: Path, *options: str) -> Iterator[None]:
    """Run DCMTK's storescp as the workstation."""
    program = shutil.which("storescp")
    if program is None:
        pytest.skip("storescp is not installed; on Debian: apt-get install dcmtk")
    folder.mkdir()
    words = namespaces.inside(
        namespace, program, *options, "-aet", "WARD", "-od", str(folder), str(PORT)
    )
    with process(words, folder.with_suffix(".log")):
        wait_until(
            lambda: f":{PORT} " in namespaces.run(namespace, "ss", "-ltn").stdout,
            "the workstation listens",
        )
        yield


def wait_until(condition: Callable[[], bool], name: str) -> None:
    end_s = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < end_s, name
        time.sleep(0.1)


def movescu(namespaces: Namespaces) -> list[str]:
    """Return the command for a C-MOVE to WARD at nord's node, with all its messages."""
    program = shutil.which("movescu")
    assert program is not None
    address = ("127.0.0.1", str(PORT))
    return namespaces.inside(
        "nord", program, "-d", "-aec", "MESHPACS", "-aem", "WARD", *STUDY_KEYS, *address
    )


def output_of(words: list[str], file: Path, meanwhile: Callable[[], None] = lambda: None) -> str:
    """Run a program to its end, do something meanwhile, and return its output."""
    with file.open("w", encoding="utf-8") as out:
        running = subprocess.Popen(words, stdout=out, stderr=out)
    try:
        meanwhile()
        running.wait(60)
    finally:
        running.kill()
        running.wait()
    return file.read_text(encoding="utf-8", errors="replace")


def dicom_check(
    namespaces: Namespaces, nord: Path, remote: str
) -> "subprocess.CompletedProcess[str]":
    """Run `meshpacs dicom check` at nord."""
    words = (sys.executable, "-m", "meshpacs.cli", "--home", str(nord), "dicom", "check", remote)
    return namespaces.run("nord", *words)


def pixels(folder: Path) -> list[bytes]:
    return sorted(bytes(pydicom.dcmread(path)[0x7FE0_0010].value) for path in folder.iterdir())


def create_mesh(namespaces: Namespaces, tmp_path: Path) -> tuple[Path, Path]:
    """Let sued join. The invite has an old address of nord's, so sued finds it by mDNS."""
    nord, sued = tmp_path / "nord", tmp_path / "sued"
    listen = ("--mesh-listen", f"{CLINICS['nord']}:7117", "--copies", "0")
    listen += ("--advertise", "10.0.0.9:7117")
    namespaces.meshpacs("nord", nord, "init", "--name", "Nord", *listen)
    with up(namespaces, "nord", nord):
        invite = json.loads(namespaces.meshpacs("nord", nord, "invite", "--json"))["text"]
        listen = ("--mesh-listen", f"{CLINICS['sued']}:7117", "--copies", "0")
        namespaces.meshpacs("sued", sued, "join", invite, "--name", "Sued", *listen)
    return nord, sued


def test_the_first_start_makes_a_certificate_for_a_page_that_other_hosts_reach(
    namespaces: Namespaces, tmp_path: Path
) -> None:
    nord, web = tmp_path / "nord", f"{CLINICS['nord']}:8117"
    namespaces.meshpacs("nord", nord, "init", "--name", "Nord", "--web-listen", web)
    assert not (nord / "dicom-tls").exists(), "`dicom tls init` may still choose the names"
    client = (
        "import socket, ssl, sys; _, host, authority = sys.argv; "
        "ssl.create_default_context(cafile=authority)"
        ".wrap_socket(socket.create_connection((host, 8117)), server_hostname=host)"
    )
    authority = str(nord / "dicom-tls" / "page-authority.pem")
    with up(namespaces, "nord", nord):
        done = namespaces.run("sued", sys.executable, "-c", client, CLINICS["nord"], authority)
    assert done.returncode == 0, done.stderr


def test_an_ae_that_only_another_member_reaches_receives_a_c_move(
    namespaces: Namespaces, tmp_path: Path
) -> None:
    source = tmp_path / "files"
    source.mkdir()
    for number in range(5):
        (source / f"{number}.dcm").write_bytes(instance(number, size=300_000))
    nord, sued = create_mesh(namespaces, tmp_path)
    with up(namespaces, "nord", nord), up(namespaces, "sued", sued) as node:
        namespaces.meshpacs("nord", nord, "import", str(source))
        with receiver(namespaces, "ward", tmp_path / "got"):
            direct = dicom_check(namespaces, nord, f"WARD@{WARD}:{PORT}")
            assert direct.returncode == 2, "nord cannot reach the workstation"
            assert "unreachable" in direct.stdout + direct.stderr
            namespaces.meshpacs(
                "sued", sued, "dicom", "ae", "add", "WARD", f"{WARD}:{PORT}", "--shared"
            )
            listed = ("dicom", "ae", "list")
            through = "reached through Sued"
            wait_until(
                lambda: through in namespaces.meshpacs("nord", nord, *listed),
                "the shared machine is announced",
            )
            assert WARD not in namespaces.meshpacs("nord", nord, *listed), (
                "members learn only the title"
            )
            said = namespaces.meshpacs("nord", nord, "dicom", "check", "WARD")
            assert "WARD answers, reached through Sued" in said
            moved = output_of(movescu(namespaces), tmp_path / "moved")
            assert "0x0000" in moved
            assert "No failures or warnings" in moved
        assert pixels(tmp_path / "got") == pixels(source)
        gone = dicom_check(namespaces, nord, "WARD")
        assert gone.returncode == 2
        assert "WARD is reached through Sued, which says" in gone.stdout + gone.stderr
        assert WARD not in gone.stdout + gone.stderr
        # Kill the sending node before it has sent everything: one instance is sent each second.
        with receiver(namespaces, "ward", tmp_path / "slow", "--sleep-after", "1"):

            def kill() -> None:
                wait_until(lambda: any((tmp_path / "slow").iterdir()), "an instance has arrived")
                node.send_signal(signal.SIGKILL)

            output = output_of(movescu(namespaces), tmp_path / "interrupted", kill)
        assert "0xa702" in output
        assert "Sued WAS LOST MIDWAY" in output
        assert len(list((tmp_path / "slow").iterdir())) < 5
