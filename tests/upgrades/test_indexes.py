"""An index of 0.10.0 with a mended name is sound, whatever SQLite 3.40 says about it."""

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.node.core.config import Config
from meshpacs.node.core.founding import found
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.backup import back_up
from meshpacs.operation.backup.restore import restore
from meshpacs.upgrades.databases import select
from meshpacs.upgrades.steps import upgrade
from tests.archive.index.test_patient_alternatives import RIGHT, WRONG
from tests.archive.index.test_study_values import opened, store
from tests.upgrades.old_homes import INDEX_OF_0_10_0, run_sql

ROWS = "SELECT study || hex(record) || names || birth_date FROM patient_alternatives"


@pytest.fixture
def home(tmp_path):
    home = Home(tmp_path / "home")
    found(home, Config("Nord", backup_encrypt=False), "Küste")
    with opened(home.archive) as archive:
        store(archive, [(1, WRONG), (2, RIGHT)])
    run_sql(home.index, INDEX_OF_0_10_0)
    home.write_mesh_file(home.facts() | {"format": "3"})
    return home


def test_it_is_backed_up_as_it_is_and_restored_whole(home, tmp_path):
    (row,) = select(home.index, ROWS)
    back_up(home, tmp_path / "disk", lambda *_: None)
    assert home.format == 3
    restored = Home(tmp_path / "restored")
    restore(tmp_path / "disk", restored, lambda *_: None)
    upgrade(restored)
    assert select(restored.index, ROWS) == [row]


def test_after_a_kill_it_is_upgraded_and_not_rebuilt(home):
    (row,) = select(home.index, ROWS)
    run_sql(home.index, "DELETE FROM facts WHERE name = 'clean'")
    upgrade(home)
    assert select(home.index, "PRAGMA integrity_check") == ["ok"]
    with Archive.open(home.archive) as archive:
        assert (archive.repaired.unclean, archive.repaired.index_rebuilt) == (True, False)
    assert select(home.index, ROWS) == [row]
