"""Corrections of a study: values that override its files, in the index and for receivers.

A correction is a list of rules. Each rule says which values are replaced by which, and applies only
to instances that have exactly the old values, among them Patient's Name and Patient ID. So an image
of another patient that is added to the study is never shown under the wrong name.

The files stay as they were received, so a correction can be withdrawn.

A rule that gives instances to another person also empties the former one's other values, in the
index and for receivers. Those are not part of the rule, so this holds for rules of any release.
After a merge they stay, however much the two records differ; see `MERGED_INTO`.

A co-owned study gets one more rule after these, `OwnPatient`. It is never signed.
"""

import re
import sqlite3
from collections.abc import Collection, Iterable
from enum import Enum, auto
from functools import lru_cache
from hashlib import sha256

import msgpack

from meshpacs.archive.index.instance_header import WANTED, Header, header_of, pack, scan, unpack
from meshpacs.common.errors import Refused
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import (
    ATTRIBUTES,
    CHARACTER_SET,
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    SERIES_INSTANCE_UID,
    SOP_INSTANCE_UID,
    Record,
    Value,
    first_text,
)
from meshpacs.dataset.byte_stream import FileWindow, memory_reader
from meshpacs.dataset.header_scanner import HeaderScanner
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.query.mixed_studies import are_one_patient, is_mixed, patient_of
from meshpacs.query.name_likeness import is_full_name
from meshpacs.query.same_person import Ids, Reason, compare, contradicts, may_have_wrong_birth_date
from meshpacs.transcoding import corrections
from meshpacs.transcoding.former_patient import BIRTH_DATE, IDENTITY, emptied, is_personal
from meshpacs.transcoding.relabelling import ISSUER_QUALIFIERS, Label, relabelled
from meshpacs.transcoding.value_digest import value_digests

MANUFACTURER = 0x0008_0070
SEX = 0x0010_0040

MERGED_INTO = 0x0400_0565
"""Among a rule's old values: the `merge_mark` of each patient whom a merge has made that person.

It is no condition, since the index lacks this attribute, so releases before 0.11.0 ignore it. They
also keep it if they give the study to somebody else. That is why a mere flag would not do.
"""

_ID_TAGS = PATIENT_ID, ISSUER_OF_PATIENT_ID

_WITHOUT_PERSONAL: Record = {a.tag: () for a in ATTRIBUTES if is_personal(a.tag)}

SCOPES = ((), (SERIES_INSTANCE_UID,), (SERIES_INSTANCE_UID, SOP_INSTANCE_UID))
"""The UIDs that a rule's old values contain if it covers a study, a series or an instance."""

MAX_RULES = 64
"""Maximum rules of one correction.

Most corrections have one. An image that would need a rule beyond this limit remains a conflict.
"""

LATEST_S = 2**32
"""Times of corrections are before the year 2106, so that every node can write them."""


def replaces_person(before: Record, after: Record) -> bool:
    """Whether a correction replaces a patient, and does not just fix, identify or renumber them.

    With another Patient ID, a twin or a namesake with a quite different birth date is another
    person: these are the usual mix-ups.
    """
    former = patient_of(before)
    new = patient_of(after)
    reason = compare(former, new, Ids.LINKED)
    if former.number == new.number:
        return reason.is_other
    if reason is Reason.BIRTH_DATE and is_full_name(former.patient_name):
        has_one_birthday = former.birth_date[-4:] == new.birth_date[-4:]
        return not (has_one_birthday or may_have_wrong_birth_date(former, new))
    return reason is Reason.MISTYPED_GIVEN_NAME or contradicts(former, new)


def merge_mark(patient: Record) -> bytes:
    """A digest of a patient's `IDENTITY`, as one value of a code string."""
    identity = "\\".join(first_text(patient, tag) for tag in sorted(IDENTITY))
    return sha256(identity.encode()).hexdigest()[:16].upper().encode()


class Originals(Enum):
    """When receivers get the values that a rule has replaced."""

    OF_SAME_PERSON = auto()
    NEVER = auto()
    ALWAYS = auto()
    """As evidence. A former patient's other values stay, too."""


