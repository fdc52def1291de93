"""`StudyStates`: computes the state of a study.

It has four sources: manifests say who owns which instances, signed notes what was decided, the
members' answers what they have now, and leases what a member had when it last answered.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Component, replace
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.signed_notes import study_notes
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.holder_manifests import ask_manifests
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.search.all_studies import Ask, Rows, Statuses, ask_for_all_studies
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.node.study_state.allowed_holders import allowed_holders
from meshpacs.node.study_state.holdings import Holdings, ask_holdings, studies_only_at
from meshpacs.node.study_state.receipts import Receipts
from meshpacs.node.study_state.views import (
    CopyState,
    CopyView,
    Demand,
    Leases,
    OwnerView,
    ReceiptState,
    StudyStateView,
)
from meshpacs.query.query import Status
from meshpacs.query.reported_images import NOTES

MISSING_SHOWN = 100

MAY_HAVE = frozenset(CopyState) - {CopyState.LOST, CopyState.GONE, CopyState.COPYING}
"""States in which a member that does not show its instances now may still have them."""

_EntriesByNode = Mapping[NodeId, Collection[InstanceEntry]]


class StudyStates(Component):
    """Says who owns and holds a study, and which decisions apply to it. No other code does.

    `leases` and `_demand` come from replication, and `kept_until` gives the end of retention.
    """

    _context: NodeContext
    _ownership: Ownership
    _exchange: NoteExchange
    _services: FetchServices
    _fetcher: FetchManager
    _query: Ask
    leases: Callable[[str], Awaitable[Leases | None]]
    _demand: Callable[[NodeId, str], Awaitable[Demand | None]]
    kept_until: Callable[[str], Awaitable[str]]

    def __post_init__(self) -> None:
        self._notes = self._exchange.store
        self._locate = self._services.locate
        self._ask_manifests = partial(
            ask_manifests, self._context, self._services.manifest_store, own=False
        )
        self._ask = self._fetcher.holdings

    async def holdings(self, study_uid: str) -> Holdings:
        """Ask all members which instances of a study they have.

        Raises:
            Unavailable: the mesh could not be asked.
        """
        return await ask_holdings(self._context.node, study_uid, self._locate, self._ask)

    async def only_at(self, node: NodeId, found: dict[str, None]) -> bool:
        """Collect the studies that would lose instances with a member. False: there may be more."""
        members = self._context.roster.members()
        answers = list[Rows]()

        def collect(rows: Rows, statuses: Statuses) -> bool:
            staying = {one for one, member in members.items() if not member.retired}
            answers.append({one: some for one, some in rows.items() if one in {node, *staying}})
            return statuses.get(node) in {Status.ANSWERED, Status.TRUNCATED}

        complete = await ask_for_all_studies(self._query, collect)
        for rows in answers:
            found.update(dict.fromkeys(await studies_only_at(node, rows, self._ask)))
        return complete

    async def known_owners(self, study_uid: str) -> set[NodeId]:
        """The owners of a study, as far as this node knows them without asking a member.

        A clinic that has only saved measurements is left out.
        """
        ownership = self._ownership

        def read() -> set[NodeId]:
            owners = (
                ownership.known_owners(study_uid) if ownership.knows_owners(study_uid) else set()
            )
            parts = ownership.parts(study_uid) if len(owners) > 1 else {}
            measuring = {node for node in parts if all(e.modality in NOTES for e in parts[node])}
            return owners - measuring or owners

        return await self._context.executor.read(read)

    async def wanted(self, study_uid: str) -> int:
        """How many clinics should hold a study; 0 if this node has no record of it."""
        leases = await self.leases(study_uid)
        return 0 if leases is None else leases.wanted

    def restricted_by(self, node: NodeId) -> int:
        """The number of studies that a member has restricted, and that no query finds."""
        notes = self._notes.table.notes
        own = (signed for signed in notes.all(study_notes.Act.RESTRICT) if signed.note.by == node)
        return len({signed.note.about for signed in own if notes.ended_s(signed) is None})

    async def of(self, study_uid: str, holdings: Holdings | None = None) -> StudyStateView:
        """The state of a study. The members are asked, unless their `holdings` are given.

        Raises:
            LocalFault: nobody who answered knows the study.
            Unavailable: the mesh could not be asked.
        """
        context = self._context
        ownership = self._ownership
        holdings = holdings or await self.holdings(study_uid)
        leases = await self.leases(study_uid)
        await self._ask_manifests(study_uid, holdings.held.keys() - {context.node})
        origins, parts = await context.executor.read(
            lambda: (ownership.origins(study_uid), ownership.parts(study_uid))
        )
        notes = self._notes.table.notes
        digest = self._notes.digest(study_uid)
        withdrawals = _withdrawals(notes, digest)
        if not (parts or leases or withdrawals or holdings.held or holdings.lost_at):
            raise _unknown_study(study_uid, silent=self._names(holdings.unheard))

        owners = self._owners(parts, leases)
        is_owner = context.node in owners
        restricted_by = self._signers(withdrawals, study_notes.Act.RESTRICT)
        if restricted_by:
            leases = self._restricted_leases(leases, owners)
        entries = _by_sop_uid(parts) | _by_sop_uid(holdings.held)
        hidden, waiting = self._receipts(withdrawals)
        copies = hidden | self._copies(holdings, leases, owners, entries)
        instances, size_bytes = _size(entries.values(), leases)
        lost = _count_lost(instances, holdings, copies.values())
        if restricted_by and not is_owner:
            lost = 0  # the owner of a restricted study does not say what it has

        leased_origin = leases.origin if leases else None
        first_origin = next(iter(origins), leased_origin)
        demand = await self._ask_demand(
            study_uid, holdings, leases, owners, is_restricted=bool(restricted_by)
        )
        return StudyStateView(
            study_uid=study_uid,
            origin=None if first_origin is None else ownership.owner_of(first_origin),
            decider=leases.decider if leases else None,
            instances=instances,
            bytes=size_bytes,
            wanted=demand.wanted,
            copies=tuple(copies[node] for node in sorted(copies)),
            plan=leases.plan if leases else "",
            owners=tuple(OwnerView(node, context.name_of(node), n) for node, n in owners.items()),
            unheard=self._names(holdings.unheard),
            lost=lost,
            lost_at=self._names(holdings.lost_at),
            restricted_by=restricted_by,
            erased_by=self._signers(withdrawals, study_notes.Act.ERASE),
            erased=_count_erased(withdrawals),
            held_by=self._signers(notes.holds(digest), study_notes.Act.HOLD),
            waiting=self._names(waiting),
            kept_until=await self.kept_until(study_uid) if is_owner else "",
            allowed=self._names(self._allowed(leased_origin or first_origin)),
            demand=demand.demand,
            used_by=demand.clinics,
        )

    def _owners(self, parts: _EntriesByNode, leases: Leases | None) -> dict[NodeId, int]:
        """Each owner with the number of its instances."""
        if not parts and leases is not None:  # the manifests were lost with the disk
            return {self._ownership.owner_of(leases.origin): leases.instances}
        return {owner: len(entries) for owner, entries in parts.items()}

    def _restricted_leases(
        self, leases: Leases | None, owners: Collection[NodeId]
    ) -> Leases | None:
        """The leases of a restricted study. With a single owner, no copy counts or is made."""
        if leases is None or len(owners) != 1:
            return leases
        node = self._context.node
        is_owner = node in owners
        own = tuple(copy for copy in leases.copies if is_owner and copy.node == node)
        return replace(leases, copies=own, wanted=1, plan="")

    async def _ask_demand(
        self,
        study_uid: str,
        holdings: Holdings,
        leases: Leases | None,
        owners: Iterable[NodeId],
        *,
        is_restricted: bool,
    ) -> Demand:
        """The coordinator's figures. Without its answer, only the leases say what is wanted."""
        coordinator = leases.decider if leases else next(iter(owners), None)
        answer = None
        if coordinator and coordinator not in holdings.unheard and not is_restricted:
            answer = await self._demand(coordinator, study_uid)
        return answer or Demand(wanted=leases.wanted if leases else 0, demand=0.0, clinics=0)

    def _copies(
        self,
        holdings: Holdings,
        leases: Leases | None,
        owners: Collection[NodeId],
        entries: Mapping[str, InstanceEntry],
    ) -> dict[NodeId, CopyView]:
        """The copies with a lease, corrected by the answers, and those without one."""
        context = self._context
        now_us = self._context.clock.wall()
        members = context.roster.members()
        copies = {copy.node: copy for copy in (leases.copies if leases else ())}
        for node in {*copies, *holdings.held, *holdings.lost_at}:
            knows_leases = context.node in {node, *owners, leases and leases.decider}
            unleased = CopyState.CACHED if knows_leases else CopyState.PRESENT
            copy = copies.get(node) or CopyView(node, context.name_of(node), unleased)
            if node in holdings.unheard or node not in members:
                has_expired = 0 < copy.until_us < now_us
                if copy.state is CopyState.KEPT and has_expired:
                    copies[node] = replace(copy, state=CopyState.UNCONFIRMED)
                continue
            held = {entry.sop_uid for entry in holdings.held.get(node, ())}
            missing = sorted(entries.keys() - held)
            state = _state_by_answer(
                copy,
                holdings,
                is_owner=node in owners,
                is_unleased=copy.state is unleased,
                is_complete=not missing,
            )
            copies[node] = replace(
                copy,
                state=state,
                until_us=copy.until_us if held else 0,
                instances=len(held),
                confirmed_us=now_us,
                missing=tuple(missing[:MISSING_SHOWN]),
            )
        return copies

    def _receipts(
        self, withdrawals: Iterable[study_notes.SignedNote]
    ) -> tuple[dict[NodeId, CopyView], list[NodeId]]:
        """The copies that are hidden and not deleted yet, and the members that may show theirs."""
        context = self._context
        hidden = {}
        waiting = []
        receipts = Receipts(context, self._exchange)
        for signed in withdrawals:
            for node in (context.node, *context.other_archives()):
                receipt = receipts.of(signed, node)
                if receipt.state is ReceiptState.HIDDEN:
                    hidden[node] = CopyView(
                        node, receipt.name, CopyState.HIDDEN, 0, receipt.instances, receipt.at_us
                    )
                elif receipt.state in (ReceiptState.POSTPONED, ReceiptState.UNSUPPORTED) or (
                    # Only the signer compares notes with all at once, so only it knows this.
                    receipt.state is ReceiptState.OPEN and signed.note.by == context.node
                ):
                    waiting.append(node)
        return hidden, waiting

    def _allowed(self, origin: NodeId | None) -> list[NodeId]:
        if origin is None:
            return []
        return list(allowed_holders(self._context, origin, self._ownership.owner_of(origin)))

    def _signers(
        self, notes: Iterable[study_notes.SignedNote], act: study_notes.Act
    ) -> tuple[str, ...]:
        """The names of the clinics that have signed this act for the whole study.

        Erasures of single instances do not count.
        """
        acts = study_notes.ERASURES if act is study_notes.Act.ERASE else (act,)
        found = (
            signed.note
            for signed in notes
            if signed.note.act in acts and not study_notes.parts_of(signed.note)
        )
        return self._names(note.by for note in found)

    def _names(self, nodes: Iterable[bytes]) -> tuple[str, ...]:
        return tuple(sorted(set(map(self._context.name_of, nodes))))


