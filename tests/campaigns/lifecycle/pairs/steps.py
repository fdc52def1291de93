"""Every ordered pair of decisions about a patient, with her images before, between and after."""

from functools import partial
from itertools import product
from random import Random

from tests.campaigns.lifecycle import faults, steps
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.images import study_uid
from tests.campaigns.lifecycle.pairs.world import (
    KNOWN,
    OF_STRANGER,
    PRIOR,
    STRANGERS,
    TODAY,
    UNKNOWN,
)
from tests.campaigns.lifecycle.steps import needs, read_steps
from tests.campaigns.lifecycle.world import Rule
from tests.dataset.small_files import instance
from tests.features.practice_software.hl7.messages import segment

step = partial(steps.step, subject="pairs")(1)

CHANGES = "merge_her", "renumber_her", "identify_her", "give_to_stranger"
DECISIONS = *CHANGES, "take_back", "restrict_her", "erase_her", "restore_clinic"
NEED_IMAGES = {"give_to_stranger", "take_back", "erase_her"}

PAIRS = [*product(DECISIONS, DECISIONS, range(3))]
"""Two decisions, and how many of them come before the images."""

ACCESSION = "N7"
REQUEST = {2: "P7", 4: "Head^Head", 18: ACCESSION, 24: "CT"}


def pair_steps(seed, *_):
    """The history of one of `PAIRS`. A decision that needs a study or a change gets one first."""
    *pair, before = PAIRS[seed % len(PAIRS)]
    kinds, random = [*pair[:before], "scan", *pair[before:]], Random(seed)
    if "take_back" in pair and pair[0] not in CHANGES:
        kinds.insert(0, "merge_her")
    if NEED_IMAGES.intersection(pair[:before]):
        kinds.insert(0, "scan")
    ways = {
        "admit": ("unknown", "duplicate"),
        "take_back": ("undo", "unlink") if "merge_her" in kinds else ("undo",),
        "restrict_her": ("present", "known") if "merge_her" in kinds else ("present",),
    }
    lines = (f"{e} {random.choice(ways.get(e, ['']))}" for e in ("admit", *kinds, "report_her"))
    return read_steps("; ".join(lines))


# ---------------------------------------------------------------- the examination


async def _store(world, study, series, patient, accession=""):
    uid = study_uid(study)
    image = instance(
        f"{uid}.{series}.1", study=uid, series=f"{uid}.{series}", PatientID=patient.id,
        PatientName=patient.name, PatientBirthDate=patient.born, AccessionNumber=accession,
        Modality="CT", StudyDate=world.now[:8],
    )  # fmt: skip
    await world.founder.store(image)
    world.founder.files(world.founder.home.archive)  # gives the files their time


@step
async def admit(world, how):
    """The software orders an examination under a new record. Then the clinic makes its backup."""
    world.admitted = world.record = UNKNOWN if how == "unknown" else KNOWN._replace(id=UNKNOWN.id)
    world.shown = {PRIOR: KNOWN, OF_STRANGER: STRANGERS[0]}
    for study, patient in world.shown.items():
        await _store(world, study, 1, patient)
    order = "ORC|NW|P7", segment("OBR", REQUEST | {7: world.now}), f"ZDS|{study_uid(TODAY)}"
    await _send(world, world.about_her("ORM^O01", *order))
    await faults.back_up(world, world.founder)


@step
async def scan(world):
    """The modality sends a series, with the patient as she was admitted."""
    needs(world.shown)
    world.shown.setdefault(TODAY, world.record)
    world.series.add(series := len(world.series) + 1)
    await _store(world, TODAY, series, world.admitted, ACCESSION)
    await _confirm_all(world)
    world.unconfirmed.clear()


@step
async def report_her(world):
    """The software sends the order's report. It is filed only if the study is still hers."""
    needs(world.series and not world.erased)
    obr = segment("OBR", REQUEST | {22: world.now, 25: "F"})
    obx = segment("OBX", {2: "TX", 5: (text := "From the software."), 11: "F"})
    await world.exchange(world.about_her("ORU^R01", obr, obx, f"ZDS|{study_uid(TODAY)}"))
    with on(world.founder.host):
        reports = (await world.founder.service.reports.of_study(study_uid(TODAY))).reports
    patient, is_filed = world.shown[TODAY], any(each.text == text for each in reports)
    if patient == world.record:
        world.require(Rule.NO_STAFF, is_filed, "her report is refused")
    elif world.person(patient.id) != world.record.id:
        world.require(Rule.RIGHT_CHART, not is_filed, f"her report is filed under {patient}")


