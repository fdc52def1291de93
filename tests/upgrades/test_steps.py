"""An old home is upgraded whole and once, under its lock, whatever interrupts that."""

import errno
import json
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from itertools import count

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.common import disk
from meshpacs.common.errors import LocalFault
from meshpacs.dataset.uids import KEY_OBJECT_SELECTION
from meshpacs.features.practice_software.results import outbox
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.core.home import HOME_FORMAT, Home
from meshpacs.node.incoming.receiver import import_offline
from meshpacs.node.readers import grants
from meshpacs.node.service import NodeService
from meshpacs.node.startup import open_node
from meshpacs.node.worklist import work_items
from meshpacs.upgrades import steps
from meshpacs.upgrades.databases import select
from meshpacs.upgrades.steps import STEPS, run_steps, upgrade
from meshpacs.web.viewer_package import ViewerFiles
from tests.cli.served_node import create_home, run
from tests.dataset.small_files import dataset, instance, part10, take
from tests.node.whole_nodes import local_mesh
from tests.upgrades import old_homes
from tests.upgrades.old_homes import mark_as_old, run_sql, write_json


class Crash(BaseException):
    """Ends an upgrade as the end of its process does."""


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    """A home in which each step has work."""
    home = create_home(tmp_path_factory.mktemp("old"))
    mark_as_old(home)
    for folder in (home.archive, home.collections / "ab" / "archive"):
        with Archive.open(folder, sync=lambda _: None) as archive:
            take(archive, instance("1.1"))
            note = dataset("1.2", series="3.2", SOPClassUID=KEY_OBJECT_SELECTION)
            take(archive, part10(note, sop="1.2", sop_class=KEY_OBJECT_SELECTION))
        run_sql(folder / "index.sqlite", old_homes.INDEX_OF_0_2_0)
    run_sql(home.notes, old_homes.NOTES_OF_0_3_0)
    old_homes.write_former_files(home)
    old_homes.add_retired_option(home, "readers.hide_patients", "false")
    old_homes.add_retired_option(home, "dicom.trust_host", "true")
    grant = "INSERT INTO grants VALUES (x'01', 1, 'a', 'named', 5)"
    run_sql(home.grants, f"{grants.SCHEMA} DROP TABLE counts; {grant}")
    deep = '{"00411001": {"vr": "SQ", "Value": [' * 200 + "{}" + "]}}" * 200
    item = f"INSERT INTO items VALUES ('1.2', CAST('{deep}' AS BLOB), 0, 0)"
    run_sql(home.work_items, work_items.SCHEMA + item)
    run_sql(
        home.results,
        f"""{outbox.SCHEMA} PRAGMA user_version = 0; DROP TABLE answered; DROP TABLE filed;
        CREATE TABLE orders (study_uid, channel, name, patient_id, document);
        INSERT INTO orders VALUES ('1.1', 'HL7', 'n', '7', x'00')""",
    )
    write_json(home.viewer / "viewer.json", {"version": "3.13.2", "files": []})
    write_json(home.notified, [{"level": 1, "what": "1 lost."}, {"what": "Late.", "key": "a"}])
    return home


def copy_of(home, folder):
    return Home(shutil.copytree(home.folder, folder))


@pytest.fixture
def old(sample, tmp_path):
    return copy_of(sample, tmp_path / "old")


def contents(home):
    """What the home's stores have, however it is laid out in their files."""
    found = {
        path.relative_to(home.folder): path.read_bytes() for path in home.folder.rglob("*.json")
    }
    found["settings"] = home.config.read_bytes()
    for path in home.folder.rglob("*.sqlite"):
        with closing(sqlite3.connect(path)) as con:
            found[path.relative_to(home.folder)] = sorted(con.iterdump())
    return found


def test_an_upgrade_brings_each_store_to_todays_format(old):
    upgrade(old)
    assert old.facts() == {"format": str(HOME_FORMAT), "mesh": "00" * 32, "mesh_name": "Küste"}
    for index in old.folder.rglob("index.sqlite"):
        for table in ("sort_keys", "study_terms", "received_studies", "key_objects"):
            assert select(index, f"SELECT count(*) FROM {table}") == [1], table
    assert select(old.notes, "SELECT count(act) FROM notes") == [0]
    assert sorted(select(old.decisions, "SELECT id FROM decisions")) == [
        "1",
        "1.3",
        "1.4",
        "2",
        "4",
    ]
    assert select(old.grants, "SELECT count FROM counts") == [1]
    assert select(old.work_items, "SELECT document FROM items")[0].count(b"SQ") == 33
    assert select(old.results, "SELECT name FROM answered") == ["n"]
    assert ViewerFiles(old.viewer).own.was_tested
    assert json.loads(old.notified.read_bytes()) == [{"what": "Late.", "key": "a"}]


@pytest.mark.expensive
def test_each_step_has_work_in_the_sample_and_none_when_it_is_repeated(old):
    before = contents(old)
    for step in STEPS:
        step(old)
        after = contents(old)
        step(old)
        assert before != after == contents(old), step.__name__
        before = after


