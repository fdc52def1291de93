"""Reads the archive's state from the index: instances, contents, conflicts, losses and counts.

The functions take a connection, so that several reads can see the same state of the index.
"""

import json
import sqlite3
import threading
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from datetime import date
from typing import NamedTuple

from cachetools import LRUCache

from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.instance_header import header_of, unpack
from meshpacs.archive.index.instance_patients import patients_in_study
from meshpacs.common.ids import Digest, Micros
from meshpacs.common.instances import Content, InstanceEntry, StudyState, study_root
from meshpacs.common.structs import Frozen
from meshpacs.common.tally import NotDone
from meshpacs.dataset.attributes import Record, first_text
from meshpacs.dataset.dates import DAY_US
from meshpacs.dataset.irregular_values import integer_in
from meshpacs.query.mixed_studies import to_values
from meshpacs.query.order import INSTANCE_NUMBER
from meshpacs.query.query import PatientValues

STATES_KEPT = 65_536
"""Study states in the cache; one takes about 300 bytes."""

WEEK_US = 7 * 86_400_000_000

_CONTENTS = (
    "SELECT root, transfer_syntax, content, size_bytes, offset, fetched, leaves FROM contents"
)

_ENTRIES = (
    "SELECT sop_uid, sop_class, series_uid, modality, transfer_syntax, size_bytes, root"
    " FROM instances JOIN series USING (series) JOIN contents USING (content)"
)


class StoredContent(Frozen):
    """A content and where its bytes are."""

    number: int
    """The content's row in the index."""
    content: Content
    offset: int
    """Offset of the data set in the blob."""
    name: BlobName
    leaves: bytes
    """The leaf list; empty for a content of one leaf, which the root verifies."""


class StoredConflict(Frozen):
    """An instance that is inactive, because another one has its SOP Instance UID."""

    sop_uid: str
    study_uid: str
    """Study and series of the inactive version."""
    series_uid: str
    kept: Content | None
    """The visible instance; None if the disk has lost it."""
    kept_own: bool
    aside: Content
    came_from: str
    """The calling AE title, or the member it was fetched from; may be empty."""
    arrived_us: Micros
    equal: bool
    """Whether both versions have the same values, so that this is not a real conflict."""
    settled: bool
    """Whether it was decided which version is active."""


class Instance(Frozen):
    """The stored instance with one SOP Instance UID."""

    entry: InstanceEntry | None
    """The visible instance, if there is one."""
    in_conflict: bool
    """Whether there is an inactive version with the same UID."""


class Loss(Frozen):
    """An instance whose bytes the disk has lost."""

    sop_uid: str
    study_uid: str
    content_root: Digest
    transfer_syntax: str
    own: bool
    found_us: Micros
    why: str

    def not_done(self) -> NotDone:
        return NotDone(self.study_uid, f"The archive has lost it: {self.why}.", item=self.sop_uid)


class Image(Frozen):
    """The instance, visible or inactive, to which a content belongs."""

    study_uid: str
    sop_uid: str
    own: bool
    arrived_us: Micros
    is_active: bool
    came_from: str = ""

    def not_done(self, reason: str) -> NotDone:
        return NotDone(self.study_uid, reason, item=self.sop_uid)


class InstanceArrival(NamedTuple):
    """When a visible instance was stored here."""

    sop_uid: str
    series_uid: str
    is_own: bool
    """Whether it was received directly, and not from another member."""
    arrived_us: Micros


ChangePosition = tuple[int, int]
"""A position in the order of changes: a study's `changed` column and its row number."""


class ChangedStudy(Frozen):
    """A study, and the position of its last change in the order of all changes."""

    study_uid: str
    position: ChangePosition


class Counts(Frozen):
    """Counts of visible objects. Only `conflicts` and `bytes` include inactive versions."""

    patients: int
    studies: int
    """Number of Study Instance UIDs."""
    series: int
    instances: int
    conflicts: int
    losses: int
    bytes: int
    """Size of all data sets."""


