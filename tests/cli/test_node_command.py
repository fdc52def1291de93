"""The shell of all commands: one answer, safe lines, and the exit code."""

import ast
import json
import re
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from meshpacs import cli
from meshpacs.cli.node_command import Answer, node_command
from meshpacs.cli.output import Line, ask, print_json, print_lines, warning

SOURCES = {
    file: ast.parse(file.read_text(encoding="utf-8"))
    for file in Path(cli.__file__).parent.rglob("*.py")
}


def run(items, *words):
    """Run a command that yields these items."""

    @node_command()
    def command(home):
        yield from items

    return CliRunner().invoke(command, words, standalone_mode=False)


def test_a_user_gets_all_lines_and_a_script_only_the_document_and_earlier_warnings() -> None:
    items = ["before", warning("take care"), Answer({"n": 1}), "after", warning("explained")]
    told = run(items)
    assert (told.stdout, told.stderr) == ("before\nafter\n", "take care\nexplained\n")
    scripted = run(items, "--json")
    assert (json.loads(scripted.stdout), scripted.stderr) == ({"n": 1}, "take care\n")


@pytest.mark.parametrize("words", [(), ("--json",)])
@pytest.mark.parametrize(
    ("answer", "code"),
    [(Answer({}, []), 0), (Answer({}, ["South"]), 1), (Answer({}, ["South"], 130), 130)],
)
def test_the_exit_code_is_the_same_with_and_without_json(words, answer, code) -> None:
    assert run([answer, "words"], *words).return_value == code


def test_a_command_without_an_answer_is_a_bug() -> None:
    assert isinstance(run(["words"]).exception, AssertionError)


def test_no_line_can_control_the_terminal() -> None:
    told = run([Answer({}), "a\x1b[2J", Line("b\r", "red"), warning("c\x07")])
    assert (told.stdout, told.stderr) == ("a\ufffd[2J\nb\ufffd\n", "c\ufffd\n")


def test_a_question_and_its_lines_are_safe_and_on_standard_error() -> None:
    command = click.command("ask")(lambda: ask("Erase \x1b[2J?", "of \x07"))
    told = CliRunner().invoke(command, input="y\n")
    assert told.stderr.startswith("of \ufffd\nErase \ufffd[2J?")


def test_commands_in_backticks_get_the_home_and_those_for_other_clinics_do_not() -> None:
    told = run(
        [Answer({}), "See `meshpacs status`.", "At that clinic, run: meshpacs up"], "--home", "x"
    )
    assert told.stdout == "See `meshpacs status --home x`.\nAt that clinic, run: meshpacs up\n"


def test_a_terminal_breaks_lines_at_spaces_but_not_within_a_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "24")
    print_lines("  To end it, type `meshpacs erase 1.2.3 --stop` now.", "")
    assert (
        capsys.readouterr().out == "  To end it, type\n  `meshpacs erase 1.2.3 --stop`\n  now.\n\n"
    )


def test_only_the_shell_prints_by_itself() -> None:
    """Otherwise a member's name could move the cursor.

    The exceptions print JSON, a unit file or the manual.
    """
    printing = {
        file.name
        for file, tree in SOURCES.items()
        for node in ast.walk(tree)
        if isinstance(node, ast.Call)
        and ast.unparse(node.func) in ("print", "click.echo", "click.secho", "click.confirm")
    }
    assert printing == {"output.py", "main.py", "manual.py", "service.py"}


def test_no_generator_of_lines_is_called_without_being_read() -> None:
    for file, tree in SOURCES.items():
        generators = {"listed"} | {
            node.name
            for node in tree.body
            if isinstance(node, ast.FunctionDef)
            and ast.unparse(node.returns) in ("Lines", "Output")
        }
        for node in ast.walk(tree):
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
                called = ast.unparse(node.value.func)
                assert called not in generators, f"{file.name}:{node.lineno}"


def test_the_example_for_contributors_is_the_real_code_in_at_most_30_lines() -> None:
    root = Path(__file__).parents[2]
    page = (root / "CONTRIBUTING.md").read_text(encoding="utf-8")
    section = page.split("## A command and its route")[1].split("\n## ")[0].strip()
    blocks = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", section, re.DOTALL))
    for file, code in blocks.items():
        assert f"\n\n\n{code}\n\n" in (root / file).read_text(encoding="utf-8") + "\n\n"
    route, command = blocks.values()
    assert re.search(r'"POST (\S+)"', route)[1] in command
    assert len(section.splitlines()) <= 30


def test_json_escapes_control_characters_but_no_letters(capsys):
    print_json({"name": "Mü\x1b\x9b"}, indent=None)
    assert capsys.readouterr().out == '{"name": "Mü\\u001b\\u009b"}\n'
