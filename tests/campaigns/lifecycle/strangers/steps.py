"""Three clinics and a hospital have given the same Patient IDs to different people."""

import io
from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from random import Random
from typing import NamedTuple

import pydicom

from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.images import Image, image_file, study_uid
from tests.campaigns.lifecycle.steps import KINDS, Step, needs, step
from tests.campaigns.lifecycle.ways_in import check_ways_in
from tests.campaigns.lifecycle.world import Rule, World

PEOPLE = {
    "A": ("Muster^Anna", "19700202"),
    "B": ("Beispiel^Bernd", "19550505"),
    "C": ("Fremd^Carla", "19810325"),
}
NUMBERS = ("71", "72", "73")


class Study(NamedTuple):
    clinic: Clinic
    person: str
    number: str
    is_cd: bool


class StrangersWorld(World):
    def __init__(self, *parts):
        super().__init__(*parts)
        self.studies: dict[str, Study] = {}
        self.confirmed: set[tuple[Clinic, str, Clinic]] = set()
        """Each clinic with a patient whom its staff have recognised at another one."""

    def examinations(self, clinic: Clinic, person: str) -> list[str]:
        own = Study(clinic, person, number_at(clinic, person), is_cd=False)
        return [uid for uid, study in self.studies.items() if study == own]


def number_at(clinic: Clinic, person: str) -> str:
    return NUMBERS[(clinic.number + list(PEOPLE).index(person)) % len(NUMBERS)]


async def _store(world: StrangersWorld, study: Study, **values: str) -> None:
    image = Image(100 + world.count, 1, 1)
    data, file = pydicom.dcmread(io.BytesIO(image_file(image, "A1"))), io.BytesIO()
    data.PatientName, data.PatientBirthDate = PEOPLE[study.person]
    data.update({"PatientID": study.number, **values})
    data.save_as(file, enforce_file_format=True)
    if await study.clinic.store(file.getvalue()):
        world.studies[study_uid(image.study)] = study


@step(4, "strangers")
async def examine_person(world, clinic, person):
    today = f"{datetime.fromtimestamp(clinic.service.context.clock.wall_s(), UTC):%Y%m%d}"
    study = Study(clinic, person, number_at(clinic, person), is_cd=False)
    await _store(world, study, StudyDate=today, InstitutionName=clinic.name)


@step(2, "strangers")
async def bring_cd(world, clinic, person, number):
    """An import station sends a hospital's CD as it is."""
    await _store(world, Study(clinic, person, number, is_cd=True), InstitutionName="Hospital")


@step(3, "strangers")
async def recognise(world, clinic, person, member):
    ours, theirs = (world.examinations(each, person) for each in (clinic, member))
    needs(ours and theirs and member is not clinic)
    if (await clinic.command("patient", "confirm", ours[0], theirs[0], "--yes")).code == 0:
        world.confirmed.add((clinic, person, member))


@step(1, "strangers")
async def erase_one(world, clinic, person):
    uids = [uid for uid, study in world.studies.items() if study[:2] == (clinic, person)]
    needs(uids)
    erased = await clinic.command("erase", uids[-1], "--reason", "test", "--yes")
    if not erased.refused:
        del world.studies[uids[-1]]
        # The erasure of a patient's last study at a clinic ends the decisions about her there.
        world.confirmed = {
            (at, who, other)
            for at, who, other in world.confirmed
            if world.examinations(at, who) and world.examinations(other, who)
        }


def random_steps(seed: int, count: int, only: Collection[str], world: World) -> Iterator[Step]:
    random = Random(seed)
    kinds = [name for name, kind in KINDS.items() if kind.subject == "strangers"]
    kinds = [name for name in kinds if name in only or not only]
    clinics = list(world.members)
    choices = {"clinic": clinics, "member": clinics, "person": list(PEOPLE), "number": NUMBERS}
    for _ in range(10 * count):
        if world.count < count:
            (kind,) = random.choices(kinds, [KINDS[name].weight for name in kinds])
            yield Step(kind, tuple(random.choice(choices[name]) for name in KINDS[kind].parameters))


async def check_strangers(world: StrangersWorld) -> None:
    """The ID of a patient who was examined here finds her studies, and nobody else's."""
    patients = [
        (clinic, person)
        for clinic in world.running
        for person in PEOPLE
        if world.examinations(clinic, person)
    ]
    if not patients:
        return
    clinic, person = patients[world.count % len(patients)]
    number = number_at(clinic, person)
    answers = await check_ways_in(world, clinic, number)
    hers = {uid: study for uid, study in world.studies.items() if study.person == person}
    with_id = {uid for uid, study in hers.items() if study.number == number}
    here = {uid for uid in with_id if hers[uid].clinic is clinic}
    priors = {
        uid
        for at, who, other in world.confirmed
        if (at, who) == (clinic, person)
        for uid in world.examinations(other, person)
    }
    what = f"at {clinic}, {person}'s ID {number} gives {answers} of {world.studies}"
    world.require(Rule.ONE_PERSON, (answers.stored, answers.retrieved) == (with_id, here), what)
    world.require(Rule.ONE_PERSON, answers.labelled == answers.typed, what)
    world.require(Rule.ONE_PERSON, with_id | priors <= answers.typed <= hers.keys(), what)
