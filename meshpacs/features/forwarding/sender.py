"""`RuleSender`: works out what is due under one rule, and sends it, one study at a time.

A study that must stay inside the clinic never goes to another clinic's AE, even with
`inside_clinic`. A result with neither images nor an order here is held, unless the rule names its
sender. After a restore, studies wait for the members' notes, except new ones under a rule with
`inside_clinic`; those that were waiting at the backup may be sent twice.
"""

from collections.abc import Collection, Iterable, Iterator
from hashlib import sha256
from math import inf
from operator import contains

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.search import START, Position
from meshpacs.archive.index.stored_corrections import SCOPES, Correction
from meshpacs.archive.versions.corrected_version import PATIENT_TAGS
from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.common.workers import fault_of
from meshpacs.dataset.attributes import PATIENT_ID, SERIES_INSTANCE_UID, Record, stripped_text
from meshpacs.features.forwarding import destinations
from meshpacs.features.forwarding.echoes import Echoes
from meshpacs.features.forwarding.intake import Intake
from meshpacs.features.forwarding.rules import ACCESSION, Rule
from meshpacs.features.forwarding.store import ForwardingStore, Progress, Study, Verdict
from meshpacs.features.forwarding.views import UNSENT, State
from meshpacs.node.outgoing.gate import LinkVisitor, LocalUser
from meshpacs.node.ownership.attribution import is_of_device
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.finished_studies import finishing_pause_us, steps_of_study
from meshpacs.query.query import Query, Row

BATCH = 100
"""Studies whose states are stored at once."""

ROUNDS = 5
"""How often a study may grow and be sent before staff must confirm that this is no loop."""

CONTINUATIONS = 100
"""The same limit for the study's first sender, such as an MR that sends series by series."""

RETRY_S = Backoff(1.0, 60.0)
"""The pauses of a rule after failures. Untried studies wait the first."""

STUDY_RETRY_US = 120 * SECOND
"""The longest pause of a study that has failed."""

SOON_US = 2 * SECOND
"""The short poll interval for unannounced changes, such as the end of a procedure step."""

LATER_US = 60 * SECOND
"""The long poll interval for unannounced changes."""

RESTORED = phrase("This node was restored, and waits for the other clinics.")

REASONS = {
    State.WITHHELD: phrase(
        "Studies that are restricted, unreleased, without consent or erased stay here."
    ),
    State.REFUSED: phrase("The destination has refused some instances."),
}

LOOP = phrase("A study keeps growing, or returning under new UIDs. This may be a loop.")
UNDECIDED = phrase(
    "A result may be about another clinic's patient. `meshpacs forward retry NAME STUDY_UID` "
    "sends it."
)
DOUBTS = LOOP, UNDECIDED
"""The reasons for which a study is held."""


def all_rows(archive: Archive, query: Query) -> Iterator[Row]:
    """All matches in this archive, without the query's limit. For worker threads."""
    after: Position | None = START
    while after is not None:
        page = archive.search_page(query, after)
        yield from page.rows
        after = page.end


def _hold_as_loop(progress: Progress) -> None:
    progress.rounds = ROUNDS


def _failed_last(
    entries: Collection[InstanceEntry], progress: Progress
) -> tuple[InstanceEntry, ...]:
    """Put untried instances first, beginning with the SOP classes that have not failed."""
    failures = progress.failures
    classes = {entry.sop_class for entry in entries if entry.sop_uid in failures}
    return tuple(
        sorted(
            entries, key=lambda entry: (failures.get(entry.sop_uid, 0), entry.sop_class in classes)
        )
    )


def _versions(entries: Iterable[InstanceEntry], correction: Correction) -> dict[str, bytes]:
    """For each instance, a digest that changes with its content and the study's patient."""
    changes = {
        ascii((tag, old, new, *map(rule.old_values.get, SCOPES[-1])))
        for rule in correction
        for tag, old, new in rule.changes
        if tag in PATIENT_TAGS and old != new
    }
    patient = "".join(sorted(changes)).encode()
    return {entry.sop_uid: sha256(entry.root + patient).digest()[:8] for entry in entries}


