"""The commands of docs/tutorial.md print what it shows. Only their ports are replaced."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest
import trio

from meshpacs.operation.health.health_sharing import ASSESS_S
from testbed.nodes import NodeProcess, free_ports
from tests.waiting import HANG_S, until

pytestmark = [
    pytest.mark.expensive,
    pytest.mark.timeout(600),
    pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell"),
]

PAGE = (Path(__file__).parents[1] / "docs" / "tutorial.md").read_text(encoding="utf-8")
STEP = re.compile(r"^```sh\n([^`]*)```\n(?:\n```text\n(.*?)^```)?", re.MULTILINE | re.DOTALL)
PORT = re.compile(r"\b7[234]0\d\b")

VARYING = {
    r"^[0-9a-f]{8}\b": "ID",
    r"(?<=since )[^;.]+|(?<=ID North )\d\d:\d\d": "TIME",
    r"\b[\d.]+ (ms|s|min)\b": "DURATION",
    r"\b[\d.]+ [MGT]B\b": "SPACE",
    r"(?<=fine )\d+\.\d+\.\S+": "VERSION",
    # A query may reach either of two nodes through the other one first.
    r"(?<=TIME )(North 1 East( East)?|East 2 North North)$": "PATH",
    r"(1 hop|2 hops)\.": "HOPS",
}


def masked_lines(output: str) -> Iterator[str]:
    """The lines without varying values, and without the padding and rules of tables."""
    for each in output.splitlines():
        line = " ".join(each.strip("─").split())
        for pattern, name in VARYING.items():
            line = re.sub(pattern, name, line)
        if line:
            yield line


def assert_shown(output: str, shown: str) -> None:
    """`…` stands for any lines."""
    parts = (r"(.*\n)*" if each == "…" else re.escape(f"{each}\n") for each in masked_lines(shown))
    printed = "".join(f"{line}\n" for line in masked_lines(output))
    assert not shown or re.fullmatch("".join(parts), printed), f"{output}\nThe page has:\n{shown}"


@pytest.fixture(autouse=True)
def _installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Stands in for the first step, with the environment that runs the tests."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("VIRTUAL_ENV", sys.prefix)
    monkeypatch.setenv("COLUMNS", "110")
    monkeypatch.setenv("NOTIFY_SOCKET", "")


def run(commands: str) -> str:
    """Return the output of a shell, and follow it into the folder in which it ends."""
    script = f"exec 2>&1\n{commands}code=$?; pwd; exit $code"
    done = subprocess.run(["sh", "-c", script], capture_output=True, encoding="utf-8", check=False)
    assert done.returncode in (0, 1), done.stdout  # 1: a clinic is off
    output, _, folder = done.stdout.rstrip().rpartition("\n")
    os.chdir(folder)
    return output


@contextmanager
def started(command: str) -> Iterator[str]:
    """Run a node in a terminal, where it prints words instead of JSON. Yield its first line."""
    ours, theirs = os.openpty()
    line = ["sh", "-c", f"exec {command.removesuffix('&')}"]
    with os.fdopen(ours, encoding="utf-8") as screen, subprocess.Popen(line, stdout=theirs) as node:
        os.close(theirs)
        try:
            yield screen.readline()
        finally:
            node.kill()


def east_has_the_copy() -> bool:
    return NodeProcess("East", Path("east").absolute()).client().get("/v1/copies")["held"] == 1


def shows_import_and_copy(health: str) -> bool:
    return bool(re.search(r"^South .* 0 +\d+ min\b", run(health), re.MULTILINE))


@pytest.mark.live
def test_three_nodes_print_what_the_tutorial_shows(tmp_path: Path) -> None:
    written = set(PORT.findall(PAGE))
    ports = dict(zip(written, free_ports(len(written)), strict=True))
    _install, *steps = STEP.findall(PORT.sub(lambda port: str(ports[port[0]]), PAGE))
    assert sum(bool(shown) for _, shown in steps) == PAGE.count("```text")
    with ExitStack() as nodes:
        for commands, shown in steps:
            if commands.startswith("meshpacs copies"):
                trio.run(until, east_has_the_copy)
            if commands.startswith("meshpacs health") and "Last" in shown:
                trio.run(until, partial(shows_import_and_copy, commands), HANG_S + ASSESS_S)
            if commands.endswith("&\n"):
                lines = [nodes.enter_context(started(each)) for each in commands.splitlines()]
                assert_shown("".join(lines), shown)
            elif not commands.startswith("meshpacs-sim"):
                assert_shown(run(commands), shown)
    assert list(tmp_path.rglob("*")) == [tmp_path / "build"]


@pytest.mark.release
def test_the_simulator_prints_what_the_tutorial_shows() -> None:
    ((commands, shown),) = (step for step in STEP.findall(PAGE) if "meshpacs-sim" in step[0])
    assert_shown(run(commands), shown)