def _withdrawals(notes: study_notes.StudyNotes, study: Digest) -> list[study_notes.SignedNote]:
    """The erasures and restrictions of a study that are in force."""
    return [
        signed
        for signed in notes.about(study, *study_notes.WITHDRAWALS)
        if notes.state(signed) is study_notes.ErasureState.APPLIES or notes.hides(signed)
    ]


def _unknown_study(study_uid: str, silent: Collection[str]) -> LocalFault:
    which = phrase("; no answer from: {silent}", silent=", ".join(silent)) if silent else ""
    return LocalFault(
        "No clinic that answered has the study {uid}{which}.",
        "Copy a Study Instance UID that `meshpacs find` shows.",
    ).format(uid=study_uid, which=which)


def _by_sop_uid(by_node: _EntriesByNode) -> dict[str, InstanceEntry]:
    return {entry.sop_uid: entry for entries in by_node.values() for entry in entries}


def _size(entries: Collection[InstanceEntry], leases: Leases | None) -> tuple[int, int]:
    """A study's instances and bytes. If no instance is known, the leases give the numbers."""
    size_bytes = sum(entry.size_bytes for entry in entries)
    if leases is None:
        return len(entries), size_bytes
    return len(entries) or leases.instances, size_bytes or leases.bytes


def _count_lost(instances: int, holdings: Holdings, copies: Iterable[CopyView]) -> int:
    """How many instances no member has shown, and no copy that was not seen can have."""
    unseen = sum(
        copy.instances
        for copy in copies
        if copy.node not in holdings.held and copy.state in MAY_HAVE
    )
    return max(0, instances - len(_by_sop_uid(holdings.held)) - unseen)


def _count_erased(withdrawals: Iterable[study_notes.SignedNote]) -> int:
    """How many instances these notes erase by name."""
    return len({name for signed in withdrawals for name in study_notes.parts_of(signed.note)})


def _state_by_answer(
    copy: CopyView, holdings: Holdings, *, is_owner: bool, is_unleased: bool, is_complete: bool
) -> CopyState:
    """The state of a copy whose holder has just said which instances it has."""
    is_damaged = copy.node in holdings.lost_at and not is_complete
    is_empty = not holdings.held.get(copy.node)
    is_coming = copy.state is CopyState.COPYING and bool(holdings.held)
    if is_damaged or (is_empty and not is_coming):
        return CopyState.LOST
    has_caught_up = copy.state is CopyState.OUTDATED and is_complete
    if is_owner and (is_unleased or has_caught_up):
        return CopyState.ORIGIN
    if copy.state in (CopyState.KEPT, CopyState.OUTDATED):
        return CopyState.KEPT if is_complete else CopyState.OUTDATED
    return copy.state
