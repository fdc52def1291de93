"""Changes of users, tokens, AEs and settings that are not in the audit log yet.

Commands make these changes also while the node is off, but only the node writes its audit log and
signs notes. So each change waits in a file of the home for `audit/access_changes.py`.
"""

import time
from collections.abc import Collection
from pathlib import Path

from meshpacs.common.acting_user import ActingUser, acting_user
from meshpacs.common.disk import disk_faults, locked, remove_file
from meshpacs.common.ids import Micros
from meshpacs.common.json_file import read_json_file, write_json_file
from meshpacs.common.structs import Frozen

FILE = "pending-changes.json"


class PendingChange(Frozen):
    """A change that is not in the audit log yet."""

    at_us: Micros
    user: ActingUser
    detail: str
    removed: str = ""
    """The credential that the change has removed, if any."""


class _Document(Frozen):
    changes: tuple[PendingChange, ...] = ()


def record_change(home: Path, detail: str, removed: str = "") -> None:
    """Record durably what the acting user has changed."""
    change = PendingChange(time.time_ns() // 1000, acting_user(), detail, removed)
    with disk_faults(home), locked(home / FILE):
        write_json_file(home / FILE, _Document((*pending_changes(home), change)))


def pending_changes(home: Path) -> tuple[PendingChange, ...]:
    """The recorded changes, the oldest first."""
    with disk_faults(home):
        return read_json_file(home / FILE, _Document, "check the users, tokens and AEs").changes


def forget_changes(home: Path, done: Collection[PendingChange]) -> None:
    """Remove changes that are in the audit log."""
    with disk_faults(home), locked(home / FILE):
        if rest := tuple(each for each in pending_changes(home) if each not in done):
            write_json_file(home / FILE, _Document(rest))
        else:
            remove_file(home / FILE, missing_ok=True)
