"""Activates the new pixels that a modality has sent for one of its own images.

A technician who flips or re-marks an image may send it again under the same UID. The table
`new_versions` has each version that was received here, until it is examined. So a conflict that an
earlier release has left, or that is sent once more, is not examined. The row of an activated
version stays until staff have chosen a version under *To do*.
"""

import sqlite3
from collections.abc import Collection, Mapping

import msgpack

from meshpacs.archive.context import CorrectionPolicy, Storage
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.reopenings import note_replaced
from meshpacs.archive.index.stored_corrections import corrected_header
from meshpacs.archive.versions.comparison import (
    UNDECIDED,
    Conflict,
    are_pixels_comparable,
    differing_elements,
    read_conflicts,
    read_version,
    source_of,
)
from meshpacs.archive.versions.exchange import exchange
from meshpacs.archive.versions.reindexing import reindex_study
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.logger import log
from meshpacs.dataset.attributes import stripped_text, tag_of
from meshpacs.dataset.header_scanner import PIXELS
from meshpacs.dataset.uids import LOSSLESS_SYNTAXES
from meshpacs.transcoding.former_patient import IDENTITY

_PLACE = tuple(
    map(tag_of, ("StudyInstanceUID", "SeriesInstanceUID", "SOPClassUID", "InstanceNumber"))
)
"""If one of these differs, a device has used the SOP Instance UID for another image."""

_LOSSY = tag_of("LossyImageCompression")
_COMPRESSION = frozenset({_LOSSY, 0x0028_2112, 0x0028_2114})
"""Lossy Image Compression, and its ratio and method, to which each compression adds a value."""

_UNEXAMINED = "conflict IN (SELECT conflict FROM new_versions WHERE NOT is_activated)"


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
    candidates = set(undecided).intersection(examined) if is_allowed else ()
    newer = [
        conflict
        for conflict in candidates
        if conflict.sop_uid not in in_doubt and _replaces(storage, conflict)
    ]

    def change(tx: IndexTransaction, headers: Mapping[int, Header]) -> None:
        for conflict in examined:
            tx.con.execute("DELETE FROM new_versions WHERE conflict = ?", (conflict.number,))
        for conflict in newer:
            if replace_pixels(storage, tx, conflict, headers):
                row = conflict.number, conflict.came_from
                tx.con.execute("INSERT INTO new_versions VALUES (?, 1, ?)", row)

    if newer:
        reindex_study(storage, uid, change)
        log.info("images_replaced", study=uid, images=len(newer), source=newer[0].came_from)
    else:
        storage.index.write(lambda tx: change(tx, {}))
    return True


def replace_pixels(
    storage: Storage, tx: IndexTransaction, conflict: Conflict, headers: Mapping[int, Header]
) -> bool:
    """Call `exchange` for versions with different pixels, and reopen their study."""
    if is_exchanged := exchange(storage, tx, conflict, headers):
        old, new = conflict.visible, conflict.aside
        note_replaced(tx.con, headers[old.number], old=old.content.root, new=new.content.root)
    return is_exchanged


def _replaces(storage: Storage, conflict: Conflict) -> bool:
    """Whether the inactive version has the same AE's new pixels for the same image and patient."""
    source = source_of(storage, conflict.visible.name, conflict.visible.offset)
    if not source or source != conflict.came_from:
        return False
    old = read_version(storage, conflict, conflict.visible)
    new = read_version(storage, conflict, conflict.aside)
    if old is None or new is None or _identity(storage, old) != _identity(storage, new):
        return False
    differing = differing_elements(storage, conflict) or frozenset()
    return (
        not differing.isdisjoint(PIXELS)
        and not _is_lossy_copy(conflict, new, differing)
        and are_pixels_comparable(storage, conflict)
    )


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
