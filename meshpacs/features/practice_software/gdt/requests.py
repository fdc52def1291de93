"""`GdtRequests`: applies the records of a file, or keeps it with the reason why it is unusable.

GDT has no order numbers, so each request is an examination of its own. A needless entry is seen and
cancelled, whereas a missing one leaves images without their order.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime

import trio

from meshpacs.common import limits
from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Component, Frozen, asdict, replace
from meshpacs.dicom.scp.worklist_entries import Entry, Identifiers, InvalidValue, checked_value
from meshpacs.features.practice_software import patient_changes, proposals
from meshpacs.features.practice_software.gdt.records import (
    Extent,
    Field,
    Record,
    RecordType,
    extent_of,
    first_type,
    read_records,
)
from meshpacs.features.practice_software.hl7.codec import dicom_name
from meshpacs.features.practice_software.model.examinations import fitted_description, side_in
from meshpacs.features.practice_software.orders import Mention, Order, place_order
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.node.worklist.practice_file import Source, name_for
from meshpacs.node.worklist.refused_messages import RefusedMessage
from meshpacs.typed.modalities import MODALITIES, codes_of

SHOW_S = 60.0
"""Seconds that a request to show a patient waits for its browser."""

REWRITTEN_S = 3.0
"""Seconds within which a file that is written again has the same requests.

That happens after a double click, and on shares that set a file's time once more when it is closed.
"""

_FIELDS = {
    "patient_id": Field.PATIENT_ID, "patient_name": Field.FAMILY_NAME,
    "birth_date": Field.BIRTH_DATE, "description": Field.PROCEDURE, "modality": Field.PROCEDURE,
}  # fmt: skip
"""The field from which each value of an `Entry` comes."""

_SEXES = {"1": "M", "2": "F", "M": "M", "W": "F", "F": "F", "D": "O", "X": "O"}


class FileName(Frozen):
    """The parts of a name such as `SONOEDV1.001`: receiver, sender, and `GDT` or a counter."""

    device: str
    sender: str
    modality: str
    """The device's modality, from `gdt.devices`."""
    of_result: str


class _Place(Frozen):
    """Where a record was read: its file, its position there, and the time of that file."""

    file: str
    number: int
    written_s: float


def file_name(name: str, devices: Sequence[str] = ()) -> FileName | None:
    """Parse a file name; None if it is not a GDT file for one of these devices.

    If no devices are given, all GDT files are for this node.
    """
    modalities = {
        device.strip().upper(): modality.strip()
        for device, _, modality in (device.partition("=") for device in devices)
    }
    known = "|".join(map(re.escape, sorted(modalities, key=len, reverse=True)))
    device = known or "[^._]+(?=_)|[^.]{1,4}"
    parts = re.fullmatch(rf"({device})(_?)(.*)(\.gdt|\.[0-9]{{3}})", name, re.IGNORECASE)
    if not parts or not name.isprintable():
        return None
    device, between, sender, suffix = parts.groups()
    of_result = f"{sender or 'EDV1'}{between}{device}{suffix}"
    return FileName(device, sender, modalities.get(device.upper(), ""), of_result)


