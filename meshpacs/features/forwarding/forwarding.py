"""`Forwarding`: keeps the rules, gives their senders turns, and reports what waits."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from math import inf

import trio

from meshpacs.common import quoting
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.phrases import counted, phrase
from meshpacs.common.problems import Health, Problem, ProminentNote
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker, logged
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, stripped_text
from meshpacs.dataset.dates import DAY_US
from meshpacs.dicom.ae_registry import read_ae_registry
from meshpacs.features.forwarding import destinations, rules
from meshpacs.features.forwarding.intake import Intake
from meshpacs.features.forwarding.rules import Rule, Rules
from meshpacs.features.forwarding.sender import DOUBTS, REASONS, RuleSender, all_rows
from meshpacs.features.forwarding.store import ForwardingStore
from meshpacs.features.forwarding.views import UNSENT, AddedRule, RuleView, State, StudyView
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.study_changes import BATCH, POLL_S, Changed, StudyChanges
from meshpacs.node.decisions.resolver import Resolver
from meshpacs.node.service import NodeService
from meshpacs.query.parser import parse_query

MAX_RULES = 64

MAX_QUIET_S = 86_400

LISTED = 50
"""Studies of each state that the view of one rule lists."""

LATE_US = 3600 * SECOND
"""How long a study may wait before `health` reports it."""

KEPT_US = 30 * DAY_US
"""How long a correction, a repair or a stopped erasure can still make an instance due."""

GAP_NOTE_US = 7 * DAY_US
"""How long `health` says that receipts were lost."""

GATE_S = 60.0
"""Seconds between two checks of the withheld studies."""

SHRINK_S = 86_400.0
"""Seconds between two removals of old rows."""


def _studies(count: int) -> str:
    return counted(count, "study", "studies")


class Forwarding(Component):
    _node: NodeService

    def __post_init__(self) -> None:
        context = self._context = self._node.context
        self._file = JsonFile(context.home.forwarding_file, Rules)
        self.store = ForwardingStore(context.home.forwarding)
        is_erased = self._node.erasures.is_erased
        self.intake = Intake(context, self.store, lambda: self._rules, is_erased, self._wake_all)
        self._senders = {rule.name: self._new_sender(rule) for rule in self._rules}
        self._changes = StudyChanges(context.executor, self._note_changes)
        self._changing = trio.Lock()
        self._is_restored = self._node.awaited_notes.is_waiting()
        self._looked_us: float = inf
        self._gate_s = self._shrink_s = -inf
        self._page = ""
        self._outdated_us: dict[str, int] = {}
        """When this process has removed each rule that a restore had brought back."""
        self.worker = Worker("forwarding", self._look, POLL_S)

    @property
    def _rules(self) -> tuple[Rule, ...]:
        return self._file.now.rules

    def _new_sender(self, rule: Rule) -> RuleSender:
        return RuleSender(self._node, self.store, self.intake, rule)

    # ------------------------------------------------------------ in the background

    async def load(self) -> None:
        """Continue where the last process has ended. Without a rule, no file is made."""
        if not self._rules:
            return
        store = self.store
        archive = self._context.archive
        now_us = self._context.clock.wall()
        await store.set_rules(self._rules, gap_us=now_us)
        if self._is_restored:
            await store.note_gap(now_us)
        if self._is_restored or archive.repaired.is_new_index:  # the cursor is another index's
            await store.recheck_all()
        self._changes.seek(archive.position_after_open(await store.position()))
        await self.intake.load()

    async def run(
        self, page: str, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Send until cancelled. Webhooks get DICOMweb addresses below that of the web `page`."""
        self._page = page
        await self._context.workers.run(self.worker, task_status=task_status)

    async def _look(self) -> float | None:
        await self.intake.close_receipts()
        for name in [name for name, sender in self._senders.items() if sender.is_removed]:
            await self.remove(name)  # a restore has brought it back
            self._outdated_us[name] = self._context.clock.wall()
        now_s = trio.current_time()
        now_us = self._context.clock.wall()
        if now_s >= self._shrink_s and self.store.exists:
            self._shrink_s = now_s + SHRINK_S
            self.worker.start_soon(self._shrink)
        if not self._senders:
            return GATE_S
        is_restored = self._node.awaited_notes.is_waiting()
        if now_us < self._looked_us or is_restored != self._is_restored:
            await self.store.end_pauses(now_us)
            self._wake_all()
        self._looked_us = now_us
        self._is_restored = is_restored
        await self._changes.poll()
        if now_s >= self._gate_s:
            self._gate_s = now_s + GATE_S
            for sender in list(self._senders.values()):
                await sender.follow_gate()
        for sender in self._senders.values():
            if sender.needs_turn:
                self.worker.start_soon(sender.take_turn, self._page)
        return None

    async def _shrink(self) -> None:
        """Keep only the destinations of old studies, and nothing of old erased ones."""
        context = self._context
        after = ""
        await self.store.shrink(context.clock.wall() - KEPT_US)
        while uids := await self.store.shrunk_studies(after, BATCH):
            erased = filter(self._node.erasures.is_erased, uids)
            await self.store.forget(
                await context.executor.read(context.archive.absent_studies, erased)
            )
            after = uids[-1]

    def _wake_all(self) -> None:
        for sender in self._senders.values():
            sender.wake()

    async def _note_changes(self, changed: Changed) -> None:
        if changed and await self.store.recheck(changed, max(changed.values())):
            self._wake_all()

    async def reconcile(self, resolver: Resolver) -> None:
        """Recheck the studies about which something was decided.

        An erased study keeps its UIDs until `_shrink`, as it is due if the erasure is stopped.
        """

        async def unsent() -> set[str]:
            return {uid for rule in self._rules for uid in await self.store.in_state(rule, *UNSENT)}

        self._gate_s = -inf
        if self._rules and await self.store.recheck(await resolver.decided(unsent)):
            self._wake_all()

    # ------------------------------------------------------------ rules

    async def add(
        self,
        name: str,
        to: str,
        *,
        keys: tuple[str, ...] = (),
        sender: str = "",
        quiet_s: float | None = None,
        inside_clinic: bool = False,
        allow_http: bool = False,
        replace: bool = False,
        drop_unmatched: bool = False,
    ) -> AddedRule:
        """Add a rule for the instances that arrive from now on.

        With `replace`, it takes over the unsent studies and the secret of the rule of that name.

        Raises:
            LocalFault: its name, a key, the sender or the destination is wrong, or it would not
                send all that is due and `drop_unmatched` is not set.
        """
        to = to.strip()
        sender = sender.strip()
        rules.check_name(name)
        rules.check_keys(keys)
        if quiet_s is not None and not 0 <= quiet_s <= MAX_QUIET_S:
            raise LocalFault("--quiet takes 0 to {most} seconds.").format(most=MAX_QUIET_S)
        through = await self._check_destination(to, allow_http=allow_http)
        if through and inside_clinic:
            raise LocalFault("{title} is an AE of {name}.", "Leave out --inside-clinic.").format(
                title=to, name=self._context.name_of(through)
            )
        warnings = [*await self._check_sender(sender, to), *self._warnings(name, to, through, keys)]
        async with self._changing:
            old = self._sender(name) if replace else None
            if old is None:
                self._check_is_new(name)
            version = max([self._context.clock.wall(), *(rule.version + 1 for rule in self._rules)])
            old_secret = old.rule.secret if old else ""
            rule = Rule(
                name=name,
                id=old.rule.id if old else version,
                replaced_us=version if old else 0,
                to=to,
                through=through,
                keys=keys,
                sender=sender,
                quiet_s=quiet_s,
                inside_clinic=inside_clinic,
                secret=(old_secret or destinations.new_secret()) if rules.is_url(to) else "",
            )
            new = self._new_sender(rule.as_successor_of(old.rule) if old else rule)
            if old:
                warnings += await self._check_unmatched(old, new, may_drop=drop_unmatched)
            matched, of_studies = await self._context.executor.read(self._try_on_last_week, new)
            await (self._replace(old, new) if old else self._append(new))
        done = f"replaces the one to {old.rule.destination}" if old else "added"
        self._audit(rule, f"{done}, also for restricted studies" if inside_clinic else done)
        self.worker.wake()
        return AddedRule(
            rule=await self._view(new),
            secret="" if old_secret else rule.secret,
            matched=matched,
            of_studies=of_studies,
            warnings=tuple(warnings),
        )

    async def _append(self, new: RuleSender) -> None:
        await self.store.set_rules([*self._rules, new.rule])
        await trio.to_thread.run_sync(self._file.write, Rules((*self._rules, new.rule)))
        self._senders[new.rule.name] = new

    async def _check_unmatched(
        self, old: RuleSender, new: RuleSender, *, may_drop: bool
    ) -> list[str]:
        """Refuse a replacement that loses unsent instances, or return a warning if it may."""
        await self.intake.close_receipts()
        if not (count := len(await old.unmatched_by(new))):
            return []
        if may_drop:
            return [phrase("Dropped unsent instances of {studies}.", studies=_studies(count))]
        raise LocalFault(
            "The rule was not changed: unsent instances of {studies} would no longer match.",
            "Check the keys, --from and --to. To give those instances up, add --drop-unmatched.",
        ).format(studies=_studies(count))

    async def _replace(self, old: RuleSender, new: RuleSender) -> None:
        """Swap two rules. An outdated version counts as removed, so no restore revives it."""
        await new.take_over(old)
        changed = tuple(new.rule if rule.id == new.rule.id else rule for rule in self._rules)
        await trio.to_thread.run_sync(self._file.write, Rules(changed))
        old.stop()
        self._senders[new.rule.name] = new
        if new.rule.version != old.rule.version:
            with logged("removal_not_signed"):
                await self._node.access_changes.remove(old.rule.credential)
        await self.store.recheck(await self.store.in_state(new.rule, *UNSENT))
        self._wake_all()

    def _check_is_new(self, name: str) -> None:
        if name in self._senders:
            raise LocalFault("There is already a rule {name}.", "--replace changes it.").format(
                name=name
            )
        if len(self._senders) >= MAX_RULES:
            raise LocalFault(
                "A node has at most {most} rules.", "`meshpacs forward remove NAME` removes a rule."
            ).format(most=MAX_RULES)

    async def _check_destination(self, to: str, *, allow_http: bool) -> NodeId | None:
        """Return the member through which a destination is reached, if any."""
        if rules.is_url(to):
            rules.check_url(to, allow_http=allow_http)
            return None
        listed = await destinations.listed_aes(self._node, to)
        members = () if listed else self._node.delivery.sharers(to)
        if len(listed) + len(members) == 1:
            return next(iter(members), None)
        if "/" in to:  # an address without its scheme
            rules.check_url(to, allow_http=allow_http)
        raise destinations.unknown_ae(to)

    async def _check_sender(self, sender: str, to: str) -> list[str]:
        """Refuse a sender whose instances the rule would never send, or return warnings."""
        if sender == to:
            raise LocalFault("Nothing is sent to the AE that it came from.", "Change --from.")
        aes = await trio.to_thread.run_sync(read_ae_registry, self._context.home.ae_registry_file)
        if not sender or any(ae.title == sender for ae in aes):
            return []
        if members := self._node.delivery.sharers(sender):
            raise LocalFault(
                "{title} is an AE of {name}.", "Add the rule at the node where that AE stores."
            ).format(title=sender, name=self._context.name_of(members[0]))
        warning = (
            "{title} is not a listed AE. It must be exactly a calling title or a token's name."
        )
        return [phrase(warning, title=sender)]

    def _warnings(
        self, name: str, to: str, through: NodeId | None, keys: tuple[str, ...]
    ) -> Iterator[str]:
        if through or self._node.delivery.is_shared_here(to):
            yield phrase(
                "{title} is shared, and most images name no Issuer of Patient ID. Patients of two "
                "clinics with the same ID look alike there.",
                title=to,
            )
        for uid in rules.unknown_sop_classes(keys):
            yield phrase("{uid} is not a known SOP class. Check it for a typing error.", uid=uid)
        for key in rules.case_sensitive(keys):
            yield phrase(
                "Letter case matters in {key}. Separate several spellings by a backslash.", key=key
            )
        for other in (rule for rule in self._rules if rule.to == to and rule.name != name):
            yield phrase(
                "The rule {name} has the same destination. A series that matches both goes twice.",
                name=other.name,
            )

    def _try_on_last_week(self, sender: RuleSender) -> tuple[int, int]:
        """Count the matching and all own studies of the last week. Runs in a worker thread."""
        first = datetime.fromtimestamp(self._context.clock.wall_s(), UTC) - timedelta(days=7)
        query = parse_query([f"StudyDate={first:%Y%m%d}-"], Level.STUDY)
        rows = all_rows(self._context.archive, query)
        uids = {stripped_text(row.record, STUDY_INSTANCE_UID) for row in rows}
        matches = []
        for uid in uids:
            if own := self._context.archive.own_entries(uid):
                series = {entry.series_uid for entry in sender.rule.of_sop_classes(own)}
                matches.append(not series.isdisjoint(sender.matching_series(uid)))
        return sum(matches), len(matches)

    async def remove(self, name: str) -> int:
        """Remove a rule. Returns the number of studies that it had yet to send."""
        async with self._changing:
            sender = self._sender(name)
            unsent = await self.store.in_state(sender.rule, *UNSENT)
            others = tuple(rule for rule in self._rules if rule.name != name)
            await trio.to_thread.run_sync(self._file.write, Rules(others))
            self._senders.pop(name).stop()
            self._audit(sender.rule, "removed")
            await self.store.set_rules(others)
            with logged("removal_not_signed"):
                await self._node.access_changes.remove(sender.rule.credential)
        return len(unsent)

    def _sender(self, name: str) -> RuleSender:
        if name not in self._senders:
            raise LocalFault(
                "There is no rule {name}.", "`meshpacs forward list` shows the rules."
            ).format(name=name)
        return self._senders[name]

    def _audit(self, rule: Rule, what: str, study_uid: str = "") -> None:
        detail = f"forwarding rule {rule.name} to {rule.destination}: {what}"
        self._node.audit.note(Event.CHANGED, study_uid, detail=detail)

    # ------------------------------------------------------------ studies

    async def retry(self, name: str, study_uid: str = "") -> int:
        """Try one study now, or all that are waiting, refused or held. Returns their number."""
        sender = self._sender(name)
        uids = await self._selected(sender, study_uid)
        await sender.retry(uids, is_named=bool(study_uid))
        self._audit(sender.rule, "retried", study_uid)
        self.worker.wake()
        return len(uids)

    async def dismiss(self, name: str, study_uid: str = "") -> int:
        """Give up what is due of one study, or of all that are waiting, refused or held."""
        sender = self._sender(name)
        uids = await self._selected(sender, study_uid)
        for uid in uids:
            await sender.dismiss(uid)
            self._audit(sender.rule, "dismissed", uid)
        self.worker.wake()
        return len(uids)

    async def _selected(self, sender: RuleSender, study_uid: str) -> list[str]:
        if not study_uid:
            return await self.store.in_state(sender.rule, State.WAITING, State.REFUSED, State.HELD)
        await self.intake.close_receipts(study_uid)
        if not await sender.unsent(study_uid):
            raise LocalFault(
                "The rule {name} has nothing to send of the study {uid}.",
                "`meshpacs forward list {quoted}` shows its studies.",
            ).format(name=sender.rule.name, quoted=quoting.quote(sender.rule.name), uid=study_uid)
        return [study_uid]

    async def check_not_due(self, study_uid: str) -> None:
        """Raise `LocalFault` if a rule still needs a study in this archive."""
        await self.intake.close_receipts(study_uid)
        for name, sender in list(self._senders.items()):
            if self.intake.is_receiving(sender.rule, study_uid) or await sender.unsent(study_uid):
                raise LocalFault(
                    "The rule {name} has yet to forward this study.",
                    "Wait for that, or run `meshpacs forward dismiss {quoted} {uid}`.",
                ).format(name=name, quoted=quoting.quote(name), uid=study_uid)

    # ------------------------------------------------------------ reports

    async def views(self, name: str = "") -> tuple[RuleView, ...]:
        """All rules, or one rule with its studies."""
        if name:
            return (await self._view(self._sender(name), (*UNSENT, State.SENT)),)
        return tuple([await self._view(sender) for sender in list(self._senders.values())])

    async def undecided(self) -> list[tuple[str, StudyView]]:
        """The studies that wait for an administrator, each after the name of its rule."""
        return [
            (rule.name, study) for rule in self._rules for study in await self.store.undecided(rule)
        ]

    async def _view(self, sender: RuleSender, listed: tuple[State, ...] = ()) -> RuleView:
        rule = sender.rule
        counts = await self.store.counts(sender.rule)
        earlier = (row.reason for row in await self.store.listed(rule, State.WAITING, LISTED))
        reasons = {State.WAITING: sender.cause or next(filter(None, earlier), ""), **REASONS}
        held = {row.reason for row in await self.store.listed(rule, State.HELD, LISTED)}
        whys = [why for state, why in reasons.items() if why and counts[state].studies]
        whys += (why for why in DOUBTS if why in held)
        studies = [row for state in listed for row in await self.store.listed(rule, state, LISTED)]
        return RuleView(
            name=rule.name,
            to=rule.destination,
            through=self._context.name_of(rule.through) if rule.through else "",
            keys=rule.keys,
            sender=rule.sender,
            quiet_s=rule.quiet_s,
            inside_clinic=rule.inside_clinic,
            receiving=counts[State.RECEIVING].studies,
            waiting=counts[State.WAITING].studies,
            withheld=counts[State.WITHHELD].studies,
            refused=counts[State.REFUSED].studies,
            held=counts[State.HELD].studies,
            sent=counts[State.SENT].studies,
            waiting_since_us=counts[State.WAITING].since_us,
            reasons=tuple(whys),
            studies=tuple(studies),
        )

    async def problems(self) -> list[Problem]:
        now_us = self._context.clock.wall()
        found = []
        for view in await self.views():
            if view.waiting and now_us - view.waiting_since_us >= LATE_US:
                late = Problem(
                    Health.DEGRADED,
                    "The forwarding rule {name} is over an hour behind, with {studies}.",
                    "Check that {to} is running. `meshpacs forward list {quoted}` has the reason.",
                ).format(
                    name=view.name,
                    quoted=quoting.quote(view.name),
                    to=view.to,
                    studies=_studies(view.waiting),
                )
                found.append(late)
            if view.refused or view.held:
                stuck = Problem(
                    Health.DEGRADED,
                    "The forwarding rule {name} needs a decision about {studies}.",
                    "An administrator settles them under To do on the page. Or see "
                    "`meshpacs forward list {quoted}`, and use `meshpacs forward retry` or "
                    "`meshpacs forward dismiss`.",
                ).format(
                    name=view.name,
                    quoted=quoting.quote(view.name),
                    studies=_studies(view.refused + view.held),
                )
                found.append(stuck)
        for name, removed_us in self._outdated_us.items():
            if name not in self._senders and now_us - removed_us < GAP_NOTE_US:
                outdated = ProminentNote(
                    Health.FINE,
                    "The forwarding rule {name} was not restored, because it was changed or "
                    "removed after the backup.",
                    "If it is still needed, add it again with `meshpacs forward add`.",
                ).format(name=name)
                found.append(outdated)
        if self._rules and await self.store.has_gap(now_us - GAP_NOTE_US):
            found.append(
                ProminentNote(
                    Health.FINE,
                    "The record of forwarded studies was restored or lost. The rules do not send "
                    "the studies that it lacks.",
                    "Check the destinations. `meshpacs dicom send` sends a missing study.",
                )
            )
        return found
