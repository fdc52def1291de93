"""`meshpacs backup` and `restore`, as people type them."""

import json
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.common.errors import LocalFault
from meshpacs.common.tally import NotDone, Tally
from meshpacs.node.backup.partial_restore import RestoredImages
from meshpacs.node.core.config import Config
from meshpacs.node.core.home import Home
from meshpacs.node.core.init_join import found
from meshpacs.node.core.view_json import to_json
from tests.cli.served_node import run


@pytest.fixture
def home(tmp_path: Path) -> Home:
    """A node that has run and does not run now."""
    home = Home(tmp_path / "home")
    found(home, Config("Nord"), "Küste")
    Archive.open(home.archive).close()
    return home


def test_a_stopped_node_is_saved_checked_and_restored(
    home: Home, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    disk, new = "disk", "new"
    saved = run("--home", home.folder.name, "backup", disk)
    assert saved.return_value == 0, saved
    assert "has everything of Nord: 0 studies with 0 images" in saved.stdout
    checked = run("--home", new, "restore", disk, "--check")
    assert "Nord of the mesh Küste, as it was at" in checked.stdout
    assert "is undamaged" in checked.stdout
    assert not Path(new).exists()
    restored = run("--home", new, "restore", disk, "--json")
    document = json.loads(restored.stdout)
    assert (document["home"], document["name"], document["damaged_files"]) == (new, "Nord", [])
    assert (Path(new) / "identity.key").read_bytes() == home.identity_key.read_bytes()


@pytest.mark.expensive
def test_an_encrypted_backup_asks_nothing_and_its_restore_asks_for_the_key(home, tmp_path):
    old, new = ("--home", str(home.folder)), ("--home", str(tmp_path / "new"))
    disk = str(tmp_path / "disk")
    saved = run(*old, "backup", disk, "--encrypt")
    assert (saved.return_value, "does not count yet" in saved.output) == (0, True)
    paper = home.s3_key.read_text()
    assert paper not in saved.output
    assert paper in run(*old, "backup-key", answer=paper).stdout
    document = json.loads(run(*old, "backup", disk, "--json").stdout)
    assert (document["encrypted"], document["needs_paper"]) == (True, False)
    assert run(*old, "restore", disk, "--check").return_value == 0
    assert "no key was typed" in str(run(*new, "restore", disk).exception)
    assert run(*new, "restore", disk, answer=f" {paper.lower()}\r\n").return_value == 0
    assert (tmp_path / "new/identity.key").read_bytes() == home.identity_key.read_bytes()
    for more in ((), ("--file", "founder.key")):
        assert run(*old, "restore", disk, "--decrypt", f"{disk}2", *more).return_value == 0
    assert (tmp_path / "disk2/founder.key").read_bytes() == home.founder_key.read_bytes()


def test_a_damaged_backup_is_reported_with_the_command_that_mends_it(
    home: Home, tmp_path: Path
) -> None:
    disk = tmp_path / "disk"
    run("--home", str(home.folder), "backup", str(disk))
    files = json.loads((disk / "backup.json").read_text())["files"]
    (disk / "files" / files["identity.key"]).write_bytes(b"?")
    checked = run("restore", str(disk), "--check")
    assert checked.return_value == 1
    assert "identity.key" in checked.output
    assert "--verify" in checked.output
    assert isinstance(run("restore", str(tmp_path), "--check").exception, LocalFault)
    run("--home", str(home.folder), "backup", str(disk), "--verify")
    assert run("restore", str(disk), "--check").return_value == 0


def test_an_import_of_the_own_backup_is_a_restore(
    home: Home, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk, asked = tmp_path / "disk", []
    run("--home", str(home.folder), "backup", str(disk))

    def restore_images(_home: Home, folder: Path, study_uid: str, **_: bool) -> dict:
        asked.append((folder, study_uid))
        tally = Tally.of(2, 0, [NotDone("1.2", "Erased.", 2, is_fault=False)])
        return to_json(RestoredImages(made_us=10**15, erased=2, tally=tally))

    monkeypatch.setattr("meshpacs.cli.commands.backup.restore_images", restore_images)
    imported = run("--home", str(home.folder), "import", str(disk / "archive" / "fetched"))
    assert (imported.return_value, asked) == (0, [(disk, "")])
    assert "Study 1.2, 2 images: Erased." in imported.stdout
    assert run("--home", str(home.folder), "restore", str(disk), "--study", "1.2").return_value == 1
