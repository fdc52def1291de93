"""Nothing is begun with an SQLite that cannot finish it."""

import sqlite3

import pytest

from meshpacs.cli.main import run
from meshpacs.common import sqlite_library
from meshpacs.common.errors import LocalFault
from meshpacs.common.sqlite_library import check_sqlite
from tests.cli.served_node import create_home


@pytest.fixture(autouse=True)
def _unchecked():
    check_sqlite.cache_clear()


@pytest.mark.parametrize(
    "command", ["init --name North", "up", "setup", "import in", "deidentify in out"]
)
def test_an_old_version_is_refused_with_what_to_install(command, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "in").mkdir()
    if command in ("up", "import in"):
        create_home(tmp_path / "home")
    check_sqlite.cache_clear()
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 34, 1))
    assert run(["--home", "home", *command.split()]) == 2
    assert "needs 3.37 or newer.\n  Install meshpacs with" in capsys.readouterr().err
    assert not [*tmp_path.rglob("*.sqlite")]


def test_a_missing_extension_is_named(monkeypatch):
    monkeypatch.setitem(sqlite_library.EXTENSIONS, "FTS5", "CREATE VIRTUAL TABLE a USING none(b)")
    with pytest.raises(LocalFault, match="without FTS5"):
        check_sqlite()
