"""The program as a whole: quick help, exit codes, and errors without tracebacks."""

import json
import os
import socket
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import click
import pytest

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, milliseconds, plural, safe
from meshpacs.cli import main as program
from meshpacs.cli.commands.dicom.group import dicom
from meshpacs.cli.main import FAILED, INTERRUPTED, declared_commands, run
from meshpacs.common.errors import LocalFault
from meshpacs.common.quantities import duration, size
from meshpacs.daemon import notify_systemd
from tests.cli.served_node import create_home

COMMANDS = [each.name for each in declared_commands()]

HEAVY = ("trio", "rich", "structlog", "pydicom", "nacl", "starlette", "h11", "msgspec",
         "http.client", "sqlite3", "asyncio", "json")  # fmt: skip


def modules_imported_by(*commands: str) -> set[str]:
    """Run commands one after the other in a new process; return all modules that it imports."""
    script = (
        "import sys; from meshpacs.cli.main import run; "
        "codes = [run(command.split()) for command in sys.argv[1:]]; "
        "print(*sys.modules, file=sys.stderr); sys.exit(max(codes))"
    )
    done = subprocess.run(
        [sys.executable, "-c", script, *commands],
        capture_output=True,
        text=True,
        check=True,
        env={**os.environ, "COVERAGE_PROCESS_START": "", "COVERAGE_PROCESS_CONFIG": ""},
    )
    return set(done.stderr.split())


def test_help_imports_no_heavy_module() -> None:
    modules = modules_imported_by("--help")
    assert "click" in modules
    assert modules.isdisjoint(HEAVY)
    assert not any(name.startswith("meshpacs.cli.") and name != "meshpacs.cli.main"
                   for name in modules)  # fmt: skip


def test_the_help_of_a_command_imports_no_heavy_module() -> None:
    commands = [*COMMANDS, *(f"dicom {name}" for name in dicom.commands)]
    modules = modules_imported_by(*(f"{command} --help" for command in commands))
    assert modules.isdisjoint(set(HEAVY) - {"json"})


def test_help_lists_every_command_in_a_group(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    out = capsys.readouterr().out
    assert all(f"  {name} " in out for name in COMMANDS)
    assert {each.group for each in declared_commands()} == set(program.GROUPS)
    assert "Node:\n" in out
    assert max(map(len, out.splitlines())) <= 80


def test_every_file_of_commands_declares_them() -> None:
    files = {file.stem for file in (Path(program.__file__).parent / "commands").glob("*.py")}
    declaring = {each.module for each in declared_commands()}
    assert files - declaring == {"__init__", "copies_disk"}


@pytest.mark.parametrize("value", ["abc", "A" * 64, "zz" * 32])
def test_up_refuses_a_neighbour_that_is_not_a_whole_node_id(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], value: str
) -> None:
    assert run(["--home", str(tmp_path), "up", "--only-neighbour", value]) == FAILED
    assert f"{value!r} is not a node id" in capsys.readouterr().err


def test_an_unknown_command_or_option_exits_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["fnid"]) == FAILED
    assert run(["find", "--colour"]) == FAILED
    assert "fnid" in capsys.readouterr().err


def test_an_error_is_text_and_with_json_also_a_document(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["--home", str(tmp_path), "status", "--json"]) == FAILED
    out, err = capsys.readouterr()
    assert "There is no node in" in err
    assert "Traceback" not in err
    assert "meshpacs init" in json.loads(out)["error"]["mend"]


def test_a_wrong_option_is_also_a_document_with_json(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run(["find", "--json", "--colour"]) == FAILED
    out, err = capsys.readouterr()
    assert "--colour" in err
    assert "--colour" in json.loads(out)["error"]["what"]
    assert "meshpacs find --help" in json.loads(out)["error"]["mend"]


@pytest.mark.parametrize("error", [KeyboardInterrupt(), click.Abort()])
def test_an_interrupted_command_exits_130(
    monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    def interrupted(**_: object) -> None:
        raise error

    monkeypatch.setattr(program.meshpacs, "main", interrupted)
    assert run(["status"]) == INTERRUPTED


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (
            "export out --all",
            "Exported: at least 2 studies, 5.0 kB. Repeat the command to continue.",
        ),
        ("migrate OLD", "The node continues (copying: 2 of 3 studies). `meshpacs migrate --home"),
        ("s3 move --back", "The node continues (1 image left, 5.0 kB). `meshpacs s3 status --home"),
        ("restore folder --archive", "Repeat the command to continue."),
        ("status", ""),
    ],
)
def test_ctrl_c_says_what_was_done_and_how_to_go_on(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    command: str,
    words: str,
) -> None:
    def ctrl_c(*_: object) -> None:
        raise KeyboardInterrupt

    def lines(*_: object, **__: object) -> Iterator[object]:
        yield {"event": "progress", "studies": 2, "studies_total": 3, "bytes": 5000}
        ctrl_c()

    view = defaultdict(
        lambda: None,
        phase="copying",
        unreleased=0,
        listed=3,
        waiting=1,
        uploaded=1,
        uploaded_bytes=5000,
        failed=0,
    )
    monkeypatch.setattr(Client, "__init__", lambda *_: None)
    monkeypatch.setattr(Client, "lines", lines)
    monkeypatch.setattr(Client, "post", lambda *_, **__: view)
    monkeypatch.setattr(Client, "get", lambda _, path: view if path == "/v1/s3" else ctrl_c())
    monkeypatch.setattr("meshpacs.operation.s3.bucket_setup.S3Setup.move_back", lambda _: None)
    monkeypatch.setattr("time.sleep", ctrl_c)
    assert run([*command.split(), "--home", str(create_home(tmp_path).folder)]) == INTERRUPTED
    assert capsys.readouterr().err.splitlines()[-1].startswith(f"Interrupted. {words}".strip())


