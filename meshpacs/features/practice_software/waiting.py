"""The refused messages and proposals that wait for staff, as the page and commands use them.

In `health`, a refused message is a notice for three days, and then a problem. If there is no room
to keep a refused report, its acknowledgement says so.
"""

from collections.abc import Sequence

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.common.problems import Problem
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID
from meshpacs.features.practice_software import proposals
from meshpacs.features.practice_software.hl7.department_store import Department
from meshpacs.features.practice_software.hl7.departments import departments
from meshpacs.features.practice_software.hl7.server import is_listed
from meshpacs.features.practice_software.studies import own_studies_with, patient_ids_in
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.checks import staff_work_level
from meshpacs.node.corrections.linked_patients import entries_to_check
from meshpacs.node.incoming.recent_callers import RecentCallers
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.announced_changes import Proposal
from meshpacs.node.worklist.refused_messages import RefusedMessage, not_waiting
from meshpacs.query.merge import Match
from meshpacs.query.order import ACCESSION, moment_of


class WaitingView(Frozen):
    refused: list[RefusedMessage]
    proposals: list[Proposal]
    refused_hosts: list[str]
    """Hosts that have connected since the start, and are not in `hl7.hosts`."""
    ignored: dict[str, int]
    """For each kind of message, how many have needed no action since the start."""
    departments: list[Department]


class RetriedView(Frozen):
    applied: int
    reasons: list[str]
    """The reason for each message that was refused again."""


class DismissedView(Frozen, kw_only=True):
    dismissed: int
    entries_to_check: tuple[str, ...]
    """The accession numbers of the worklist entries with a dismissed proposal's new Patient ID."""
    entries_examined: tuple[str, ...]
    """Those of `entries_to_check` that have images."""


async def waiting(node: NodeService, hl7_senders: RecentCallers) -> WaitingView:
    store = node.practice_store
    listed = node.context.config.config.hl7_hosts
    refused = (sender.host for sender in hl7_senders.all() if sender.rejected == "unlisted")
    hosts = [host for host in refused if not is_listed(host, listed)]
    return WaitingView(
        await store.refused.waiting(),
        await store.changes.proposals(),
        hosts,
        dict(sorted(store.ignored.items())),
        await departments(store),
    )


async def studies_to_choose(node: NodeService, message: RefusedMessage) -> list[Match]:
    """The studies with the Patient ID of a refused report, the newest first."""
    is_one = message.is_report and len(message.patients) == 1
    numbers = await patient_ids_in(node.practice_store, message) if is_one else ()
    found = [
        study for number in numbers for study in await own_studies_with(node, PATIENT_ID, number)
    ]
    return sorted(found, key=lambda match: moment_of(match.record), reverse=True)


async def studies_named(node: NodeService, message: RefusedMessage) -> list[Match]:
    """The studies with the UID or accession number of a refused report, whatever their patient."""
    if not message.is_report:
        return []
    by_uid = await own_studies_with(node, STUDY_INSTANCE_UID, message.study_uid)
    return by_uid or await own_studies_with(node, ACCESSION, message.accession)


async def retry(node: NodeService, names: Sequence[str], study_uid: str = "") -> RetriedView:
    """Apply refused messages, in the order of their arrival. Raises if one is not waiting.

    With a `study_uid`, one report goes into that study, if that is its patient's.
    """
    if study_uid and len(names) > 1:
        raise LocalFault("A study can be chosen for one report only.", "Name one message.")
    found = [
        message.name
        for message in await node.practice_store.refused.waiting()
        if message.name in names
    ]
    if set(found) != set(names):
        raise not_waiting()
    reasons = []
    for name in found:
        try:
            await node.practice_store.refused.retry(name, study_uid)
        except LocalFault as fault:
            reasons.append(str(fault))
    return RetriedView(len(found) - len(reasons), reasons)


async def dismiss(node: NodeService, names: Sequence[str]) -> DismissedView:
    """Delete refused messages or proposals. Raises if one is not waiting."""
    patients = {
        message.name: message.patients for message in await node.practice_store.refused.waiting()
    }
    proposed = {
        proposal.name: proposal for proposal in await node.practice_store.changes.proposals()
    }
    patients |= {name: (proposal.old,) for name, proposal in proposed.items()}
    if not patients.keys() >= set(names):
        raise not_waiting()
    for name in proposed.keys() & names:
        await proposals.dismiss(node, proposed[name])
    await node.practice_store.file.remove(set(names) - proposed.keys())
    for name in set(names):
        patient = next((patient.patient_id for patient in patients[name]), None)
        detail = "dismissed a message of practice software"
        node.audit.note(Event.CHANGED, patient=patient, detail=detail)
    changes = (proposed[name] for name in proposed.keys() & names)
    new_ids = {change.new.number for change in changes if change.new.number != change.old.number}
    entries, examined = await entries_to_check(node.context, new_ids)
    return DismissedView(
        dismissed=len(set(names)), entries_to_check=entries, entries_examined=examined
    )


async def problems(node: NodeService) -> list[Problem]:
    if not (refused := await node.practice_store.refused.waiting()):
        return []
    received_us = (int(message.received_s * SECOND) for message in refused)
    problem = Problem(
        staff_work_level(received_us, node.context.clock.wall()),
        "Messages of the practice software were refused: {n}.",
        "Staff settle them under To do on the page. `meshpacs practice list` says why.",
    ).format(n=len(refused))
    return [problem]
