"""`meshpacs help` shows the manual without a node."""

import pytest

from meshpacs.cli.main import FAILED, run
from meshpacs.common.manual import manual_pages


@pytest.mark.parametrize("typed", ["go-live", "Go live", "docs/go-live.md", "go-live --home none"])
def test_a_page_is_found_as_people_type_it(capsys, typed):
    assert run(["help", *typed.split()]) == 0
    assert manual_pages()["go-live"].read_text(encoding="utf-8") in capsys.readouterr().out


def test_without_a_page_all_are_listed(capsys):
    assert run(["help"]) == 0
    assert set(capsys.readouterr().out.split()) >= set(manual_pages()) - {"index"}


def test_the_name_of_a_command_shows_its_options(capsys):
    assert run(["help", "user", "add"]) == 0
    assert "Usage: meshpacs user add" in capsys.readouterr().out


def test_a_mistyped_page_gets_a_suggestion(capsys):
    assert run(["help", "trubleshooting"]) == FAILED
    assert "`meshpacs help troubleshooting`" in capsys.readouterr().err
