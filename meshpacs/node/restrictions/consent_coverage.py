"""`RecordedConsents`: which patients have consented, and which studies lack a consent.

A consent is interpreted more narrowly than an objection: it covers only a study's current Patient
ID, with its issuer, and a study of two patients needs the consent of both. One under the ID of an
unidentified patient ends with its merge, since nobody can tell which bearer of that ID gave it.
"""

from collections.abc import Collection, Iterable
from threading import Lock

from meshpacs.common import limits
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote
from meshpacs.node.core.context import NodeContext
from meshpacs.node.patients.patient_links import PatientLinks
from meshpacs.node.patients.views import PatientLink
from meshpacs.node.restrictions.patient_studies import OwnStudiesWhere, PatientStudies
from meshpacs.node.restrictions.table import DecisionTable, read_consents
from meshpacs.node.restrictions.views import Consent
from meshpacs.node.signed_notes.store import NoteStore

KNOWN_NOTES = "opt-in notes"
"""The key of the stored fact that lists the opt-in notes which this home has applied."""


class RecordedConsents(Component):
    """Reads what `Consents` has recorded."""

    _context: NodeContext
    _table: DecisionTable
    _resolver: PatientStudies
    _links: PatientLinks
    _store: NoteStore

    def __post_init__(self) -> None:
        self._lock = Lock()
        self._lacks: dict[str, bool] = {}
        """By study, whether it lacks consent. Entries are dropped when that may have changed."""
        self._transaction = -1
        """The last transaction of the index whose changed studies were dropped from `_lacks`."""
        self._basis: object = None
        self._linked: tuple[PatientLink, ...] = ()
        self._changed: list[str] = []
        """Patient IDs whose studies are still to be dropped from `_lacks`."""
        self._table.on_consent = self._changed.extend

    # ------------------------------------------------------------ which studies

    @property
    def is_required(self) -> bool:
        return self.is_set or bool(self.unknown_notes())

    def of(self, patient_id: PatientId) -> Consent | None:
        """The consent under this Patient ID, or a linked one. For worker threads."""
        return self._first(self._resolver.person(patient_id))

    def _first(self, person: Iterable[PatientId]) -> Consent | None:
        for wanted in dict.fromkeys(map(self._resolver.shortened, person)):
            for consent in read_consents(self._table.select, wanted.number):
                if consent.patient == wanted and not self.has_ended_with_merge(consent):
                    return consent
        return None

    def has_ended_with_merge(self, consent: Consent) -> bool:
        merges = self._resolver.identifications(consent.patient)
        return any(consent.at_us <= merge.at_us for merge in merges)

    def lacking(self) -> Collection[str]:
        """This clinic's studies that need a consent and have none, including later arrivals."""
        if not self.is_required:
            return ()
        links = self._links.all()
        basis = self._resolver.ownership_state()
        if basis != self._basis or links is not self._linked:
            with self._lock:
                numbers = numbers_in(set(links) ^ set(self._linked))
                if basis != self._basis or "" in numbers:  # a study without a Patient ID
                    self._lacks.clear()
                self._changed.extend(numbers)
                self._basis = basis
                self._linked = links
        return OwnStudiesWhere(self._context.archive, self._is_lacking)

    def _is_lacking(self, study_uid: str) -> bool:
        """Whether a study needs a consent and has none.

        This is decided study by study, because a set that was made before a search would miss the
        studies that arrive during it.
        """
        archive = self._context.archive
        with self._lock:
            begun, ended = archive.transactions
            if begun != self._transaction or self._changed:
                numbers = self._changed[:]
                if len(numbers) > limits.CONSENTS_AT_ONCE:
                    self._lacks.clear()
                elif self._lacks:
                    changed = archive.studies_since(self._transaction)
                    for uid in (*changed, *self.studies_with(numbers)):
                        self._lacks.pop(uid, None)
                del self._changed[: len(numbers)]
                self._transaction = ended
            if (lacks := self._lacks.get(study_uid)) is None:
                people = self._resolver.people_in(study_uid)
                lacks = not all(map(self._first, people or ()))
                if people is not None:
                    self._lacks[study_uid] = lacks
            return lacks

    def studies_with(self, numbers: Collection[str]) -> Collection[str]:
        """The studies whose consent can depend on these Patient IDs, of any issuer."""
        if not numbers:
            return ()
        ids = {PatientId(number, "") for number in numbers if number}
        linked = (end for link in self._links.all() for end in (link.first, link.second))
        return self._resolver.of(ids.union(end for end in linked if end.number in numbers)).studies

    # ------------------------------------------------------------ the setting

    @property
    def is_set(self) -> bool:
        return self._context.config.config.readers_consent == "opt-in"

    def open_notes(self) -> list[SignedNote]:
        notes = self._store.table.notes
        is_ours = self._resolver.is_this_clinic
        return [
            signed
            for signed in notes.all(Act.OPT_IN)
            if is_ours(signed.note.by)
            and not any(is_ours(end.note.by) for end in notes.about(signed.digest, Act.END))
        ]

    def unknown_notes(self) -> set[str]:
        """The notes that show the setting to be older than this clinic's choice of opt-in."""
        return {signed.digest.hex() for signed in self.open_notes()} - self._table.fact(KNOWN_NOTES)


def numbers_in(links: Iterable[PatientLink]) -> set[str]:
    return {end.number for link in links for end in (link.first, link.second)}
