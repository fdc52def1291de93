"""`ReaderFilter`: limits a search to the studies that one clinic may read, by their origins.

As for matching keys, SQL selects the candidates, and Python decides. `node/readers/` has the rules.
"""

import json
import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from meshpacs.archive.index.added_series import IS_RECEIVED
from meshpacs.archive.index.conditions import Condition
from meshpacs.archive.index.former_names import FormerName, former_names
from meshpacs.archive.index.instance_header import unpack
from meshpacs.archive.index.stored_corrections import unpack_correction
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, Record, stripped_text
from meshpacs.query.naming import BIRTH_DATE, birth_day

FEW_STUDIES = 1_000
"""If a clinic may read fewer studies, selecting them is faster than reading a sort order."""

_IS_ORIGIN = (
    "study IN received_studies AND (NOT EXISTS"  # noqa: S608
    " (SELECT 1 FROM added_series WHERE study_uid = studies.study_uid AND signer = ?2 AND is_all)"
    " OR EXISTS (SELECT 1 FROM series JOIN instances USING (series)"
    f"  WHERE study = studies.study AND {IS_RECEIVED}))"
)
"""SQL condition: the node in parameter 2, which is this one, has received more than additions."""

_HAS_BIRTH_DAY = (
    "birth_date = ?1 OR study IN (SELECT study FROM patient_alternatives WHERE birth_date = ?1)"
)


class IndexedPatient(NamedTuple):
    """The patient in one row of the table of studies."""

    row: int
    study_uid: str
    birth_day: int
    """0 if the birth date is missing or invalid."""
    name: str
    patient_id: str
    former_names: tuple[FormerName, ...] = ()
    alternatives: tuple["IndexedPatient", ...] = ()
    """The same person as other images of the study have her, as after a fixed typing error."""

    def described_by(self, record: Record) -> "IndexedPatient":
        """This row with the patient of a record."""
        name = stripped_text(record, PATIENT_NAME)
        return self._replace(
            birth_day=birth_day(stripped_text(record, BIRTH_DATE)) or 0,
            name=name,
            patient_id=stripped_text(record, PATIENT_ID),
            former_names=self.former_names if name == self.name else (),
            alternatives=(),
        )


class ReaderFilter(Frozen):
    """The studies that one clinic may read.

    Used as a collection, it contains just the `withheld` studies.
    """

    withheld: Collection[str]
    node: NodeId
    """This node, the origin of the studies that were received here."""
    open_origins: frozenset[NodeId]
    """The origins whose studies the clinic owns, or may browse."""
    granted: Callable[[], Collection[int]]
    """Returns the rows of studies for which the clinic may have a grant."""
    may_read: Callable[[str], bool]
    """Decides whether the clinic may read a study that has an origin outside `open_origins`."""
    own_part: Callable[[str], Sequence[InstanceEntry]]
    """Returns the instances that the clinic owns in a study that it may not read as a whole."""

    def __contains__(self, study_uid: object) -> bool:
        return study_uid in self.withheld

    def __iter__(self) -> Iterator[str]:
        return iter(self.withheld)

    def __len__(self) -> int:
        return len(self.withheld)

    def __bool__(self) -> bool:
        return bool(self.withheld)

    def shows(self, con: sqlite3.Connection, study_uid: str) -> bool:
        origins = origins_of(con, study_uid, self.node)
        return bool(origins and origins <= self.open_origins) or self.may_read(study_uid)

    def condition(self) -> Condition:
        """A test of each study `t` that the other conditions select."""
        is_granted = "+t.study IN (SELECT value FROM json_each(?))"
        test = f"({self._has_origin(is_open=True)} OR {is_granted})"
        return test, (json.dumps(list(self.granted())),)

    def partly_open(self) -> str:
        """SQL: the study `t` may have origins both in and outside `open_origins`."""
        return f"({self._has_origin(is_open=False)}) AND ({self._has_origin(is_open=True)})"

    def _has_origin(self, *, is_open: bool) -> str:
        among = f"{'IN' if is_open else 'NOT IN'} ({self._origins()})"
        signed = (
            "EXISTS (SELECT 1 FROM manifests m INDEXED BY manifests_study"  # noqa: S608
            f" WHERE m.study_uid = t.study_uid AND +origin {among})"
        )
        added = (
            "EXISTS (SELECT 1 FROM added_series a"  # noqa: S608
            f" WHERE a.study_uid = t.study_uid AND owner {among})"
        )
        tests = [signed, added]
        if (self.node in self.open_origins) == is_open:
            tests.insert(0, "+t.study IN received_studies")
        return " OR ".join(tests)

    def selection(self, con: sqlite3.Connection) -> Condition | None:
        """A condition that selects the candidates by itself; None unless they are few."""
        signed = f"FROM manifests WHERE origin IN ({self._origins()})"
        received = f"SELECT study FROM received_studies WHERE {self.node in self.open_origins}"  # noqa: S608
        many = f"{received} UNION ALL SELECT 1 {signed} LIMIT 1 OFFSET {FEW_STUDIES}"
        if con.execute(many).fetchone():
            return None
        selected = (
            f"t.study IN ({received} UNION SELECT value FROM json_each(?)"  # noqa: S608
            f" UNION SELECT study FROM studies WHERE study_uid IN (SELECT study_uid {signed}"
            f" UNION SELECT study_uid FROM added_series WHERE owner IN ({self._origins()})))"
        )
        return selected, (json.dumps(list(self.granted())),)

    def _origins(self) -> str:
        return ", ".join(f"x'{origin.hex()}'" for origin in self.open_origins)


