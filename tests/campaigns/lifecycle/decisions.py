"""Steps about opt-outs and consent, and the changes that these must survive."""

import re
from contextlib import suppress

from meshpacs.common.errors import LocalFault
from meshpacs.features.practice_software.patient_changes import (
    PatientChange,
    update_worklist,
)
from meshpacs.features.practice_software.proposals import confirm, propose
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.practice_file import Source
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.commands import note_lifted, note_restricted
from tests.campaigns.lifecycle.faults import stopped
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.images import PEOPLE, other_id, study_uid
from tests.campaigns.lifecycle.steps import needs, step
from tests.campaigns.lifecycle.versions import note_corrected
from tests.campaigns.lifecycle.world import Rule, World


def _with_issuer(clinic: Clinic, patient: str) -> str:
    return f"{patient}^^^{clinic.service.context.config.config.issuer}"


@step(3)
async def opt_out(world: World, owner: Clinic, patient: str) -> None:
    result = await owner.command("patient", "opt-out", _with_issuer(owner, patient))
    world.require(Rule.OWNER_DECIDES, not result.refused, f"{owner}: {result.document}")
    world.model.decide("opt out", owner, patient)


@step(1)
async def end_opt_out(world: World, owner: Clinic, patient: str) -> None:
    model = world.model
    needs(any(each.binds(owner) for each in model.decisions("opt out", patient, owner)))
    result = await owner.command("patient", "opt-out", patient, "--off")
    world.require(Rule.OWNER_DECIDES, not result.refused, f"{owner}: {result.document}")
    model.end(model.decisions("opt out", patient, owner), owner)
    # Those under the person's other Patient ID, and inherited ones, may end, too.
    others = set(world.members.values()) - world.retired - {owner}
    of_person = (each for each in model.decisions("opt out") if each.about[0] == patient[0])
    model.end([each for each in of_person if each.by not in others], None)


@step(2)
async def require_consent(world: World, owner: Clinic) -> None:
    needs(not any(each.binds(owner) for each in world.model.decisions("opt in", by=owner)))
    await owner.command("config", "set", "readers.consent=opt-in")
    await owner.api("/v1/config/reload", {})
    shown = {clinic: set(world.seen[clinic].shown) for clinic in world.members.values()}
    world.model.decide("opt in", owner, owner.name, shown)


@step(8)
async def consent(world: World, owner: Clinic, patient: str) -> None:
    model = world.model
    needs(model.decisions("opt in", owner.name))
    result = await owner.command("patient", "consent", _with_issuer(owner, patient))
    restrictions = [each for each in model.decisions("restrict") if each.about[0] == patient[0]]
    if result.refused:
        world.require(Rule.OWNER_DECIDES, restrictions, f"{owner}: {result.document}")
        return
    for each in model.decisions("restrict", patient, owner):
        is_firm = each.binds(owner) and each.value != "withdrawal"
        world.require(Rule.STAYS_DECIDED, not is_firm, f"a consent ends {owner}'s restriction")
    if any(each.value == "withdrawal" for each in restrictions):
        note_lifted(world, owner, patient)
    model.decide("consent", owner, patient, is_told=False)


@step(4)
async def withdraw_consent(world: World, owner: Clinic, patient: str) -> None:
    needs(world.model.decisions("opt in", owner.name))
    result = await owner.command("patient", "consent", patient, "--withdraw")
    await note_restricted(world, owner, patient, result, "withdrawal")


@step(2)
async def merge(world: World, owner: Clinic, patient: str) -> None:
    """The practice software merges a patient into her other Patient ID, and staff confirm that."""
    model, node, survivor = world.model, owner.service, other_id(patient)
    old = StudyPatient(patient, "", *PEOPLE[patient[0]])
    change = PatientChange(Source("hl7", "RIS"), old, {"patient_id": survivor}, is_merge=True)
    for kind in ("restrict", "opt out"):
        of_survivor = [e for e in model.decisions(kind, survivor, owner) if e.may_bind(owner)]
        for each in model.decisions(kind, patient, owner):
            is_new = not any(e.may_bind(owner) for e in model.decisions(kind, survivor, owner))
            if each.may_bind(owner):
                extended = model.decide(kind, owner, survivor, each.value)
                is_certain = is_new and each.binds(owner) and not model.decisions("link IDs")
                model.end([] if is_certain else [extended], None)
        model.end([model.decide(kind, owner, patient, each.value) for each in of_survivor], None)
    with on(owner.host):
        await propose(node, change)
        await update_worklist(node, change)
        earlier = node.decisions.identities.changes()
        for proposal in await node.practice_store.changes.proposals():
            if proposal.old.number == patient:
                with suppress(LocalFault):  # as a correction is, if a study must be fetched first
                    await confirm(node, proposal.name)
                    model.decide("link IDs", owner, {patient, survivor}, is_told=False)
    merged = {each.study_uid for each in node.decisions.identities.changes() if each not in earlier}
    shown = world.seen[owner].shown
    for study in sorted({each.study for each in shown if study_uid(each.study) in merged}):
        images = {each for each in shown if each.study == study and shown[each] == patient}
        note_corrected(world, owner, study, survivor, images)


@step(1)
async def change_issuer(world: World, member: Clinic) -> None:
    async with stopped(world, member):
        line, file = f'issuer = "{member.name.upper()}{world.count}"', member.home.config
        file.write_text(re.sub(r"(?m)^issuer = .*$", line, file.read_text()))


@step(1)
async def lose_decisions(world: World, member: Clinic) -> None:
    """The table of decisions is deleted."""
    async with stopped(world, member):
        for file in member.home.folder.glob("decisions.sqlite*"):
            file.unlink()
        world.model.end(world.model.decisions("consent", by=member), member)
