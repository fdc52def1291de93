"""`PatientTraces`: removes an erased patient's name from staff decisions and from the worklist.

A patient is erased with their last study, which is known to be the last only if all members have
answered. A worklist entry for today or later is an appointment, and stays unless it belongs to the
erased study. So does a performed step that is in progress today.
"""

from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from functools import partial

import trio

from meshpacs.common.structs import Component, Frozen
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.erasure_plan import ErasurePlan
from meshpacs.node.erasure.views import TracesView
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import are_same_at_one_issuer
from meshpacs.node.patients.views import PatientLink
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.node.worklist.entry_files import EntryFile, entry_files, remove_entry
from meshpacs.node.worklist.mpps_status import PerformedStep
from meshpacs.node.worklist.performed_steps import PerformedSteps
from meshpacs.node.worklist.practice_store import PracticeStore


class Traces(Frozen):
    """The records, other than images, that an erasure removes."""

    view: TracesView
    decisions: frozenset[PatientLink] = frozenset()
    entries: tuple[EntryFile, ...] = ()
    steps: frozenset[PerformedStep] = frozenset()
    messages: frozenset[str] = frozenset()
    """Rows of the `PracticeStore`."""


class PatientTraces(Component):
    """Finds the traces before an erasure, and removes them after it."""

    _context: NodeContext
    _patients: Patients
    _ownership: Ownership
    _store: NoteStore
    _performed: PerformedSteps
    _practice: PracticeStore

    async def find(self, plan: ErasurePlan, others: Collection[ErasurePlan] = ()) -> Traces:
        """Find the decisions and entries that name a study's patients, and choose which to remove.

        `others` are the plans that are signed together with `plan`.
        """
        links, read = self._patients.decisions, self._context.executor.read
        entries = await trio.to_thread.run_sync(entry_files, self._context.home)
        has_stores = self._performed.may_have_steps or self._practice.is_used
        if not (entries or links.all() or links.rejected() or has_stores):
            return Traces(TracesView())
        is_gone = partial(self._is_gone, {each.study_uid: each for each in (*others, plan)})
        today = f"{datetime.now(UTC).astimezone():%Y%m%d}"
        is_whole = await read(partial(is_gone, plan.study_uid))
        decisions: dict[PatientLink, bool] = {}
        removed = {each: is_whole for each in entries if each.study_uid == plan.study_uid}
        steps = {*await self._performed.of_studies([plan.study_uid] if is_whole else [])}
        messages = await self._practice.names_of_study(plan.study_uid) if is_whole else set()
        for person in await self._patients.people_in(plan.study_uid):
            naming = links.with_name_of(person.patient)
            own = [each for each in entries if are_same_at_one_issuer(each.patient, person.patient)]
            performed = [
                each
                for each in await self._performed.with_patient_id(person.patient.number)
                if are_same_at_one_issuer(each.patient, person.patient)
                and (each.state.final or each.start_date < today)
            ]
            sent = await self._practice.names_of_patient(person.patient, today)
            if not (naming or own or performed or sent):
                continue
            uids = await self._patients.all_study_uids(person) if is_whole else None
            is_last = uids is not None and await read(partial(all, map(is_gone, uids)))
            steps.update(performed if is_last else ())
            messages.update(sent if is_last else ())
            decisions |= {each: is_last or decisions.get(each, False) for each in naming}
            removed |= {e: removed.get(e, False) or (is_last and e.date < today) for e in own}
        view = TracesView(
            decisions_removed=sum(decisions.values()),
            decisions_kept=len(decisions) - sum(decisions.values()),
            entries_removed=tuple(sorted(each.accession for each in removed if removed[each])),
            entries_kept=tuple(sorted(each.accession for each in removed if not removed[each])),
        )
        return Traces(
            view,
            frozenset(filter(decisions.get, decisions)),
            tuple(filter(removed.get, removed)),
            frozenset(steps),
            frozenset(messages),
        )

    def _is_gone(self, plans: Mapping[str, ErasurePlan], study_uid: str) -> bool:
        """Whether nothing of a study is left after this erasure. Runs in a worker thread."""
        left = {entry for each in self._ownership.origins(study_uid).values() for entry in each}
        if plan := plans.get(study_uid):
            return not plan.owners and left <= {*plan.covered}
        # A holder may not have heard of an earlier erasure yet.
        erasure = self._store.erased(study_uid, self._context.node, restricted=False)
        return erasure is not None and not left

    async def remove(self, traces: Traces) -> None:
        """Remove the traces that `find` has returned, durably."""
        if traces.decisions:
            await self._patients.remove_names(traces.decisions)
        await self._performed.remove(traces.steps)
        await self._practice.remove(traces.messages)
        for each in traces.entries:
            home = self._context.home
            await trio.to_thread.run_sync(remove_entry, home, each.file, each.accession)
