"""`PatientCheck`: compares the patient that a source lists for a study with that of its files.

Old archives correct and merge patients in their database, and send the files as they first arrived.
But a database also drops, shortens and garbles values, which must not replace those of the files.
Remarks and findings name attributes, never their values.
"""

import re
import time
import zlib
from collections.abc import Callable, Sequence

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import MAX_MIGRATION_CORRECTIONS
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import Component, Mutable, field
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
    Record,
    stripped_text,
)
from meshpacs.dataset.dates import parse_da
from meshpacs.dataset.person_names import GROUPS, are_same_name, fold_name
from meshpacs.features.migration.listing import check_answers
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import Keys, Session
from meshpacs.features.migration.store import Compared, MigrationStore
from meshpacs.features.migration.views import Finding, Remark
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.patient_corrections import SEX, PatientCorrections
from meshpacs.node.patients.person import BIRTH_DATE
from meshpacs.node.restrictions.unreleased import UnreleasedStudies, Wait
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.query import Query
from meshpacs.query.typed_patient import MAX_CHARACTERS

KEYWORDS = {
    PATIENT_NAME: "PatientName",
    PATIENT_ID: "PatientID",
    BIRTH_DATE: "PatientBirthDate",
    SEX: "PatientSex",
}

GARBLED = re.compile(r"[\x00-\x1f\x7f-\xbf×÷?\\\ufffd]|[À-ÿ]{4}")
"""Matches garbled text: replacement characters, or another character set read as Latin-1."""

FIRST_BIRTH = "19010101"
"""Earlier birth dates are the placeholders of databases, such as 19000101."""


class Differences(Mutable):
    """How the listed patient differs from those of a study here."""

    values: dict[int, str] = field(default_factory=dict)
    """The listed values that differ, and can be used."""
    unusable: dict[str, None] = field(default_factory=dict)
    """A message for each listed value that differs, but is empty, truncated or undecodable."""
    has_other_id: bool = False
    """Whether a Patient ID is listed that some images do not have."""

    @property
    def detail(self) -> str:
        names = ", ".join(name for tag, name in KEYWORDS.items() if tag in self.values)
        differs = phrase(
            "These attributes differ between the source and the files: {names}.", names=names
        )
        return joined(differs if names else "", *self.unusable)


def _clean(tag: int, text: str) -> str:
    """A value without padding; empty if it is a placeholder."""
    text = text.strip()
    if tag == BIRTH_DATE:
        day = text.replace(".", "").replace("-", "")
        return day if parse_da(day) and FIRST_BIRTH <= day <= time.strftime("%Y%m%d") else ""
    if tag == SEX:  # many databases have O for unknown
        return text.upper() if text.upper() in ("F", "M") else ""
    return text if text.strip("^= ") else ""


def _words(name: str) -> str:
    return " ".join(fold_name(name).replace("^", " ").replace(",", " ").split())


def _flaw(tag: int, listed: str, here: str) -> str:
    """Why a listed value that differs must not replace the one here; empty if it may."""
    name = KEYWORDS[tag]
    if not listed:
        return phrase("The listed {name} is empty.", name=name)
    groups = listed.split("=") if tag == PATIENT_NAME else [listed]
    is_invalid = len(groups) > GROUPS or max(map(len, groups)) > MAX_CHARACTERS
    # The same text, but for the letters beyond ASCII.
    pattern = ".{0,4}".join(map(re.escape, re.split(r"[^ -~]+", here, maxsplit=6)))
    is_respelled = not (here.isascii() or GARBLED.search(here)) and re.search("[A-Za-z]", here)
    if (
        is_invalid
        or GARBLED.search(listed)
        or (is_respelled and re.fullmatch(pattern, listed, re.IGNORECASE))
    ):
        return phrase("The listed {name} is undecodable.", name=name)
    short, long = (_words(listed), _words(here)) if tag == PATIENT_NAME else (listed, here)
    return phrase("The listed {name} is truncated.", name=name) if long.startswith(short) else ""


def differences(listed: Keys, patients: Sequence[Record]) -> Differences:
    """Compare a listed patient with each patient of a study. Case and accents do not count."""
    found = Differences()
    flawed = set[int]()
    for tag in KEYWORDS:
        value = _clean(tag, listed.get(tag, ""))
        for here in sorted(
            {_clean(tag, stripped_text(patient, tag)) for patient in patients} - {value}
        ):
            if tag == PATIENT_NAME and (
                are_same_name(value, here) or _words(value) == _words(here)
            ):
                continue
            found.has_other_id |= tag == PATIENT_ID and bool(value)
            if flaw := _flaw(tag, value, here):
                found.unusable[flaw] = None
                flawed.add(tag)
            else:
                found.values[tag] = value
    found.values = {tag: value for tag, value in found.values.items() if tag not in flawed}
    return found


