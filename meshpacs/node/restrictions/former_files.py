"""Moves the decisions of releases up to 0.3.0 into the `DecisionTable`.

Each file is emptied or removed after the table has its contents, so a crash only repeats a move.
"""

from contextlib import closing, suppress
from pathlib import Path

from meshpacs.common.disk import disk_faults, remove_file, sync_folder
from meshpacs.common.errors import Damaged, MeshError
from meshpacs.common.json_file import JsonFile
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen
from meshpacs.node.core.home import Home
from meshpacs.node.core.sqlite_store import open_sqlite
from meshpacs.node.restrictions.emergency_file import EmergencyFile
from meshpacs.node.restrictions.table import DecisionTable, Objection, Purpose, add_unreleased

UNRELEASED_SCHEMA = """
CREATE TABLE IF NOT EXISTS unreleased (key INTEGER PRIMARY KEY, study_uid TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS released (key INTEGER PRIMARY KEY, study_uid TEXT NOT NULL);
"""


class FormerList(Frozen):
    """The patients in `restrictions.json` or `opt-outs.json`."""

    patients: tuple[Objection, ...] = ()
    lifted: tuple[PatientId, ...] = ()
    searched: tuple[str, ...] = ()


def read_former(path: Path) -> FormerList:
    return JsonFile(path, FormerList, "enter its patients again").now


def move_decisions(home: Home, table: DecisionTable, emergencies: EmergencyFile) -> None:
    """Move all decisions. Opt-outs that cannot be read stop only research, which tries again.

    Raises:
        Damaged: the restrictions or the unreleased studies cannot be read.
    """
    if (former := read_former(home.restrictions_file)) != FormerList():
        lifted = [Objection(patient, "", 0) for patient in former.lifted]
        table.change(Purpose.CARE, lambda now: now.ending(lifted).adding(former.patients))
        table.set_fact(f"searched for {Purpose.CARE}", former.searched)
        emergencies.write(emergencies.now)
    with suppress(MeshError):
        move_opt_outs(home, table)
    if home.unreleased.exists():
        old, _ = open_sqlite(home.unreleased, UNRELEASED_SCHEMA)
        with closing(old), table.transaction() as con:
            for name in ("released", "unreleased"):
                rows = old.execute(f"SELECT study_uid FROM {name}")
                add_unreleased(con, (uid for (uid,) in rows), ended=name == "released")
        _remove(home.unreleased)
    if home.damaged_unreleased.exists():
        raise Damaged(
            "{path} was damaged. It lists the migrated studies that stay inside this clinic.",
            "Restore it from a backup, then delete {damaged}. If you only delete that file, the "
            "studies that blobs/unreleased.txt lacks are released.",
        ).format(path=home.unreleased, damaged=home.damaged_unreleased)


def move_opt_outs(home: Home, table: DecisionTable) -> None:
    if home.opt_outs_file.exists():
        former = read_former(home.opt_outs_file)
        table.change(Purpose.RESEARCH, lambda now: now.adding(former.patients))
        _remove(home.opt_outs_file)


def _remove(path: Path) -> None:
    with disk_faults(path), suppress(FileNotFoundError):
        remove_file(path)
        sync_folder(path.parent)
