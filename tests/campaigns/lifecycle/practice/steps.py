"""Steps of the practice software, the modality and staff."""

import copy
import time
from functools import partial
from random import Random

from meshpacs.common.errors import MeshError
from tests.campaigns.lifecycle import faults, steps
from tests.campaigns.lifecycle.hosts import on, with_threads
from tests.campaigns.lifecycle.images import study_uid
from tests.campaigns.lifecycle.practice.world import CD, EXAMINATIONS, PEOPLE, Study
from tests.campaigns.lifecycle.steps import KINDS, Step, needs
from tests.campaigns.lifecycle.world import Rule
from tests.dataset.small_files import instance
from tests.features.practice_software.hl7.messages import message

step = partial(steps.step, subject="orders")

ALWAYS_DRAWN = ("place_order", "examine", "send_report", "catch_up")

CHOICES = {
    "exam": [*EXAMINATIONS],
    "study": ["1", "2", "3"],
    "any_study": ["1", "2", "3", str(CD)],
    "when": ["now", "now", "later"],
    "status": ["P", "F", "F", "C", "W"],
    "position": [*"0123"],
    "reason": ["wrong-patient", "wrong-patient", "requested"],
    "mode": ["on", "on", "off", "mute"],
    "way": ["backup", "snapshot"],
}

NEXT_STATES = {"": "PF", "P": "PFW", "F": "CW", "C": "CW", "W": "PF"}
"""HL7 table 0123: a final result can only be corrected."""


def random_steps(seed, count, only, world):
    random = Random(seed)
    known = [kind for kind in KINDS if KINDS[kind].subject == "orders"]
    kinds = [
        e for e in known if e in ALWAYS_DRAWN or (e in only if only else random.random() < 0.7)
    ]
    for _ in range(50 * count):
        if world.count == count:
            break
        (kind,) = random.choices(kinds, [KINDS[each].weight for each in kinds])
        yield Step(kind, tuple(random.choice(CHOICES[each]) for each in KINDS[kind].parameters))
    yield Step("catch_up")
    yield Step("set_receiver", ("on",))


def _last(world, exam, *, of_order):
    own = [
        e for e in world.written if e.exam == exam and e.kind != "A40" and e.is_order == of_order
    ]
    return own[-1].kind if own else ""


async def _send(world, exam, kind, when):
    is_in_order = all(each in world.memory.accepted for each in world.written if each.is_order)
    sent = world.write(exam, kind)
    if when == "now" and not await world.deliver(sent) and sent.is_order and is_in_order:
        is_untouched = all(each.is_untouched for each in world.studies.values())
        is_merged = any(each.kind == "A40" for each in world.written)
        world.require(Rule.NO_STAFF, is_merged or not is_untouched, f"{sent} is refused")


# ---------------------------------------------------------------- the practice software


@step(8)
async def place_order(world, exam, when):
    needs(_last(world, exam, of_order=True) in ("", "CA"))
    await _send(world, exam, "NW", when)


@step(2)
async def change_order(world, exam, when):
    needs(_last(world, exam, of_order=True) in ("NW", "XO"))
    await _send(world, exam, "XO", when)


@step(1)
async def cancel_order(world, exam, when):
    needs(_last(world, exam, of_order=True) in ("NW", "XO"))
    await _send(world, exam, "CA", when)


@step(20)
async def send_report(world, exam, status, when):
    needs(_last(world, exam, of_order=True))
    needs(status in NEXT_STATES[_last(world, exam, of_order=False)])
    await _send(world, exam, status, when)


@step(2)
async def send_late(world, position):
    """A message arrives after later ones."""
    needs(late := [each for each in world.written if each not in world.delivered])
    await world.deliver(late[-1 - int(position) % len(late)])


@step(0.5)
async def catch_up(world):
    needs(late := [each for each in world.written if each not in world.delivered])
    for each in late:
        await world.deliver(each)


@step(1)
async def repeat_message(world, position):
    needs(world.delivered)
    await world.deliver(world.delivered[(-1 - 3 * int(position)) % len(world.delivered)])


@step(0.6)
async def merge_patient(world, exam):
    """A patient gets another ID, and staff confirm that."""
    person = EXAMINATIONS[exam].person
    needs(world.ids[person].endswith("1"))
    world.ids[person] = f"{person}2"
    await world.deliver(world.write(exam, "A40"))
    await _confirm(world)


async def _confirm(world):
    for each in (await world.founder.api("/v1/practice"))["proposals"]:
        action = "confirm" if each["old"]["birth_date"] == each["new"]["birth_date"] else "dismiss"
        await world.founder.command("practice", action, each["name"])


@step(0.3)
async def send_other_messages(world, exam):
    pid, before = world.pid(EXAMINATIONS[exam].person), await world.founder.api("/v1/practice")
    for each in (
        message("ADT^A02", pid),
        message("ORM^O01", pid, f"ORC|NW|L{world.count}", "OBR||||^Blood count"),
        message("ORM^O01", pid, f"ORC|CA|L{world.count}"),
    ):
        world.require(Rule.NO_STAFF, await world.exchange(each), f"{each!r} is refused")
    after = await world.founder.api("/v1/practice")
    world.require(Rule.NO_STAFF, before["refused"] == after["refused"], "another message waits")


