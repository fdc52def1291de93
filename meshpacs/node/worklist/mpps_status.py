"""Performed procedure steps (MPPS, PS3.4 F.7), and their effect on worklist entries.

Entries are never changed, because their files may belong to a RIS. Their state is computed from the
steps whenever the worklist is read, even by commands while the node is off.

After "Incorrect worklist entry selected" an entry is scheduled again. If staff or an order have
made it, it gets a new Study Instance UID.
"""

import json
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime
from enum import StrEnum
from hashlib import sha256
from pathlib import Path

import msgspec

from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen
from meshpacs.node.patients.views import StudyPatient
from meshpacs.query.same_person import Ids, compare

IS_WRONG_ENTRY = """instr(document, CAST('"wrong_entry":true' AS BLOB))"""

SCHEMA = f"""
PRAGMA secure_delete = ON;
CREATE TABLE IF NOT EXISTS steps (
    uid TEXT PRIMARY KEY, patient_id TEXT NOT NULL, study_uid TEXT NOT NULL, day TEXT NOT NULL,
    changed_s REAL NOT NULL, document BLOB NOT NULL,
    listed BLOB NOT NULL,  -- the SOP Instance UIDs that the modality has listed
    seen BLOB NOT NULL     -- those of them that have been in the archive
) STRICT;
CREATE INDEX IF NOT EXISTS steps_patient ON steps (patient_id);
CREATE INDEX IF NOT EXISTS steps_study ON steps (study_uid);
CREATE INDEX IF NOT EXISTS steps_day ON steps (day);
CREATE INDEX IF NOT EXISTS steps_changed ON steps (changed_s);
CREATE INDEX IF NOT EXISTS steps_wrong ON steps (study_uid) WHERE {IS_WRONG_ENTRY};
-- What is left of removed steps, so that entries which a RIS never removes do not come back.
CREATE TABLE IF NOT EXISTS ended (key TEXT UNIQUE, state TEXT NOT NULL, at_s REAL NOT NULL) STRICT;
"""


class State(StrEnum):
    """Performed Procedure Step Status, and `SCHEDULED` for an entry without a step."""

    SCHEDULED = "SCHEDULED"
    IN_PROGRESS = "IN PROGRESS"
    COMPLETED = "COMPLETED"
    DISCONTINUED = "DISCONTINUED"

    @property
    def final(self) -> bool:
        return self in (State.COMPLETED, State.DISCONTINUED)


class Order(Frozen):
    """Identifies a scheduled procedure step. An unscheduled one has only a Study Instance UID."""

    study_uid: str
    accession: str
    step_id: str

    def keys(self, patient_id: str, *steps: str) -> set[str]:
        """The digests that match an entry with its performed steps: they have one in common.

        The accession number counts, too, because modalities make a new Study Instance UID for a
        group of entries, and some always do.
        """
        return {
            sha256(f"{patient_id}\0{name}\0{step}".encode(errors="replace")).hexdigest()[:32]
            for name in filter(None, (self.study_uid, self.accession))
            for step in steps
        }


class PerformedStep(Frozen):
    """A modality's report of one examination."""

    uid: str
    station: str
    """The AE title that created the step."""
    patient: StudyPatient
    sex: str
    orders: tuple[Order, ...]
    modality: str
    start_date: str
    start_time: str
    state: State = State.IN_PROGRESS
    description: str = ""
    end_time: str = ""
    reason: str = ""
    """Why the step was discontinued."""
    wrong_entry: bool = False
    """Whether the step was discontinued because the wrong worklist entry was selected.

    That entry is then still to be done.
    """
    changed_s: float = 0.0
    as_sent: StudyPatient | None = None
    """The modality's data of the patient, if the practice software has changed them since."""

    @property
    def spellings(self) -> tuple[StudyPatient, ...]:
        """The patient's present data, and those that the step's images may still have."""
        return self.patient, self.as_sent or self.patient

    def keys(self) -> set[str]:
        """The step's digests. Without a scheduled step's ID they match by order and modality."""
        number = self.patient.number
        modality = f"\\{self.modality}"
        return {
            key for order in self.orders for key in order.keys(number, order.step_id or modality)
        }


class ScheduledStep(Frozen):
    """One step of a worklist entry."""

    patient: StudyPatient
    order: Order
    modality: str
    start: str
    """Date and time, as YYYYMMDDHHMMSS."""
    changed_s: float
    """When its file was written."""

    def keys(self) -> set[str]:
        return self.order.keys(self.patient.number, self.order.step_id, f"\\{self.modality}")

    def was_postponed(self, at_s: float) -> bool:
        """Whether the step was changed after this time, and is scheduled for a later time."""
        moment = datetime.fromtimestamp(at_s, UTC).astimezone()
        return self.changed_s > at_s and self.start > f"{moment:%Y%m%d%H%M%S}"


class Progress(Frozen):
    """The progress of a scheduled step."""

    state: State = State.SCHEDULED
    steps: tuple[PerformedStep, ...] = ()


decode_step = msgspec.json.Decoder(PerformedStep).decode


def read_progress(file: Path, scheduled: Sequence[ScheduledStep]) -> list[Progress]:
    """The progress of each scheduled step. Blocks."""
    keys = [step.keys() for step in scheduled]
    among = "IN (SELECT value FROM json_each(?))"
    try:
        with closing(sqlite3.connect(file, timeout=2.0)) as con:
            documents = con.execute(
                f"SELECT document FROM steps WHERE patient_id {among} ORDER BY rowid",  # noqa: S608
                (json.dumps([step.patient.number for step in scheduled]),),
            ).fetchall()
            rows = con.execute(
                f"SELECT key, state, at_s FROM ended WHERE key {among}",  # noqa: S608
                (json.dumps([key for step_keys in keys for key in step_keys]),),
            )
            ended = {key: (State(state), at_s) for key, state, at_s in rows}
    except sqlite3.Error as error:  # a worklist with too many entries is better than none
        log.warning("performed_steps_not_read", cause=str(error))
        return [Progress()] * len(scheduled)
    by_key: dict[str, list[PerformedStep]] = {}
    for step in (decode_step(document) for (document,) in documents):
        for key in step.keys():  # noqa: SIM118 - no dictionary
            by_key.setdefault(key, []).append(step)
    return [
        _progress(
            entry,
            {step for key in own for step in by_key.get(key, ())},
            [ended[key] for key in own if key in ended],
        )
        for entry, own in zip(scheduled, keys, strict=True)
    ]


def _progress(
    scheduled: ScheduledStep, found: set[PerformedStep], ended: list[tuple[State, float]]
) -> Progress:
    steps = [
        step
        for step in found
        if compare(step.patient, scheduled.patient, Ids.ONE_ISSUER).is_id_confirmed
    ]
    steps.sort(key=lambda step: (step.start_date, step.start_time, step.changed_s))
    states = {
        state
        for state, at_s in (*ended, *((s.state, s.changed_s) for s in steps if not s.wrong_entry))
        if state is not State.DISCONTINUED or not scheduled.was_postponed(at_s)
    }
    first = (State.IN_PROGRESS, State.COMPLETED, State.DISCONTINUED)
    return Progress(
        next((state for state in first if state in states), State.SCHEDULED), tuple(steps)
    )
