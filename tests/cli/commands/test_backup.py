"""`meshpacs backup` and `restore`, as people type them."""

import json
from functools import partial
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common.disk import read_secret
from meshpacs.common.errors import LocalFault
from meshpacs.common.tally import NotDone, Tally
from meshpacs.node.core.config import Config
from meshpacs.node.core.founding import found
from meshpacs.node.core.home import Home
from meshpacs.node.core.view_json import to_json
from meshpacs.operation.backup.partial_restore import RestoredImages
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
    saved = run("--home", home.folder.name, "backup", disk, "--plain")
    assert saved.return_value == 0, saved
    assert "has everything of Nord: 0 studies with 0 images" in saved.stdout
    assert "It is not encrypted" in saved.stdout
    checked = run("--home", new, "restore", disk, "--check")
    assert "Nord of the mesh Küste, as it was at" in checked.stdout
    assert "is undamaged" in checked.stdout
    assert not Path(new).exists()
    restored = run("--home", new, "restore", disk, "--json")
    document = json.loads(restored.stdout)
    assert (document["home"], document["name"], document["damaged_files"]) == (new, "Nord", [])
    assert (Path(new) / "identity.key").read_bytes() == home.identity_key.read_bytes()


@pytest.mark.expensive
def test_a_new_backup_is_encrypted_asks_a_script_nothing_and_its_restore_asks_for_the_key(
    home, tmp_path
):
    old, new = ("--home", str(home.folder)), ("--home", str(tmp_path / "new"))
    disk = str(tmp_path / "disk")
    saved = run(*old, "backup", disk)
    assert (saved.return_value, "does not count yet" in saved.output) == (1, True)
    paper = home.s3_key.read_text()
    assert paper not in saved.output
    assert paper in run(*old, "backup-key", answer=paper).stdout
    document = json.loads((saved := run(*old, "backup", disk, "--json")).stdout)
    assert (saved.return_value, document["encrypted"], document["needs_paper"]) == (0, True, False)
    assert run(*old, "restore", disk, "--check").return_value == 0
    assert "no key was typed" in str(run(*new, "restore", disk).exception)
    assert run(*new, "restore", disk, answer=f" {paper.lower()}\r\n").return_value == 0
    assert (tmp_path / "new/identity.key").read_bytes() == home.identity_key.read_bytes()
    for more in ((), ("--file", "founder.key")):
        assert run(*old, "restore", disk, "--decrypt", f"{disk}2", *more).return_value == 0
    assert (tmp_path / "disk2/founder.key").read_bytes() == home.founder_key.read_bytes()


@pytest.fixture
def paper(home, monkeypatch):
    """The key that a user at a terminal will see."""
    for command in ("backup", "config"):
        monkeypatch.setattr(f"meshpacs.cli.commands.{command}.can_ask", lambda: True)
    return S3HomeFiles(home.folder).key(create=True).text


def test_a_terminal_shows_the_key_first_and_until_it_is_typed_back(home, paper, tmp_path):
    words = "--home", str(home.folder), "backup", str(tmp_path / "disk")
    later = run(*words, answer="\n")
    assert later.output.index(paper) < later.output.index("has everything")
    assert (later.return_value, "does not count yet" in later.output) == (1, True)
    typed = run(*words, answer=f"{paper[1:]}\n{paper}\n")
    assert "Compare it" in typed.output
    assert (typed.return_value, "not on paper" in typed.output) == (0, False)
    assert "it is on the archive's own disk" in typed.output
    assert paper not in run(*words).output


def test_no_key_is_shown_for_a_plain_backup_or_an_unusable_folder(home, paper, tmp_path):
    for words in ([str(tmp_path / "plain"), "--plain"], [str(tmp_path / "absent" / "disk")]):
        assert paper not in run("--home", str(home.folder), "backup", *words).output


def test_choosing_the_folder_for_nightly_backups_shows_the_key(home, paper, tmp_path):
    words = "--home", str(home.folder), "config", "set", f"backup.folder={tmp_path / 'disk'}"
    later = run(*words, answer="\n").output
    assert (paper in later, "counts only after" in later) == (True, True)
    assert "counts only after" not in run(*words, answer=paper).output
    assert paper not in run(*words).output


def test_a_key_file_counts_only_outside_the_home_and_the_backups(home, tmp_path):
    disk, planned, taken, file = (tmp_path / name for name in ("disk", "planned", "taken", "key"))
    node = partial(run, "--home", str(home.folder))

    def counts():
        return not json.loads(node("backup", str(disk), "--json").stdout)["needs_paper"]

    assert not counts()
    planned.mkdir()
    node("config", "set", f"backup.folder={planned}")
    taken.write_text("another key")
    (tmp_path / "link").symlink_to(disk)
    folders = home.folder, disk / "files", planned, tmp_path / "link", tmp_path / "absent"
    for wrong in (taken, *(folder / "key" for folder in folders)):
        assert isinstance(node("backup-key", "--to", str(wrong)).exception, LocalFault), wrong
    assert (taken.read_text(), counts()) == ("another key", False)
    for _ in range(2):
        saved = node("backup-key", "--to", str(file))
        assert (saved.exception, home.s3_key.read_text() in saved.output) == (None, False)
    assert (read_secret(file).strip(), counts()) == (home.s3_key.read_bytes(), True)


def test_no_backup_is_written_beside_its_key_file(home, tmp_path):
    (disk := tmp_path / "disk").mkdir()
    node = partial(run, "--home", str(home.folder))
    node("backup-key", "--to", str(disk / "key"))
    assert "must not be in" in str(node("backup", str(disk)).exception)
    (disk / "key").rename(tmp_path / "key")
    assert node("backup", str(disk)).return_value == 0


def test_a_damaged_backup_is_reported_with_the_command_that_mends_it(
    home: Home, tmp_path: Path
) -> None:
    disk = tmp_path / "disk"
    run("--home", str(home.folder), "backup", str(disk), "--plain")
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
