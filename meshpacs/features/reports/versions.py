"""The life cycle of received reports: which versions a new one replaces or withdraws; no I/O.

The sender's statuses and times decide, so the same report is valid in the end in whichever order
the messages arrive. Stored reports never change: a version names those that it replaces.
"""

import zlib
from collections.abc import Collection, Sequence
from datetime import UTC, datetime

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.uids import uid_from
from meshpacs.features.reports.views import ReportSource, ReportStatus, ReportView

AHEAD_US = 24 * 3600 * SECOND
"""A time that is further ahead is a mistake, and must not outdate all later versions."""

NOTICES = {
    False: "The sender has withdrawn a report of this study.",
    True: "The sender has withdrawn an addendum. The report stays valid.",
}
"""The text of a withdrawal, by whether it is only of addenda."""

_RANKS = {ReportStatus.PRELIMINARY: 0, ReportStatus.FINAL: 1, ReportStatus.CORRECTED: 2}


class Lineage(Frozen):
    """What a message says about the earlier versions of its report, besides their number."""

    parent: str = ""
    """The `document_uid` of another document that it replaces."""
    is_revision: bool = False
    """If no report has its number, it is a version of the study's only findings."""
    beside: Collection[str] = ()
    """The UIDs of the reports from the same message, none of which it replaces."""
    has_number: bool = False
    """Its sender has numbered it, so it is an addendum if the document with that number is one."""
    is_outdated: bool = False
    """The document that replaces it has arrived before it."""
    quoted: str = ""
    """The text that a withdrawal repeats."""
    has_waited: bool = False
    """It has waited, perhaps for its first image. So its signer may have had further ones."""


class Placement(Frozen):
    """A report as it is to be stored, and the UIDs of the reports that it replaces or withdraws."""

    report: ReportView
    replaces: tuple[str, ...] = ()


def place(
    new: ReportView, stored: Sequence[ReportView], lineage: Lineage, now_us: Micros
) -> Placement | None:
    """The place of a received report among a study's reports; None if it is not to be stored.

    A new addendum replaces only its preliminary version, as some senders give one number to all
    documents of a study.

    Raises:
        LocalFault: it is a withdrawal, and it is not clear of which report.
    """
    received = [
        each if each.signed_us < now_us + AHEAD_US else replace(each, signed_us=each.sent_us)
        for each in stored
        if each.source is ReportSource.RECEIVED and each.uid not in lineage.beside
    ]
    versions = _versions(received, new.document_uid) or _versions(received, lineage.parent)
    if not versions:
        versions = _without_number(received, new, lineage)
    if new.status is ReportStatus.WITHDRAWN:
        return _withdrawal(new, versions, received, lineage)
    notices = [each for each in versions if each.status is ReportStatus.WITHDRAWN]
    if notices := [each for each in notices if new.is_addendum or not each.is_addendum]:
        if any(precedes(new, each.signed_us, each.sent_us) for each in notices):
            return None
        new = replace(new, uid=uid_from(new.uid + notices[-1].uid))  # its first UID is erased
    current = [*filter(is_current, versions)]
    if new.is_addendum:
        current = [each for each in current if each.is_addendum]
        current = [e for e in current if not (e.status.is_final and new.status.is_final)]
    elif findings := [each for each in current if not each.is_addendum]:
        current = findings
    else:
        current = [each for each in current if lineage.has_number and not _is_earlier(new, each)]
        new = replace(new, is_addendum=bool(current))
    replaced = [e.uid for e in current if not _is_earlier(new, e) and _may_replace(new, e)]
    if lineage.is_outdated or any(_is_earlier(new, e) and _may_replace(e, new) for e in current):
        outdated = replace(new, status=ReportStatus.OUTDATED, is_addendum=False)
        return Placement(outdated, tuple(replaced))
    if new.is_addendum and not replaced:
        parents = _versions(received, new.document_uid) or received
        added_to = [e.uid for e in parents if is_current(e) and not e.is_addendum]
        new = replace(new, predecessor="".join(added_to[-1:]))
    return Placement(new, tuple(replaced))


def examination_uid(name: str, order_number: str, service: str) -> str:
    """The `document_uid` of a report that has no number of its own.

    It ends with digests of the order number and the service, if both are given. A correction may
    come with another one of them, but if both differ, it is about another examination.
    """
    digests = [zlib.crc32(each.encode()) % 10**8 for each in (order_number, service)]
    return ".".join([uid_from(name), *map(str, digests if order_number and service else ())])


def _are_other_examinations(*uids: str) -> bool:
    one, other = (each.split(".")[3:] for each in uids)
    return bool(one and other) and all(a != b for a, b in zip(one, other, strict=False))