# ---------------------------------------------------------------- the practice software


async def _send(world, text):
    world.require(Rule.NO_STAFF, await world.exchange(text), f"{text!r} is refused")


async def _confirm_all(world):
    """Staff confirm whatever is proposed, so a wrong proposal shows in the studies."""
    await world.settle()
    for _ in range(4):
        if not (proposals := (await world.founder.api("/v1/practice"))["proposals"]):
            return
        await _command(world, "practice", "confirm", proposals[0]["name"])
    world.require(Rule.STAYS_DECIDED, False, "confirmed proposals come back")


async def _announce(world, event, new):
    needs(world.shown)
    old, world.record = world.record, new
    merged = [] if new.id == old.id else [f"MRG|{old.id}"]
    if merged:
        world.successors[old.id] = new.id
    world.shown = {n: new if each.id == old.id else each for n, each in world.shown.items()}
    await _send(world, text := world.about_her(event, *merged))
    if not world.series:
        world.unconfirmed.append(text)
    await _confirm_all(world)


@step
async def merge_her(world):
    """Her record is merged into her earlier one, and that into a third."""
    is_first = world.record.id != world.chart(KNOWN.id)
    survivor = KNOWN if is_first else world.record._replace(id=f"M{world.count}")
    await _announce(world, "ADT^A40", survivor)


@step
async def renumber_her(world):
    await _announce(world, "ADT^A47", world.record._replace(id=f"R{world.count}"))


@step
async def identify_her(world):
    """She gets her name and birth date or, if she has them, a married name."""
    names = {UNKNOWN.name: KNOWN.name, KNOWN.name: "Distel^Anna"}
    name = names.get(world.record.name, "Ampfer^Anna")
    await _announce(world, "ADT^A08", world.record._replace(name=name, born=KNOWN.born))


# ---------------------------------------------------------------- staff


async def _command(world, *words, may_refuse=False):
    result = await world.founder.command(*words)
    world.require(Rule.OWNER_DECIDES, may_refuse or not result.refused, f"{words}: {result}")
    needs(not result.refused)


@step
async def give_to_stranger(world):
    needs(world.series)
    other = next(each for each in STRANGERS if each != world.shown[TODAY])
    values = "--patient-id", other.id, "--name", other.name, "--birth-date", other.born
    await _command(world, "correct", study_uid(TODAY), *values, "--yes", may_refuse=world.erased)
    world.shown[TODAY], world.was_taken_back = other, True
    await _confirm_all(world)


@step
async def take_back(world, how):
    needs(world.series)
    words = {
        "undo": ("correct", study_uid(TODAY), "--undo", "--yes"),
        "unlink": ("patient", "unlink", world.admitted.id),
    }
    is_needless = world.shown[TODAY] == world.admitted
    await _command(world, *words[how], may_refuse=is_needless or world.erased)
    world.is_unmerged = world.chart(world.admitted.id) == world.chart(KNOWN.id)
    world.shown[TODAY], world.was_taken_back = world.admitted, True
    await _confirm_all(world)


@step
async def restrict_her(world, which):
    """She objects under her `present` ID, or under that of her earlier visit."""
    needs(world.shown)
    patient_id = world.record.id if which == "present" else world.chart(KNOWN.id)
    await _command(world, "restrict", patient_id, may_refuse=world.erased)
    world.restricted.add(patient_id)


@step
async def erase_her(world):
    needs(world.series)
    words = "erase", study_uid(TODAY), "--reason", "requested", "--yes"
    await _command(world, *words, may_refuse=world.erased)
    world.erased |= world.series


@step
async def restore_clinic(world):
    """The clinic restores its backup. The software repeats only what staff have not confirmed."""
    needs(world.shown)
    world.filed.clear()
    await faults.lose_host(world, world.founder)
    await world.founder.command("fetch", "--own")
    if TODAY in world.ever_restricted:  # it may have no copy, so the modality sends it again
        for series in sorted(world.series - world.erased):
            await _store(world, TODAY, series, world.admitted, ACCESSION)
    for each in world.unconfirmed:
        await _send(world, each)
    await _confirm_all(world)
