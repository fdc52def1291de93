"""`Attachments`: stores a PDF document or a photo with a study, or as a new study of its patient.

This clinic owns the attachment like any instance that it has received, also in another clinic's
study. The study itself is not fetched.

The attachment of a scheduled examination is a new study with its accession number. It does not get
the entry's Study Instance UID: a study has the patient and date of its first instance, and an entry
can still be changed, cancelled or given to another patient.

Another clinic's study takes no attachment if its patient is restricted, or its Patient ID has no
issuer. If that clinic undoes a correction before it has fetched the attachment, the attachment
keeps the corrected patient.

Like reports and measurements, an attachment has an Issuer of Patient ID, unless the node has
received its study's images without one. A PDF file is stored unchanged.

A file can have up to 64 MiB, and a photo up to 64 million pixels.
"""

from collections.abc import Container, Iterable, Sequence
from datetime import UTC, datetime

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.limits import MAX_ATTACHMENT_BYTES, MIB
from meshpacs.common.patient_id import parse_patient_id
from meshpacs.common.structs import Component, Frozen
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, first_text
from meshpacs.dataset.dicom_json import dicom_json
from meshpacs.features.attachments import instances
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import attributes, tag_of, text_in
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.incoming.receiver import InstanceReceiver, TemporaryFile
from meshpacs.node.incoming.views import InstanceStored
from meshpacs.node.local_ids.local_patients import LocalPatients
from meshpacs.node.outgoing.gate import Gate, LinkVisitor
from meshpacs.node.ownership.holder_manifests import ask_manifests
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.search.finder import Finder
from meshpacs.query.merge import Match
from meshpacs.query.query import Query
from meshpacs.transcoding.jobs import Photo
from meshpacs.transcoding.worker_pool import Transcoder

COPIED = tuple(
    map(tag_of, (*instances.PATIENT, *instances.STUDY, "IssuerOfPatientID", "StudyDescription"))
)

STUDY_DATE = int(tag_of("StudyDate"), 16)

PDF_START_BYTES = 1024
"""Readers accept a PDF file whose header begins within this many bytes."""


class AttachedView(Frozen):
    """One stored attachment."""

    study_uid: str
    series_uid: str
    sop_uid: str
    kind: str
    """`document` or `photo`."""
    title: str
    patient_name: str
    patient_id: str


