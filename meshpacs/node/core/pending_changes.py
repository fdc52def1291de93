"""Changes of users, tokens, AEs and settings that are not in the audit log yet.

Commands make these changes even while the node is off, but only the node writes its audit log and
signs notes. So each change waits in a file of the home for `audit/access_changes.py`.
"""

from collections.abc import Collection
from pathlib import Path

from meshpacs.common.acting_user import ActingUser, acting_user
from meshpacs.common.clock import wall_us
from meshpacs.common.disk import disk_faults, remove_file
from meshpacs.common.home_layout import HomeLayout
from meshpacs.common.ids import Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Frozen


class PendingChange(Frozen):
    """A change that is not in the audit log yet."""

    at_us: Micros
    user: ActingUser
    detail: str
    """The text for the audit log; empty if only the credentials are new."""
    removed: tuple[str, ...] | str = ()
    """The removed credentials. A backup before 0.5.0, which `restore` adds to, has one or ""."""
    added: tuple[str, ...] = ()


class _Document(Frozen):
    changes: tuple[PendingChange, ...] = ()


def _file(home: Path) -> JsonFile[_Document]:
    path = home / HomeLayout.pending_changes.name
    return JsonFile(path, _Document, "check the users, tokens and AEs")


def record_change(
    home: Path, detail: str, before: Collection[str] = (), after: Collection[str] = ()
) -> None:
    """Record durably what the acting user has changed, with the credentials before and after it."""
    removed = tuple(sorted(set(before) - set(after)))
    added = tuple(sorted(set(after) - set(before)))
    if not (detail or removed or added):
        return
    change = PendingChange(wall_us(), acting_user(), detail, removed, added)
    with _file(home).locked() as document:
        _file(home).write(_Document((*document.changes, change)))


def pending_changes(home: Path) -> tuple[PendingChange, ...]:
    """The recorded changes, the oldest first."""
    with disk_faults(home):
        return _file(home).read().changes


def forget_changes(home: Path, done: Collection[PendingChange]) -> None:
    """Remove changes that are in the audit log."""
    with _file(home).locked() as document:
        if rest := tuple(change for change in document.changes if change not in done):
            _file(home).write(_Document(rest))
        else:
            remove_file(_file(home).path, missing_ok=True)