class Rule(Frozen):
    """One rule of a correction: it replaces the `old` values with the `new` ones.

    Both are data sets in the form that `transcoding/corrections.py` writes.
    """

    old: bytes
    """The values that an instance must have, among them its `IDENTITY`."""
    new: bytes
    at_s: int = 0
    """When the correction was made, in Unix time."""
    source: str = ""
    """The AE title that has sent the old values; empty if there is none, or several."""
    originals: Originals = Originals.OF_SAME_PERSON

    def __eq__(self, other: object) -> bool:
        """Compare the old and new values only, ignoring time and source."""
        return type(other) is type(self) and (self.old, self.new) == (other.old, other.new)

    __ne__ = object.__ne__  # negates `__eq__`, whereas msgspec's would compare all fields

    def __hash__(self) -> int:
        return hash((self.old, self.new))

    @property
    def tags(self) -> frozenset[int]:
        """The elements that are replaced."""
        return frozenset(value_digests(self.new, EXPLICIT_LITTLE)) - {CHARACTER_SET}

    @property
    def scope(self) -> int:
        """The index of the rule's scope in `SCOPES`."""
        return sum(tag in _read(self.old) for tag in SCOPES[-1])

    @property
    def changes(self) -> tuple[tuple[int, Value, Value], ...]:
        """Tag, old and new value of each attribute that the index has."""
        old = _read(self.old)
        return tuple((tag, old.get(tag, ()), new) for tag, new in _read(self.new).items())

    @property
    def changes_patient(self) -> bool:
        """Whether the rule moves instances to another patient: by ID, or by name and birth date."""
        changed = {tag for tag, old, new in self.changes if old != new}
        by_id = not changed.isdisjoint((PATIENT_ID, ISSUER_OF_PATIENT_ID))
        return by_id or changed >= {PATIENT_NAME, BIRTH_DATE}

    @property
    def merge_marks(self) -> frozenset[bytes]:
        """The values of `MERGED_INTO`."""
        _, marks = corrections.read_elements(self.old).get(MERGED_INTO, (b"", b""))
        return frozenset(bytes(marks).replace(b"\\", b" ").split())

    @property
    def replaces_person(self) -> bool:
        """Whether the instances were filed under somebody else."""
        return _replaces_person(self.old, self.new)

    @property
    def values(self) -> Record:
        """The new values of attributes that the index has."""
        new = _read(self.new)
        return {**_WITHOUT_PERSONAL, **new} if self.replaces_person else new

    @property
    def old_values(self) -> Record:
        """The values that an instance must have, limited to the attributes in the index."""
        return _read(self.old)

    def applies_to(self, record: Record) -> bool:
        """Whether an instance with this header has the old values."""
        return all(record.get(tag, ()) == value for tag, value in _read(self.old).items())

    def correct(self, data: bytes, transfer_syntax: str, codec: str) -> bytes:
        """The elements that replace those of a data set, also its Original Attributes Sequence.

        Raises:
            Refused: the data set is malformed.
        """
        if self.replaces_person and self.originals is not Originals.ALWAYS:
            new = emptied(data, transfer_syntax) | corrections.read_elements(self.new)
            return corrections.write_elements(new)
        if self.originals is Originals.NEVER:
            return self.new
        return corrections.with_original_attributes(
            self.new, data, transfer_syntax, codec, self.at_s, self.source
        )


class OwnPatient(Rule):
    """Gives the shown version's patient to the other instances of that person in a co-owned study.

    It compares people and not values, because a retrieval sends a co-owner's instances while they
    arrive. `old` is the packed identities in that version's files, which stay as they are.
    """

    @property
    def replaces_person(self) -> bool:
        """Only the rule that `find_rule` makes of it for an instance can."""
        return False

    def replaces(self, received: Record, shown: Record) -> bool:
        """Whether it applies to an instance with these records before and after its correction.

        A co-owner's instance follows if its patient is ours, either as corrected or as received.
        """
        own = _identities(self.old)
        if not shown.get(PATIENT_ID) or _identity(received) in own:
            return False
        if all(shown.get(tag, ()) == self.values.get(tag, ()) for tag in _ID_TAGS):
            return False
        return any(_are_one_patient(patient_of(shown), patient_of(r)) for r in (self.values, *own))


Correction = tuple[Rule, ...]
"""The rules of a study's correction. The first one that applies to an instance is used."""


def with_originals(correction: Correction, originals: Originals) -> Correction:
    """A variant of the correction for receivers that get more or less of the replaced values."""
    return tuple(replace(rule, originals=originals) for rule in correction)


