"""The stored state of a node's collections, in `collections.sqlite`, which is backed up."""

from typing import Literal

from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.features.research.collections.documents import OfferedStudy

SCHEMA = """
CREATE TABLE IF NOT EXISTS collections (collection TEXT PRIMARY KEY, state BLOB NOT NULL);
-- Which reader has been sent bytes of which study.
CREATE TABLE IF NOT EXISTS sent (
    collection TEXT NOT NULL REFERENCES collections ON DELETE CASCADE,
    study_uid TEXT NOT NULL, reader BLOB NOT NULL, PRIMARY KEY (collection, study_uid, reader)
) WITHOUT ROWID;
-- The studies that are written for a release which is not signed yet.
CREATE TABLE IF NOT EXISTS written (
    collection TEXT NOT NULL REFERENCES collections ON DELETE CASCADE,
    study_uid TEXT NOT NULL, offer BLOB NOT NULL, PRIMARY KEY (collection, study_uid)
) WITHOUT ROWID;
-- The answers to counts; see count_budget.py.
CREATE TABLE IF NOT EXISTS counted (
    month TEXT NOT NULL, asker BLOB NOT NULL, query BLOB NOT NULL, epsilon INTEGER NOT NULL,
    patients INTEGER NOT NULL, margin INTEGER NOT NULL, is_rare BLOB NOT NULL,
    PRIMARY KEY (month, asker, query)
) WITHOUT ROWID;
PRAGMA user_version = 1;
"""

Decision = Literal["waiting", "accepted", "declined"]
Work = Literal["", "preparing", "reviewing", "releasing"]


class Original(Frozen):
    """The study from which a released one was made, as it was then."""

    study_uid: str
    patient: bytes
    """A keyed digest of the patient, which a correction can change."""
    number: bytes
    """A keyed digest of the Patient ID alone, for an opt-out after the study is gone."""
    notes: frozenset[bytes]
    """The digests of the erasures that already applied at that time."""


class Offer(Mutable):
    """A study that this source has released."""

    study: OfferedStudy
    original: Original | None
    """The study's original; None if it was released after the backup that restored this home."""
    reviewed: int = 0
    """The instances that the original had at its review, if that is known."""
    withdrawn: int = 0
    """The number of the release that has withdrawn the study; 0 if none has."""
    is_blocked: bool = False
    """Whether the study is never offered again.

    That is so if it was withdrawn after the restored backup was made, perhaps for an opt-out.
    """


class Answer(Frozen):
    """The last answer of a source to this reader."""

    status: str
    reason: str = ""


class State(Mutable):
    """One collection. Nodes are keys as hexadecimal text."""

    signed: bytes
    decision: Decision = "waiting"
    reason: str = ""
    is_notified: bool = False
    is_ended: bool = False
    """Whether this node, the creator, has ended the collection, and not all others know yet."""
    key: bytes = b""
    releases: dict[str, bytes] = field(default_factory=dict)
    answers: dict[str, Answer] = field(default_factory=dict)
    offers: dict[str, Offer] = field(default_factory=dict)
    issued: dict[str, int] = field(default_factory=dict)
    """The number of each release of this node, by its digest."""
    receipts: dict[str, int] = field(default_factory=dict)
    """The newest release whose withdrawals each reader has carried out."""
    left_out: dict[str, int] = field(default_factory=dict)
    """Originals that a review has excluded entirely, each with its number of instances."""
    work: Work = ""
    prepared: dict[str, int] = field(default_factory=dict)
    """The original studies in the review, each with its number of instances."""