@pytest.mark.expensive
@pytest.mark.parametrize("step", STEPS, ids=lambda step: step.__name__)
def test_a_step_that_is_interrupted_before_any_durable_write_is_completed_later(
    sample, old, tmp_path, monkeypatch, step
):
    step(old)
    expected = contents(old)
    writes_left = -1

    def write():
        nonlocal writes_left
        writes_left -= writes_left > 0
        if writes_left == 0:
            raise Crash

    def authorize(action, word, *_):
        with suppress(Crash):
            if (action, word) == (sqlite3.SQLITE_TRANSACTION, "COMMIT"):
                write()
            return sqlite3.SQLITE_OK
        return sqlite3.SQLITE_DENY

    def connect(*arguments, real=sqlite3.connect, **options):
        con = real(*arguments, **options, cached_statements=0)
        con.set_authorizer(authorize)
        return con

    monkeypatch.setattr(sqlite3, "connect", connect)
    for name in ("os.replace", "os.unlink"):
        real = getattr(sys.modules["os"], name[3:])
        monkeypatch.setattr(name, lambda *a, real=real, **k: write() or real(*a, **k))
    for allowed in count(1):
        home = copy_of(sample, tmp_path / str(allowed))
        writes_left = allowed
        with suppress(Crash, Exception):
            step(home)
        was_interrupted, writes_left = writes_left == 0, -1
        if not was_interrupted:
            break
        step(home)
        assert contents(home) == expected, allowed
    assert allowed > 1


def test_older_releases_refuse_a_home_from_the_first_step_and_commands_finish_it(old, monkeypatch):
    def fill_disk(_):
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as patch, pytest.raises(disk.DiskFull, match="is full"):  # noqa: PT012
        patch.setattr(steps, "STEPS", {fill_disk: HOME_FORMAT})
        upgrade(old)
    assert (old.facts()["format"], old.needs_upgrade) == (str(HOME_FORMAT), True)
    assert run("token", "list", "--home", str(old.folder)).exception is None
    assert (old.needs_upgrade, old.unreleased.exists()) == (False, False)


def test_no_command_upgrades_a_home_under_a_running_node(old):
    with old.lock():
        before = contents(old)
        fault = run("token", "list", "--home", str(old.folder)).exception
        assert contents(old) == before
    assert "must upgrade it first" in fault.what


@pytest.mark.parametrize("words", [["status"], ["down"], ["config", "check"]], ids=" ".join)
def test_commands_that_only_ask_leave_an_old_home_to_its_release(old, words):
    run(*words, "--home", str(old.folder))
    assert old.facts()["format"] == "2"


def test_an_offline_import_upgrades_the_home_first(old, tmp_path):
    with pytest.raises(LocalFault, match="earlier version"), import_offline(old, []):
        pass
    (tmp_path / "a.dcm").write_bytes(instance("1.3"))
    run("import", str(tmp_path / "a.dcm"), "--home", str(old.folder))
    assert not old.needs_upgrade
    assert select(old.index, "SELECT count(*) FROM instances") == [3]


async def test_no_node_runs_in_a_home_that_was_not_upgraded(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.stop()
    mark_as_old(node.home)
    with pytest.raises(LocalFault, match="earlier version"):
        async with open_node(NodeService, node.home, ConfigFile(node.home.config, {})):
            pass


def test_missing_and_damaged_stores_are_left_to_the_node(old):
    damaged = old.index, old.notes, old.results, old.work_items, old.notified, old.opt_outs_file
    for path in damaged:
        path.write_bytes(b"damaged" * 100)
    old.grants.unlink()
    upgrade(old)
    assert {path.read_bytes() for path in damaged} == {b"damaged" * 100}
    assert (old.needs_upgrade, old.grants.exists()) == (False, False)


def test_an_index_in_which_the_upgrade_finds_damage_is_rebuilt(old):
    (page,) = select(old.index, "SELECT rootpage FROM sqlite_schema WHERE name = 'studies'")
    (size,) = select(old.index, "PRAGMA page_size")
    with old.index.open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(b"\xff" * size)
    upgrade(old)
    with Archive.open(old.archive) as archive:
        assert archive.repaired.index_rebuilt
        assert len(archive.study_entries("1.2.3.1")) == 2


def test_an_old_file_that_comes_back_into_a_current_home_is_upgraded(sample, old):
    upgrade(old)
    expected = contents(old)
    for file in (sample.index, sample.notes, sample.restrictions_file):
        shutil.copy(file, old.folder / file.relative_to(sample.folder))
    run_steps(old)
    assert contents(old) == expected


def test_the_index_of_a_missing_archive_is_upgraded_only_when_that_is_back(old):
    old.archive_id.write_text("a" * 32)
    (old.archive / "blobs" / "archive.id").write_text("b" * 32)
    before = old.index.read_bytes()
    upgrade(old)
    assert old.index.read_bytes() == before
    (old.archive / "blobs" / "archive.id").write_text("a" * 32)
    run_steps(old)
    assert select(old.index, "SELECT count(*) FROM sort_keys") == [1]


def test_an_old_index_is_completed_although_a_restore_has_added_to_it(old):
    with Archive.open(old.archive) as archive:
        take(archive, instance("2.1", study="2.2", series="3.3"))
    upgrade(old)
    for table in ("sort_keys", "study_terms", "received_studies"):
        assert select(old.index, f"SELECT count(*) FROM {table}") == [2], table


@pytest.mark.expensive
def test_a_command_does_not_import_the_node_for_a_current_home(tmp_path):
    program = (
        "import sys; from meshpacs.cli.main import run; run(sys.argv[1:]);"
        "sys.exit('meshpacs.node.service' in sys.modules)"
    )
    home = create_home(tmp_path).folder
    subprocess.run([sys.executable, "-c", program, "token", "list", "--home", home], check=True)