def write_rule(rule: Rule) -> bytes:
    """A rule as members send it (protocol 11.7)."""
    packed: bytes = msgpack.packb(_fields(rule))
    return packed


def _fields(rule: Rule) -> tuple[bytes, bytes, int, str]:
    return rule.old, rule.new, rule.at_s, rule.source


def read_rule(packed: bytes) -> Rule | None:
    """A rule that another member has written; None if it is invalid.

    It must name the patient, and may only replace attributes that can be corrected.
    """
    try:
        old, new, at_s, source = msgpack.unpackb(packed)
        if not (isinstance(old, bytes) and isinstance(new, bytes) and _is_origin(at_s, source)):
            return None
        rule = Rule(old, new, at_s, source)
        named = value_digests(rule.old, EXPLICIT_LITTLE).keys()
        rule.changes  # noqa: B018  # raises if the data sets cannot be read
    except (ValueError, TypeError, msgpack.UnpackException, Refused):
        return None
    return rule if named >= IDENTITY and all(map(corrections.is_correctable, rule.tags)) else None


def _is_origin(at_s: object, source: object) -> bool:
    """Whether this time and source can be written into the Original Attributes Sequence."""
    return (
        isinstance(at_s, int)
        and 0 <= at_s < LATEST_S
        and isinstance(source, str)
        and re.fullmatch(r"[ -\[\]-~]{0,16}", source) is not None
    )


def pack_correction(correction: Correction) -> bytes:
    """Serialize a correction for the index."""
    packed: bytes = msgpack.packb([_fields(rule) for rule in correction])
    return packed


@lru_cache(maxsize=64)
def unpack_correction(packed: bytes) -> Correction:
    """Deserialize a correction of the index."""
    return tuple(Rule(*rule) for rule in msgpack.unpackb(packed))


@lru_cache(maxsize=256)
def _read(values: bytes) -> Record:
    """Read the indexed attributes from one of a rule's data sets."""
    window = FileWindow(memory_reader(values), len(values))
    return HeaderScanner(window, "utf_8").run(WANTED, EXPLICIT_LITTLE)


@lru_cache(maxsize=256)
def _replaces_person(old: bytes, new: bytes) -> bool:
    after = {**_read(old), **_read(new)}
    return merge_mark(after) not in Rule(old, new).merge_marks and replaces_person(
        _read(old), after
    )


def conditions(tags: Collection[int]) -> frozenset[int]:
    """The tags that `Rule.old` must contain if `Rule.new` replaces these `tags`."""
    of_series = {SERIES_INSTANCE_UID} if corrections.SERIES_TAGS.intersection(tags) else set[int]()
    return frozenset({*IDENTITY, *of_series, *tags})