class PatientCheck(Component):
    """Checks and corrects the patients of migrated studies.

    Its methods raise a `MeshError` if the source or the disk is unavailable.
    """

    _context: NodeContext
    _notes: NoteStore
    _unreleased: UnreleasedStudies
    _corrections: PatientCorrections
    _settings: Callable[[], Settings]

    async def take_over(self, store: MigrationStore, session: Session, uid: str, here: int) -> None:
        """Correct a study's patient from the source's list, and end its wait for this check.

        `here` is the number of the study's instances in this archive. With none, nothing is
        corrected.
        """
        if here:
            if (listed := await _listed(session, uid)) is None:
                unlisted = phrase("The source does not return its patient.")
                await store.remark(uid, Remark.UNCLEAR, unlisted)
                return
            await self._correct(store, uid, listed)
        wait = self._unreleased.waits.get(uid)
        if wait in (Wait.CHECK, Wait.CHECK_ONLY):
            is_due = wait is Wait.CHECK_ONLY and self._settings().release_new
            await self._set_wait(uid, Wait.NOTHING if is_due else None)

    async def release_checked(self) -> None:
        """Release the new studies that have passed the check.

        They are released together, because each release rewrites a list.
        """
        waits = self._unreleased.waits.copy()
        if uids := [uid for uid, wait in waits.items() if wait is Wait.NOTHING]:
            await self._context.executor.write(self._unreleased.release, uids)

    async def _set_wait(self, uid: str, wait: Wait | None) -> None:
        await self._context.executor.write(self._unreleased.set_wait, uid, wait)

    async def _differences(self, uid: str, listed: Keys) -> tuple[Differences, Sequence[Record]]:
        """Compare the patients. If the Patient ID differs, the study then waits for a decision."""
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (uid,)),), tuple(KEYWORDS))
        rows = (await self._context.executor.read(self._context.archive.search, query)).rows
        found = differences(listed, patients := [row.record for row in rows])
        if found.has_other_id:
            await self._set_wait(uid, Wait.DECISION)
        return found, patients

    async def _is_decided_here(self, store: MigrationStore, uid: str, listed: Keys) -> bool:
        """Whether the study was corrected here, and the source has not changed it since."""
        if await store.patient_checksum(uid) not in (None, _checksum(uid, listed)):
            return False
        has_notes = self._notes.table.notes.about(self._notes.digest(uid), Act.CORRECT)
        archive = self._context.archive
        return bool(has_notes or await self._context.executor.read(archive.corrections.of, uid))

    async def _correct(self, store: MigrationStore, uid: str, listed: Keys) -> None:
        found, patients = await self._differences(uid, listed)
        checksum = _checksum(uid, listed)
        before = await store.patient_checksum(uid)
        if not found.values:
            await store.drop_remarks(uid, Remark.NOT_CORRECTED, Remark.KEPT, Remark.UNCLEAR)
            if found.unusable and await store.patient_checksum(uid) is None:
                await store.remark(uid, Remark.UNCLEAR, found.detail)
            return
        if await self._is_decided_here(store, uid, listed):
            await store.remark(uid, Remark.KEPT, found.detail, checksum)
            return
        if not (obstacle := self._obstacle(uid, found, patients)):
            # Note the former values first, so that a crash cannot lose them.
            await store.remark(uid, Remark.CORRECTED, found.detail, before)
            try:
                await self._corrections.correct(
                    uid, "", found.values, confirmed=True, is_listed=True
                )
            except LocalFault:  # its message names patients
                obstacle = phrase("It would be shown with another person, or lose a restriction.")
            else:
                await store.remark(uid, Remark.CORRECTED, found.detail, checksum)
                return
        detail = joined(found.detail, obstacle, "Correct it with `meshpacs correct`.")
        await store.remark(uid, Remark.NOT_CORRECTED, detail, before)

    def _obstacle(self, uid: str, found: Differences, patients: Sequence[Record]) -> str:
        """Why only a user may correct a study; empty if the migration may."""
        if found.has_other_id and uid not in self._unreleased:
            return phrase("Other clinics may have it already.")
        if len({stripped_text(patient, PATIENT_ID) for patient in patients}) > 1:
            return phrase("It has images with several Patient IDs.")
        if found.has_other_id and PATIENT_ID not in found.values:
            return phrase("The listed values may be another person's.")
        signers = [correction.note.by for correction in self._notes.table.notes.all(Act.CORRECT)]
        if signers.count(self._context.node) >= MAX_MIGRATION_CORRECTIONS:
            limit = MAX_MIGRATION_CORRECTIONS
            return phrase(
                "A migration makes no more corrections once a node has {n} corrections.", n=limit
            )
        return ""

    async def compare(self, store: MigrationStore, session: Session, uid: str) -> list[Compared]:
        """The finding about a study's patient, unless it is the listed one."""
        if (listed := await _listed(session, uid)) is None:
            return [
                Compared(Finding.UNCERTAIN, 0, detail="The source does not return its patient.")
            ]
        found, _ = await self._differences(uid, listed)
        if found.values and await self._is_decided_here(store, uid, listed):
            finding = Finding.CORRECTED
            await store.remark(uid, Remark.KEPT, found.detail, _checksum(uid, listed))
        elif found.values or (found.has_other_id and uid in self._unreleased):
            finding = Finding.OTHER_PATIENT
        else:
            finding = Finding.UNCLEAR_PATIENT
        return [Compared(finding, 0, detail=found.detail)] if found.detail else []


async def _listed(session: Session, uid: str) -> Keys | None:
    """The patient of a study at the source; None if the source answers, but not this query."""
    for _ in range(2):  # it may have been restarted
        try:
            answer = await session.find(
                Level.STUDY, {STUDY_INSTANCE_UID: uid} | dict.fromkeys(KEYWORDS, "")
            )
        except MeshError:
            answer = None
        for row in answer.rows if answer else ():
            if row.get(STUDY_INSTANCE_UID) == uid:
                return row
        await check_answers(session.find)
    return None


def _checksum(uid: str, listed: Keys) -> int:
    values = uid, *(_clean(tag, listed.get(tag, "")) for tag in KEYWORDS)
    return zlib.crc32("\\".join(values).encode(errors="replace"))
