"""Lists the departments of HL7 senders, and applies staff's decision whether one does imaging.

`imaging` schedules all of a department's orders, including the kept and waiting ones. With `other`,
its messages with conflicting signs are only counted, but an order that is recognized as imaging by
itself is still scheduled. `undecided` takes a decision back. A department's name gives no modality,
so orders that name none wait, unless the decision or `hl7.modality` has one.
"""

from collections import Counter

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, replace
from meshpacs.features.practice_software.hl7.department_store import (
    Decision,
    Department,
    DepartmentStore,
)
from meshpacs.features.practice_software.hl7.services import is_imaging_section
from meshpacs.features.practice_software.orders import NO_SUCH_ORDER
from meshpacs.node.audit.messages import Event
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.practice_file import name_for
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.node.worklist.refused_messages import RefusedMessage
from meshpacs.typed.modalities import read_modality


class DecidedView(Frozen, kw_only=True):
    department: Department
    settled: int
    """The number of kept and refused messages that are now applied, or only counted."""
    reasons: list[str]
    """The reason for each of the department's messages that still waits."""


async def departments(store: PracticeStore) -> list[Department]:
    """The departments that staff may want to decide about, those with refused messages first."""
    found = {(row.sender, row.code): row for row in await DepartmentStore(store).all()}
    waiting = Counter(
        (message.source.application, code)
        for message in await store.refused.waiting()
        for code in message.departments
    )
    for (sender, code), count in waiting.items():
        if (sender, code) in found or not is_imaging_section(code):
            known = found.get((sender, code), Department(sender=sender, code=code))
            found[sender, code] = replace(known, waiting=count)
    return sorted(found.values(), key=lambda row: (not row.waiting, row.sender, row.code))


async def decide(
    node: NodeService, code: str, decision: str, *, sender: str | None = None, modality: str = ""
) -> DecidedView:
    """Store a decision, and apply it to the department's messages. Worklist entries stay.

    Raises:
        LocalFault: a value is invalid, or the department is not known without its `sender`.
    """
    store = node.practice_store
    code = code.strip().upper()
    modality = modality.strip()
    if not code or decision not in list(Decision):
        raise LocalFault("Give the code of a department, and imaging, other or undecided.")
    if modality and decision != Decision.IMAGING:
        raise LocalFault("Only an imaging department has a modality.")
    department = Department(
        sender=await _sender_of(store, code) if sender is None else sender,
        code=code,
        decision=Decision(decision),
        modality=read_modality(modality) if modality else "",
    )
    await DepartmentStore(store).decide(department)
    detail = f"HL7 department {code} of {department.sender}: {decision} {department.modality}"
    node.audit.note(Event.CHANGED, detail=detail.strip())
    settled, reasons = await _retry_messages(store, department)
    listed = (
        row
        for row in await departments(store)
        if (row.sender, row.code) == (department.sender, code)
    )
    return DecidedView(department=next(listed, department), settled=settled, reasons=reasons)


async def apply_kept_orders(store: PracticeStore) -> None:
    """Finish the decisions that a stop, or a full list of refused messages, has interrupted."""
    for department in await DepartmentStore(store).all():
        if department.decision is Decision.IMAGING and department.kept:
            await _retry_messages(store, department)


async def _sender_of(store: PracticeStore, code: str) -> str:
    senders = [row.sender for row in await departments(store) if row.code == code]
    if not senders:
        raise LocalFault(
            "The department {code} is not listed.",
            "Check the code with `meshpacs practice list`, or add --sender.",
        ).format(code=code)
    if len(senders) > 1:
        raise LocalFault(
            "Several senders have the department {code}: {senders}.", "Choose one with --sender."
        ).format(code=code, senders=", ".join(senders))
    return senders[0]


async def _retry_messages(store: PracticeStore, department: Department) -> tuple[int, list[str]]:
    """Retry a department's messages. Returns how many are settled, and why the others are not.

    Their arrival gives the order, so that a cancellation follows the order that it cancels.
    """
    settled = 0
    reasons: list[str] = []
    messages = [
        message
        for message in await store.refused.waiting()
        if message.source.application == department.sender
        and (department.code in message.departments or NO_SUCH_ORDER in message.reason)
    ]
    refused = {message.name for message in messages}
    messages += await _due(store, department)
    while messages:
        for message in sorted(messages, key=lambda message: message.received_s):
            try:
                await (
                    store.refused.retry(message.name)
                    if message.name in refused
                    else _apply_kept(store, message)
                )
                settled += 1
            except _NoRoom as fault:
                return settled, [*reasons, str(fault)]
            except LocalFault as fault:
                if department.code in message.departments:
                    reasons.append(str(fault))
        messages = await _due(store, department)  # cancellations that have come meanwhile
    return settled, reasons


async def _due(store: PracticeStore, department: Department) -> list[RefusedMessage]:
    """A department's kept messages, if the latest decision says that it does imaging."""
    table = DepartmentStore(store)
    latest = (await table.decided(department.sender)).get(department.code)
    return await table.kept(latest) if latest and latest.decision is Decision.IMAGING else []


class _NoRoom(LocalFault):
    """A kept message cannot be applied, and the list of refused messages is full."""


async def _apply_kept(store: PracticeStore, message: RefusedMessage) -> None:
    """Apply a kept message. If that raises `LocalFault`, it now waits among the refused ones."""
    data = await DepartmentStore(store).data_of(message.name)
    if data is None:
        return
    refusal = None
    try:
        await store.refused.retries[message.source.format](message, data, "")
    except LocalFault as fault:
        refusal = fault
    waiting = replace(message, name=name_for(message.name))
    if refusal and not await store.refused.keep(waiting, data, refusal):
        raise _NoRoom(
            "Too many messages are waiting, so the other orders stay kept.",
            "Deal with the refused messages, and decide again.",
        ) from refusal
    await store.file.remove([message.name])
    if refusal:
        raise refusal
