"""`OldHomeImport`: keeps the decisions about studies and patients when a node's files are imported.

A clinic that has rejoined imports its old home or a backup. The images alone do not say what was
decided about them, so the decisions are taken over before the first image is stored.
"""

from collections.abc import Collection
from contextlib import suppress
from functools import lru_cache, partial
from pathlib import Path

import trio

from meshpacs.archive.file_import.importer import Handling
from meshpacs.archive.file_import.other_archives import ArchiveFile, ArchiveFiles
from meshpacs.archive.unreleased_list import UnreleasedList
from meshpacs.common.errors import LocalFault, PeerFault, Reason, Refused, Unavailable
from meshpacs.common.ids import SECOND, Digest, NodeId
from meshpacs.common.limits import MAX_NOTES_PER_MESSAGE
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.manifest import added_entries, shares
from meshpacs.mesh.protocol.messages import ExchangeNotes
from meshpacs.mesh.signed_notes.study_notes import Act, Erasure, SignedNote, origin_of
from meshpacs.node.audit.access_changes import AccessChanges
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.series_moves import SeriesMoves
from meshpacs.node.patients.match_decisions import MatchDecisions
from meshpacs.node.rejections.rejections import Rejections
from meshpacs.node.restrictions.consent_commands import Consents
from meshpacs.node.restrictions.objections import Objections
from meshpacs.node.restrictions.opt_outs import OptOuts
from meshpacs.node.restrictions.restrictions import Restrictions
from meshpacs.node.restrictions.unreleased import UnreleasedStudies
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.operation.backup.old_home import UNKNOWN, OldHome, OldImage

STUDIES_AT_ONCE = 100_000
"""Number of studies whose correction is cached. Files come in the order of their digests."""

MANIFESTS_AT_ONCE = 256


