"""Says which parts of the core hear of a note or an event, in which order, and why.

Listeners are called one after the other, and an error skips the rest. No part adds itself, so the
order of creation in `parts.py` does not matter. Features hear after the whole core, and none of
them relies on another having heard.
"""

from functools import partial

from meshpacs.common.workers import Worker
from meshpacs.mesh.signed_notes.study_notes import AUTOMATIC, Act
from meshpacs.node.parts import NodeParts


def add_note_listeners(parts: NodeParts) -> None:
    """Have each part called when there are new notes with one of its acts."""
    decisions = set(Act) - set(AUTOMATIC)
    for listener, acts in (
        # First, so that the stores follow even if a later listener fails or takes long.
        (partial(_wake, parts.decisions.worker), decisions),
        # Hiding a study must not wait for any other work.
        (parts.erased_copies.apply, decisions - {Act.CORRECT, Act.KEY, Act.PATIENT, Act.REMOVE}),
        # These compare this clinic's own decisions with the notes, and sign what is missing.
        (parts.restrictions.apply_new, {Act.PATIENT, Act.RESTRICT, Act.END, Act.ACCEPT}),
        (parts.opt_outs.apply_new, {Act.PATIENT_OPT_OUT, Act.OPT_OUT, Act.END, Act.ACCEPT}),
        (parts.consents.apply_new, {Act.OPT_IN}),
        (partial(_wake, parts.list_notes.worker), {Act.LIST, Act.HANDOVER}),
        # After erasures, because it goes through all copies of an owner.
        (parts.earlier_copies.apply_new, {Act.OPT_IN, Act.END}),
        # After erasures, because it corrects only visible studies, and `END` may restore one.
        (parts.corrections.use_soon, {Act.CORRECT, Act.KEY, Act.END, Act.HANDOVER, Act.ACCEPT}),
    ):
        parts.note_exchange.on_new(acts, listener)


def add_study_listeners(parts: NodeParts) -> None:
    """Have the parts told of the events of `StudyEvents`, and asked before a study is opened."""
    events = parts.context.events
    events.used.add(parts.restricted_copies.get_from_owners)
    events.opened.add(parts.erased_copies.compaction.note_retrieval)
    events.deleted.add(parts.decisions.note_deleted)
    events.deleted.add(parts.audit.note_removed)
    events.erased.add(parts.audit.note_removed)
    # Last: a refused use is not counted, and a removal is audited even if replication fails.
    parts.copies.listen(events)
    parts.gate.pending += (parts.erased_copies.wait_hidden, parts.rejections.wait_applied)
    parts.gate.pending.append(parts.returned_parts.wait_erased)


async def _wake(worker: Worker) -> None:
    worker.wake()