class _Due(Frozen):
    """The instances of a study that a rule has yet to send, including refused ones."""

    sop_uids: set[str]
    record: Record
    """The study's patient and accession number."""
    outdated: set[str]
    """Those of the instances that were sent in another version, or with another patient."""


class RuleSender(Component):
    _node: NodeService
    _store: ForwardingStore
    _intake: Intake
    rule: Rule

    def __post_init__(self) -> None:
        self._context = self._node.context
        self._started_us = self._context.clock.wall()
        self._turn: trio.CancelScope | None = None
        self._next_s = self._failed_s = self._paused_until_s = -inf
        self._pause_s = RETRY_S.first
        self._dismissals = 0
        self._echoes = Echoes()
        self._is_stopped = False
        self.cause = ""
        """Why the last attempt has sent nothing, or not all."""

    @property
    def needs_turn(self) -> bool:
        return self._turn is None and trio.current_time() >= self._next_s

    @property
    def is_removed(self) -> bool:
        return self._node.access_changes.is_removed(self.rule.credential)

    def wake(self) -> None:
        self._next_s = -inf

    def stop(self) -> None:
        self._is_stopped = True
        if self._turn is not None:
            self._turn.cancel()

    async def take_turn(self, page: str) -> None:
        """Work until nothing more can be done now. `page` is the address of the web server."""
        if self._turn is not None or self._is_stopped:
            return
        act_for(ActingUser(f"forwarding rule {self.rule.name}"))
        self._next_s = inf
        pause_s = SOON_US / SECOND
        try:
            with trio.CancelScope() as self._turn:
                while any([await self._check_some(), await self._send_next(page)]):
                    pass
                pause_s = await self._idle_s()
        finally:
            self._turn = None
            self._next_s = min(self._next_s, trio.current_time() + pause_s)

    async def _idle_s(self) -> float:
        check_us = await self._store.next_check_us(self.rule)
        idle_s = inf if check_us is None else (check_us - self._context.clock.wall()) / SECOND
        _, wait_s = await self._next_attempt()
        return min(idle_s, wait_s)

    async def _next_attempt(self) -> tuple[str, float]:
        """The next study to send and the seconds until then, which are infinite without one."""
        if (found := await self._store.next_to_send(self.rule)) is None:
            return "", inf
        uid, paused_until_us = found
        if paused_until_us is None:
            return uid, self._failed_s + RETRY_S.first - trio.current_time()
        own_s = (paused_until_us - self._context.clock.wall()) / SECOND
        return uid, max(own_s, self._paused_until_s - trio.current_time())

    # ------------------------------------------------------------ what is due

    def matching_series(self, study_uid: str) -> dict[str, Record]:
        """The visible series of a study that the rule selects. For worker threads."""
        archive = self._context.archive
        rows = all_rows(archive, self.rule.query(study_uid))
        found = {stripped_text(row.record, SERIES_INSTANCE_UID): row.record for row in rows}
        added = () if self.rule.sender or not found else archive.marks(study_uid).added
        return {uid: record for uid, record in found.items() if uid not in added}

    def _due(self, study: Study) -> _Due:
        """Runs in a worker thread. Single instances of the result may have been erased."""
        series = self.matching_series(study.uid)
        matching = (receipt for receipt in study.receipts if receipt.source.series_uid in series)
        received = set[str]().union(*(receipt.sop_uids for receipt in matching))
        outdated = self._outdated(study)
        due = received - (study.progress.sent - outdated) - study.progress.dismissed
        return _Due(due, next(iter(series.values()), {}), outdated & due)

    def _outdated(self, study: Study) -> set[str]:
        if not (sent := study.progress.versions):
            return set()
        archive = self._context.archive
        now = _versions(archive.study_entries(study.uid), archive.corrections.of(study.uid))
        return {uid for uid in sent.keys() & now.keys() if sent[uid] != now[uid]}

    def _visible(self, study: Study, due: _Due) -> list[InstanceEntry]:
        """The entries of the due instances, in the order of their arrival. For worker threads."""
        archive = self._context.archive
        selected = self.rule.of_sop_classes(archive.study_entries(study.uid))
        entries = {entry.sop_uid: entry for entry in selected}
        arrived = (arrival.sop_uid for arrival in archive.arrivals(study.uid))
        return [entries[uid] for uid in arrived if uid in due.sop_uids and uid in entries]

    @property
    def _recipient(self) -> LocalUser | LinkVisitor:
        """A destination counts as outside the mesh, unless the administrator has said otherwise."""
        return LocalUser() if self.rule.inside_clinic else LinkVisitor()

    async def _withheld(self) -> Collection[str]:
        return await self._node.gate.withheld(self._recipient)

    async def _judge(self, study: Study, due: _Due) -> tuple[Verdict, tuple[InstanceEntry, ...]]:
        """A study's state, and the instances to send now."""
        progress = study.progress
        done = Verdict(State.SENT if progress.sent else State.IDLE)
        if not due.sop_uids:
            return done, ()
        if (check_us := await self._unfinished_until(study, due.record)) is not None:
            return Verdict(State.RECEIVING, check_us=check_us), ()
        if not (visible := await self._context.executor.read(self._visible, study, due)):
            return done, ()
        if await self._context.executor.read(contains, await self._withheld(), study.uid):
            return Verdict(State.WITHHELD, REASONS[State.WITHHELD]), ()
        entries = tuple(entry for entry in visible if entry.sop_uid not in progress.refused)
        if not entries:
            return Verdict(State.REFUSED, progress.refused[visible[0].sop_uid]), ()
        if doubt := await self._doubt(study, due, entries):
            return Verdict(State.HELD, doubt, self._context.clock.wall() + LATER_US), ()
        if progress.rounds >= ROUNDS or progress.continuations >= CONTINUATIONS:
            entries = tuple(entry for entry in entries if entry.sop_uid in progress.rest_of_round)
            if not entries:
                return Verdict(State.HELD, LOOP), ()
        is_old = self._node.decisions.is_from_backup(max(study.received_us, progress.released_us))
        if is_old or self._node.awaited_notes.holds_back(self._recipient):
            self.cause = RESTORED
            return Verdict(State.WAITING, RESTORED, self._context.clock.wall() + LATER_US), ()
        return Verdict(State.WAITING), _failed_last(entries, progress)

    async def _doubt(self, study: Study, due: _Due, entries: Collection[InstanceEntry]) -> str:
        """Why this clinic may have no right to pass instances on; empty if there is no reason."""
        node = self._node
        archive = self._context.archive
        read = self._context.executor.read
        is_released = self.rule.sender or study.progress.released_us >= study.received_us
        if is_released or node.is_only_member:
            return ""
        marks = await read(archive.marks, study.uid)
        if not (undecided := [entry for entry in entries if entry.series_uid in marks.undecided]):
            return ""
        is_examination = (
            any(map(is_of_device, undecided))
            and not any(
                node.delivery.is_shared_here(receipt.source.sender) for receipt in study.receipts
            )
            and not await read(node.ownership.withdrawing, study.uid)
        )
        return (
            ""
            if is_examination or await node.arrival_gate.orders.includes(due.record)
            else UNDECIDED
        )

    async def _unfinished_until(self, study: Study, record: Record) -> Micros | None:
        """When to ask again whether a study is finished; None if it is."""
        now_us = self._context.clock.wall()
        quiet_s = self.rule.quiet_s
        if self._intake.is_receiving(self.rule, study.uid):
            return now_us + SOON_US
        if study.was_finished or study.progress.retried_us >= study.received_us:
            return None
        if quiet_s is None:
            quiet_s = self._context.config.config.results_quiet_minutes * 60
        steps = await steps_of_study(
            self._node.performed_steps,
            study_uid=study.uid,
            accession=stripped_text(record, ACCESSION),
            patient_id=stripped_text(record, PATIENT_ID),
        )
        # No modality could send while the node was off. `abs`: the clock may have been set back.
        paused_us = abs(now_us - max(study.received_us, self._started_us))
        left_us = finishing_pause_us(steps, quiet_s) - paused_us
        poll_us = max(SOON_US, paused_us // 10) if steps else max(LATER_US, paused_us)
        return now_us + min(left_us, poll_us) if left_us > 0 else None

    async def _check_some(self) -> bool:
        """Work out the states of some changed studies. False: there are none."""
        verdicts = []
        for uid in await self._store.to_check(self.rule, self._context.clock.wall(), BATCH):
            if study := await self._store.study(self.rule, uid):
                try:
                    due = await self._context.executor.read(self._due, study)
                    verdict, _ = await self._judge(study, due)
                except MeshError as fault:
                    verdict = self._failed(study, fault)
                verdicts.append((uid, study.changes, verdict))
        if verdicts:
            await self._store.set_states(self.rule, verdicts, self._context.clock.wall())
        return bool(verdicts)

    async def follow_gate(self) -> None:
        """Recheck the studies that the gate has begun or ceased to withhold."""
        kept = await self._store.in_state(self.rule, State.WITHHELD)
        withheld = await self._withheld()
        free = await self._store.in_state(self.rule, State.WAITING) if withheld else []

        def changed() -> list[str]:
            released = [uid for uid in kept if uid not in withheld]
            return released + [uid for uid in free if uid in withheld]

        if (kept or free) and await self._store.recheck(await self._context.executor.read(changed)):
            self.wake()

    # ------------------------------------------------------------ sending

    async def _send_next(self, page: str) -> bool:
        """Try to send one study. False: there is none, or the rule pauses."""
        store = self._store
        rule = self.rule
        clock = self._context.clock
        uid, wait_s = await self._next_attempt()
        if self.is_removed or wait_s > 0:
            return False
        try:
            await self._send(uid, page)
        except* Exception as errors:  # noqa: BLE001 - no study may hold up the others
            self._failed_s = trio.current_time()
            self._paused_until_s = self._failed_s + self._pause_s
            self._pause_s = RETRY_S.after(self._pause_s)
            if study := await store.study(rule, uid):
                verdict = self._failed(study, fault_of(errors))
                await store.set_states(rule, [(uid, study.changes, verdict)], clock.wall())
        return True

    def _decisions(self) -> object:
        """A value that changes with each decision. For any thread."""
        return self._context.revision.now(), self._dismissals

    async def _current(self, uid: str) -> Study | None:
        """Apply the newest decisions, and read a study's rows. None: the rule was removed."""
        await self._node.decisions.settled(self._context.clock.wall())
        await self._node.gate.wait_hidden(uid)
        return None if self.is_removed else await self._store.study(self.rule, uid)

    async def _send(self, uid: str, page: str) -> None:
        """Judge a study again, and send what is still due."""
        store = self._store
        rule = self.rule
        context = self._context
        read = context.executor.read
        known = self._decisions()
        if (study := await self._current(uid)) is None:
            return
        correction = await read(context.archive.corrections.of, uid)
        due = await read(self._due, study)
        verdict, entries = await self._judge(study, due)
        if not entries:
            await store.set_states(rule, [(uid, study.changes, verdict)], context.clock.wall())
            return
        if due.outdated:  # not before now: a correction that is undone in time sends nothing
            await store.change(rule, [uid], lambda progress: progress.forget_sent(due.outdated))
            return
        if self._echoes.is_loop(study):
            await store.change(rule, [uid], _hold_as_loop)
            return

        def has_news() -> bool:
            return self._decisions() != known

        async def is_outdated() -> bool:
            nonlocal known
            if (newest := self._decisions()) == known:
                return False
            if (
                (now := await self._current(uid)) is None
                or {entry.sop_uid for entry in entries} - now.progress.sent - await self.unsent(uid)
                or await read(context.archive.corrections.of, uid) != correction
                or await read(contains, await self._withheld(), uid)
                or self._node.awaited_notes.holds_back(self._recipient)
            ):
                return True
            known = newest
            return False

        own = await read(
            context.archive.patients_of_instances, [entry.sop_uid for entry in entries]
        )
        accession = stripped_text(own[0][0], ACCESSION) if own else ""  # never another owner's
        versions = _versions(entries, correction)
        round_ = destinations.Round(
            self._node, store, rule, study, entries, versions, accession, has_news, is_outdated
        )
        began_us = context.clock.wall()
        await destinations.send(round_, page)
        self._echoes.note_sent(study, began_us=began_us, ended_us=context.clock.wall())
        self.cause = ""
        self._pause_s = RETRY_S.first

    def _failed(self, study: Study, fault: MeshError) -> Verdict:
        """Let a study pause for longer than its rule, so that the next attempt is another's."""
        if fault.what != self.cause:
            log.warning("forwarding_failed", rule=self.rule.name, cause=fault.what)
        self.cause = fault.what
        now_us = self._context.clock.wall()
        pause_us = max(abs(now_us - study.received_us) // 10, int(self._pause_s * SECOND))
        return Verdict(State.WAITING, fault.what, now_us + min(pause_us, STUDY_RETRY_US))

    # ------------------------------------------------------------ for staff

    async def unsent(self, study_uid: str) -> set[str]:
        """The instances of a study that are due at this moment."""
        if (study := await self._store.study(self.rule, study_uid)) is None:
            return set()
        return await self._context.executor.read(self.unsent_of, study)

    def unsent_of(self, study: Study) -> set[str]:
        """Like `unsent`, for rows that were read already. For worker threads."""
        due = self._due(study)
        return {entry.sop_uid for entry in self._visible(study, due)} if due.sop_uids else set()

    async def unmatched_by(self, other: "RuleSender") -> dict[str, set[str]]:
        """The due instances that another version of this rule would not send, by study."""
        read = self._context.executor.read
        found = {}
        for uid in await self._store.in_state(self.rule, *State):
            study = await self._store.study(self.rule, uid)
            if study and (due := await read(self.unsent_of, study)):
                receipts = [
                    receipt for receipt in study.receipts if receipt.source.counts_for(other.rule)
                ]
                if rest := due - await read(other.unsent_of, replace(study, receipts=receipts)):
                    found[uid] = rest
        return found

    async def take_over(self, old: "RuleSender") -> None:
        """Prepare the studies of the rule that this one replaces.

        Instances that only the new rule selects are dismissed, or it would send those of the past
        30 days. Refusals and releases by staff do not apply to another destination.
        """
        store = self._store
        rule = self.rule
        for uid, added in (await self.unmatched_by(old)).items():
            await self._dismiss(uid, added)

        def reset(progress: Progress) -> None:
            progress.refused = {}
            progress.released_us = 0

        if (rule.to, rule.through) != (old.rule.to, old.rule.through):
            await store.change(rule, await store.in_state(rule, *UNSENT), reset)

    async def retry(self, study_uids: Collection[str], *, is_named: bool) -> None:
        now_us = self._context.clock.wall()

        def change(progress: Progress) -> None:
            progress.refused = {}
            progress.retried_us = now_us
            progress.rounds = progress.continuations = 0
            if is_named:
                progress.released_us = now_us

        await self._store.change(self.rule, study_uids, change)
        self._failed_s = self._paused_until_s = -inf
        self._pause_s = RETRY_S.first
        self.wake()

    async def dismiss(self, study_uid: str) -> None:
        await self._dismiss(study_uid, await self.unsent(study_uid))

    async def _dismiss(self, study_uid: str, due: set[str]) -> None:
        await self._store.change(self.rule, [study_uid], lambda its: its.dismissed.update(due))
        self._dismissals += 1
        self.wake()