def entries(
    con: sqlite3.Connection,
    study_uid: str,
    *,
    own: bool = False,
    since_us: Micros = 0,
    until_us: Micros = 2**63 - 1,
    series_uid: str = "",
) -> tuple[InstanceEntry, ...]:
    """The visible instances of a study, or of one series, sorted.

    With `own` only those received directly.
    """
    rows = con.execute(
        f"{_ENTRIES} JOIN studies USING (study) WHERE study_uid = ?1{' AND own' if own else ''}"
        " AND arrived_us BETWEEN ?2 AND ?4 AND (?3 = '' OR series_uid = ?3)",
        (study_uid, since_us, series_uid, until_us),
    ).fetchall()
    return tuple(sorted(map(InstanceEntry._make, rows)))


def series_in_order(
    con: sqlite3.Connection, study_uid: str, series_uid: str
) -> list[InstanceEntry]:
    """The visible instances of a series by Instance Number, as viewers show them."""
    rows = con.execute(
        "SELECT sop_uid, instances.record FROM studies JOIN series USING (study)"
        " JOIN instances USING (series) WHERE study_uid = ? AND series_uid = ?",
        (study_uid, series_uid),
    )
    numbers = {uid: integer_in(first_text(unpack(row), INSTANCE_NUMBER)) for uid, row in rows}
    found = entries(con, study_uid, series_uid=series_uid)
    return sorted(found, key=lambda entry: numbers[entry.sop_uid] or 0)


def arrivals(con: sqlite3.Connection, study_uid: str) -> list[InstanceArrival]:
    """The arrivals of a study's visible instances, the earliest first."""
    rows = con.execute(
        "SELECT sop_uid, series_uid, own, arrived_us FROM studies JOIN series USING (study)"
        " JOIN instances USING (series) WHERE study_uid = ? ORDER BY arrived_us, instance",
        (study_uid,),
    )
    return list(map(InstanceArrival._make, rows))


def received_in_series(con: sqlite3.Connection, study_uid: str, series_uid: str) -> frozenset[str]:
    """The SOP Instance UIDs of a series' visible instances that were received directly."""
    rows = con.execute(
        "SELECT sop_uid FROM studies JOIN series USING (study) JOIN instances USING (series)"
        " WHERE study_uid = ? AND series_uid = ? AND own",
        (study_uid, series_uid),
    )
    return frozenset(uid for (uid,) in rows)


def entries_of(
    con: sqlite3.Connection, study_uid: str, sop_uids: Iterable[str]
) -> tuple[InstanceEntry, ...]:
    """The entries of the given instances that are visible in this study."""
    found = (
        con.execute(
            f"{_ENTRIES} JOIN studies USING (study) WHERE sop_uid = ? AND study_uid = ?",
            (sop_uid, study_uid),
        ).fetchone()
        for sop_uid in sop_uids
    )
    return tuple(sorted(InstanceEntry(*row) for row in found if row is not None))


def instance(con: sqlite3.Connection, sop_uid: str) -> Instance:
    """The stored instance with one SOP Instance UID."""
    row = con.execute(f"{_ENTRIES} WHERE sop_uid = ?", (sop_uid,)).fetchone()
    aside = con.execute(
        "SELECT 1 FROM real_conflicts WHERE sop_uid = ? LIMIT 1", (sop_uid,)
    ).fetchone()
    return Instance(None if row is None else InstanceEntry(*row), in_conflict=aside is not None)


def find_content(
    con: sqlite3.Connection, root: Digest, transfer_syntax: str = ""
) -> StoredContent | None:
    """Find a content by its root, in any transfer syntax unless one is given."""
    row = con.execute(
        f"{_CONTENTS} WHERE root = ?1 AND (?2 = '' OR transfer_syntax = ?2) LIMIT 1",
        (root, transfer_syntax),
    ).fetchone()
    return None if row is None else _stored_content(row)


def find_contents(
    con: sqlite3.Connection, roots: Sequence[Digest]
) -> dict[tuple[Digest, str], StoredContent]:
    """Find a few hundred contents with one query; the keys are root and transfer syntax."""
    rows = con.execute(f"{_CONTENTS} WHERE root IN ({','.join('?' * len(roots))})", roots)
    return {row[:2]: _stored_content(row) for row in rows}


