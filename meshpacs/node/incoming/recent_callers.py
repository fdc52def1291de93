"""`RecentCallers`: the AEs or HL7 senders that have called, and how each was answered."""

from collections.abc import Iterable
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
"""Time without a further attempt after which rejections no longer count; longer than a weekend."""

IMAGE_REFUSALS = {
    NotStoredReason.NO_ROOM: "disk_full",
    NotStoredReason.FAILED: "failed",
    NotStoredReason.MISMATCH: "image",
    NotStoredReason.UNREADABLE: "image",
}
"""The value of `RecentCaller.refusal` by the reason why an instance was not stored."""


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
    """Why it was last refused: as in `rejected`, or `service`, or one of `IMAGE_REFUSALS`."""
    rejections: int = 0
    """Associations that were rejected in a row."""
    rejected_since_us: Micros = 0
    denials: dict[str, tuple[int, Micros]] = field(default_factory=dict)
    """By service: how often it has called in vain for that service, and when last."""

    @property
    def lacks_entry(self) -> bool:
        """Whether it was rejected because no entry applies to it."""
        return self.rejected in ("unlisted", "address")

    @property
    def are_images_refused(self) -> bool:
        """Whether it has stored nothing since an instance was refused."""
        return self.refusal in IMAGE_REFUSALS.values() and self.refusal_us >= self.study_us

    def keeps_trying(self, now_us: Micros) -> bool:
        """Whether its last association was rejected, and not long ago."""
        return bool(self.rejected) and now_us - self.at_us < GIVEN_UP_US

    def recent_denials(self, now_us: Micros) -> dict[str, tuple[int, Micros]]:
        """The `denials` of the services that it has not given up."""
        return {name: last for name, last in self.denials.items() if now_us - last[1] < GIVEN_UP_US}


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
    ) -> None:
        """Note an association, with the fields of `RecentCaller`."""
        now_us = wall_us()
        before = self._callers.pop((title, host), None) or RecentCaller(title, host)
        caller = replace(
            before,
            at_us=now_us,
            rejected=rejected,
            detail=detail,
            refused_services=services,
            unknown_classes=classes,
            listed_as=listed_as,
        )
        if not (rejected and before.keeps_trying(now_us)):
            caller = replace(caller, rejections=0, rejected_since_us=now_us if rejected else 0)
        if rejected:
            count = caller.rejections + 1
            caller = replace(
                caller, echo_us=0, refusal_us=now_us, refusal=rejected, rejections=count
            )
        else:
            caller = replace(caller, served_us=now_us)
        self._callers[title, host] = caller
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
        now_us = wall_us()
        self._change(title, host, study_us=now_us, served_us=now_us)

    def note_refusal(self, title: str, host: str, why: str) -> None:
        """Note a refusal within an association that was accepted."""
        self._change(title, host, refusal_us=wall_us(), refusal=why)

    def note_denial(self, title: str, host: str, services: Iterable[str]) -> None:
        """Note an association that was accepted, but for none of the services that it wanted.

        Other associations do not end the count: a modality may get its worklist before each study
        that it cannot store.
        """
        now_us = wall_us()
        denials = self._callers[title, host].recent_denials(now_us)
        for service in services:
            count, _ = denials.get(service, (0, 0))
            denials[service] = count + 1, now_us
        self._change(title, host, refusal_us=now_us, refusal="service", denials=denials)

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