class OldHomeImport(Component):
    """Screens the files of one import that come from a node's home. Close it afterwards."""

    _context: NodeContext
    _services: FetchServices
    _exchange: NoteExchange
    _restrictions: Restrictions
    _opt_outs: OptOuts
    _consents: Consents
    _unreleased: UnreleasedStudies
    _matches: MatchDecisions
    _rejections: Rejections
    _moves: SeriesMoves
    _access_changes: AccessChanges

    def __post_init__(self) -> None:
        self._store = self._exchange.store
        self._files = ArchiveFiles(self._context.home.folder)
        self._homes: dict[Path, OldHome] = {}
        self._seen_blobs: set[Path] = set()
        self._inside: set[str] = set()
        """The studies that these folders list as unreleased: their home may be lost."""
        self._listed = lru_cache(MANIFESTS_AT_ONCE)(self._origins)
        self._added = lru_cache(MANIFESTS_AT_ONCE)(self._additions)
        self._corrected = lru_cache(STUDIES_AT_ONCE)(self._correct)
        self._needing_consent: set[OldHome] = set()
        self.opted_out = 0
        self.restricted: int | None = None
        """The restricted patients of the old homes; None until one was found."""

    def close(self) -> None:
        for home in self._homes.values():
            home.close()

    def screen(self, path: Path) -> Handling:
        """Decide how a file is imported. Call it in a trio worker thread.

        Raises:
            Refused: it is skipped.
            MeshError: the decisions of its home cannot be taken over.
        """
        file = self._files.recognize(path)
        if file is None:
            return Handling()
        if file.kind in ("hidden", "removed"):
            raise _left_out("It was erased, deleted or restricted.")
        if file.kind in ("damaged", "staging", "arriving"):
            raise _left_out("It is damaged or unfinished.")
        if (blobs := path.parent.parent) not in self._seen_blobs:
            self._inside.update(UnreleasedList(blobs))
            self._seen_blobs.add(blobs)
        if file.home is None:
            return Handling(check=partial(self._check, None, None))
        if file.home not in self._homes:
            self._homes[file.home] = home = OldHome(file.home)
            home.check_complete(self._context.home)
            trio.from_thread.run(self._take_over, home)
        return self._handling(self._homes[file.home], file)

    # ------------------------------------------------------------ files

    def _handling(self, home: OldHome, file: ArchiveFile) -> Handling:
        """Decide about a file of an old home: it is left out, a copy, or this clinic's own."""
        image = None if file.name is None else home.image(file.name.root)
        if file.name is None or image is None:
            if file.name is not None and home.is_inactive(file.name.root):
                raise _left_out("It is an inactive version of an image.")
            if file.kind == "fetched":
                raise _left_out("It is a copy whose owner is not known.")
            return Handling(check=partial(self._check, home, None))
        uid = image.study_uid
        root = file.name.root
        if image.own and image.sop_uid in self._added(home, uid):
            image = image._replace(own=False)
        if not image.own and uid in home.confined:
            raise _left_out("It came with a question, only for the old node.")
        origins = () if image.own else self._listed(home, uid).get(root, ())
        if not image.own and not origins:
            raise _left_out("It is a copy that is erased or restricted, or has no known owner.")
        self._check(home, image, uid, image.sop_uid, root)
        if not image.own and not any(self._is_old(home, origin) for origin in origins):
            return Handling(own=False)
        # Without a manifest nobody has a copy, and nothing else says who has issued the Patient ID.
        issuer = self._context.roster.issuers.get(home.node, "")
        keeps_bytes = home.is_backup or home.manifests(uid) or self._corrected(home, uid)
        return Handling(issuer="" if keeps_bytes or issuer == self._issuer else issuer)

    def _check(
        self, home: OldHome | None, image: OldImage | None, uid: str, sop_uid: str, root: Digest
    ) -> None:
        """Prepare the archive for an instance.

        Raises:
            Refused: it is erased, or restricted to another clinic.
        """
        is_erased = self._is_erased(home, image, uid, sop_uid, root)
        if self._is_withheld(home, uid) or (is_erased and root not in self._listed(home, uid)):
            raise _left_out("It is erased, or restricted to another clinic.")
        is_inside = uid in self._inside or (home is not None and uid in home.unreleased)
        if home in self._needing_consent and (image is None or image.own):
            is_inside |= not home.has_consent(uid)
        if is_inside and self._context.archive.absent_studies([uid]):
            self._unreleased.add(uid)
        self._corrected(home, uid)

    def _is_withheld(self, home: OldHome | None, uid: str) -> bool:
        """Whether the old node's successor is another clinic, and has restricted a study."""
        notes = self._store.table.notes
        successors = () if home is None else notes.line_of(home.node)[1:]
        return any(
            erasure.note.act == Act.RESTRICT and erasure.note.by in successors
            for erasure in notes.erasures(self._store.digest(uid))
        )

    def _is_erased(
        self, home: OldHome | None, image: OldImage | None, uid: str, sop_uid: str, root: Digest
    ) -> bool:
        store = self._store
        notes = self._store.table.notes
        own = image is not None and image.own
        erasures = notes.erasures(store.digest(uid))
        for origin in {origin_of(erasure.note) for erasure in erasures}:
            is_old = self._is_old(home, origin)
            erasure = store.erased(uid, origin, restricted=not is_old)
            if erasure is None or (own and not is_old):  # each owner decides about its own part
                continue
            came_later = (
                home is not None
                and image is not None
                and image.arrived_us >= erasure.at_s * SECOND
                and all(
                    erasure.packed in home.notes
                    for erasure in erasures
                    if erasure.note.act == Act.ERASE
                )
            )
            is_erased = erasure.whole or (erasure.at_s and not came_later)
            if is_erased or erasure.covers(sop_uid, root):
                return True
        return False

    def _origins(self, home: OldHome | None, uid: str) -> dict[Digest, set[NodeId]]:
        """Take over a study's manifests.

        Returns, for each content, the origins that still list it.
        """
        manifests = self._services.manifest_store
        store = self._store
        if home is not None:
            manifests.keep_stored(uid, home.manifests(uid))
        origins: dict[Digest, set[NodeId]] = {}
        for part in (share for manifest in manifests.stored(uid) for share in shares(manifest)):
            is_old = self._is_old(home, part.origin)
            erasure = store.erased(uid, part.origin, restricted=not is_old) or Erasure()
            for entry in () if erasure.withdraws(part.version) else part.entries:
                if not erasure.covers(entry.sop_uid, entry.root):
                    origins.setdefault(entry.root, set()).add(part.origin)
        return origins

    def _additions(self, home: OldHome, uid: str) -> set[str]:
        """The instances that the old node has received as additions to another clinic's study."""
        self._listed(home, uid)
        stored = self._services.manifest_store.stored(uid)
        return {
            entry.sop_uid for m in stored if m.origin == home.node for entry in added_entries(m)
        }

    def _correct(self, home: OldHome | None, uid: str) -> bool:
        """Store a study's manifests and correction. Returns whether it has a correction."""
        self._listed(home, uid)
        archive = self._context.archive
        store = self._store
        has_notes = bool(store.table.notes.about(store.digest(uid), Act.CORRECT))
        saved = None if home is None else home.correction(uid)
        if saved is not None and not (saved.published == 1 and has_notes):
            archive.restore_correction(uid, saved._replace(published=0))
        if has_notes:
            self._services.correct(uid, self._services.manifest_store.stored(uid))
        return has_notes or saved is not None

    def _is_old(self, home: OldHome | None, origin: bytes) -> bool:
        """Whether an origin is the old node or one of its predecessors.

        If the old node's id is unknown, every origin that has left the mesh counts.
        """
        if home is not None and home.node == UNKNOWN:
            return self._store.has_left(NodeId(origin))
        return home is not None and home.node in self._store.table.notes.line_of(origin)

    # ------------------------------------------------------------ decisions

    @property
    def _issuer(self) -> str:
        return self._context.config.config.issuer

    async def _take_over(self, home: OldHome) -> None:
        if home.node == UNKNOWN and not any(map(self._store.has_left, self._context.names())):
            raise LocalFault(
                "The old home has no readable identity.key, and no clinic has left this mesh.",
                "Have the founder revoke the old node first, or run `chmod 600` on that file.",
            )
        await self._catch_up(home.node)
        await self._store.keep_secrets(await trio.to_thread.run_sync(home.key_secrets))
        await self._store.keep_keys(await trio.to_thread.run_sync(home.study_keys))
        packed = await trio.to_thread.run_sync(self._verified_notes, home)
        for at in range(0, len(packed), MAX_NOTES_PER_MESSAGE):
            some = tuple(packed[at : at + MAX_NOTES_PER_MESSAGE])
            await self._exchange.answer(home.node, ExchangeNotes(some, ()))
        self.restricted = (self.restricted or 0) + await self._adopt(home, self._restrictions)
        self.opted_out += await self._adopt(home, self._opt_outs)
        await self._adopt_consents(home)
        await self._sign_corrections(home)
        await self._adopt_staff_decisions(home)
        self._exchange.contact()

    async def _adopt_staff_decisions(self, home: OldHome) -> None:
        links, rejections, moves = await trio.to_thread.run_sync(home.staff_decisions)
        if links is not None:  # a backup may have links that were removed later
            is_removed = partial(self._access_changes.is_removed, by=home.node)
            erased = await trio.to_thread.run_sync(self._erased_ids, home)
            await self._matches.adopt(links, is_removed, erased)
        if rejections is not None:
            await self._rejections.adopt(rejections)
        if moves is not None:
            await self._moves.adopt(moves)

    def _erased_ids(self, home: OldHome) -> set[str]:
        """The Patient IDs in a backup of which the old node has erased every study since."""
        erased: set[str] = set()
        kept: set[str] = set()
        for uid in home.study_uids():
            erasure = self._store.erased(uid, home.node, restricted=False)
            is_erased = erasure is not None and bool(erasure.whole or erasure.at_s)
            (erased if is_erased else kept).update(patient.number for patient in home.patients(uid))
        return erased - kept - {""}

    async def _catch_up(self, old: NodeId) -> None:
        """Get the notes that have been signed since the old node stopped."""
        await self._exchange.catch_up()
        others = [node for node in self._context.other_archives() if node != old]
        has_heard = self._exchange.is_current or any(map(self._store.table.compared_s, others))
        if others and not has_heard:
            raise Unavailable(
                "This node has not yet heard from another clinic which studies are erased.",
                "Repeat the import when `meshpacs peers` shows one as linked.",
            )

    def _verified_notes(self, home: OldHome) -> list[bytes]:
        read = self._store.reader()
        verified = []
        for packed in home.notes:
            with suppress(PeerFault):  # a note of another mesh
                if (signed := read(packed)) is not None:
                    verified.append((signed.note.at_s, packed))
        return [packed for _, packed in sorted(verified)]

    async def _adopt(self, home: OldHome, objections: Objections) -> int:
        """Take over the old node's restrictions or opt-outs, and return their number."""
        old = await trio.to_thread.run_sync(home.objections, objections.PURPOSE)
        ids = {entry.patient for entry in old}
        patients = await trio.to_thread.run_sync(self._objecting, home, ids, objections.STUDY_ACT)
        new = patients.difference(entry.patient for entry in objections.entries())
        firm = {entry.patient.number for entry in old if not entry.is_withdrawal}
        numbers = {patient.number for patient in ids} - firm
        withdrawn = {patient for patient in new if patient.number in numbers}
        await objections.add(withdrawn, is_withdrawal=True)
        await objections.add(new - withdrawn)
        return len(patients)

    async def _adopt_consents(self, home: OldHome) -> None:
        """Take over the old node's consents, but only if this is the same clinic.

        At another clinic, the studies without consent are marked as unreleased.
        """
        await self._consents.catch_up()
        is_same = self._restrictions.resolver.is_this_clinic(home.node)
        consents, issuers, was_required = await trio.to_thread.run_sync(
            lambda: (home.consents, home.issuers, home.requires_consent())
        )
        if is_same:
            await self._consents.adopt(consents.values(), issuers)
        notes = self._store.table.notes
        noted = (signed for signed in notes.all(Act.OPT_IN) if self._is_old(home, signed.note.by))
        was_required |= not all(map(notes.ends, noted))
        if was_required and not (is_same and self._consents.recorded.is_required):
            self._needing_consent.add(home)

    def _open_notes(self, study_uid: str, act: Act) -> list[SignedNote]:
        notes = self._store.table.notes
        return [
            signed
            for signed in notes.about(self._store.digest(study_uid), act)
            if not notes.ends(signed)
        ]

    def _objecting(self, home: OldHome, listed: set[PatientId], act: Act) -> set[PatientId]:
        """The patients with a restriction or opt-out at the old node, with the IDs that apply here.

        They come from the old node's table and from its notes.
        """
        old_issuer = self._context.roster.issuers.get(home.node)
        renamed = (patient for patient in listed if patient.issuer in home.issuers)
        patients = listed | {PatientId(patient.number, old_issuer or "") for patient in renamed}
        for uid in home.study_uids() if self._store.table.notes.all(act) else ():
            if any(self._is_old(home, signed.note.by) for signed in self._open_notes(uid, act)):
                patients.update(  # including linked Patient IDs
                    patient
                    for patient in home.patients(uid)
                    if not any(_covers(objector, patient) for objector in patients)
                )
        return self._with_present_issuers(home, patients, act)

    def _with_present_issuers(
        self, home: OldHome, patients: set[PatientId], act: Act
    ) -> set[PatientId]:
        """The old node's objecting patients, with the issuers under which their IDs apply here."""
        old_issuer = self._context.roster.issuers.get(home.node)
        # Images that name no issuer get this clinic's, until a handover says otherwise.
        if old_issuer and self._is_other_clinic(home, patients, act):
            patients = {
                PatientId(patient.number, patient.issuer or old_issuer) for patient in patients
            }
        elif old_issuer != self._issuer:
            patients = {
                PatientId(patient.number, "") if old_issuer in (None, patient.issuer) else patient
                for patient in patients
            }
        return {patient for patient in patients if patient.number}

    def _is_other_clinic(self, home: OldHome, patients: Collection[PatientId], act: Act) -> bool:
        """Whether this node is a successor with its own patients, to whom these IDs do not apply.

        This requires that each study of these patients has its own note, which covers the study
        under any issuer.
        """
        store = self._store
        node = self._context.node
        names = self._context.chosen_names()
        numbers = {patient.number for patient in patients}
        return (
            node in store.table.notes.line_of(home.node)
            and names.get(home.node) != names.get(node)
            and self._issuer not in ("", self._context.roster.issuers.get(home.node))
            and all(
                self._open_notes(uid, act)
                for uid in home.study_uids()
                if any(patient.number in numbers for patient in home.patients(uid))
            )
        )

    async def _sign_corrections(self, home: OldHome) -> None:
        """Sign the old node's corrections again: without a handover they would not count here."""
        store = self._store
        node = self._context.node
        notes = store.table.notes

        def is_replaced(signed: SignedNote) -> bool:
            return any(
                (other.by_founder or other.note.by == node) and other.note.at_s >= signed.note.at_s
                for other in notes.about(signed.note.about, Act.CORRECT)
            )

        wanted = [
            signed.note
            for signed in notes.all(Act.CORRECT)
            if self._is_old(home, signed.note.by) and node not in notes.line_of(signed.note.by)
            if not notes.ends(signed) and not is_replaced(signed)
        ]
        latest_s: dict[Digest, int] = {}
        for note in sorted(wanted, key=lambda note: (note.at_s, note.number)):
            after_s = max(note.at_s, latest_s.get(note.about, 0))
            signed = await store.write(
                Act.CORRECT, note.about, number=note.number, after_s=after_s, sealed=note.sealed
            )
            latest_s[note.about] = signed.note.at_s


def _covers(restricted: PatientId, patient: PatientId) -> bool:
    issuers = {restricted.issuer, patient.issuer} - {""}
    return restricted.number == patient.number and len(issuers) < 2


def _left_out(why: str) -> Refused:
    return Refused(Reason.LEFT_OUT, why)
