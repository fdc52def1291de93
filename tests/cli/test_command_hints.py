"""Hints for mistyped and guessed commands, and shell completion."""

import pytest

from meshpacs.cli import options
from meshpacs.cli.main import FAILED, run


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("stauts", "status"),
        ("Status", "status"),
        ("peer", "peers"),
        ("users", "user"),
        ("search Muster", "find"),
        ("--home North start", "up"),
        ("echo", "dicom echo"),
        ("manual", "help"),
        ("user ls", "user list"),
        ("user delete eva", "user remove"),
        ("dicom ae ad", "dicom ae add"),
    ],
)
def test_an_unknown_command_gets_a_hint(
    typed: str, meant: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(typed.split()) == FAILED
    assert f"Did you mean `meshpacs {meant}`?" in capsys.readouterr().err


@pytest.mark.parametrize("typed", ["xyzzy", "user start", "user version"])
def test_a_hint_names_only_what_the_group_has(
    typed: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(typed.split()) == FAILED
    assert "Did you mean" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "offered"),
    [
        ("sta", "status"),
        ("--ver", "--version"),
        ("dicom ae r", "remove"),
        ("status --js", "--json"),
        ("stauts --ver", "--version"),
    ],
)
def test_completion_offers_names_and_never_changes_the_user(
    line: str, offered: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    calls: list[object] = []
    monkeypatch.setattr(options, "other_owner", lambda _: "meshpacs")
    monkeypatch.setattr(options, "continue_as", lambda *arguments: calls.append(arguments))
    monkeypatch.setenv("_MESHPACS_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", f"meshpacs {line}")
    monkeypatch.setenv("COMP_CWORD", str(len(line.split())))
    with pytest.raises(SystemExit, match="0"):
        run([])
    assert capsys.readouterr().out.split() == [f"plain,{offered}"]
    assert not calls