class Attachments(Component):
    _finder: Finder
    _patients: Patients
    _gate: Gate
    _ownership: Ownership
    _manifests: ManifestStore
    _transcoder: Transcoder
    _audit: AuditLog
    _unreleased: Container[str]
    _local_patients: LocalPatients

    def __post_init__(self) -> None:
        self._executor = self._finder.context.executor

    async def study_of(self, patient_id: str) -> str:
        """The UID of the newest study with this Patient ID. The newest, as a name can change."""
        person = await self._patients.person_with(parse_patient_id(patient_id))
        found = (await self._patients.studies(person)).matches
        own = [match for match in found if self._patients.person(match).numbers == person.numbers]
        newest = max(
            own, key=lambda match: first_text(match.record, STUDY_DATE), default=person.study
        )
        return first_text(newest.record, STUDY_INSTANCE_UID)

    async def check(self, study_uid: str) -> Json:
        """The attributes of the patient and the study that an attachment gets.

        Raises:
            LocalFault: this clinic cannot attach anything to it.
            NoHolderFound: no clinic that answers has the study.
        """
        person = await self._patients.person_of(study_uid)
        is_owner = await self._executor.read(self._ownership.owns, study_uid)
        if not is_owner and study_uid in await self._gate.withheld(LinkVisitor()):
            raise LocalFault(
                "The patient is restricted at another clinic, and an attachment would show the "
                "patient to all clinics.",
                "Send the file to the clinic that owns the study.",
            )
        returned = tuple(sorted(int(tag, 16) for tag in COPIED))
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),), returned)
        found = await self._finder.find_quickly(query, local_only=is_owner)
        if not found.matches and is_owner:  # it was deleted here
            found = await self._finder.find_quickly(query)
        self._patients.refuse_mixed(found.matches)
        if not found.matches:
            raise LocalFault("The study has changed in the meantime.", "Search for it again.")
        study = dicom_json(self._patients.preferred(found.matches).record)
        if not is_owner and person.numbers[0].number and not text_in(study, "IssuerOfPatientID"):
            raise LocalFault(
                "The Patient ID of this study has no issuer, so an attachment would make it one "
                "of this clinic's.",
                "The clinic that owns the study can attach the file, or set `dicom.issuer`.",
            )
        copied = {tag: study[tag] for tag in COPIED if study.get(tag, {}).get("Value")}
        return await self._like_images_of(study_uid, copied)

    async def _like_images_of(self, study_uid: str, study: Json) -> Json:
        """Attributes without their issuer, if this clinic's images in a study only imply it."""
        shown = text_in(study, "IssuerOfPatientID")
        if await self._local_patients.issuer_to_write(study_uid, shown):
            return study
        return {tag: value for tag, value in study.items() if tag != tag_of("IssuerOfPatientID")}

    async def attach(
        self,
        to: str | Match,
        content: bytes | TemporaryFile,
        title: str,
        *,
        as_new_study: bool = False,
    ) -> AttachedView:
        """Store a PDF, JPEG or PNG file. It is durable when this returns.

        `to` is a study's UID, or the study that a scheduled examination will become.

        Raises:
            MeshError: nothing was stored.
        """
        if (size := _size(content)) > MAX_ATTACHMENT_BYTES:
            raise too_large()
        is_pdf, is_jpeg = _kind(await _read(content, 0, PDF_START_BYTES))
        kind = "document" if is_pdf else "photo"
        title = instances.plain(title) or kind.capitalize()
        now = datetime.now(UTC).astimezone()
        photo = b""
        if not is_pdf:
            photo = await self._transcoder.photo(await _read(content, 0, size), Photo(is_jpeg))
        if isinstance(to, Match):
            study = await self._for_scheduled(to, title, now)
        elif as_new_study:
            study = instances.new_study(await self.check(to), title, now)
            self._check_released([to])
        else:
            study = await self.check(to)
            await self.learn_owners(to)
        attachment = instances.Attachment(title, study, now)
        pieces: Sequence[bytes | TemporaryFile]
        if is_pdf:
            before, after = instances.around_pdf(attachment, size)
            pieces = before, content, after
        else:
            pieces = instances.photo_file(attachment, photo, compressed=is_jpeg)
        stored = await self.store(pieces, f"attached by {acting_user().name}")
        self._audit.note(Event.IMPORTED, stored.study_uid, detail=f"attached a {kind}")
        name, number = (text_in(study, keyword) for keyword in ("PatientName", "PatientID"))
        return AttachedView(
            stored.study_uid, stored.series_uid, stored.sop_uid, kind, title, name, number
        )

    async def store(
        self, pieces: Iterable[bytes | TemporaryFile], came_from: str
    ) -> InstanceStored:
        """Store a DICOM file that this node has made, durably."""
        async with InstanceReceiver(self._executor, None, came_from=came_from) as receiver:
            for piece in pieces:
                for start in range(0, _size(piece), MIB):
                    await receiver.write(memoryview(await _read(piece, start, MIB)))
            return await receiver.commit()

    async def _for_scheduled(self, scheduled: Match, title: str, now: datetime) -> Json:
        """The attributes of a new study. No other clinic is asked: consent may be missing."""
        person = self._patients.person(scheduled)
        query = person.narrowed(Query(Level.STUDY, returns=(STUDY_INSTANCE_UID,)))
        if query is None or not person.patient.number:
            raise LocalFault("The entry has no Patient ID.", "Add one to the entry first.")
        found = await self._finder.find_quickly(query, local_only=True)
        self._check_released(map(study_uid_of, filter(person.has, found.matches)))
        newest = await self._local_patients.newest_study(person)
        entry = await self._like_images_of(newest, dicom_json(scheduled.record))
        accession = attributes(AccessionNumber=text_in(entry, "AccessionNumber"))
        return {**instances.new_study(entry, title, now), **accession}

    def _check_released(self, study_uids: Iterable[str]) -> None:
        if any(uid in self._unreleased for uid in study_uids):
            raise LocalFault(
                "The patient's migrated study is not released, and a new study would show the "
                "patient to all clinics.",
                "Attach the file to that study.",
            )

    async def learn_owners(self, study_uid: str) -> None:
        """Keep the manifests of a study that is not here, so that its owners' corrections apply."""
        context = self._finder.context
        if await self._executor.read(context.archive.study_entries, study_uid):
            return
        holders = set((await self._patients.person_of(study_uid)).study.holders) - {context.node}
        if not await ask_manifests(context, self._manifests, study_uid, sorted(holders)):
            raise Unavailable("No clinic that has the study answers.", "Try again later.")


def too_large() -> LocalFault:
    return LocalFault(
        "The file has more than {n} MiB.", "Scan it with a lower resolution, or split it."
    ).format(n=MAX_ATTACHMENT_BYTES // 2**20)


def _size(content: bytes | TemporaryFile) -> int:
    return content.size if isinstance(content, TemporaryFile) else len(content)


async def _read(content: bytes | TemporaryFile, start: int, count: int) -> bytes:
    if isinstance(content, TemporaryFile):
        return await content.read(start, count)
    return content[start : start + count]


def _kind(content: bytes) -> tuple[bool, bool]:
    """Detect a file's type from its beginning. Returns whether it is PDF, and whether it is JPEG.

    If it is neither, it is PNG.
    """
    if content.startswith((b"\xff\xd8\xff", b"\x89PNG\r\n\x1a\n")):
        return False, content.startswith(b"\xff")
    if content[128:132] == b"DICM":
        raise LocalFault("This is a DICOM file.", "Upload or import it instead.")
    if is_pdf_file(content):
        return True, False
    raise LocalFault(
        "The file is not PDF, JPEG or PNG.", "Save or print it in one of these formats."
    )


def is_pdf_file(content: bytes) -> bool:
    return b"%PDF-" in content[:PDF_START_BYTES]
