"""`Emergencies`: emergency (break-glass) access to restricted studies (PROTOCOL 11.8).

The restricting clinic logs who has asked and why, and alerts its administrator. The other clinic
does not pass the studies on, and removes them after a day.

Requests use bulk links and no flood, so that forwarding nodes do not learn the reason. A
non-partner that cannot be asked without a name or UID is reported as if too many patients matched
there.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import suppress

import trio

from meshpacs.common.acting_user import ActingUser, acting_user
from meshpacs.common.errors import LocalFault, MeshError, PeerFault
from meshpacs.common.ids import SECOND, Micros, NodeId, short
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.common.workers import Worker
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, first_text
from meshpacs.mesh.protocol.messages import DeclareEmergency, EmergencyAccess
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.mesh.transport.link import Link
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import EMERGENCY, Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import NoAnswer, ask_members, request
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.outgoing.gate import Gate, OtherMember
from meshpacs.node.patients.person import patient_id_in
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.granting import Granting
from meshpacs.node.restrictions.emergency_file import BorrowedStudy, OpenedPatient, OpenEmergencies
from meshpacs.node.restrictions.emergency_queries import (
    candidates_of,
    identifies,
    is_about_unidentified,
    is_meant,
    requested_study,
    requests_for,
)
from meshpacs.node.restrictions.emergency_state import EmergencyState
from meshpacs.node.restrictions.recipients import Recipients
from meshpacs.node.restrictions.restrictions import Restrictions
from meshpacs.node.search.finder import Finder
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.delivery import is_uid
from meshpacs.query.naming import named_in
from meshpacs.query.query import Query

SOUGHT_S = 600.0
"""Seconds after a request in which searches are taken to be about the emergency."""

OPEN_S = 24 * 3600
"""Seconds for which emergency access lasts. Then a user must state a reason again."""

MAX_PATIENTS = 3
"""Patients that one request can open, as names are not unique. If more match, none is opened."""

MAX_STUDIES = 5_000
"""Maximum studies that one member can open at once."""

ANSWER_S = 8.0
"""Seconds that members have to answer."""

REASON_CHARACTERS = 300

POLL_S = 10.0
"""Seconds between two checks for expired access."""


class EmergencyView(Frozen):
    """The result of a request for emergency access."""

    studies: int
    """Restricted studies at other clinics."""
    until_us: Micros
    """The end of the access; 0 if no study was opened."""
    unclear: bool
    """Whether a clinic has opened nothing, because several patients fit, or none is named."""
    silent: tuple[str, ...]
    """Clinics that have not answered."""


class Emergencies(Component):
    _context: NodeContext
    _state: EmergencyState
    _restrictions: Restrictions
    _recipients: Recipients
    _store: NoteStore
    _erasures: Erasures
    _audit: AuditLog
    _access: ReadAccess
    _granting: Granting
    _gate: Gate
    _finder: Finder
    _ask_non_partner: Callable[[Sequence[DeclareEmergency], Link], Awaitable[list[EmergencyAccess]]]
    """Sends requests that only a member with their patient can read (PROTOCOL 5.15)."""

    def __post_init__(self) -> None:
        self._context.requests.serve(DeclareEmergency, self.answer)
        self.worker = Worker("emergency_access", self._remove_borrowed, POLL_S)

    # ------------------------------------------------------------ this clinic has an emergency

    async def declare(self, queries: Sequence[Query], reason: str) -> EmergencyView:
        """Ask all members to open the restricted studies of a patient.

        Afterwards they can be found and fetched like all studies. Each study matches one of the
        queries; those that do not name a patient have no effect.

        Raises:
            LocalFault: there is no reason, or no query names a patient.
        """
        reason = " ".join(reason.split())
        if not any(map(str.isalpha, reason)) or len(reason) > REASON_CHARACTERS:
            raise LocalFault(
                "Emergency access needs a reason.",
                "Write a few words, up to {characters} characters.",
            ).format(characters=REASON_CHARACTERS)
        requests = requests_for(queries)
        user = acting_user().name
        if not requests and any(map(is_about_unidentified, queries)):
            raise LocalFault(
                "Nothing was opened, because many unidentified patients share this name.",
                "Give the exact Patient ID. If the study is at a separate practice, ask that "
                "practice for its UID, and run `meshpacs fetch STUDY_UID --emergency REASON`.",
            )
        if not requests:
            raise LocalFault(
                "Emergency access is for one patient, and the search names none.",
                "Give the whole family name and given name, or an exact Patient ID, accession "
                "number or Study Instance UID.",
            )
        self._state.sought_until_s = trio.current_time() + SOUGHT_S
        for query in requests:
            await self._grant(self._context.node, query, user, reason)
        messages = [DeclareEmergency(query, reason, user) for query in requests]
        nodes = self._context.other_archives()
        non_partners = self._context.non_partners()

        async def ask(link: Link) -> list[EmergencyAccess]:
            if link.peer in non_partners:
                return _checked(await self._ask_non_partner(messages, link))
            return _checked([await request(link, one, EmergencyAccess) for one in messages])

        found = await ask_members(
            self._context.connections, nodes, ask, ANSWER_S, "emergency_unheard"
        )
        answers = [
            study for answer in found.values() if isinstance(answer, list) for study in answer
        ]
        studies = {uid: None for answer in answers for uid in answer.studies}
        until_s = self._store.now_s + OPEN_S
        if studies:
            await self._state.change(lambda now: _borrow(now, studies, until_s))
            await self._erasures.erased_copies.apply()  # a copy that was hidden here is shown again
        await self._audit_request(requests, studies, reason)
        silent = (node for node in nodes if isinstance(found[node], NoAnswer))
        return EmergencyView(
            studies=len(studies),
            until_us=until_s * SECOND if studies else 0,
            unclear=any(answer.unclear for answer in answers),
            silent=tuple(sorted(map(self._context.name_of, silent))),
        )

    async def _audit_request(
        self, requests: Sequence[Query], opened: Collection[str], reason: str
    ) -> None:
        """Record this clinic's request under each Patient ID that it has made readable."""
        if opened:
            requests = [Query(Level.STUDY, ((attributes.STUDY_INSTANCE_UID, tuple(opened)),))]
        returned = (
            attributes.PATIENT_ID,
            attributes.ISSUER_OF_PATIENT_ID,
            attributes.STUDY_INSTANCE_UID,
        )
        patients: set[PatientId] = set()
        try:
            with suppress(MeshError):
                for query in requests:
                    found = await self._finder.find_quickly(replace(query, returns=returned))
                    patients |= {patient_id_in(match.record) for match in found.matches}
        finally:
            for patient in sorted(patients) or (None,):
                self._audit.note(Event.CHANGED, patient=patient, detail=EMERGENCY + reason)

    async def _grant(self, node: NodeId, request: Query, user: str, reason: str) -> None:
        """Let a clinic that may not browse read the patient or the study of its request."""
        uid = requested_study(request)
        await self._granting.open_in_emergency(node, named_in(request), uid, user, reason)

    async def _remove_borrowed(self) -> None:
        borrowed = self._state.borrowed()
        now_s = self._store.now_s
        ended = [loan for loan in borrowed if self._is_lifted(loan.study_uid)]
        over = [loan.study_uid for loan in borrowed if loan.until_s <= now_s and loan not in ended]
        if over:
            await (
                self._erasures.erased_copies.apply()
            )  # the notes about these studies apply here again
            archive = self._context.archive
            gone = await self._context.executor.read(archive.absent_studies, over)
            removed = {*gone, *(uid for uid in over if not self._erasures.is_restricted(uid))}
            ended += [loan for loan in borrowed if loan.study_uid in removed]
        if ended:
            await self._state.change(
                lambda now: replace(
                    now, borrowed=tuple(loan for loan in now.borrowed if loan not in ended)
                )
            )

    def _is_lifted(self, study_uid: str) -> bool:
        """Whether the study was restricted, and is not any more."""
        notes = self._store.table.notes
        restricting = notes.about(self._store.digest(study_uid), Act.RESTRICT)
        return bool(restricting) and all(
            notes.ended_s(signed) is not None for signed in restricting
        )

    # ------------------------------------------------------------ another clinic has one

    async def answer(self, node: NodeId, message: DeclareEmergency) -> EmergencyAccess:
        """Open the studies of a restricted patient to a member.

        Raises:
            PeerFault: it has stated no reason.
            Unavailable: this node was restored, and would serve nothing that it opens.
        """
        reason = " ".join(message.reason.split())
        if not reason or len(reason) > REASON_CHARACTERS:
            raise PeerFault("A request for emergency access has no reason.")
        await self._gate.withheld(OtherMember(node))
        query = message.query
        limits = self._access.lists.limits(node)
        is_limited = limits is not None and self._context.node not in limits.open_origins
        if not identifies(query, is_limited=is_limited):
            return EmergencyAccess((), unclear=True)
        await self._grant(node, query, message.user.strip()[:64], reason)
        executor = self._context.executor
        restricted = await executor.read(self._recipients.for_emergencies)
        if not restricted:
            return EmergencyAccess(())
        rows, _ = await executor.search(candidates_of(query), self._access.filter(node))
        rows = tuple(row for row in rows if is_meant(query, row.record))
        found = {first_text(row.record, attributes.STUDY_INSTANCE_UID) for row in rows}
        patients = list(dict.fromkeys(restricted[uid] for uid in restricted if uid in found))
        if len(patients) > MAX_PATIENTS:
            return EmergencyAccess((), unclear=True)
        if not patients:
            return EmergencyAccess(())
        clinic = self._context.names().get(node, short(node))
        user = message.user.strip()[:64] or clinic
        until_s = self._store.now_s + OPEN_S
        opened = tuple(OpenedPatient(patient, node, user, until_s) for patient in patients)
        await self._state.change(lambda now: _open(now, opened, self._store.now_s))
        studies = tuple(uid for uid in restricted if restricted[uid] in patients)
        unreadable = await self._access.unreadable(node, studies, also_absent=True)
        studies = tuple(uid for uid in studies if uid not in unreadable)
        for study_uid in studies:
            self._audit.note(
                Event.CHANGED,
                study_uid,
                clinic=clinic,
                user=ActingUser(user),
                patient=restricted[study_uid],
                detail=EMERGENCY + reason,
            )
        await self._audit.write()  # before anything is sent
        log.warning("emergency_access", peer=short(node), patients=len(patients))
        return EmergencyAccess(studies)

    async def problems(self) -> Sequence[Problem]:
        """The problems and notices about restricted patients and emergency access."""
        return (*self._opened(), *await self._restrictions.problems())

    def _opened(self) -> Iterator[Problem]:
        names = self._context.names()
        now_s = self._store.now_s
        until: dict[tuple[str, str], int] = {}
        for opening in self._state.opened():
            if now_s < opening.until_s:
                who = opening.user, names.get(NodeId(opening.node), short(NodeId(opening.node)))
                until[who] = max(until.get(who, 0), opening.until_s)
        for (user, clinic), until_s in until.items():
            person = (
                clinic if user == clinic else phrase("{user} at {clinic}", user=user, clinic=clinic)
            )
            at = time.strftime("%A, %H:%M", time.localtime(until_s))
            yield Problem(
                Health.DEGRADED,
                "{person} has emergency access, and can open a restricted patient's studies until "
                "{at}.",
                "Check the reason with `meshpacs audit who`; ask that clinic if it is unclear.",
            ).format(person=person, at=at)


def _checked(answers: list[EmergencyAccess]) -> list[EmergencyAccess]:
    for answer in answers:
        if len(answer.studies) > MAX_STUDIES or not all(map(is_uid, answer.studies)):
            raise PeerFault(
                "Its answer to a request for emergency access has invalid or too many studies."
            )
    return answers


def _borrow(now: OpenEmergencies, studies: Collection[str], until_s: int) -> OpenEmergencies:
    others = tuple(loan for loan in now.borrowed if loan.study_uid not in studies)
    added = tuple(BorrowedStudy(uid, until_s) for uid in studies)
    return replace(now, borrowed=(*others, *added))


def _open(now: OpenEmergencies, opened: tuple[OpenedPatient, ...], now_s: int) -> OpenEmergencies:
    """Add the newly opened entries, and drop expired ones."""
    added = {(opening.node, opening.patient) for opening in opened}
    others = tuple(
        opening
        for opening in now.opened
        if now_s < opening.until_s and (opening.node, opening.patient) not in added
    )
    return replace(now, opened=(*others, *opened))