def _stored_content(row: tuple[Digest, str, int, int, int, int, bytes | None]) -> StoredContent:
    root, syntax, number, size, offset, fetched, leaves = row
    return StoredContent(
        number,
        Content(syntax, size, root),
        offset,
        BlobName(root, syntax, fetched=bool(fetched)),
        leaves or b"",
    )


def image_of(con: sqlite3.Connection, content: tuple[Digest, str]) -> Image | None:
    """The visible or inactive instance with this root and transfer syntax."""
    if row := con.execute(
        "SELECT study_uid, sop_uid, own, arrived_us FROM studies JOIN series USING (study)"
        " JOIN instances USING (series) JOIN contents USING (content)"
        " WHERE root = ? AND transfer_syntax = ?",
        content,
    ).fetchone():
        return Image(row[0], row[1], bool(row[2]), row[3], is_active=True)
    if row := con.execute(
        "SELECT record, sop_uid, own, arrived_us, came_from FROM conflicts"
        " JOIN contents USING (content) WHERE root = ? AND transfer_syntax = ?",
        content,
    ).fetchone():
        uid = header_of(unpack(row[0])).study_uid
        return Image(uid, row[1], bool(row[2]), row[3], is_active=False, came_from=row[4])
    return None


def not_done(con: sqlite3.Connection, content: tuple[Digest, str], reason: str) -> NotDone:
    """Build the `NotDone` entry of a job's closing count for this content.

    It names the content's study and instance, if they are known.
    """
    image = image_of(con, content)
    return NotDone("", reason) if image is None else image.not_done(reason)


def is_uploaded(con: sqlite3.Connection, name: BlobName) -> bool:
    """Whether the bucket has a content, so that it needs no local file."""
    query = "SELECT 1 FROM uploaded WHERE root = ? AND transfer_syntax = ?"
    return con.execute(query, (name.root, name.transfer_syntax)).fetchone() is not None


def inactive_versions(con: sqlite3.Connection, sop_uids: Iterable[str]) -> set[tuple[str, Content]]:
    """The inactive versions of these instances, each as SOP Instance UID and content."""
    rows = con.execute(
        "SELECT sop_uid, transfer_syntax, size_bytes, root FROM conflicts JOIN contents"
        " USING (content) WHERE sop_uid IN (SELECT value FROM json_each(?))",
        (json.dumps(list(sop_uids)),),
    )
    return {(sop_uid, Content(*content)) for sop_uid, *content in rows}


def conflicts(con: sqlite3.Connection) -> tuple[StoredConflict, ...]:
    """All conflicts, oldest first."""
    found = []
    rows = con.execute(
        "SELECT c.sop_uid, c.record, a.transfer_syntax, a.size_bytes, a.root,"
        " k.transfer_syntax, k.size_bytes, k.root, coalesce(i.own, 0), c.came_from, c.arrived_us,"
        " EXISTS (SELECT 1 FROM equal_values WHERE root = a.root AND other = k.root),"
        " EXISTS (SELECT 1 FROM settled WHERE sop_uid = c.sop_uid AND root = a.root)"
        " FROM conflicts c JOIN contents a USING (content)"
        " LEFT JOIN instances i ON i.sop_uid = c.sop_uid"
        " LEFT JOIN contents k ON k.content = i.content ORDER BY conflict"
    )
    for sop_uid, record, syntax, size, root, kept_syntax, kept_size, kept_root, *rest in rows:
        header = header_of(unpack(record))
        kept = Content(kept_syntax, kept_size, Digest(kept_root)) if kept_root else None
        aside = Content(syntax, size, Digest(root))
        own, came_from, arrived_us, equal, settled = rest
        found.append(
            StoredConflict(
                sop_uid, header.study_uid, header.series_uid, kept, bool(own), aside, came_from,
                arrived_us, bool(equal), bool(settled),
            )
        )  # fmt: skip
    return tuple(found)