def origins_of(con: sqlite3.Connection, study_uid: str, node: NodeId) -> set[NodeId]:
    """The nodes that have received instances of a study, including erased instances.

    An addition counts for its owners. `node` is the id of this node.
    """
    rows = con.execute(
        "SELECT origin FROM origins WHERE study_uid = ?1 UNION ALL"  # noqa: S608
        f" SELECT ?2 FROM studies WHERE study_uid = ?1 AND {_IS_ORIGIN}",
        (study_uid, node),
    )
    return {NodeId(origin) for (origin,) in rows}


def count_by_origins(
    con: sqlite3.Connection, study_uids: Iterable[str], node: NodeId
) -> Counter[frozenset[NodeId]]:
    """Count these studies by their `origins_of`. Only those with additions are read one by one."""
    listed = json.dumps(list(study_uids))
    is_marked = "EXISTS (SELECT 1 FROM added_series WHERE study_uid = value)"
    marked = con.execute(f"SELECT value FROM json_each(?) WHERE {is_marked}", (listed,))  # noqa: S608
    counts = Counter(frozenset(origins_of(con, uid, node)) for (uid,) in marked)
    rows = con.execute(
        "SELECT (SELECT json_group_array(hex(origin)) FROM manifests INDEXED BY manifests_study"  # noqa: S608
        "  WHERE study_uid = value), EXISTS (SELECT 1 FROM studies JOIN received_studies"
        "  USING (study) WHERE study_uid = value), count(*) FROM json_each(?)"
        f" WHERE NOT {is_marked} GROUP BY 1, 2",
        (listed,),
    )
    for origins, is_received, count in rows:
        signers = (NodeId(bytes.fromhex(origin)) for origin in json.loads(origins))
        counts[frozenset((*signers, node) if is_received else signers)] += count
    return counts


def indexed_patients(
    con: sqlite3.Connection,
    study_uids: Iterable[str] = (),
    birth_days: Iterable[int] = (),
    changed_after: int | None = None,
) -> list[IndexedPatient]:
    """The patients of the studies that have one of these UIDs or birth days, or have changed."""
    tests: list[tuple[str, object]] = [("study_uid = ?", uid) for uid in study_uids]
    tests += [(_HAS_BIRTH_DAY, day) for day in birth_days]
    tests += [] if changed_after is None else [("changed > ?", changed_after)]
    found = []
    for test, value in tests:
        select = (
            "SELECT study, study_uid, birth_date, record, (SELECT correction FROM corrections c"  # noqa: S608
            f" WHERE c.study_uid = studies.study_uid AND applies) FROM studies WHERE {test}"
        )
        for row, uid, day, packed, correction in con.execute(select, (value,)):
            record = unpack(packed)
            name = stripped_text(record, PATIENT_NAME)
            number = stripped_text(record, PATIENT_ID)
            born = day if isinstance(day, int) else 0
            former = former_names(unpack_correction(correction), name) if correction else ()
            patient = IndexedPatient(row, uid, born, name, number, former)
            others = con.execute("SELECT record FROM patient_alternatives WHERE study = ?", (row,))
            alternatives = (patient.described_by(record | unpack(values)) for (values,) in others)
            found.append(patient._replace(alternatives=tuple(alternatives)))
    return found
