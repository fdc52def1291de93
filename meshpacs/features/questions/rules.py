"""`QuestionRules`: which studies a question may open, and which decisions end it (PROTOCOL 18).

A third clinic's study can be sent only to a clinic that may browse its owner's studies.

A question is withdrawn by a restriction, and by a correction to another person, but not by a
confirmed merge or new Patient ID. A typed new ID withdraws a confined one, as the consent may be
another person's. Opt-in withdraws unanswered ones without consent, and blocking a clinic those of
the last 30 days. A question stays if the other clinic leaves, and does not go to its successor.
"""

from itertools import product

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, replace
from meshpacs.features.questions.store import StoredQuestion
from meshpacs.mesh.protocol.messages import AskedStudy, Question
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.decisions.resolver import is_another_person
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.restrictions.recipients import No, Recipients
from meshpacs.node.signed_notes.store import NoteStore


class QuestionRules(Component):
    """Applies the decisions about studies to questions. Its methods are for worker threads."""

    _context: NodeContext
    _access: ReadAccess
    _ownership: Ownership
    _recipients: Recipients
    _notes: NoteStore
    _decisions: NodeDecisions

    def check_study(self, study_uid: str) -> AskedStudy:
        """A study as a question names it. Raises `LocalFault` if it may go to no clinic."""
        context = self._context
        studies = self._recipients.studies
        if study_uid in studies(No.RESTRICTED, No.RESTRICTED_ELSEWHERE):
            raise LocalFault("The patient is restricted.", "A question cannot open these studies.")
        if study_uid in studies(No.UNRELEASED):
            raise LocalFault(
                "The study was migrated from another PACS, and is not released.",
                "First: `meshpacs migrate --release-study {uid}`.",
            ).format(uid=study_uid)
        if study_uid in studies(No.CONFINED):
            raise self._not_ours(self._ownership.known_owners(study_uid) - {context.node})
        parts = self._ownership.origins(study_uid)
        is_here = parts and not context.archive.absent_studies([study_uid])
        if not (is_here and self._access.may_read(context.node, study_uid)):
            raise LocalFault(
                "The study {uid} is not in this clinic's archive.", "Open or fetch it first."
            ).format(uid=study_uid)
        origin = max(parts, key=lambda node: (self._ownership.is_ours(node), len(parts[node])))
        erasure = self._notes.erased(study_uid, origin)
        return AskedStudy(study_uid, origin, erasure.version if erasure else 0)

    def check_grant(self, reader: NodeId, study_uid: str) -> AskedStudy:
        """Like `check_study`, and also raises if another owner keeps the study from `reader`."""
        asked = self.check_study(study_uid)
        if others := self._access.limiting_owners(reader, study_uid) - {self._context.node}:
            raise self._not_ours(others)
        return asked

    def _not_ours(self, owners: set[NodeId]) -> LocalFault:
        return LocalFault(
            "The study has images of {names}, which this clinic may not pass on.",
            "Leave it out, or ask that clinic to send it.",
        ).format(names=", ".join(sorted(map(self._context.name_of, owners))))

    def without_consent(self, study_uids: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(filter(self._recipients.studies(No.NO_CONSENT).__contains__, study_uids))

    def patient_id(self, study_uid: str) -> str:
        """The Patient IDs in a study, as one text; empty if the study is not here."""
        patients = self._context.archive.indexed_patients([study_uid])
        return "".join(sorted({f"{patient.patient_id}\n" for patient in patients}))

    def patients(self, study_uid: str) -> tuple[StudyPatient, ...]:
        """The patients of a study; none if it is not here."""
        study = self._context.archive.study_patients([study_uid]).get(study_uid)
        return tuple(map(patient_in, study.records if study else ()))

    def _following_patients(self, sent: StoredQuestion) -> StoredQuestion:
        """Withdraw a question if a study is now another person's. Otherwise, note its patients."""
        uids = sent.study_uids
        is_same = self._decisions.is_same
        before = dict(zip(uids, sent.patients, strict=False))  # may be empty; filled below
        now = {uid: self.patients(uid) or before.get(uid, ()) for uid in uids}
        agreed = dict(zip(uids, sent.consent_of, strict=False))
        for uid in (uid for uid in before if before[uid] and before[uid] != now[uid]):
            pairs = list(product(before[uid], now[uid]))
            if all(is_another_person(*pair) and not is_same(*pair) for pair in pairs):
                return sent.withdrawn()
            if agreed and all(is_same(*pair) for pair in pairs):  # a consent follows a merge
                agreed[uid] = self.patient_id(uid)
        if now == before:
            return sent
        return replace(sent, patients=tuple(now.values()), consent_of=tuple(agreed.values()))

    def is_erased(self, question: Question, *, or_restricted: bool, final: bool = False) -> bool:
        """Whether an owner has erased one of the question's studies since the question was sent."""
        for study in question.studies:
            erasure = self._notes.erased(
                study.study_uid, study.origin, restricted=or_restricted, final=final
            )
            if erasure and erasure.withdraws(study.erased_version + 1):
                return True
        return False

    def is_hidden(self, stored: StoredQuestion) -> bool:
        """Whether an erasure keeps a question from being shown or sent. For any thread."""
        return self.is_erased(stored.question, or_restricted=False)

    def _is_ended_by_block(self, sent: StoredQuestion) -> bool:
        """Whether this clinic has blocked the receiver of a question that has not expired."""
        limits = self._access.lists.limits(sent.peer)
        is_blocked = limits is not None and self._context.node in limits.blocked_by
        return is_blocked and not sent.is_expired(self._context.clock.wall_s())

    def applied(self, stored: StoredQuestion) -> StoredQuestion:
        """Return a question as the current decisions about its studies and receiver require."""
        if self.is_erased(stored.question, or_restricted=not stored.is_sent, final=True):
            return stored.removed()
        if not stored.is_sent or not stored.study_uids or self.is_hidden(stored):
            return stored
        if not stored.is_withdrawn:
            stored = self._following_patients(stored)
        restricted = self._recipients.studies(No.RESTRICTED)
        uids = stored.study_uids
        confined = self.without_consent(uids)
        agreed = dict(zip(uids, stored.consent_of, strict=False))
        # Opt-in was chosen afterwards, or the study has turned out to be another patient's.
        lacks_consent = any(self.patient_id(uid) != agreed.get(uid) for uid in confined)
        if not stored.is_withdrawn and (
            (lacks_consent and (agreed or stored.is_open))
            or self._is_ended_by_block(stored)
            or any(uid in restricted for uid in uids)
            or self.is_erased(stored.question, or_restricted=True)
        ):
            return stored.withdrawn()
        absent = self._context.archive.absent_studies(stored.confined)  # absence is not consent
        confined = tuple(uid for uid in uids if uid in confined or uid in absent)
        if confined != stored.confined:
            return replace(stored, confined=confined, is_told=False)
        return stored
