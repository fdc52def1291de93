"""What users call an audit entry. DICOM has fewer events, so the detail tells some kinds apart."""

from meshpacs.node.audit import messages
from meshpacs.node.audit.messages import Event
from meshpacs.node.audit.views import AccessView

_BY_DETAIL = {
    "emergency": ((Event.CHANGED, messages.EMERGENCY),),
    "restricted": (
        (Event.CHANGED, messages.RESTRICTED_HERE),
        (Event.CHANGED, messages.RESTRICTED_ELSEWHERE),
        (Event.DELETED, messages.RESTRICTED_ELSEWHERE),  # in logs that are stored already
    ),
    "unrestricted": ((Event.CHANGED, messages.RESTRICTION_LIFTED),),
    "deleted": ((Event.CHANGED, messages.ERASURE_SIGNED),),
    "uploaded": ((Event.IMPORTED, messages.UPLOADED),),
    "signed": ((Event.IMPORTED, messages.SIGNED),),
    "named": ((Event.QUERIED, messages.NAMED),),
    "prefetched": ((Event.PREFETCHED, messages.PREFETCHED_FROM),),
    "signed_out": ((Event.SIGNED_IN, messages.SIGNED_OUT),),
    "request": ((Event.CHANGED, messages.NOT_ALLOWED),),
}
"""The event, and the beginning of the detail, by kind."""

_BY_EVENT = {event.name.lower(): event for event in Event if event is not Event.PREFETCHED}

KINDS = tuple(_BY_EVENT | _BY_DETAIL)


def kind_of(entry: AccessView) -> str:
    """One of `KINDS`; empty for an event of a later release, which another clinic has sent."""
    for kind, signs in _BY_DETAIL.items():
        if any(
            entry.event == event.meaning and entry.detail.startswith(text) for event, text in signs
        ):
            return kind
    return next((kind for kind, event in _BY_EVENT.items() if event.meaning == entry.event), "")


def texts_of_kind(kind: str) -> list[str]:
    """Each entry of a kind contains one of these texts, so that others need not be decoded."""
    texts = [text for _, text in _BY_DETAIL.get(kind, ())]
    return [*texts, _BY_EVENT[kind].meaning] if kind in _BY_EVENT else texts
