"""`HiddenAnswers`: the side of a hidden search that every node runs (PROTOCOL 5.15).

It keeps nothing of an exchange but its count, and the grant if the name has opened. So it is safe
for a clinic that never chose to hide: no grant arises without the name, and withheld patients
take no part. Only an emergency lets restricted ones take part (11.8).
"""

import hashlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress

import trio

from meshpacs.archive.index.reader_filter import IndexedPatient
from meshpacs.common.cache import Cache, unchanging
from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.members import QUERYING_ROLES
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import Level, Record
from meshpacs.mesh.protocol.codec import pack
from meshpacs.mesh.protocol.messages import (
    DeclareEmergency,
    EmergencyAccess,
    EmergencyBox,
    NameBoxes,
    Noted,
    OfferedPoints,
    SeekEmergency,
    SeekPatients,
    SoughtPatient,
)
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.stalls import receive_unless_stalled
from meshpacs.node.core.context import NodeContext
from meshpacs.node.hiding import name_exchange
from meshpacs.node.hiding.name_exchange import (
    MAX_OFFERED_POINTS,
    OFFERED_STEP,
    PATIENTS_AT_ONCE,
    Offer,
)
from meshpacs.node.hiding.query_meaning import QueryMeaning
from meshpacs.node.outgoing.gate import Gate, OtherMember
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.granting import Granting
from meshpacs.node.readers.grants import GRANT_S
from meshpacs.node.readers.patient_naming import share_of_limit
from meshpacs.node.study_state.lost_studies import LostStudies
from meshpacs.query.name_tokens import stored_tokens
from meshpacs.query.query import NamedPatient, Query

IDLE_S = 30.0
"""Seconds to wait for the asker's next message."""

PAUSE_S = 0.002
"""The time that a member owes for each offered point, for each eight of its own points.

That is several times the work, which was about 0.3 ms (measured).
"""

CREDIT_S = 30.0
"""The time that a member may owe before its exchanges wait: that of several hundred patients."""

CREDIT_FOR_ONE_S = 2 * CREDIT_S
"""The same for an exchange about one patient, so that no doctor waits behind a worklist."""

MAX_OPENED = 100_000

THREADS = 2

_NO_PATIENT = IndexedPatient(row=0, study_uid="", birth_day=0, name="", patient_id="")