def in_order(rules: Iterable[Rule], *, at_us: Micros, source: str) -> Correction:
    """Stamp new rules with their time and source, and sort the most specific ones first."""
    dated = (replace(rule, at_s=at_us // SECOND, source=source) for rule in rules)
    return tuple(sorted(dated, key=lambda r: (r.scope, len(conditions(r.tags))), reverse=True))


def find_rule(correction: Correction, record: Record) -> Rule | None:
    """The rule that applies to an instance with this header.

    Attachments and annotations that meshpacs creates may state the Issuer of Patient ID, which the
    other instances of their study only imply. So a rule for instances without an issuer applies to
    them too. If `OwnPatient` applies as well, the result has the values of both.
    """
    if correction and isinstance(own := correction[-1], OwnPatient):
        found = find_rule(correction[:-1], record)
        if not own.replaces(record, record | found.values if found else record):
            return found
        if found:
            return replace(found, new=corrections.merged(found.new, own.new))
        return Rule(_text_values(_identity(record)), own.new, own.at_s, originals=own.originals)
    found = next((rule for rule in correction if rule.applies_to(record)), None)
    if not found and record.get(MANUFACTURER) == ("meshpacs",) and record.get(ISSUER_OF_PATIENT_ID):
        return find_rule(correction, {**record, ISSUER_OF_PATIENT_ID: ()})
    return found


def for_attachments(former: Rule, correction: Correction) -> Rule | None:
    """The rule that corrects the instances which meshpacs has made while `former` was in force.

    They have copied the patient of `former`, and get that of the rule that has replaced it. None if
    no rule has, or if the correction already has a rule for that patient.
    """
    received = _identity(former.old_values)
    copied = _identity({**received, **former.values})
    of_study = {pack(_identity(r.old_values)): r for r in reversed(correction) if not r.scope}
    newer = of_study.get(pack(received))
    if former.scope or newer is None or newer == former or pack(copied) in of_study:
        return None
    reverted = {tag: old for tag, old, _ in former.changes if tag in IDENTITY}
    old = _text_values({**copied, MANUFACTURER: ("meshpacs",)})
    return replace(newer, old=old, new=corrections.merged(_text_values(reverted), newer.new))


def _text_values(record: Record) -> bytes:
    return corrections.text_values({tag: "\\".join(map(str, record[tag])) for tag in record})


def corrected_header(con: sqlite3.Connection, header: Header) -> Header:
    """The header of an instance as the index has it."""
    return with_correction(header, applied_correction(con, header.study_uid))


def with_correction(header: Header, correction: Correction) -> Header:
    rule = find_rule(correction, header.record)
    return header if rule is None else header_of({**header.record, **rule.values})


def corrected_data(
    data: bytes,
    transfer_syntax: str,
    correction: Correction,
    codec: str,
    labels: Iterable[Label] = (),
) -> bytes:
    """An instance's data set as receivers get it: corrected, and then with its patient's label.

    Raises:
        Refused: the data set is malformed.
    """
    header = scan(
        memory_reader(data), len(data), transfer_syntax, codec, sop_class="1.2", sop_uid="1.2"
    )
    record = header.record
    if rule := find_rule(correction, record):
        new = rule.correct(data, transfer_syntax, codec)
        data = bytes(corrections.corrected(data, transfer_syntax, new, codec))
        record = record | rule.values
    for label in labels:
        own = patient_of(record)
        labelled = patient_of(label.stored)
        if own.number in ("", labelled.number) and not is_mixed((own, labelled)):
            return relabelled(data, transfer_syntax, record, label, codec)
    return data


def stored_correction(con: sqlite3.Connection, study_uid: str) -> Correction:
    """The correction that somebody has made to a study; empty if there is none."""
    row = con.execute(
        "SELECT correction FROM corrections WHERE study_uid = ? AND applies", (study_uid,)
    ).fetchone()
    return () if row is None else unpack_correction(row[0])


def applied_correction(con: sqlite3.Connection, study_uid: str) -> Correction:
    """The rules with which a study is indexed and sent: its correction, and its `OwnPatient`."""
    packed, samples, at_s = con.execute(
        "SELECT correction, samples, at_s FROM (SELECT 1)"
        " LEFT JOIN corrections c ON c.study_uid = ?1 AND applies"
        " LEFT JOIN own_patients o ON o.study_uid = ?1",
        (study_uid,),
    ).fetchone()
    correction = unpack_correction(packed) if packed else ()
    own = own_patient(correction, samples, at_s) if samples else None
    return (*correction, own) if own else correction


@lru_cache(maxsize=64)
def own_patient(correction: Correction, samples: bytes, at_s: int) -> OwnPatient | None:
    """The rule for the corrected patient of these own instances; None if they have several."""
    received = [unpack(packed) for packed in msgpack.unpackb(samples)]
    shown = [
        record | rule.values if (rule := find_rule(correction, record)) else record
        for record in received
    ]
    patients = set(map(patient_of, shown))
    numbers = {patient.number for patient in patients} - {""}
    if len(numbers) != 1 or is_mixed(patients):
        return None
    first = next(record for record in shown if patient_of(record).number)
    tags = sorted(IDENTITY | {SEX} if first.get(SEX) else IDENTITY)
    texts = {tag: "\\".join(map(str, first.get(tag, ()))) for tag in tags}
    new = corrections.text_values(texts | {ISSUER_QUALIFIERS: ""})
    old = msgpack.packb(sorted({pack(_identity(record)) for record in received}))
    return OwnPatient(old, new, at_s)


def _identity(record: Record) -> Record:
    return {tag: record.get(tag, ()) for tag in sorted(IDENTITY)}


@lru_cache(maxsize=64)
def _identities(packed: bytes) -> tuple[Record, ...]:
    return tuple(_identity(unpack(record)) for record in msgpack.unpackb(packed))


_are_one_patient = lru_cache(maxsize=256)(are_one_patient)