def test_an_error_without_a_remedy_is_one_sentence(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def broken(**_: object) -> None:
        raise LocalFault("That is wrong.")

    monkeypatch.setattr(program.meshpacs, "main", broken)
    assert run(["status"]) == FAILED
    assert capsys.readouterr().err == "meshpacs: That is wrong.\n"


def test_an_expected_error_inside_exception_groups_is_found_and_others_are_raised(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def broken(**_: object) -> None:
        raise BaseExceptionGroup("", [ExceptionGroup("", [errors.pop()])])

    monkeypatch.setattr(program.meshpacs, "main", broken)
    errors: list[Exception] = [ZeroDivisionError("x"), LocalFault("That is wrong.")]
    assert run(["up"]) == FAILED
    assert capsys.readouterr().err == "meshpacs: That is wrong.\n"
    with pytest.raises(BaseExceptionGroup):
        run(["up"])


def test_the_option_home_overrides_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("MESHPACS_HOME", str(tmp_path / "env"))
    run(["status"])
    assert str(tmp_path / "env") in capsys.readouterr().err
    run(["--home", str(tmp_path / "first"), "status"])
    assert str(tmp_path / "first") in capsys.readouterr().err
    run(["--home", str(tmp_path / "first"), "status", "--home", str(tmp_path / "second")])
    assert str(tmp_path / "second") in capsys.readouterr().err


def test_the_program_exits_with_the_commands_exit_code(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for words, code in ((["--version"], 0), (["--home", str(tmp_path), "status"], 2)):
        monkeypatch.setattr(sys, "argv", ["meshpacs", *words])
        with pytest.raises(SystemExit) as ended:
            program.main()
        assert ended.value.code == code


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs a pipe that breaks")
def test_a_closed_pipe_is_not_an_error() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    done = subprocess.run(
        [sys.executable, "-m", "meshpacs.cli", "--help"],
        stdout=writer,
        stderr=subprocess.PIPE,
        text=True,
        check=False,
    )
    os.close(writer)
    assert "Traceback" not in done.stderr
    assert "Exception" not in done.stderr


def test_numbers_are_shown_with_a_suitable_unit() -> None:
    assert [size(n) for n in (0, 999, 1500, 123_456_789, 10**15)] == [
        "0 B", "999 B", "1.5 kB", "123 MB", "1000.0 TB",
    ]  # fmt: skip
    assert [milliseconds(n) for n in (None, 900, 123_456)] == ["–", "0.9 ms", "123 ms"]
    seconds = (59, 61, 3_700, 90_000)
    assert [duration(s * 1_000_000) for s in seconds] == [
        "59 s", "1 min 1 s", "1 h 1 min", "1 d 1 h",
    ]  # fmt: skip
    assert [plural(n, "study", "studies") for n in (1, 2)] == ["1 study", "2 studies"]
    assert plural(0, "hop") == "0 hops"


def test_a_time_has_its_date_unless_it_is_today() -> None:
    noon = datetime(2024, 5, 1, 12, 0, tzinfo=UTC)
    noon_us = int(noon.timestamp() * 1e6)
    local = noon.astimezone()
    assert clock(0) == "never"
    assert clock(noon_us, now=noon) == local.strftime("%H:%M")
    assert clock(noon_us, now=datetime(2024, 5, 9, tzinfo=UTC)) == local.strftime("%Y-%m-%d %H:%M")


def test_unprintable_characters_are_replaced() -> None:
    assert safe("a\x1b[31m\u202eb\nc") == "a\ufffd[31m\ufffdb\nc"


@pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="needs sockets in the file system")
@pytest.mark.parametrize("abstract", [False, True])
def test_systemd_is_notified(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, abstract: bool
) -> None:
    if abstract and sys.platform != "linux":
        pytest.skip("abstract sockets are Linux's")
    name = f"@meshpacs-test-{os.getpid()}" if abstract else str(tmp_path / "s")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(name.replace("@", "\0"))
        listener.settimeout(5)
        monkeypatch.setenv("NOTIFY_SOCKET", name)
        notify_systemd("READY=1")
        assert listener.recv(100) == b"READY=1"


def test_nothing_is_sent_without_systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    notify_systemd("READY=1")
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    notify_systemd("READY=1")