class GdtRequests(Component):
    _node: NodeService

    def __post_init__(self) -> None:
        self._store = self._node.practice_store
        self._store.refused.retries["gdt"] = self._retry
        self._shown: dict[str, tuple[float, StudyPatient]] = {}
        """Each sender's last request to show a patient, and when it expires."""

    async def take(self, name: str, data: bytes, written_s: float) -> bool:
        """Apply a file, or keep it for staff. False: neither was possible."""
        act_for(ActingUser("GDT"))
        try:
            await self._apply(name, data, written_s)
        except LocalFault as fault:
            self._shown.clear()  # or the browser would open the previous patient
            records = []
            with suppress(LocalFault):
                records = read_records(data)
            kind = first_type(data)
            patients = tuple(_patient_of(record, "").patient for record in records)
            return await self._store.refused.refuse(
                Source("gdt", name), kind, data, fault, patients
            )
        return True

    async def _retry(self, refused: RefusedMessage, data: bytes, _study_uid: str) -> None:
        await self._apply(refused.source.application, data, refused.received_s)

    async def _apply(self, name: str, data: bytes, written_s: float) -> None:
        """Apply each usable record, and then raise the `LocalFault` of the first unusable one."""
        parts = file_name(name, self._node.context.config.config.gdt_devices) or file_name(name)
        assert parts is not None
        records = read_records(data)
        faults = []
        for number, record in enumerate(records):
            digest = name_for(name, data, written_s, number).encode()
            try:
                if record is records[-1] and extent_of(data) is Extent.SHORT:
                    _require(record, Field.FAMILY_NAME, Field.GIVEN_NAME, Field.BIRTH_DATE)
                if not await self._store.repeated.was_handled(digest):
                    await self._apply_record(parts, record, _Place(name, number, written_s))
                    await self._store.repeated.note_handled(digest)
            except InvalidValue as fault:
                field = _FIELDS.get(fault.field, Field.RECORD_TYPE)
                faults.append(
                    LocalFault("Field {field}: {cause}", fault.mend).format(
                        field=field, cause=fault.what
                    )
                )
            except LocalFault as fault:
                faults.append(fault)
        if faults:
            raise faults[0]

    async def _apply_record(self, name: FileName, record: Record, place: _Place) -> None:
        kind = record[Field.RECORD_TYPE]
        source = Source("gdt", record[Field.SENDER])
        if kind not in (RecordType.REQUEST, RecordType.SHOW, RecordType.PATIENT):
            raise LocalFault("Field 8000 has an unknown record type.", "Send 6301, 6302 or 6311.")
        _require(record, Field.PATIENT_ID)
        entry = _patient_of(record, self._node.context.config.started_with.issuer)
        if kind == RecordType.SHOW:
            self._shown.pop(name.sender.upper(), None)
            self._shown[name.sender.upper()] = trio.current_time() + SHOW_S, entry.patient
            self._shown = dict(list(self._shown.items())[-limits.MAX_GDT_FILES :])
            return
        _require(record, Field.FAMILY_NAME)
        if kind == RecordType.REQUEST:
            await self._order(name, source, record, entry, place)
            return
        now = datetime.now(UTC).astimezone()
        given = asdict(entry).items()
        values = {field: checked_value(field, text, now) for field, text in given if text}
        change = patient_changes.PatientChange(source, entry.patient, values, is_merge=False)
        await proposals.propose(self._node, change)
        await patient_changes.update_worklist(self._node, change)

    async def _order(
        self, name: FileName, source: Source, record: Record, entry: Entry, place: _Place
    ) -> None:
        procedure = record[Field.PROCEDURE]
        today = datetime.now(UTC).astimezone().date()
        modality = name.modality or _modality(procedure) or _modality(name.device) or "OT"
        test = record[Field.TEST]
        described = record[Field.TEST_NAME] or record[Field.TEST]
        described = " ".join(filter(None, (procedure or name.device, described)))
        entry = replace(
            entry, modality=modality, description=fitted_description(described, side_in(described))
        )
        same = place.file, place.number, today, entry.patient_id, entry.birth_date, described, test
        numbers = OrderNumbers(name_for(*same)[:16])
        while orders := await self._store.orders.with_numbers(numbers):
            if abs(float(orders[0].details["written_s"]) - place.written_s) <= REWRITTEN_S:
                break
            numbers = OrderNumbers(name_for(numbers)[:16])
        details = {
            "device": record[Field.RECEIVER], "procedure": procedure, "charset": record.charset,
            "file": name.of_result, "test": test, "written_s": str(place.written_s),
        }  # fmt: skip
        notes = described if described != entry.description else "", record[Field.COMMENT]
        comments = {"RequestedProcedureComments": text} if (text := " ".join(notes).strip()) else {}
        mention = Mention(source, numbers, entry.patient)
        await place_order(
            self._node, Order(mention, entry, Identifiers(attributes=comments), details)
        )

    def pop_shown(self, sender: str) -> StudyPatient | None:
        """Remove and return the patient that this sender has asked to show.

        If no sender is given, the only pending request is used.

        Raises:
            LocalFault: several senders have asked.
        """
        now_s = trio.current_time()
        wanted = sender.strip().upper()
        found = [
            key for key, (end_s, _) in self._shown.items() if end_s > now_s and wanted in ("", key)
        ]
        if len(found) > 1:
            raise LocalFault(
                "Several workstations have asked to show a patient.",
                "Add this workstation's GDT name to the address, as in /gdt/show?from=EDV1.",
            )
        return self._shown.pop(found[0])[1] if found else None


def _require(record: Record, *fields: Field) -> None:
    for field in fields:
        if not record[field]:
            raise LocalFault(
                "Field {field} is missing.", "Send it again from the practice software, as GDT 2.1."
            ).format(field=field)


def _patient_of(record: Record, issuer: str) -> Entry:
    family = f"{record[Field.NAME_PREFIX]} {record[Field.FAMILY_NAME]}"
    born = record[Field.BIRTH_DATE]
    if re.fullmatch("[0-9]{8}", born) and born[4:6] in ("00", "18", "19", "20"):
        # Insurance cards have 00 for an unknown day or month, which DICOM cannot say.
        born = "" if "00" in (born[:2], born[2:4]) else born[4:] + born[2:4] + born[:2]
    return Entry(
        # The last ^ says that a name with a space is all family name.
        patient_name=dicom_name((family, record[Field.GIVEN_NAME], "", "", "")) + "^",
        patient_id=record[Field.PATIENT_ID],
        issuer=issuer,
        birth_date=born,
        sex=_SEXES.get(record[Field.SEX].upper(), ""),
    )


def _modality(code: str) -> str:
    """The modality for a code such as SONO01 or MRT; empty if there is not exactly one."""
    group = code.rstrip("0123456789_ ").upper()
    found = ("ES",) if group == "ENDO" else codes_of(group)
    return found[0] if len(found) == 1 and found[0] in MODALITIES else ""
