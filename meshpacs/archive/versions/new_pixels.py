"""Activates the new pixels that a modality has sent for one of its own images.

A technician who flips or re-marks an image may send it again under the same UID. The table
`new_versions` has each version that was received here, until it is examined. So a conflict that an
earlier release has left, or that is sent once more, is not examined. The row of an activated
version stays until staff have chosen a version under *To do*.

A router has one AE title for all its senders, and a device may use a UID twice. A wrong replacement
hides an acquired image, while a needless wait costs one click. So these versions wait for staff:

- another exposure, by its time of acquisition. Laterality and Content Time do not count, because a
  technician's correction changes them;
- one that has become `SECONDARY`;
- a reduced or lossy copy;
- an earlier version that the active one's sender sends again.

The first two may show something new, so they also reopen a reported study.

Under a legal hold, and with `archive.corrections = "ask"`, all new pixels wait.
"""

import re
import sqlite3
from collections.abc import Collection, Mapping
from enum import Enum, auto

import msgpack

from meshpacs.archive.context import CorrectionPolicy, Storage
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.reopenings import note_replaced, note_waiting
from meshpacs.archive.index.stored_corrections import corrected_header
from meshpacs.archive.versions.comparison import (
    UNDECIDED,
    Conflict,
    are_pixels_comparable,
    bits_stored,
    differing_elements,
    read_conflicts,
    read_version,
    source_of,
)
from meshpacs.archive.versions.exchange import exchange
from meshpacs.archive.versions.reindexing import reindex_study
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.logger import log
from meshpacs.dataset.attributes import Record, stripped_text, tag_of
from meshpacs.dataset.header_scanner import PIXELS
from meshpacs.dataset.uids import LOSSLESS_SYNTAXES
from meshpacs.transcoding.former_patient import IDENTITY

_PLACE = tuple(
    map(tag_of, ("StudyInstanceUID", "SeriesInstanceUID", "SOPClassUID", "InstanceNumber"))
)
"""If one of these differs, a device has used the SOP Instance UID for another image."""

_ACQUIRED = tuple(map(tag_of, ("AcquisitionDateTime", "AcquisitionDate", "AcquisitionTime")))
_IMAGE_TYPE = tag_of("ImageType")
_ROWS = tag_of("Rows")
_SPACING = frozenset({0x0028_0030, 0x0018_1164, 0x0018_6011, 0x5200_9229})
"""Pixel Spacing, Imager Pixel Spacing, and the sequences in which ultrasound and enhanced images
have theirs."""

_LOSSY = tag_of("LossyImageCompression")
_COMPRESSION = frozenset({_LOSSY, 0x0028_2112, 0x0028_2114})
"""Lossy Image Compression, and its ratio and method, to which each compression adds a value."""

_UNEXAMINED = "conflict IN (SELECT conflict FROM new_versions WHERE NOT is_activated)"


class _Verdict(Enum):
    REPLACES = auto()
    WAITS = auto()
    WAITS_AND_REOPENS = auto()


def activate_new_pixels(storage: Storage) -> bool:
    """Examine the new versions of one study; returns whether there were any."""
    with storage.index.reading() as con:
        if not (first := read_conflicts(con, f"{_UNEXAMINED} LIMIT 1")):
            return False
        uid = first[0].study_uid
        arrived = read_conflicts(con, f"{_UNEXAMINED} AND study_uid = ? ORDER BY conflict", uid)
        undecided = read_conflicts(con, f"study_uid = ? AND i.own AND {UNDECIDED}", uid)
    # Of several versions of one image, the later ones are examined by the next call.
    examined = list({conflict.sop_uid: conflict for conflict in reversed(arrived)}.values())
    in_doubt = {conflict.sop_uid for conflict in set(undecided) - set(arrived)}
    is_allowed = storage.corrections is CorrectionPolicy.NEWER and not storage.is_held(uid)
    verdicts = {conflict: _judge(storage, conflict) for conflict in {*undecided} & {*examined}}
    reopening = [
        conflict for conflict, verdict in verdicts.items() if verdict is _Verdict.WAITS_AND_REOPENS
    ]
    newer = [
        conflict
        for conflict, verdict in verdicts.items()
        if verdict is _Verdict.REPLACES and is_allowed and conflict.sop_uid not in in_doubt
    ]

    def change(tx: IndexTransaction, headers: Mapping[int, Header]) -> None:
        for conflict in examined:
            tx.con.execute("DELETE FROM new_versions WHERE conflict = ?", (conflict.number,))
        for conflict in reopening:
            if header := headers.get(conflict.visible.number):  # else it was removed meanwhile
                note_waiting(tx.con, storage.blobs, header, conflict.aside.content.root)
        for conflict in newer:
            if replace_pixels(storage, tx, conflict, headers):
                row = conflict.number, conflict.came_from
                tx.con.execute("INSERT INTO new_versions VALUES (?, 1, ?)", row)

    if newer or reopening:
        reindex_study(storage, uid, change)
    else:
        storage.index.write(lambda tx: change(tx, {}))
    if newer:
        log.info("images_replaced", study=uid, images=len(newer), source=newer[0].came_from)
    return True


