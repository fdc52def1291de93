"""A home is used by one process, and its files are replaced as a whole."""

import errno
import os
import re
import stat
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.common.disk import DiskFull, DiskReadOnly, read_secret, write_durably, write_secret
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.node.core.config import Config
from meshpacs.node.core.founding import found
from meshpacs.node.core.home import HOME_FORMAT, Home, locate, select, typable
from tests.dataset.small_files import instance

unix_only = pytest.mark.skipif(sys.platform == "win32", reason="modes are Unix's")


@pytest.fixture
def home(tmp_path):
    folder = tmp_path / "clinic"
    folder.mkdir()
    return Home(folder)


def test_a_locked_home_is_refused_with_the_process_id_of_its_user(home):
    with home.lock():
        with pytest.raises(LocalFault) as caught, home.lock():
            pytest.fail("two processes in one home")
        assert f"process {os.getpid()}" in caught.value.what
        assert "meshpacs down" in caught.value.mend


def test_a_home_can_be_locked_again_after_it_was_unlocked(home):
    with home.lock():
        assert home.running() == {"pid": os.getpid()}
    assert home.running() is None
    with home.lock():
        pass


def test_locking_creates_a_missing_folder(tmp_path):
    home = Home(tmp_path / "a" / "b")
    with home.lock():
        assert home.folder.is_dir()


def test_the_home_folder_is_durable_before_a_file_is_written_in_it(tmp_path, monkeypatch):
    # After a power cut, files in a folder that is not durable itself are lost.
    synced = []
    home = Home(tmp_path / "a" / "b")
    monkeypatch.setattr(
        "meshpacs.common.disk.sync_folder",
        lambda folder: synced.append((folder, home.running_file.exists())),
    )
    with home.lock():
        assert synced[:2] == [(tmp_path, False), (tmp_path / "a", False)]
    synced.clear()
    with home.lock():  # an attempt before this one may have been killed before it came so far
        assert synced[0] == (tmp_path / "a", False)


def test_a_home_works_in_a_folder_that_cannot_be_synced(tmp_path, monkeypatch):
    home = Home(tmp_path / "b")

    def forbidden(folder):
        if folder == tmp_path:
            raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("meshpacs.common.disk.sync_folder", forbidden)
    with home.lock():
        assert home.folder.is_dir()


def test_running_json_contains_addresses_and_process_id(home):
    with home.lock():
        home.write_running({"http": "127.0.0.1:7118"})
        assert home.running() == {"pid": os.getpid(), "http": "127.0.0.1:7118"}


@pytest.mark.parametrize("text", ["", "{", "[1]"])
def test_a_damaged_running_json_is_ignored(home, text):
    home.running_file.write_text(text)
    assert home.running() is None
    assert "another process" in home._in_use().what


def test_locking_deletes_unfinished_temporary_files(home):
    unfinished = home.folder / ".identity.key.x7.tmp"
    unfinished.write_bytes(b"half a key")
    with home.lock():
        assert not unfinished.exists()


def test_boot_numbers_increase_and_are_at_least_the_time(home):
    assert home.next_boot(1000) == 1000
    assert home.next_boot(1000) == 1001
    assert home.next_boot(500) == 1002
    assert home.next_boot(5000) == 5000
    assert home.next_boot(1) == 5001
    (home.folder / "boot").write_text("torn")
    assert home.next_boot(7000) == 7000
    assert home.next_boot() > 1_700_000_000


def test_the_admin_token_is_created_once(home):
    token = home.admin_token()
    assert len(token) > 40
    assert home.admin_token() == token


@unix_only
def test_secrets_are_readable_only_for_their_owner(home):
    write_secret(home.identity_key, b"secret")
    assert stat.S_IMODE(home.identity_key.stat().st_mode) == 0o600
    assert read_secret(home.identity_key) == b"secret"
    home.identity_key.chmod(0o644)
    with pytest.raises(LocalFault, match="chmod 600"):
        read_secret(home.identity_key)
    home.admin_token()
    home.token_file.chmod(0o644)
    with pytest.raises(LocalFault, match="chmod 600"):
        home.admin_token()


def test_a_missing_secret_is_named(home):
    with pytest.raises(LocalFault, match=r"mesh\.secret is missing"):
        read_secret(home.mesh_secret)


def test_a_failed_write_leaves_only_the_old_file(home, monkeypatch):
    path = home.folder / "file"
    write_durably(path, b"old")

    def full(handle):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="No space"):
        write_durably(path, b"new")
    assert path.read_bytes() == b"old"
    assert list(home.folder.iterdir()) == [path]


def _fails(number, handle):
    raise OSError(number, os.strerror(number))


def test_a_start_on_a_disk_that_cannot_be_written_names_the_folder(home, monkeypatch):
    for number, kind in ((errno.ENOSPC, DiskFull), (errno.EROFS, DiskReadOnly)):
        with monkeypatch.context() as patch:
            patch.setattr(os, "fsync", partial(_fails, number))
            with pytest.raises(kind, match=re.escape(str(home.folder))), home.lock():
                pass
            with pytest.raises(kind, match=re.escape(str(home.folder))):
                home.next_boot()
    with home.lock():
        assert home.next_boot() > 0


