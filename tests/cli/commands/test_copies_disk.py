"""`meshpacs copies export` and `meshpacs copies import`."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshpacs.cli.commands import copies_disk
from meshpacs.cli.output import print_lines
from meshpacs.common.structs import replace
from meshpacs.common.tally import Tally
from meshpacs.node.core.view_json import to_json
from tests.cli.served_node import Served, run, served
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import DISK_EXPORT, DISK_IMPORT


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Served]:
    with served(tmp_path / "home", FakeNodeService()) as running:
        yield running


def test_export_says_what_is_on_the_disk_and_what_to_do_next(node: Served) -> None:
    result = node.run("copies", "export", "/media/disk", "--for", "Süd", "--all")
    assert node.mesh.asked == [("export_to_disk", Path("/media/disk"), "Süd", True)]
    for words in (
        "40 studies written for Süd: 80.0 MB.",
        "2 studies on the disk already.",
        "3 studies removed from the disk",
        "4 studies left out, because the disk is full: 8.0 MB.",
        "57 studies expected: 42 on the disk, 15 left out.",
        "15 studies: The disk is full.",
        "At Süd, run: meshpacs copies import FOLDER",
    ):
        assert words in result.stdout
    assert result.return_value == 0


def test_import_says_what_was_taken_and_what_was_not(node: Served) -> None:
    result = node.run("copies", "import", "/media/disk", "--from-former-member")
    assert node.mesh.asked == [("import_from_disk", Path("/media/disk"), True)]
    for words in (
        "39 studies copied and verified: 78.0 MB.",
        "2 studies already here.",
        "43 studies expected: 41 here, 2 left out.",
        "Study 1.2.3: It was erased.",
    ):
        assert words in result.stdout
    assert result.return_value == 0


def test_programs_get_the_whole_document(node: Served) -> None:
    exported = node.run("copies", "export", "/media/disk", "--for", "Süd", "--json")
    imported = node.run("copies", "import", "/media/disk", "--json")
    assert json.loads(exported.stdout) == to_json(DISK_EXPORT)
    assert json.loads(imported.stdout) == to_json(DISK_IMPORT)


def test_too_little_space_and_an_empty_result_are_explained(
    capsys: pytest.CaptureFixture[str],
) -> None:
    nothing = replace(DISK_EXPORT, studies=0, present=0, removed=0, left=0, tally=Tally())
    print_lines(*copies_disk.export_lines(to_json(nothing)))
    print_lines(*copies_disk.export_lines(to_json(replace(nothing, no_space=7))))
    print_lines(
        *copies_disk.import_lines(to_json(replace(DISK_IMPORT, no_space=8, unusable=("Too new.",))))
    )
    print_lines(
        *copies_disk.import_lines(to_json(replace(DISK_IMPORT, studies=0, held=0, tally=Tally())))
    )
    shown = " ".join(capsys.readouterr().out.split())
    for words in (
        "Süd lacks no study that needs a copy.",
        "Raise copies.space_gib in config.toml at Süd",
        "Raise copies.space_gib in config.toml, or free space",
        "Too new.",
        "The disk has no studies.",
    ):
        assert words in shown


def test_the_help_of_copies_names_both_commands() -> None:
    shown = run("copies", "--help").stdout
    assert "meshpacs copies export" in shown
    assert "Usage: meshpacs copies import" in run("copies", "import", "--help").stdout