def changed_studies(
    con: sqlite3.Connection, after: ChangePosition, most: int
) -> tuple[ChangedStudy, ...]:
    """Studies that changed after this position, in the order of their last changes."""
    rows = con.execute(
        "SELECT study_uid, changed, study FROM studies WHERE (changed, study) > (?, ?)"
        " ORDER BY changed, study LIMIT ?",
        (*after, most),
    )
    return tuple(ChangedStudy(uid, (changed, study)) for uid, changed, study in rows)


def losses(con: sqlite3.Connection) -> tuple[Loss, ...]:
    """All instances that the disk has lost and that were not stored again, newest first."""
    rows = con.execute(
        "SELECT sop_uid, study_uid, root, transfer_syntax, own, found_us, why FROM losses"
        " ORDER BY found_us DESC, sop_uid"
    )
    return tuple(
        Loss(sop_uid, study, Digest(root), syntax, bool(own), found, why)
        for sop_uid, study, root, syntax, own, found, why in rows
    )


def instance_counts(con: sqlite3.Connection, study_uids: Iterable[str]) -> dict[str, int]:
    """The number of visible instances of each of these studies."""
    count = "SELECT coalesce(sum(instance_count), 0) FROM studies WHERE study_uid = ?"
    return {uid: con.execute(count, (uid,)).fetchone()[0] for uid in study_uids}


def study_days(con: sqlite3.Connection, study_uids: Iterable[str]) -> dict[str, int | None]:
    """The date of each of these studies, in days since 1970; None if it is unknown.

    A Study Date that is missing, invalid or later than the study's receipt counts as that day.
    """
    select = (
        "SELECT min(day) FROM (SELECT study_date - ?2 AS day FROM studies"
        "  WHERE study_uid = ?1 AND typeof(study_date) = 'integer'"
        " UNION ALL SELECT (SELECT nullif(arrived_us, 0) / ?3 FROM instances"
        "  WHERE instances.series = series.series LIMIT 1)"
        " FROM studies JOIN series USING (study) WHERE study_uid = ?1)"
    )
    epoch = date(1970, 1, 1).toordinal()
    return {uid: con.execute(select, (uid, epoch, DAY_US)).fetchone()[0] for uid in study_uids}


def lost_instances(con: sqlite3.Connection, study_uid: str) -> frozenset[str]:
    """The SOP Instance UIDs of a study's `losses`."""
    rows = con.execute("SELECT sop_uid FROM losses WHERE study_uid = ?", (study_uid,))
    return frozenset(uid for (uid,) in rows)


def lost_studies(con: sqlite3.Connection, most: int) -> dict[str, Record | None]:
    """The studies with lost instances, each with its attributes if they are known.

    Attributes are read for at most `most` studies.
    """
    records = dict(con.execute("SELECT study_uid, record FROM lost_studies LIMIT ?", (most,)))
    rows = con.execute("SELECT DISTINCT study_uid FROM losses")
    return {uid: unpack(records[uid]) if uid in records else None for (uid,) in rows}


def stored_bytes(con: sqlite3.Connection) -> int:
    """The size of all contents."""
    return int(con.execute("SELECT total(size_bytes) FROM contents").fetchone()[0])


def counts(con: sqlite3.Connection, *, only_losses: bool = False) -> Counts:
    """Count the archive's objects. With `only_losses` the other numbers are 0."""
    if only_losses:
        return Counts(0, 0, 0, 0, 0, con.execute("SELECT count(*) FROM losses").fetchone()[0], 0)
    (row,) = con.execute(
        "SELECT (SELECT count(*) FROM patients),"
        " (SELECT count(DISTINCT study_uid) FROM studies),"
        " (SELECT count(*) FROM series),"
        " (SELECT count(*) FROM instances),"
        " (SELECT count(*) FROM real_conflicts),"
        " (SELECT count(*) FROM losses),"
        " (SELECT coalesce(sum(size_bytes), 0) FROM contents)"
    )
    return Counts(*row)