@step(0.8)
async def set_receiver(world, mode):
    await world.switch_receiver(mode)


# ---------------------------------------------------------------- images


def _image(number, person, patient_id, accession, description=""):
    uid, (name, born) = study_uid(number), PEOPLE[person]
    return instance(
        f"{uid}.1.1", study=uid, series=f"{uid}.1", PatientID=patient_id, PatientName=name,
        PatientBirthDate=born, AccessionNumber=accession, StudyDescription=description,
        Modality="MR", StudyDate=time.strftime("%Y%m%d", time.gmtime(time.time())),
    )  # fmt: skip


def last_accepted(world, exam):
    """The last message about an order that the node has accepted; None if there is none."""
    return max((e for e in world.memory.accepted if e.exam == exam and e.is_order), default=None)


@step(6)
async def examine(world, study):
    own = {exam: each for exam, each in EXAMINATIONS.items() if each.study == study}
    ordered = {e for e in own if (last := last_accepted(world, e)) and last.kind != "CA"}
    needs(ordered and study not in world.studies)
    person, _, _, accession, description, _ = own[min(ordered)]
    entries = await world.worklist()
    ids = [each["patient_id"] for each in entries if each["description"] == description]
    world.studies[study] = Study(person, ordered)
    image = _image(study, person, ids[0] if ids else world.ids[person], accession, description)
    await world.founder.store(image)
    world.founder.files(world.founder.home.archive)  # gives the files their time


@step(1)
async def import_cd(world):
    needs(CD not in world.studies)
    world.studies[CD] = Study("C", set())
    (file := world.founder.folder / "cd.dcm").write_bytes(_image(CD, "C", "A1", "CD"))
    with with_threads():
        await world.founder.command("import", file)


def _study(world, number):
    needs((study := world.studies.get(int(number))) and not study.erased_as)
    return study


@step(2)
async def sign(world, any_study):
    study = _study(world, any_study)
    try:
        with on(world.founder.host):
            reports = world.founder.service.reports
            await reports.sign(study_uid(int(any_study)), f"signed {world.count}", signer="Eva")
    except MeshError:
        needs(False)
    study.is_signed = True


# ---------------------------------------------------------------- staff


@step(2)
async def reassign(world, any_study):
    """Staff give a study to another person, or give a CD's patient an ID of this clinic."""
    study = _study(world, any_study)
    person = {"A": "B", "B": "A", "C": "C"}[study.person]
    (name, born), uid = PEOPLE[person], study_uid(int(any_study))
    values = "--patient-id", world.ids[person], "--name", name, "--birth-date", born
    needs((await world.founder.command("correct", uid, *values, "--yes")).code == 0)
    study.person, study.was_reassigned = person, True
    if any(each.study == int(any_study) for each in world.memory.filings):
        study.released_to = ""


@step(1)
async def erase_study(world, study, reason):
    own, waiting = _study(world, study), await world.waiting()
    result = await world.founder.command(
        "erase", study_uid(study), "--reason", reason, "--yes", "--all-patients"
    )
    needs(not result.refused)
    own.erased_as = reason
    for each in waiting - await world.waiting():  # they go with their patient's last study
        exam = EXAMINATIONS[each.exam]
        is_own = exam.person == own.person and (
            reason != "wrong-patient" or exam.study == int(study)
        )
        if is_own and each not in world.memory.accepted:
            world.delivered.remove(each)
    if reason != "wrong-patient" and any(
        e[:2] == (own.person, study) for e in world.memory.filings
    ):
        is_told = result.document["traces"]["has_results"] or own.was_reassigned
        world.require(Rule.RIGHT_CHART, is_told, "staff are not told what the chart has")


@step(8)
async def release(world, study):
    """Staff send a study's results that wait for them."""
    rows = (await world.founder.api("/v1/practice/results"))["results"]
    needs(
        rows := [e for e in rows if (e["study_uid"], e["state"]) == (study_uid(study), "refused")]
    )
    world.studies[study].released_to = world.studies[study].person
    await world.founder.command("practice", "results", "--send", rows[0]["id"])


@step(0.4)
async def send_all(world):
    await world.founder.command("practice", "results", "--send", "all")


# ---------------------------------------------------------------- the host


@step(0.3)
async def restart(world):
    async with faults.stopped(world, world.founder):
        pass


@step(0.7)
async def save(world, way):
    await (faults.back_up if way == "backup" else faults.take_snapshot)(world, world.founder)
    world.saved[way] = copy.deepcopy(world.memory)


@step(3)
async def restore(world, way):
    """The clinic goes back, fetches its studies, and has all messages sent again."""
    needs(way in world.saved)
    await (faults.lose_host if way == "backup" else faults.go_back)(world, world.founder)
    world.memory, world.was_restored = copy.deepcopy(world.saved[way]), True
    await world.founder.command("fetch", "--own")
    await world.settle()
    for each in sorted(world.delivered):
        await world.deliver(each)
        if each.kind == "A40":
            await _confirm(world)