def precedes(report: ReportView, signed_us: Micros, sent_us: Micros) -> bool:
    """Whether a report comes before the withdrawal that has these times."""
    return (_compared(report.signed_us, signed_us), report.sent_us) < (0, sent_us)


def _compared(one_us: Micros, other_us: Micros) -> int:
    """-1, 0 or 1 for the order of two times. One may lack its seconds, or its time of day."""
    first, last = sorted((one_us, other_us))
    at = datetime.fromtimestamp(first / SECOND, UTC).astimezone()
    span_s = 0 if at.second or at.microsecond else 60 if at.hour or at.minute else 24 * 3600
    return 0 if last - first < span_s * SECOND else (one_us > other_us) - (one_us < other_us)


def _withdrawal(
    notice: ReportView,
    versions: Sequence[ReportView],
    received: Sequence[ReportView],
    lineage: Lineage,
) -> Placement | None:
    """A withdrawal ends all versions up to its time; that of an addendum only this addendum."""
    if not versions and any(map(is_current, received)):
        raise LocalFault(
            "The study has no report with the numbers of this withdrawal, but it has another.",
            "If that one is meant, choose the study for this message. Otherwise dismiss it.",
        )
    found = [e for e in versions if e.status is not ReportStatus.WITHDRAWN and not e.is_withdrawn]
    addenda = [each for each in found if each.is_addendum]
    if (
        named := [each for each in addenda if each.text == lineage.quoted != ""]
    ) or notice.is_addendum:
        if not named and sum(map(is_current, addenda)) > 1:
            raise _unclear()
        chosen = named or addenda
        found = [e for e in addenda if e in chosen or e.uid in {a.predecessor for a in chosen}]
    elif lineage.has_number and len({e.signed_us for e in found if not e.document_uid}) > 1:
        raise _unclear()  # 0.4.0 has stored no numbers, and an addendum like a new version
    # Some senders repeat the time of the first version. Then only the message's time tells.
    is_undated = any(each.signed_us == notice.signed_us for each in found)
    found = [
        each
        for each in found
        if precedes(each, notice.signed_us, notice.sent_us + 1)
        or (is_undated and each.sent_us <= notice.sent_us)
    ]
    is_addendum = all(each.is_addendum for each in found)
    notice = replace(notice, is_addendum=is_addendum, text=NOTICES[is_addendum])
    return Placement(notice, tuple(each.uid for each in found)) if found else None


def _unclear() -> LocalFault:
    return LocalFault(
        "It is not certain which of the study's reports is withdrawn.",
        "Erase its series, and dismiss this message.",
    )


def is_current(report: ReportView) -> bool:
    return report.status in _RANKS and not report.is_replaced


def _is_earlier(one: ReportView, other: ReportView) -> bool:
    """Whether a version comes before another. Many senders repeat the first time in all of them."""
    order = _compared(one.signed_us, other.signed_us)
    return (order, _RANKS[one.status], one.sent_us) < (0, _RANKS[other.status], other.sent_us)


def _may_replace(later: ReportView, earlier: ReportView) -> bool:
    """A preliminary report never replaces a final one, nor a PDF document its own text."""
    if earlier.status.is_final and not later.status.is_final:
        return False
    is_next = later.status is ReportStatus.CORRECTED and later.signed_us != earlier.signed_us
    return later.is_pdf == earlier.is_pdf or later.status is not earlier.status or is_next


def _versions(received: Sequence[ReportView], document_uid: str) -> list[ReportView]:
    """The reports with a document number, and their earlier and later versions."""
    by_uid, found = {each.uid: each for each in received}, {document_uid} - {""}
    links = [{each.uid, each.document_uid} - {""} for each in received]
    pairs = ((each, by_uid.get(each.predecessor)) for each in received)
    links += ({a.uid, b.uid} for a, b in pairs if b and a.is_addendum == b.is_addendum)
    while more := [each for each in links if each & found and each - found]:
        found.update(*more)
    return [each for each in received if each.uid in found]


def _without_number(
    received: Sequence[ReportView], new: ReportView, lineage: Lineage
) -> list[ReportView]:
    """The versions of a report whose number no stored one has. Those of 0.4.0 have no numbers."""
    unnumbered = [each for each in received if not each.document_uid]
    if new.is_addendum and new.status is not ReportStatus.WITHDRAWN:
        return []
    numbers = {e.document_uid for e in received if is_current(e) and not e.is_addendum}
    if len(numbers) == 1 and "" not in numbers and (lineage.is_revision or not new.document_uid):
        is_other = _are_other_examinations(*numbers, new.document_uid)
        is_chosen = new.status is ReportStatus.WITHDRAWN  # by staff
        return [] if is_other and not is_chosen else _versions(received, *numbers)
    return unnumbered if "" in numbers or not new.document_uid else []
