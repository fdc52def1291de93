"""`meshpacs help` shows the manual without a node."""

import re

import pytest

from meshpacs.cli.main import FAILED, run
from meshpacs.common.manual import ALIASES, manual_pages
from tests.releases import PREVIOUS_RELEASE, unpack


@pytest.mark.parametrize("typed", ["go-live", "Go live", "docs/go-live.md", "go-live --home none"])
def test_a_page_is_found_as_people_type_it(capsys, typed):
    assert run(["help", *typed.split()]) == 0
    assert manual_pages()["go-live"].read_text(encoding="utf-8") in capsys.readouterr().out


@pytest.mark.parametrize(("alias", "name"), ALIASES.items())
def test_the_name_of_a_former_page_shows_its_successor(capsys, alias, name):
    assert run(["help", alias]) == 0
    assert manual_pages()[name].read_text(encoding="utf-8") in capsys.readouterr().out


def test_each_page_that_the_last_release_has_or_cites_is_found(capsys, tmp_path):
    unpack(PREVIOUS_RELEASE, tmp_path, "*.md", "meshpacs/*.py", "sim/*.py")
    texts = "".join(file.read_text(encoding="utf-8") for file in tmp_path.rglob("*.*"))
    cited = set(re.findall(r"`meshpacs\s+help\s+([a-z0-9-]+)`", texts))
    listed = {file.stem for file in tmp_path.glob("docs/*.md")} | {"changes", "contributing"}
    assert "disks" in cited & listed
    for name in cited | listed:
        assert run(["help", name]) == 0, name
        assert re.search(r"^# ", capsys.readouterr().out, re.MULTILINE), f"{name} is no page"


def test_without_a_page_all_are_listed(capsys):
    assert run(["help"]) == 0
    assert set(capsys.readouterr().out.split()) >= set(manual_pages()) - {"index"}


def test_the_name_of_a_command_shows_its_options(capsys):
    assert run(["help", "user", "add"]) == 0
    assert "Usage: meshpacs user add" in capsys.readouterr().out


def test_a_mistyped_page_gets_a_suggestion(capsys):
    assert run(["help", "trubleshooting"]) == FAILED
    assert "`meshpacs help troubleshooting`" in capsys.readouterr().err