def replace_pixels(
    storage: Storage, tx: IndexTransaction, conflict: Conflict, headers: Mapping[int, Header]
) -> bool:
    """Call `exchange` for versions with different pixels, and reopen their study."""
    if is_exchanged := exchange(storage, tx, conflict, headers):
        old, new = conflict.visible, conflict.aside
        note_replaced(
            tx.con, storage.blobs, headers[old.number], old=old.content.root, new=new.content.root
        )
    return is_exchanged


def ask_again_if_reverted(storage: Storage, conflict: Conflict) -> None:
    """Have staff decide anew if an inactive version that was just received is an earlier one."""
    if conflict.own and conflict.is_earlier and _has_one_sender(storage, conflict):
        delete = "DELETE FROM settled WHERE sop_uid = ? AND root = ?"
        storage.index.execute(delete, conflict.sop_uid, conflict.aside.content.root)


def _has_one_sender(storage: Storage, conflict: Conflict) -> bool:
    source = source_of(storage, conflict.visible.name, conflict.visible.offset)
    return bool(source) and source == conflict.came_from


def _judge(storage: Storage, conflict: Conflict) -> _Verdict:
    """Only the same AE's new pixels for the same image and patient replace the active version."""
    if not _has_one_sender(storage, conflict):
        return _Verdict.WAITS
    old = read_version(storage, conflict, conflict.visible)
    new = read_version(storage, conflict, conflict.aside)
    differing = differing_elements(storage, conflict) or frozenset()
    if old is None or new is None or old.study_uid != new.study_uid or differing.isdisjoint(PIXELS):
        return _Verdict.WAITS
    if _is_other_exposure(old.record, new.record):
        return _Verdict.WAITS_AND_REOPENS
    is_scaled = _rows(new.record) < _rows(old.record) and not differing.isdisjoint(_SPACING)
    if (
        is_scaled  # a crop keeps the spacing
        or bits_stored(storage, conflict.aside) < bits_stored(storage, conflict.visible)
        or _is_lossy_copy(conflict, new, differing)
        or _identity(storage, old) != _identity(storage, new)
        or not are_pixels_comparable(storage, conflict)
    ):
        return _Verdict.WAITS
    if _is_secondary(new.record) and not _is_secondary(old.record):
        return _Verdict.WAITS_AND_REOPENS
    return _Verdict.REPLACES


def _is_other_exposure(old: Record, new: Record) -> bool:
    """Whether the times of acquisition differ, to the second, in the parts that both state."""
    return any(
        not (one.startswith(other) or other.startswith(one))
        for one, other in zip(_acquired(old), _acquired(new), strict=True)
    )


def _acquired(record: Record) -> tuple[str, str]:
    """The day and time of acquisition, without fraction and time zone. Either may be empty."""
    both, day, time = (stripped_text(record, tag) for tag in _ACQUIRED)
    both = re.split("[.+-]", both)[0]
    return day.replace(".", "") or both[:8], time.replace(":", "")[:6] or both[8:]


def _rows(record: Record) -> int:
    rows = stripped_text(record, _ROWS)
    return int(rows) if rows.isdecimal() else 0


def _is_secondary(record: Record) -> bool:
    return "SECONDARY" in record.get(_IMAGE_TYPE, ())


def _identity(storage: Storage, header: Header) -> list[str]:
    """The image and the corrected patient that a version names."""
    with storage.index.reading() as con:
        record = corrected_header(con, header).record
    return [stripped_text(record, tag) for tag in (*_PLACE, *IDENTITY)]


def _is_lossy_copy(conflict: Conflict, new: Header, differing: Collection[int]) -> bool:
    """Whether the inactive version may have had a lossy compression that the other has not had."""
    syntax = conflict.aside.content.transfer_syntax
    if syntax not in LOSSLESS_SYNTAXES and syntax != conflict.visible.content.transfer_syntax:
        return True
    is_lossy = syntax not in LOSSLESS_SYNTAXES or stripped_text(new.record, _LOSSY) == "01"
    return is_lossy and not _COMPRESSION.isdisjoint(differing)


def newer_versions(con: sqlite3.Connection, study_uid: str) -> dict[str, Digest]:
    """By SOP Instance UID, the roots that are active in place of an earlier version."""
    rows = con.execute(
        "SELECT sop_uid, root FROM studies CROSS JOIN series USING (study)"
        " CROSS JOIN instances i USING (series) CROSS JOIN conflicts c USING (sop_uid)"
        " CROSS JOIN contents k ON k.content = i.content"
        " WHERE study_uid = ? AND c.own = i.own AND c.content < i.content",
        (study_uid,),
    )
    return dict(rows)


def is_replaced(
    storage: Storage, study_uid: str, image: tuple[str, Digest], *, origin: NodeId, since: str
) -> bool:
    """Whether an origin now uses another version of an image than when it stored a report.

    `image` is a SOP Instance UID with that version's root, and `since` is the report's UID. Only
    that origin counts: a co-owner's version, or one on a CD, has another root without being newer.
    """
    sop_uid, root = image
    if origin == storage.node:
        select = "SELECT root FROM instances JOIN contents USING (content) WHERE sop_uid = ?"
        return storage.index.column(select, sop_uid) not in ((), (root,))
    select = (
        "SELECT 1 FROM manifests WHERE study_uid = ? AND origin = ?"
        " AND instr(signed, ?) AND instr(signed, ?) AND NOT instr(signed, ?)"
    )
    uids = msgpack.packb(since), msgpack.packb(sop_uid)
    return storage.index.fetch_one(select, study_uid, origin, *uids, root) is not None
