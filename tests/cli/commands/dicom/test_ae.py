"""`meshpacs dicom ae`, `check`, `find` and `worklist`."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshpacs.common.structs import replace
from meshpacs.dicom.ae_registry import SERVICES, RemoteAe, read_ae_registry
from testbed.nodes import free_ports
from tests.cli.installed_program import ANYWHERE, meshpacs, up
from tests.mesh.fetching.fetch_nodes import instance
from tests.web.asgi_client import no_such_host


@pytest.fixture
def home(tmp_path: Path) -> Path:
    assert meshpacs(tmp_path / "n", "init", "--name", "Nord", *ANYWHERE).code == 0
    return tmp_path / "n"


def ae(home: Path, *arguments: str) -> str:
    done = meshpacs(home, "dicom", "ae", *arguments)
    assert done.code == 0, done.err
    return done.out


def check(home: Path, remote: str) -> tuple[int, str]:
    """Run `dicom check`; return its exit code and all output."""
    done = meshpacs(home, "dicom", "check", remote)
    return done.code, done.out + done.err


@contextmanager
def server_that_sends(answer: bytes) -> Iterator[str]:
    """Answer one connection with these bytes and close it. Yields the address."""

    def serve() -> None:
        connection, _ = listener.accept()
        with connection:
            connection.recv(10_000)
            connection.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        thread.join(10)


def test_check_finds_a_running_node_by_its_ae_title(home: Path) -> None:
    with up(home) as node:
        (address,) = node.ready["dicom"]
        code, output = check(home, f"MESHPACS@{address}")
        assert code == 0, output
        assert f"MESHPACS at {address} answers in" in output
        ae(home, "add", "MESHPACS", address)
        assert meshpacs(home, "dicom", "check", "MESHPACS", "--json").json["title"] == "MESHPACS"
        code, output = check(home, f"OTHER@{address}")
        assert code == 2
        assert "called AE title not recognized" in output
        assert "The title of that AE is not OTHER" in output


@pytest.mark.expensive
def test_find_searches_another_archive(home: Path, tmp_path: Path) -> None:
    for number in (1, 2, 3):
        (tmp_path / f"{number}.dcm").write_bytes(instance(1, study=f"1.2.826.0.1.{number}"))
    with up(home) as node:
        (address,) = node.ready["dicom"]
        meshpacs(home, "import", *(str(tmp_path / f"{n}.dcm") for n in (1, 2, 3)))
        remote = f"MESHPACS@{address}"
        found = meshpacs(home, "dicom", "find", remote, "PatientName=mus*", "--json")
        assert found.code == 0, found.err
        assert found.json["status"] == "0000"
        uids = sorted(row["StudyInstanceUID"] for row in found.json["rows"])
        assert uids == [f"1.2.826.0.1.{n}" for n in (1, 2, 3)]
        cut = meshpacs(home, "dicom", "find", remote, "--limit", "2")
        assert cut.code == 1
        assert "2 found, and there are more" in cut.out
        assert "Muster^Anna" in cut.out
        patients = meshpacs(home, "dicom", "find", remote, "--level", "patient")
        assert "1 found. Status 0000." in patients.out
        none = meshpacs(home, "dicom", "find", remote, "PatientName=Nobody")
        assert (none.code, none.out) == (0, "0 found. Status 0000.\n")
        series = meshpacs(home, "dicom", "find", remote, "--level", "series", "Modality=CT")
        assert series.code == 0
        assert "3 found. Status 0000." in series.out
        several = ("StudyInstanceUID=1.2", "StudyInstanceUID=1.3")
        refused = meshpacs(home, "dicom", "find", remote, "--level", "series", *several)
        assert refused.code == 1
        assert "Status A900: StudyInstanceUID must have a single value." in refused.out


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak DICOM"),
        (b"", "has hung up instead of answering"),
        (b"\x03\0\0\0\0\4\0\1\1\3", "must be told that MESHPACS may call"),
        (b"\x03\0\0\0\0\4\0\2\3\2", "local limit exceeded. Try again later."),
        (b"\x03\0\0\0\0\4\0\1\1\1", "no reason given. Its own log may say why."),
    ],
)
def test_check_says_what_is_wrong(home: Path, answer: bytes, message: str) -> None:
    with server_that_sends(answer) as address:
        code, output = check(home, f"PACS@{address}")
    assert code == 2
    assert message in " ".join(output.split())


def test_check_tells_a_closed_port_from_an_unknown_host_name(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)
    assert "refused" in check(home, f"PACS@127.0.0.1:{port}")[1]
    monkeypatch.setattr(socket, "getaddrinfo", no_such_host)
    code, output = check(home, "PACS@no-such-host.invalid:104")
    assert code == 2
    assert "cannot be reached at no-such-host.invalid:104: the name cannot be resolved" in output
    assert "No AE with the title 'PACS'" in check(home, "PACS")[1]


def test_aes_are_added_listed_and_removed(home: Path) -> None:
    assert "No AE is listed" in ae(home, "list")
    ae(home, "add", "CT1", "192.0.2.7", "--service", "echo", "--service", "store")
    ae(home, "add", "VIEWER", "192.0.2.20:11113")
    ae(home, "add", "VIEWER", "[2001:db8::7]:104")
    ae(home, "add", "WARD", "2001:db8::/32")
    output = ae(home, "list")
    assert "192.0.2.20:11113" in output
    assert "[2001:db8::7]:104" in output
    assert "2 AEs with the title 'VIEWER' are listed" in check(home, "VIEWER")[1]
    assert read_ae_registry(home / "dicom-aes.toml")[0] == RemoteAe(
        "CT1", "192.0.2.7", services=("echo", "store")
    )
    ae(home, "add", "CT1", "192.000.002.007")
    ae(home, "add", "CT1", "192.0.2.7", "--service", "worklist", "--service", "echo")
    listed = meshpacs(home, "dicom", "ae", "list", "--json").json
    assert [(e["title"], e["port"]) for e in listed["ae"]] == [
        ("CT1", 0),
        ("VIEWER", 11113),
        ("VIEWER", 104),
        ("WARD", 0),
    ]
    assert listed["ae"][0]["services"] == ["echo", "store", "worklist"]
    assert listed["ae"][1]["services"] == list(SERVICES)
    ae(home, "add", "WARD", "2001:db8::/32", "--prefer", "ImplicitVRLittleEndian")
    assert "prefers ImplicitVRLittleEndian" in ae(home, "list")
    ae(home, "remove", "VIEWER", "--host", "2001:db8::7")
    ae(home, "remove", "CT1")
    assert [e.title for e in read_ae_registry(home / "dicom-aes.toml")] == ["VIEWER", "WARD"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("remove", "X"), "No AE 'X' is listed"),
        (("add", "X Y Z TOO LONG TITLE", "h"), "not an AE title"),
        (("add", "X", "h", "--service", "print"), "no service 'print'"),
        (("add", "X", "h:ninety"), "has no port"),
        (("add", "X", "h", "--prefer", "ExplicitVR"), "Did you mean ExplicitVR"),
    ],
)
def test_a_wrong_entry_is_refused_and_changes_nothing(
    home: Path, arguments: tuple[str, ...], message: str
) -> None:
    done = meshpacs(home, "dicom", "ae", *arguments)
    assert done.code == 2
    assert message in done.err
    assert not (home / "dicom-aes.toml").exists()


def test_worklist_shows_scheduled_steps_and_unusable_files(home: Path) -> None:
    done = meshpacs(home, "dicom", "worklist")
    assert done.code == 0
    assert f"Put *.wl or *.json files into {home / 'worklist'}." in done.out
    folder = home / "worklist"
    folder.mkdir()
    step = '{"Modality": "CT", "ScheduledStationAETitle": "CT1"}'
    entry = f'{{"PatientName": "Meier^Anna", "ScheduledProcedureStepSequence": [{step}]}}'
    (folder / "good.json").write_text(entry)
    done = meshpacs(home, "dicom", "worklist", "--json")
    assert done.code == 0
    assert [s["patient_name"] for s in done.json["steps"]] == ["Meier^Anna"]
    (folder / "bad.json").write_text('{"PatientsName": "x"}')
    done = meshpacs(home, "dicom", "worklist", "--title", "MESHPACS")
    assert done.code == 1
    assert "CT1" in done.out
    assert "bad.json: PatientsName is neither a keyword" in done.err
    listed = meshpacs(home, "dicom", "worklist", "--json").json["unusable"]
    assert [Path(one["file"]).name for one in listed] == ["bad.json"]


def test_options_of_an_entry_are_stored_listed_and_kept_until_it_is_removed(home: Path) -> None:
    output = ae(home, "add", "VIEWER", "192.0.2.20:11112", "--shared", "--online")
    assert "shared, told ONLINE" in output
    ae(home, "add", "SHY", "192.0.2.21", "--incomplete-fails")
    viewer, shy = sorted(
        read_ae_registry(home / "dicom-aes.toml"), key=lambda e: e.title, reverse=True
    )
    assert (viewer.shared, viewer.online, viewer.incomplete_fails) == (True, True, False)
    assert (shy.shared, shy.online, shy.incomplete_fails) == (False, False, True)
    assert "incomplete fails" in ae(home, "list")
    ae(home, "add", "SHY", "192.0.2.21", "--incomplete-succeeds")
    ae(home, "add", "SHY", "192.0.2.21", "--online")
    (shy,) = (each for each in read_ae_registry(home / "dicom-aes.toml") if each.title == "SHY")
    assert (shy.incomplete_fails, shy.incomplete_succeeds) == (False, True)
    assert "incomplete succeeds" in ae(home, "list")
    ae(home, "add", "VIEWER", "192.0.2.20", "--tls")
    assert "192.0.2.20:11112 over TLS" in ae(home, "list")
    assert "shared, told ONLINE" in ae(home, "list")
    ae(home, "remove", "VIEWER")
    ae(home, "add", "VIEWER", "192.0.2.20:11112")
    assert "shared" not in ae(home, "list")
    refused = meshpacs(home, "dicom", "ae", "add", "CT1", "192.0.2.7", "--shared")
    assert refused.code == 2
    assert "without a port" in refused.err


def test_a_second_entry_of_a_title_is_pointed_out_and_a_move_replaces_it(home: Path) -> None:
    file = home / "dicom-aes.toml"
    ae(home, "add", "VIEWER", "192.0.2.20:104", "--service", "move", "--online", "--tls")
    (before,) = read_ae_registry(file)
    added = meshpacs(home, "dicom", "ae", "add", "VIEWER", "192.0.2.21", "--json")
    assert "also listed at 192.0.2.20" in added.err
    assert "ae move VIEWER 192.0.2.21" in " ".join(added.err.split())
    assert not meshpacs(home, "dicom", "ae", "add", "VIEWER", "192.0.2.21", "--online").err
    assert "--from HOST" in meshpacs(home, "dicom", "ae", "move", "VIEWER", "192.0.2.22").err
    assert "192.0.2.21:104 over TLS" in ae(home, "move", "VIEWER", "192.0.2.21")
    assert read_ae_registry(file) == (replace(before, host="192.0.2.21"),)
    ae(home, "move", "VIEWER", "192.0.2.21:105")
    for wrong in (("VIEWER", "*"), ("NONE", "192.0.2.9"), ("VIEWER", "h", "--from", "192.0.2.20")):
        assert meshpacs(home, "dicom", "ae", "move", *wrong).code == 2
    assert read_ae_registry(file) == (replace(before, host="192.0.2.21", port=105),)


@pytest.mark.expensive
def test_the_last_contact_study_and_refusal_outlast_the_node(home: Path, tmp_path: Path) -> None:
    def listed() -> dict:
        return meshpacs(home, "dicom", "ae", "list", "--json").json["ae"][0]

    (image := tmp_path / "1.dcm").write_bytes(instance(1))
    ae(home, "add", "CT1", "localhost")
    registry = (home / "dicom-aes.toml").read_bytes()
    assert listed()["last_contact_us"] == 0
    with up(home) as node:
        (address,) = node.ready["dicom"]
        meshpacs(home, "dicom", "store", f"MESHPACS@{address}", str(image), "--calling", "CT1")
        for _ in range(3):
            meshpacs(home, "dicom", "echo", f"WRONG@{address}", "--calling", "CT1")
        last = listed()
        assert 0 < last["last_study_us"] <= last["last_contact_us"] < last["last_refusal_us"]
        assert meshpacs(home, "down").code == 0
    assert listed() == last
    assert "wrong called AE title" in ae(home, "list")
    with up(home) as node:
        assert listed() == last
        assert "CT1 keeps being refused" in meshpacs(home, "health").out
        meshpacs(home, "dicom", "echo", f"MESHPACS@{node.ready['dicom'][0]}", "--calling", "CT1")
        assert "CT1" not in meshpacs(home, "health").out
    assert (home / "dicom-aes.toml").read_bytes() == registry


def test_shared_aes_are_listed_only_while_the_node_is_running(home: Path) -> None:
    assert "shared" not in meshpacs(home, "dicom", "ae", "list", "--json").json
    with up(home):
        assert meshpacs(home, "dicom", "ae", "list", "--json").json["shared"] == []
        code, output = check(home, "NOBODY")
    assert code == 2
    assert "No AE with the title 'NOBODY'" in output
