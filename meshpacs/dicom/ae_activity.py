"""What the recent callers say about the entries of the AE registry.

Any host can call with a listed title. So a caller at another address may be the device after a
change of its address, a second device, or an outsider. The one evidence that the node has is
whether the entry's own address has been served since.
"""

from collections.abc import Iterable, Iterator, Sequence

from meshpacs.common.ids import Micros
from meshpacs.common.limits import MAX_RECENT_CALLERS
from meshpacs.common.structs import Frozen
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.node.incoming.recent_callers import RecentCaller


class AeActivity(Frozen):
    """The last events of one entry. A time is 0 if none is known."""

    last_contact_us: Micros
    """When the AE was last served. Here and in the next two, 0 means that no time is known."""
    last_study_us: Micros
    """When it last stored an image."""
    last_refusal_us: Micros
    """When it was last refused."""
    refused_host: str
    refused_why: str
    """Why the AE was last refused: the `refusal` of a recent caller, such as `address`."""


class RefusedCaller(Frozen):
    """A recent caller that was refused, whether it is listed or not."""

    title: str
    host: str
    at_us: Micros
    """When it last called."""
    why: str
    """As `refused_why`."""
    detail: str
    """The called AE title, the services, the move destination or the error; may be empty."""


def refused_callers(
    entries: Sequence[RemoteAe], callers: Sequence[RecentCaller]
) -> Iterator[RefusedCaller]:
    """The most recent callers that were refused, and have not been approved or served since."""
    for caller in callers[:MAX_RECENT_CALLERS]:
        if is_approved(caller, entries):
            continue
        if caller.rejected:
            why, detail = caller.rejected, caller.detail
        elif caller.refused_services:
            why, detail = "service", " ".join(caller.refused_services)
        elif failure := caller.failed_transfer:
            why, detail = failure.why, failure.detail
        else:
            continue
        yield RefusedCaller(caller.title, caller.host, caller.at_us, why, detail)


def is_approved(caller: RecentCaller, entries: Iterable[RemoteAe]) -> bool:
    """Whether the registry now allows the association or services that a caller was refused."""
    return (caller.lacks_entry or bool(caller.refused_services)) and any(
        (entry.title, entry.host) == (caller.title, caller.host)
        and set(caller.refused_services) <= set(entry.services)
        for entry in entries
    )


def activity_of(
    entry: RemoteAe, entries: Iterable[RemoteAe], callers: Iterable[RecentCaller]
) -> AeActivity:
    """The activity of one of the `entries`.

    Callers with its title and without an entry count too: their refusals always, and the rest only
    until the entry has its own. So a device keeps its history when its entry is moved.
    """
    namesakes = [other for other in entries if other.title == entry.title]
    titled = [caller for caller in callers if caller.title == entry.title]
    own = [caller for caller in titled if _is_of(caller, entry)]
    strays = [caller for caller in titled if not any(_is_of(caller, ae) for ae in namesakes)]
    nobody = RecentCaller(entry.title, "")
    refused = max((nobody, *own, *strays), key=lambda caller: caller.refusal_us)
    return AeActivity(
        _last(caller.served_us for caller in own) or _last(caller.served_us for caller in strays),
        _last(caller.study_us for caller in own) or _last(caller.study_us for caller in strays),
        refused.refusal_us,
        refused.host,
        refused.refusal,
    )


def silent_entries(
    title: str, since_us: Micros, entries: Iterable[RemoteAe], callers: Sequence[RecentCaller]
) -> list[RemoteAe]:
    """The entries of a title that have not been served since a time."""
    served = [caller for caller in callers if caller.title == title and caller.served_us > since_us]
    return [
        entry
        for entry in entries
        if entry.title == title and not any(_is_of(caller, entry) for caller in served)
    ]


def _is_of(caller: RecentCaller, entry: RemoteAe) -> bool:
    return entry.host == caller.host or entry.host in caller.listed_as


def _last(times_us: Iterable[Micros]) -> Micros:
    return max(times_us, default=0)