def test_a_home_has_a_node_once_mesh_json_exists(home):
    assert not home.has_node
    with pytest.raises(LocalFault, match="meshpacs init"):
        home.require_node()
    home.require_no_node()
    home.write_mesh_file({"mesh": "00", "name": "Nord"})
    assert home.facts() == {"format": str(HOME_FORMAT), "mesh": "00", "name": "Nord"}
    home.require_node()
    with pytest.raises(LocalFault, match="already a node in"):
        home.require_no_node()
    home.mesh_file.write_text("[]")
    with pytest.raises(Damaged, match=r"mesh\.json"):
        home.facts()


def test_the_home_is_the_given_folder_else_that_of_the_environment_else_the_default(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("MESHPACS_HOME", str(tmp_path / "env"))
    assert locate(tmp_path / "flag") == tmp_path / "flag"
    assert locate() == tmp_path / "env"
    monkeypatch.delenv("MESHPACS_HOME")
    assert locate().name == "meshpacs"


def test_all_files_of_a_home_are_in_its_folder(home):
    for path in (home.founder_key, home.roster_log, home.archive, home.config, home.token_file):
        assert path.parent == home.folder


@pytest.mark.expensive
@pytest.mark.skipif(
    not hasattr(os, "geteuid") or os.geteuid() != 0, reason="only root can be another user"
)
def test_other_users_of_the_machine_cannot_read_any_file_of_a_home():
    umask = os.umask(0)  # the most careless operator
    try:
        with tempfile.TemporaryDirectory(dir="/tmp") as folder:
            Path(folder).chmod(0o755)
            home = Home(Path(folder) / "home")
            found(home, Config("Nord"), "Verbund")
            with home.lock():
                with (
                    Archive.open(home.archive) as archive,
                    archive.write_instance() as receive_instance,
                ):
                    receive_instance.write(instance("1.1"))
                    receive_instance.commit()
                files = [path for path in home.folder.rglob("*") if path.is_file()]
                assert {home.token_file, home.identity_key, home.founder_key, home.mesh_secret} < {
                    *files
                }
                (open_file := Path(folder) / "open").write_bytes(b"x")
                for path in (*files, home.folder):
                    tool = "ls" if path.is_dir() else "cat"
                    as_nobody = subprocess.run(
                        [tool, str(path)], user=65534, group=65534, extra_groups=[],
                        capture_output=True, check=False,
                    )  # fmt: skip
                    assert as_nobody.returncode != 0, path
                as_nobody = subprocess.run(
                    ["cat", str(open_file)], user=65534, group=65534, capture_output=True,
                    check=False,
                )  # fmt: skip
                assert as_nobody.returncode == 0, "it could read what is open to it"
                # And if the folder were opened, the secrets still are not.
                home.folder.chmod(0o755)
                secret = (home.token_file, home.identity_key, home.founder_key, home.mesh_secret)
                for path in (*secret, *home.archive.rglob("*.dcm")):
                    assert stat.S_IMODE(path.stat().st_mode) == 0o600, path
    finally:
        os.umask(umask)


def test_hints_name_the_home_that_was_chosen(tmp_path: Path) -> None:
    hint = "Start it with `meshpacs up`; `meshpacs COMMAND --help` explains a command."
    command = "meshpacs dicom ae add CT1 192.0.2.7"
    select(None)  # a command that ran before in this process may have chosen one
    assert typable(hint) == hint
    select(Path("/srv/my node"))
    try:
        chosen = "--home '/srv/my node'"
        assert typable(hint) == hint.replace("meshpacs up", f"meshpacs up {chosen}")
        assert typable(command) == f"{command} {chosen}"
        assert typable("The home of meshpacs is full.") == "The home of meshpacs is full."
    finally:
        select(None)


def test_an_older_home_gets_the_present_format_and_keeps_its_facts(tmp_path):
    home = Home(tmp_path)
    home.mesh_file.write_text('{"mesh": "ab"}')
    assert home.needs_upgrade
    home.set_format(is_upgraded=True)
    assert home.facts() == {"mesh": "ab", "format": str(HOME_FORMAT)}


@pytest.mark.parametrize(
    ("facts", "former"),
    [({"format": "2"}, 2), ({"format": "3"}, 3), ({"format": "3", "upgrading": "true"}, 2)],
)
def test_a_home_keeps_its_former_format_however_often_its_upgrade_begins(tmp_path, facts, former):
    home = Home(tmp_path)
    home.write_mesh_file(facts)
    for _ in range(2):
        home.set_format(is_upgraded=False)
        assert (home.format, home.needs_upgrade) == (former, True)


def test_a_home_of_a_newer_version_is_refused_and_not_changed(tmp_path):
    home = Home(tmp_path)
    home.write_mesh_file({"mesh": "ab", "format": str(HOME_FORMAT + 1)})
    before = home.mesh_file.read_bytes()
    with pytest.raises(LocalFault, match="meshpacs newer than"):
        home.facts()
    assert home.mesh_file.read_bytes() == before
    home.mesh_file.write_text('{"mesh": "ab"}')  # as written before formats had numbers
    assert home.facts() == {"mesh": "ab"}
