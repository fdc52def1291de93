"""Asks other members who has opened a patient's studies there, and answers them (PROTOCOL 9.6)."""

from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence

import msgspec
import trio

from meshpacs.common.acting_user import ActingUser, acting_user
from meshpacs.common.errors import LocalFault, PeerFault
from meshpacs.common.ids import SECOND, NodeId, short
from meshpacs.common.limits import MAX_NAME_CHARACTERS, MAX_WANTS_PER_REQUEST
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.mesh.fetching.bulk_server import MAX_PACKED_ROWS_BYTES
from meshpacs.mesh.protocol.messages import FoundAccesses, WantAccesses
from meshpacs.mesh.signed_notes.study_notes import END_OF_TIME_S
from meshpacs.mesh.transport.link import Link
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.audit.views import AccessClinicView, AccessState, AccessView, AuditEntriesView
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import AT_ONCE, NoAnswer, ask_members, request
from meshpacs.node.patients.identity import Patients, parse_patient_id
from meshpacs.query.delivery import is_uid

ANSWER_S = 60.0
"""Seconds that a member has to read its audit log, which can have gigabytes."""

Withholds = Callable[[NodeId, Collection[str], str], Awaitable[bool]]
"""Whether a member must hear nothing of one of these studies, or of this patient."""


class AuditRequests:
    def __init__(self, context: NodeContext, record: AuditLog, withholds: Withholds) -> None:
        self._context = context
        self._record = record
        self._withholds = withholds
        self._reading = trio.CapacityLimiter(1)
        context.requests.serve(WantAccesses, self.answer)

    # ------------------------------------------------------------ answers

    async def answer(self, peer: NodeId, wanted: WantAccesses) -> FoundAccesses:
        """Answer a member if `access.share` allows that, and record that it has asked.

        Raises:
            PeerFault: it does not say about which study or patient.
        """
        patient_id = _asked_patient_id(wanted)
        allowed = self._context.config.config.access_share
        shared = "*" in allowed or self._context.is_listed(peer, allowed)
        found: tuple[AccessView, ...] = ()
        if shared and not await self._withholds(peer, wanted.studies, wanted.patient):
            async with self._reading:
                found = await self._record.about(wanted.studies, patient_id)
            studies = {each.study_uid for each in found if each.study_uid}
            hidden = {uid for uid in studies if await self._withholds(peer, [uid], "")}
            found = tuple(each for each in found if each.study_uid not in hidden)
        clinic = self._context.names().get(peer, short(peer))
        self._record.note(
            Event.ASKED,
            next(iter(wanted.studies), ""),
            clinic=clinic,
            user=ActingUser(wanted.user[:MAX_NAME_CHARACTERS] or clinic),
            patient=patient_id,
            failed=not shared,
        )
        entries, truncated = _packed(found)
        return FoundAccesses(wanted.request, shared, entries, truncated)

    # ------------------------------------------------------------ requests

    async def ask(self, patients: Patients, patient_id: str, study_uid: str) -> AuditEntriesView:
        """Who has opened a study, or the studies of a patient, at this clinic and all others.

        Raises:
            LocalFault: neither is given, or several people have the Patient ID.
        """
        if not (patient_id or study_uid):
            raise LocalFault(
                "Other clinics are asked only about one patient or study.",
                "Add --patient or --study.",
            )
        issued: PatientId | None = None
        studies: tuple[str, ...] = (study_uid,)
        if not study_uid:
            issued, studies = await _studies_of(patients, parse_patient_id(patient_id))
        context = self._context
        wanted = WantAccesses(0, studies, "" if issued is None else str(issued), acting_user().name)

        async def ask(link: Link) -> tuple[AccessState, bool, tuple[AccessView, ...]]:
            answer = await request(link, wanted, FoundAccesses)
            if not answer.shared:
                return AccessState.NOT_SHARED, False, ()
            return AccessState.ANSWERED, answer.truncated, _read(answer)

        nodes = context.other_archives()
        within_s = ANSWER_S * (1 + len(nodes) // AT_ONCE)
        found = await ask_members(
            context.connections, nodes, ask, within_s, "accesses_not_received"
        )
        accesses, clinics = [*await self._record.who(patient_id, study_uid)], []
        for node, result in found.items():
            name = context.name_of(node)
            failed = (
                AccessState.UNSUPPORTED if result is NoAnswer.UNSUPPORTED else AccessState.SILENT
            )
            state, truncated, entries = (
                (failed, False, ()) if isinstance(result, NoAnswer) else result
            )
            clinics.append(AccessClinicView(node, name, state, truncated=truncated))
            accesses += (replace(each, record_of=name) for each in entries)
        accesses.sort(key=lambda access: access.at_us)
        return AuditEntriesView(tuple(accesses), tuple(sorted(clinics, key=lambda each: each.name)))


async def _studies_of(
    patients: Patients, patient_id: PatientId
) -> tuple[PatientId | None, tuple[str, ...]]:
    """A patient's studies, and the Patient ID if it has an issuer: else it is ambiguous.

    Raises:
        LocalFault: neither is known, or several people have the ID.
    """
    patient_id = replace(patient_id, issuer=patient_id.issuer or patients.own_issuer)
    try:
        studies = await patients.study_uids(patient_id)
    except LocalFault:
        if not patient_id.issuer:
            raise
        studies = ()  # perhaps all were deleted
    if not (studies or patient_id.issuer):
        raise LocalFault(
            "Clinics describe the patient with this Patient ID differently.",
            "After a correction ask again in a minute, or use --study.",
        )
    return (patient_id if patient_id.issuer else None), studies[:MAX_WANTS_PER_REQUEST]


def _asked_patient_id(wanted: WantAccesses) -> PatientId | None:
    """Check a request; return its Patient ID, if any."""
    if len(wanted.studies) > MAX_WANTS_PER_REQUEST or not all(map(is_uid, wanted.studies)):
        raise PeerFault("It asks about invalid studies.")
    if not wanted.patient:
        if not wanted.studies:
            raise PeerFault("It asks for accesses without a study.")
        return None
    try:
        patient_id = parse_patient_id(wanted.patient)
    except LocalFault as fault:
        raise PeerFault("It asks about an invalid Patient ID.") from fault
    if not patient_id.issuer:
        raise PeerFault("It asks about a Patient ID without an issuer.")
    return patient_id


def _packed(entries: Sequence[AccessView]) -> tuple[bytes, bool]:
    """The newest entries that fit into one message, and whether there are more."""
    packed: deque[bytes] = deque()
    free = MAX_PACKED_ROWS_BYTES - 2
    for entry in reversed(entries):
        data = msgspec.json.encode(entry)
        free -= len(data) + 1
        if free < 0:
            break
        packed.appendleft(data)
    return b"[" + b",".join(packed) + b"]", len(packed) < len(entries)


def _read(answer: FoundAccesses) -> tuple[AccessView, ...]:
    try:
        found = msgspec.json.decode(answer.entries, type=tuple[AccessView, ...])
    except msgspec.MsgspecError as error:
        raise PeerFault("Its list of accesses is malformed.") from error
    if not all(0 <= entry.at_us < END_OF_TIME_S * SECOND for entry in found):
        raise PeerFault("Its list of accesses has an impossible time.")
    return found
