"""Moves the decisions of releases up to 0.3.0 into the `DecisionTable`.

Each file is emptied or removed after the table has its contents, so a crash only repeats a move.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from meshpacs.common.disk import remove_file, sync_folder
from meshpacs.common.errors import Damaged, MeshError
from meshpacs.node.core.home import Home
from meshpacs.node.core.sqlite_store import open_sqlite
from meshpacs.node.restrictions.emergency_file import EmergencyFile, OpenEmergencies
from meshpacs.node.restrictions.table import DecisionTable, Objection, Purpose, add_unreleased
from meshpacs.operation.backup.old_home import FormerList, read_former

UNRELEASED_SCHEMA = """
CREATE TABLE IF NOT EXISTS unreleased (key INTEGER PRIMARY KEY, study_uid TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS released (key INTEGER PRIMARY KEY, study_uid TEXT NOT NULL);
"""


def move_restrictions(home: Home) -> None:
    """Raises `Damaged` if they cannot be read."""
    if (former := read_former(home.restrictions_file)) != FormerList():
        emergencies = EmergencyFile(home.restrictions_file, OpenEmergencies)
        lifted = [Objection(patient, "", 0) for patient in former.lifted]
        with _table(home) as table:
            table.change(Purpose.CARE, lambda now: now.ending(lifted).adding(former.patients))
            table.set_fact(f"searched for {Purpose.CARE}", former.searched)
        emergencies.write(emergencies.now)


def move_opt_outs(home: Home) -> None:
    """A file that cannot be moved stays, and stops only research; see `OptOuts.read`."""
    if home.opt_outs_file.exists():
        with suppress(MeshError), _table(home) as table:
            former = read_former(home.opt_outs_file)
            table.change(Purpose.RESEARCH, lambda now: now.adding(former.patients))
            _remove(home.opt_outs_file)


def move_unreleased(home: Home) -> None:
    """Raises `Damaged` if the list of unreleased studies cannot be read."""
    if home.unreleased.exists():
        old, _ = open_sqlite(home.unreleased, UNRELEASED_SCHEMA)
        with closing(old), _table(home) as table, table.transaction() as con:
            for name in ("released", "unreleased"):
                rows = old.execute(f"SELECT study_uid FROM {name}")  # noqa: S608
                add_unreleased(con, (uid for (uid,) in rows), ended=name == "released")
        _remove(home.unreleased)
    if home.damaged_unreleased.exists():
        raise Damaged(
            "{path} was damaged. It lists the migrated studies that stay inside this clinic.",
            "Restore it from a backup, then delete {damaged}. If you only delete that file, the "
            "studies that blobs/unreleased.txt lacks are released.",
        ).format(path=home.unreleased, damaged=home.damaged_unreleased)


@contextmanager
def _table(home: Home) -> Iterator[DecisionTable]:
    table = DecisionTable(home.decisions)
    try:
        yield table
    finally:
        table.disconnect()


def _remove(path: Path) -> None:
    remove_file(path)
    sync_folder(path.parent)