class HiddenAnswers(Component):
    _context: NodeContext
    _meaning: QueryMeaning
    _gate: Gate
    _access: ReadAccess
    _granting: Granting
    _lost: LostStudies
    _catch_up: Callable[[], Awaitable[None]]
    """Catches up with the signed notes, so that no restriction is missed."""
    _restricted: Callable[[], Collection[str]]
    """Returns the studies that emergency access can open. For worker threads."""
    _open: Callable[[NodeId, DeclareEmergency], Awaitable[EmergencyAccess]]
    """Answers a request for emergency access."""

    def __post_init__(self) -> None:
        self._threads = trio.CapacityLimiter(THREADS)
        self._paid_s: dict[NodeId, float] = {}
        """For each member, when the work that it has caused so far is paid for."""
        self._opened = Cache[bool](MAX_OPENED, GRANT_S, unchanging)
        """The counted messages that have led to a grant, by asker and digest."""
        self._context.requests.serve_opened(SeekPatients, self._serve)
        self._context.requests.serve_opened(SeekEmergency, self._serve)

    # ------------------------------------------------------------ the query

    async def count_lost(self, query: Query, asker: NodeId) -> int:
        """The lost studies that may match a non-partner's query, of patients whom it has named."""
        if not self._meaning.granted_days(query, asker):
            return 0
        lost = await self._lost.find(query, asker)
        patients = (_patient_of(uid, record) for uid, record in lost.items())
        grants = self._access.grants
        # Of some lost studies only the UID is known, so they may be anybody's.
        return sum(not patient.name or grants.cover(asker, patient) for patient in patients)

    # ------------------------------------------------------------ the exchange

    async def _serve(self, link: Link) -> None:
        member = self._context.roster.members().get(link.peer)
        if member is None or member.role not in QUERYING_ROLES:
            return
        await self._catch_up()
        while True:
            match await receive_unless_stalled(link, IDLE_S):
                case SeekPatients(patients):
                    await self._exchange(link, patients)
                case SeekEmergency() as emergency:
                    await self._exchange_in_emergency(link, emergency)
                case other:
                    raise PeerFault(f"A {type(other).__name__} came instead of a SeekPatients.")

    async def _exchange(self, link: Link, sought: Sequence[SoughtPatient]) -> None:
        """Run steps 2 and 4. The answers are the same for a hit and a miss."""
        asker = link.peer
        if not 0 < len(sought) <= PATIENTS_AT_ONCE:
            raise PeerFault("It has sought too many patients at once, or none.")
        pair = self._pair(asker)
        share = share_of_limit(len({patient.group for patient in sought}))
        offers = [await self._offer(pair, asker, patient, share) for patient in sought]
        await link.send(OfferedPoints(tuple(offer.points if offer else b"" for offer in offers)))
        message = await receive_unless_stalled(link, IDLE_S)
        made = [(one, offer) for one, offer in zip(sought, offers, strict=True) if offer]
        if not isinstance(message, NameBoxes) or len(message.boxes) != len(made):
            raise PeerFault("It has not sent a box for each sought patient.")
        for (one, offer), box in zip(made, message.boxes, strict=True):
            patient = await trio.to_thread.run_sync(
                name_exchange.unlock, pair, offer, box, limiter=self._threads
            )
            if patient is not None:
                await self._grant(asker, one, patient)
        await link.send(Noted())

    async def _exchange_in_emergency(self, link: Link, emergency: SeekEmergency) -> None:
        """Run steps 2 and 4. A miss is answered like a patient who is not restricted."""
        asker = link.peer
        pair = self._pair(asker)
        offer = await self._offer(pair, asker, emergency.sought, 1, emergency)
        await link.send(OfferedPoints((offer.points if offer else b"",)))
        if offer is None:
            return
        box = await receive_unless_stalled(link, IDLE_S)
        if not isinstance(box, EmergencyBox):
            raise PeerFault(f"A {type(box).__name__} came instead of an EmergencyBox.")
        declaration = await trio.to_thread.run_sync(
            name_exchange.unlock_emergency, pair, offer, box, limiter=self._threads
        )
        answer = EmergencyAccess(())
        # Refusing an invalid request would tell, without an audit entry, that the box has opened.
        if declaration is not None and declaration.query.level is Level.STUDY:
            with suppress(PeerFault):
                answer = await self._open(asker, declaration)
        await link.send(answer)

    def _pair(self, asker: NodeId) -> name_exchange.Pair:
        mesh = self._context.stored_identity.mesh
        return name_exchange.pair_of(mesh, asker=asker, non_partner=self._context.node)

    async def _grant(self, asker: NodeId, sought: SoughtPatient, patient: NamedPatient) -> None:
        """A counted message pays for one grant, or its free repetitions could open many."""
        key = asker, _digest(sought)
        is_counted = self._opened.get(key) is None
        self._opened.add(key, value=True, weight=1)
        await self._granting.grant_introduced(asker, patient, is_counted=is_counted)

    async def _offer(
        self,
        pair: name_exchange.Pair,
        asker: NodeId,
        sought: SoughtPatient,
        share: float,
        emergency: SeekEmergency | None = None,
    ) -> Offer | None:
        """Step 2; None if the asker has reached its daily limit, or the group is too large."""
        points = name_exchange.sought_points(sought)
        # A miss counts too, or a member could try all birth dates. A repetition is free.
        if not await self._granting.count_sought(
            asker, sought.group, _digest(sought), share, is_emergency=emergency is not None
        ):
            return None
        credit_s = CREDIT_S if share < 1 else CREDIT_FOR_ONE_S
        steps = len(points) // name_exchange.SOUGHT_STEP
        await self._pay(asker, steps * OFFERED_STEP, credit_s)  # before the index is read
        tokens = await self._tokens(asker, sought.group, emergency)
        if len(tokens) > MAX_OFFERED_POINTS:
            return None
        further = name_exchange.offered_count(tokens) - OFFERED_STEP
        await self._pay(asker, steps * further, credit_s)
        return await trio.to_thread.run_sync(
            name_exchange.offer, pair, sought, tokens, limiter=self._threads
        )

    async def _pay(self, asker: NodeId, units: int, credit_s: float) -> None:
        """Bound the share of the processor that one member's exchanges take, even repeated ones."""
        now_s = trio.current_time()
        paid_s = max(self._paid_s.get(asker, now_s), now_s) + units * PAUSE_S
        self._paid_s[asker] = paid_s
        await trio.sleep_until(paid_s - credit_s)

    async def _tokens(
        self, asker: NodeId, group: int, emergency: SeekEmergency | None
    ) -> set[bytes]:
        """The tokens of this archive's patients in a group, unless withheld from the asker.

        An emergency adds the restricted patients. One by UID has only its study's token.
        """
        context = self._context
        withheld = await self._gate.withheld(OtherMember(asker))
        lost = await self._lost.find(Query(Level.STUDY), asker)
        days = name_exchange.days_of(group)

        def read() -> set[bytes]:
            restricted = () if emergency is None else self._restricted()

            def takes_part(uid: str) -> bool:
                is_withheld = uid in withheld and uid not in restricted
                return not is_withheld and not self._access.is_blocked(asker, uid)

            if emergency is not None and (uid := emergency.study_uid):
                is_here = bool(context.archive.indexed_patients([uid])) and takes_part(uid)
                return {name_exchange.study_token(uid)} if is_here else set()
            patients = context.archive.indexed_patients((), days)
            patients += [other for patient in patients for other in patient.alternatives]
            patients += (_patient_of(uid, record) for uid, record in lost.items())
            return {
                token
                for patient in patients
                if patient.birth_day in days and takes_part(patient.study_uid)
                for token in stored_tokens(patient.name, patient.birth_day)
            }

        return await context.executor.read(read)


def _digest(sought: SoughtPatient) -> str:
    return hashlib.sha256(pack(sought)).hexdigest()[:32]


def _patient_of(study_uid: str, record: Record) -> IndexedPatient:
    return _NO_PATIENT._replace(study_uid=study_uid).described_by(record)
