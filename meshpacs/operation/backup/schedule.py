"""`BackupSchedule`: the backups that a running node makes by itself, as `[backup]` says.

A backup is due while the newest one in the folder is older than the last scheduled time. So a node
that is off at night catches up after its start.
"""

from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from datetime import time as time_of_day
from pathlib import Path

import trio

from meshpacs.common import disk, quoting
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.logger import log
from meshpacs.common.phrases import counted, from_stored, joined, to_stored
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen
from meshpacs.common.workers import Worker, fault_of, logged
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.backup import (
    BackupDone,
    back_up,
    backups_made,
    is_inherited,
    only_backup,
)
from meshpacs.operation.backup.folder import BackupFolder
from meshpacs.typed.weekly_hours import WEEKDAYS

POLL_S = 60.0
"""Poll interval in seconds for a due backup."""

RETRY_S = 3600.0
"""Seconds until a failed backup is tried again."""


class Failure(Frozen):
    """Why the last attempt has left no complete backup. The texts are those of `to_stored`."""

    folder: str
    at_us: Micros
    what: str
    mend: str

    @property
    def fault(self) -> MeshError:
        return MeshError(from_stored(self.what), from_stored(self.mend))


class _Stored(Frozen):
    """The contents of `backup-failure.json`."""

    failure: Failure | None = None


class BackupSchedule:
    """Makes the backups, one at a time."""

    def __init__(self, home: Home, config: ConfigFile) -> None:
        self._home = home
        self._config = config
        self._is_asked = False
        self._anew = False
        self._file = JsonFile(home.backup_failure, _Stored)
        self._failure = self._file.now.failure
        self._has_tried = False
        """Whether a backup was tried since the start. An earlier failure delays no attempt."""
        self.progress: tuple[int, int] | None = None
        """The copied images of the running backup, and their total; None if none is running."""
        # After a restart or an update, `health` must not report a failure that has ended.
        delay_s = 0 if self.failure or is_inherited(home, Path(self._folder)) else POLL_S
        self.worker = Worker(
            "backups", self._back_up_if_due, POLL_S, delay_s=delay_s, own_event="backup_failed"
        )

    @property
    def _folder(self) -> str:
        folder = self._config.config.backup_folder
        return folder and str(Path(folder))

    @property
    def made_us(self) -> Micros:
        """When the newest backup in the folder was begun; 0: never."""
        return backups_made(self._home).get(self._folder, 0)

    @property
    def failure(self) -> Failure | None:
        """The last failure; None if the folder has changed or `meshpacs backup` succeeded since.

        A backup with a time in the future was made by a wrong clock, and so hides no failure.
        """
        if (failure := self._failure) is None or failure.folder != self._folder:
            return None
        return None if failure.at_us <= self.made_us <= wall_us() else failure

    def start(self, *, new: bool = False) -> None:
        """Start a backup now, unless one is running. `new` is passed to `back_up`.

        Raises:
            LocalFault: no folder is set.
        """
        if not self._folder:
            raise LocalFault("No folder for backups is set.", "Set backup.folder in config.toml.")
        if self.progress is None:
            self.progress = (0, 0)
            self._anew = new
            self._is_asked = True
            self.worker.wake()

    async def _back_up_if_due(self) -> None:
        if self._home.backup_work.exists():
            await trio.to_thread.run_sync(self._remove_work)
        folder = self._folder
        try:
            if folder and (self._is_asked or self.is_due(wall_us())):
                await self._back_up(folder)
                await self._note_outcome(None)
        except Exception as error:  # the page shows it, and it delays the next attempt
            fault = fault_of(error)
            what = to_stored(fault.what)
            mend = to_stored(fault.mend)
            with trio.CancelScope(shield=True):
                await self._note_outcome(Failure(folder, wall_us(), what=what, mend=mend))
            raise
        finally:
            self._is_asked = False
            self._anew = False
            self.progress = None

    async def _note_outcome(self, failure: Failure | None) -> None:
        self._failure = failure
        self._has_tried = True
        if failure != self._file.now.failure:
            with logged("backup_failure_not_written"):  # the home's disk may be the cause
                await trio.to_thread.run_sync(self._file.write, _Stored(failure))

    def _remove_work(self) -> None:
        """Remove the decrypted lists that a killed run has left: no erasure would reach them."""
        with suppress(LocalFault, OSError), only_backup(self._home):  # unless they are in use
            disk.remove_folder(self._home.backup_work)

    def is_due(self, now_us: Micros) -> bool:
        failure = self.failure
        if failure and self._has_tried and 0 <= now_us - failure.at_us < RETRY_S * SECOND:
            return False
        scheduled_us = scheduled(self._config.config, now_us, ahead=False)
        if scheduled_us is None:
            return False
        # An inherited folder is refused at once, while the user who has restored is still there.
        is_recent = scheduled_us <= self.made_us <= now_us
        return not is_recent or is_inherited(self._home, Path(self._folder))

    async def _back_up(self, folder: str) -> None:
        def show(done: int, total: int) -> None:
            trio.from_thread.check_cancelled()  # the next backup continues
            self.progress = done, total

        def work() -> BackupDone:
            if not self._is_asked:
                self._check_own(folder)
            return back_up(self._home, Path(folder), show, new=self._anew)

        self.progress = 0, 0
        done = await trio.to_thread.run_sync(work, abandon_on_cancel=True)
        log.info("backup_made", images=done.record.images, copied=done.copied)
        if kept := done.faults():
            raise MeshError(joined(*(fault.what for fault in kept)), kept[0].mend)
        if studies := {*done.unreadable, *(image.study_uid for image in done.missing)}:
            count = counted(len(studies), "study", "studies")
            raise MeshError(
                "The archive cannot read all images of {count}.",
                "`meshpacs restore FOLDER --archive` brings back those that the backup has.",
            ).format(count=count)

    def _check_own(self, folder: str) -> None:
        """After a restore, refuse a backup folder that only a user may decide to take over.

        A newer backup may hold data that the node has lost. And a trial restore cannot be told from
        a real one, so the former node may still write to its folder.
        """
        record = BackupFolder.open(Path(folder), self._home).record()
        known = backups_made(self._home)
        if record and known and folder not in known and record.made_us > max(known.values()):
            raise LocalFault(
                "The backup in {folder} is newer than all that this node knows.",
                "If nothing in it is needed, replace it with `meshpacs backup FOLDER`.",
            ).format(folder=folder)
        if is_inherited(self._home, Path(folder)):
            raise LocalFault(
                "This node was restored, and the former one may still use that folder.",
                "Unless this is a trial, take it over with `meshpacs backup {folder}`.",
            ).format(folder=quoting.quote(folder))

    def problems(self) -> Iterator[Problem]:
        """Report a failed backup, until one succeeds."""
        if failure := self.failure:
            what = "The backup into {folder} has failed. {cause}"
            yield Problem(Health.DEGRADED, what, failure.fault.mend).format(
                folder=failure.folder, cause=failure.fault.what
            )


def scheduled(config: Config, now_us: Micros, *, ahead: bool) -> Micros | None:
    """The next or the last scheduled time, by this host's clock; None if no day is chosen."""
    today = datetime.fromtimestamp(now_us / SECOND).date()  # noqa: DTZ006 - local time is meant
    at = time_of_day.fromisoformat(config.backup_time.zfill(5))
    for days in range(8):
        day = today + timedelta(days=days if ahead else -days)
        at_us = int(datetime.combine(day, at).timestamp()) * SECOND
        if WEEKDAYS[day.weekday()] in config.backup_days and (at_us > now_us) == ahead:
            return at_us
    return None
