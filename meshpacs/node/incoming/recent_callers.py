"""`RecentCallers`: the latest AEs or HL7 senders, so that an administrator can approve them."""

from meshpacs.common.clock import wall_us
from meshpacs.common.ids import Micros
from meshpacs.common.limits import MAX_RECENT_CALLERS
from meshpacs.common.structs import Frozen, replace


class RecentCaller(Frozen):
    """The last association that an AE has requested."""

    title: str
    host: str
    at_us: Micros
    rejected: str = ""
    """Why the association was rejected; empty if it was accepted.

    The values are `unlisted`, `called` (the called AE title is not this node's) and `other`.
    """
    detail: str = ""
    """The called AE title, or the remedy if `rejected` is `other`."""
    refused_services: tuple[str, ...] = ()
    """Services that the AE has proposed, and may not use."""
    echo_us: Micros = 0
    """When the AE's last C-ECHO was answered."""
    unknown_classes: tuple[str, ...] = ()
    """SOP classes that the AE has proposed, and that this node does not know."""


class RecentCallers:
    """The recent callers, in memory only. The oldest are forgotten."""

    def __init__(self) -> None:
        self._callers: dict[tuple[str, str], RecentCaller] = {}

    def note(
        self,
        title: str,
        host: str,
        rejected: str = "",
        detail: str = "",
        services: tuple[str, ...] = (),
        classes: tuple[str, ...] = (),
    ) -> None:
        """Note an association, with the fields of `RecentCaller`."""
        before = self._callers.pop((title, host), None)
        echo_us = before.echo_us if before and not rejected else 0
        now_us = wall_us()
        self._callers[title, host] = RecentCaller(
            title, host, now_us, rejected, detail, services, echo_us, classes
        )
        if len(self._callers) > MAX_RECENT_CALLERS:
            del self._callers[next(iter(self._callers))]

    def note_echo(self, title: str, host: str) -> None:
        if caller := self._callers.get((title, host)):
            self._callers[title, host] = replace(caller, echo_us=wall_us())

    def all(self) -> tuple[RecentCaller, ...]:
        """All recent callers, the newest first."""
        return tuple(reversed(self._callers.values()))
