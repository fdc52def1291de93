"""`RecentCallers`: the AEs or HL7 senders that have called, and how each was answered.

`health` names a listed AE that fails three times in a row. If two devices use one AE title and only
one is listed, it may not report the other, which only the list of callers shows.
"""

from functools import partial
from pathlib import Path
from typing import Any

import trio

from meshpacs.common.clock import wall_us
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_KNOWN_CALLERS, MAX_RECENT_CALLERS
from meshpacs.common.structs import Frozen, field, replace
from meshpacs.common.workers import Worker
from meshpacs.node.incoming.views import NotStoredReason

SAVE_S = 60.0
"""Seconds between two writes of the callers' file. A crash loses at most that much."""

GIVEN_UP_US = 3 * 24 * 3600 * SECOND
"""Time without a further attempt after which failures no longer count; longer than a weekend."""

IMAGE_REFUSALS = {
    NotStoredReason.NO_ROOM: "disk_full",
    NotStoredReason.FAILED: "failed",
    NotStoredReason.MISMATCH: "image",
    NotStoredReason.UNREADABLE: "image",
}
"""The value of `RecentCaller.refusal` by the reason why an instance was not stored."""


ASSOCIATION = "association"
"""The key of rejected associations in `RecentCaller.failures`."""


class Failure(Frozen):
    """The attempts of one kind that have failed in a row, with the reason of the last one."""

    why: str
    """One of the values of `RecentCaller.refusal`."""
    detail: str
    """As `RecentCaller.detail`, or the service, the move destination, or the error's text."""
    attempts: int
    since_us: Micros
    last_us: Micros


class RecentCaller(Frozen):
    """One title at one address: its last association, and what has happened before."""

    title: str
    host: str
    at_us: Micros = 0
    rejected: str = ""
    """Why the association was rejected; empty if it was accepted.

    The values are `unlisted`, `address` (the title is listed, but for other addresses), `called`
    (the called AE title is not this node's) and `other`.
    """
    detail: str = ""
    """The called AE title, or the remedy if `rejected` is `other`."""
    refused_services: tuple[str, ...] = ()
    """Services that the AE has proposed, and may not use."""
    echo_us: Micros = 0
    """When the AE's last C-ECHO was answered."""
    unknown_classes: tuple[str, ...] = ()
    """SOP classes that the AE has proposed, and that this node does not know."""
    listed_as: tuple[str, ...] = ()
    """The hosts of the entries that applied to the caller; they may be names or networks."""
    served_us: Micros = 0
    """When it was last served."""
    study_us: Micros = 0
    """When it last stored an instance."""
    refusal_us: Micros = 0
    refusal: str = ""
    """Why it was last refused.

    The values are those of `rejected` and `IMAGE_REFUSALS`, `service`, and for a C-MOVE `no_port`
    and `not_delivered`.
    """
    failures: dict[str, Failure] = field(default_factory=dict)
    """By what it has wanted: `ASSOCIATION`, or a service.

    Only a success of the same kind ends a failure: a modality may get its worklist before each
    study that it cannot store.
    """
    is_sender: bool = False
    """Whether one of its rejected associations was meant to store."""

    @property
    def lacks_entry(self) -> bool:
        """Whether it was rejected because no entry applies to it."""
        return self.rejected in ("unlisted", "address")

    @property
    def rejected_since_us(self) -> Micros:
        """The first of the associations that were rejected in a row; 0 if the last was not."""
        return self.failures[ASSOCIATION].since_us if ASSOCIATION in self.failures else 0

    @property
    def failed_transfer(self) -> Failure | None:
        """The failure of a C-STORE or C-MOVE that it may use, unless one has succeeded since."""
        transfers = (self.failures.get(service) for service in ("store", "move"))
        return next((last for last in transfers if last and last.why != "service"), None)

    def recent_failures(self, now_us: Micros) -> dict[str, Failure]:
        """The `failures` of what it has not given up."""
        return {
            wanted: failure
            for wanted, failure in self.failures.items()
            if now_us - failure.last_us < GIVEN_UP_US
        }


def callers_file(path: Path) -> JsonFile[tuple[RecentCaller, ...]]:
    """The file in which the callers outlast a restart, the newest first."""
    return JsonFile(path, tuple[RecentCaller, ...])