def modalities_since(con: sqlite3.Connection, transaction: int) -> set[str]:
    """The modalities of the studies that were added or changed after this transaction."""
    rows = con.execute("SELECT DISTINCT modalities FROM studies WHERE changed > ?", (transaction,))
    return {modality for (values,) in rows for modality in values.splitlines()}


def arrived_by_week(con: sqlite3.Connection, now_us: Micros, weeks: int) -> tuple[int, ...]:
    """Bytes of the instances received directly in each of the last weeks, the newest first.

    Rows are in the order of arrival, so only the newest are read: 500,000 in 1.6 s (measured).
    """
    oldest_us = now_us - weeks * WEEK_US
    (last,) = con.execute("SELECT coalesce(max(instance), 0) FROM instances").fetchone()
    before = bisect_left(range(1, last + 1), oldest_us, key=lambda row: _arrived_us(con, row))
    arrived = dict(
        con.execute(
            "SELECT (?1 - arrived_us) / ?2, sum(size_bytes) FROM instances"
            " JOIN contents USING (content)"
            " WHERE instance > ?3 AND own AND arrived_us > ?4 AND arrived_us <= ?1 GROUP BY 1",
            (now_us, WEEK_US, before, oldest_us),
        )
    )
    return tuple(arrived.get(week, 0) for week in range(weeks))


def last_received_us(con: sqlite3.Connection, newest: int = 5000) -> Micros:
    """When an instance was last received directly; 0 for never.

    Only the `newest` instances and the last received study are read, because a hub has millions of
    copies and may have no instance of its own.
    """
    (arrived_us,) = con.execute(
        "SELECT max(coalesce((SELECT arrived_us FROM instances WHERE own"
        "  AND instance > (SELECT max(instance) FROM instances) - ?"
        "  ORDER BY instance DESC LIMIT 1), 0),"
        " coalesce((SELECT max(arrived_us) FROM series CROSS JOIN instances USING (series)"
        "  WHERE own AND study = (SELECT max(study) FROM received_studies)), 0))",
        (newest,),
    ).fetchone()
    return Micros(arrived_us)


def _arrived_us(con: sqlite3.Connection, row: int) -> Micros:
    """The arrival time of the first instance at or after this row."""
    (arrived_us,) = con.execute(
        "SELECT arrived_us FROM instances WHERE instance >= ? ORDER BY instance LIMIT 1", (row,)
    ).fetchone()
    return Micros(arrived_us)


class HeldStudy(Frozen):
    """What each row of an answer says about its whole study."""

    state: StudyState
    patients: tuple[PatientValues, ...] | None
    """`Row.patients`."""


class StudyStateCache:
    """A least-recently-used cache of study states (protocol 5.6)."""

    def __init__(self) -> None:
        self._states: LRUCache[str, tuple[int, HeldStudy]] = LRUCache(STATES_KEPT)
        self._lock = threading.Lock()

    def get(self, con: sqlite3.Connection, study_uid: str, changed: int) -> HeldStudy:
        """A study's state, computed if the study has changed since; `changed` is its column."""
        with self._lock:
            cached = self._states.get(study_uid)
            if cached is not None and cached[0] == changed:
                return cached[1]
        instances = entries(con, study_uid)
        state = StudyState(study_uid, study_root(instances), len(instances))
        patients = patients_in_study(con, study_uid) if len(instances) > 1 else set()
        held = HeldStudy(state, to_values(patients) if len(patients) > 1 else None)
        with self._lock:
            self._states[study_uid] = (changed, held)
        return held


def all_origins(con: sqlite3.Connection) -> list[bytes]:
    """The signers of all stored manifests."""
    return [origin for (origin,) in con.execute("SELECT DISTINCT origin FROM manifests")]


def studies_from(con: sqlite3.Connection, origin: bytes) -> tuple[str, ...]:
    """The studies in the archive that have a manifest signed by `origin`."""
    rows = con.execute(
        "SELECT DISTINCT study_uid FROM manifests JOIN studies USING (study_uid) WHERE origin = ?",
        (origin,),
    )
    return tuple(study_uid for (study_uid,) in rows)