class RecentCallers:
    """The recent callers. The oldest are forgotten, but only for newer ones of their own group."""

    def __init__(self) -> None:
        self._callers: dict[tuple[str, str], RecentCaller] = {}

    async def keep_in(self, path: Path) -> Worker:
        """Read the callers from a file, and return the worker that writes them there."""
        file = callers_file(path)
        stored = await trio.to_thread.run_sync(lambda: file.now)
        self._callers = {(caller.title, caller.host): caller for caller in reversed(stored)}
        save = partial(self._save, file)
        return Worker("ae_callers", save, SAVE_S, delay_s=SAVE_S, on_stop=save)

    async def _save(self, file: JsonFile[tuple[RecentCaller, ...]]) -> None:
        if (callers := self.all()) != file.now:
            await trio.to_thread.run_sync(file.write, callers, abandon_on_cancel=True)

    def note(
        self,
        title: str,
        host: str,
        rejected: str = "",
        detail: str = "",
        services: tuple[str, ...] = (),
        classes: tuple[str, ...] = (),
        listed_as: tuple[str, ...] = (),
        *,
        counts: bool = True,
        is_sender: bool = False,
    ) -> None:
        """Note an association, with the fields of `RecentCaller`. `counts`: see `note_failure`."""
        now_us = wall_us()
        before = self._callers.pop((title, host), None) or RecentCaller(title, host)
        self._callers[title, host] = replace(
            before,
            at_us=now_us,
            rejected=rejected,
            detail=detail,
            refused_services=services,
            unknown_classes=classes,
            listed_as=listed_as,
            is_sender=is_sender or before.is_sender,
        )
        if rejected:
            self._change(title, host, echo_us=0)
            self.note_failure(title, host, ASSOCIATION, why=rejected, detail=detail, counts=counts)
        else:
            self.note_success(title, host, ASSOCIATION)
        caller = self._callers[title, host]
        if not before.at_us or _group(before) != _group(caller):
            self._trim(_group(caller))

    def _trim(self, group: str) -> None:
        keys = [key for key, caller in self._callers.items() if _group(caller) == group]
        if len(keys) > (MAX_RECENT_CALLERS if group == "unknown" else MAX_KNOWN_CALLERS):
            del self._callers[keys[0]]

    def note_echo(self, title: str, host: str) -> None:
        now_us = wall_us()
        self._change(title, host, echo_us=now_us, served_us=now_us)

    def note_study(self, title: str, host: str) -> None:
        """Note a stored instance. It ends no failure, as the next one may be refused."""
        now_us = wall_us()
        self._change(title, host, study_us=now_us, served_us=now_us)

    def note_success(self, title: str, host: str, wanted: str) -> None:
        """Note that a caller got what it `wanted`, which ends that failure."""
        if caller := self._callers.get((title, host)):
            failures = {key: last for key, last in caller.failures.items() if key != wanted}
            self._change(title, host, served_us=wall_us(), failures=failures)

    def note_failure(
        self, title: str, host: str, wanted: str, *, why: str, detail: str, counts: bool = True
    ) -> None:
        """Note that a caller did not get what it `wanted`; as a further attempt if it `counts`."""
        if caller := self._callers.get((title, host)):
            now_us = wall_us()
            failures = caller.recent_failures(now_us)
            before = failures.get(wanted) or Failure(why, detail, 0, now_us, now_us)
            attempts = before.attempts + 1 if counts else before.attempts
            failures[wanted] = Failure(why, detail, attempts, before.since_us, now_us)
            self._change(title, host, refusal_us=now_us, refusal=why, failures=failures)

    def _change(self, title: str, host: str, **fields: Any) -> None:
        if caller := self._callers.get((title, host)):
            self._callers[title, host] = replace(caller, **fields)

    def all(self) -> tuple[RecentCaller, ...]:
        """All recent callers, the newest first."""
        return tuple(reversed(self._callers.values()))


def _group(caller: RecentCaller) -> str:
    """The callers that compete for room, so that outsiders cannot displace a clinic's devices."""
    if caller.served_us:
        return "served"
    return "listed" if caller.listed_as or caller.rejected == "address" else "unknown"
