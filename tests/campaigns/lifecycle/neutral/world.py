"""Three clinics with an ordinary history, which the seed draws. Their Patient IDs overlap."""

import io
from datetime import UTC, datetime
from itertools import count
from random import Random
from typing import NamedTuple

import pydicom

from meshpacs.common.ids import DAY_S, HOUR_S
from meshpacs.features.reports.needs import NeedMark
from meshpacs.features.reports.views import DraftView
from meshpacs.node.core.hooks import StudyRequest
from meshpacs.web.users import UserRole, add_user
from tests.campaigns.lifecycle.clinic import Clinic, Json
from tests.campaigns.lifecycle.hosts import EPOCH_S, on, with_threads
from tests.campaigns.lifecycle.images import Image, image_file, study_uid
from tests.campaigns.lifecycle.ways_in import User, typed
from tests.campaigns.lifecycle.world import RECONNECT_S, SETTLE_S, World
from tests.web.page.browser import PASSWORD

HISTORY_DAYS = 9
"""After a week the nodes have learned their usual hours."""

USUAL_HOURS = range(10, 15)
"""In UTC. With fewer, `health` would give a clinic no margin for closing early."""

TRIAL_S = HISTORY_DAYS * DAY_S + (len(USUAL_HOURS) - 1) * HOUR_S
"""When the events happen: in the last usual hour of a day."""


class Person(NamedTuple):
    name: str
    born: str


ANNA = Person("Muster^Anna", "19700202")
BERND = Person("Beispiel^Bernd", "19550505")
CARLA = Person("Fremd^Carla", "19810325")
PATIENTS = ANNA, BERND, CARLA
NEW = Person("Neumann^Dora", "19920817")
"""She has no study anywhere."""
OTHER = Person("Anders^Emil", "19481130")
"""The other patient of the events. Nobody searches for him."""
REGULAR = Person("Alltag^Frieda", "19630412")
"""Her examinations show each node the name of its own institution, and fill the reading lists."""


class Study(NamedTuple):
    number: int
    owner: str
    person: Person
    patient_id: str
    """As the modality has sent it, like `person`."""
    days_ago: int
    institution: str

    @property
    def uid(self) -> str:
        return study_uid(self.number)

    def files(self) -> list[bytes]:
        day = datetime.fromtimestamp(EPOCH_S + (HISTORY_DAYS - self.days_ago) * DAY_S, UTC)
        files = []
        for series in (1, 2):
            data = pydicom.dcmread(io.BytesIO(image_file(Image(self.number, series, 1), "A1")))
            data.PatientName, data.PatientBirthDate = self.person
            data.PatientID, data.InstitutionName = self.patient_id, self.institution
            data.StudyDate, data.AccessionNumber = f"{day:%Y%m%d}", f"N{self.number}"
            data.ImageType = ["ORIGINAL", "PRIMARY", "AXIAL"]
            files.append(written(data))
        return files


def written(data: pydicom.Dataset) -> bytes:
    file = io.BytesIO()
    data.save_as(file, enforce_file_format=True)
    return file.getvalue()


def id_at(clinic: Clinic, person: Person) -> str:
    if person in PATIENTS:
        return f"7{(clinic.number + PATIENTS.index(person)) % len(PATIENTS)}"
    return {NEW: "77", OTHER: "78"}.get(person, "79")


async def succeed(clinic: Clinic, *words: object) -> Json:
    """Run a command, which must not be refused."""
    result = await clinic.command(*words)
    assert not result.refused, f"{clinic} refuses {words}: {result.document}"
    return result.document


class NeutralWorld(World):
    def __init__(self, seed: int, *parts) -> None:
        super().__init__(*parts)
        self.random = Random(seed)
        self.is_separate = seed % 2 == 0
        self.has_one_holder = seed % 6 == 0
        """Then each practice hides its patients from the third clinic."""
        self.studies: list[Study] = []
        self.restricted: set[Study] = set()
        self.corrected: set[Study] = set()
        self.marked: set[Study] = set()
        self.reopened: set[Study] = set()
        self.replaced: list[Study] = []
        self.fits = True

    def add(self, name: str) -> Clinic:
        clinic = super().add(name)
        clinic.states_its_stop = True
        return clinic

    def user(self, clinic: Clinic) -> User:
        return User(clinic, self.folder / "users.json")

    def owner(self, study: Study) -> Clinic:
        return self.members[study.owner]

    def studies_at(self, clinic: Clinic, *people: Person) -> list[Study]:
        return [s for s in self.studies if self.owner(s) is clinic and s.person in people]

    def others(self, clinic: Clinic) -> list[Clinic]:
        """The other members, beginning with the next."""
        members = list(self.members.values())
        return members[clinic.number + 1 :] + members[: clinic.number]

    def stamp_files(self) -> None:
        """Give new files the simulated time, from which a rebuilt index takes their arrival."""
        for clinic in self.members.values():
            for name in self.simulation.used_folders:
                for file in clinic.home.archive.glob(f"blobs/{name}/*") if len(name) == 2 else ():
                    self.simulation.stamp(str(file))

    async def settle(self, *jumps_s: float) -> None:
        self.stamp_files()
        await self.simulation.jump(*jumps_s, *SETTLE_S)
        self.stamp_files()

    async def wait_until(self, until_s: float) -> None:
        """Let the nodes work once in each usual hour, and then at a time."""
        simulation = self.simulation
        while (left_s := until_s - simulation.now_s) > 0:
            now_s = simulation.wall_ns() / 1e9
            hour = next(h for h in count(now_s // HOUR_S + 1) if h % 24 in USUAL_HOURS)
            await simulation.jump(min(left_s, hour * HOUR_S - now_s))
        await self.settle(*RECONNECT_S)

    async def examine(self, clinic: Clinic, person: Person, days_ago: int, **values: str) -> Study:
        """A modality sends a study. An old one may come from the former archive instead."""
        number = 10 + len(self.studies)
        study = Study(number, clinic.name, person, id_at(clinic, person), days_ago, clinic.name)
        self.studies.append(study := study._replace(**values))
        is_imported = days_ago > HISTORY_DAYS and not values and self.random.random() < 0.5
        for file in study.files():
            if is_imported:
                (path := clinic.folder / "old.dcm").write_bytes(file)
                with with_threads():
                    await succeed(clinic, "import", path)
            else:
                assert await clinic.store(file, "IMPORT" if "institution" in values else "CT1")
        return study

    async def schedule(self, clinic: Clinic, person: Person) -> None:
        await succeed(
            clinic, "schedule", "add", "--name", person.name, "--birth-date", person.born,
            "--patient-id", id_at(clinic, person), "--modality", "CT", "--description", "Knee",
            "--anyway",
        )  # fmt: skip

    async def name_own_patients(self) -> None:
        """Each clinic looks for the priors of its patients, which separate practices then grant."""
        for clinic in self.running:
            for person in PATIENTS:
                if self.studies_at(clinic, person):
                    await clinic.api("/v1/find", {"text": typed(*person)})

    async def live_history(self) -> None:
        """Anna goes to two clinics. Bernd has one old study, and her ID at another clinic."""
        random, chance = self.random, lambda share: self.random.random() < share
        add_user(self.folder / "users.json", "eva", UserRole.ADMINISTRATOR, PASSWORD)
        for clinic in self.running:
            await clinic.configure("send_to", "")
            if self.is_separate:
                holders = self.others(clinic)[: 1 if self.has_one_holder else 2]
                await clinic.configure("members", [holder.name for holder in holders])
                await succeed(clinic, "config", "set", "readers.browse=[]")
                await clinic.api("/v1/config/reload", {})
        first = random.choice(self.running)
        second, third = self.others(first)
        hers = await self.examine(first, ANNA, random.choice((800, HISTORY_DAYS)))
        prior = await self.examine(second, ANNA, random.choice((900, 400)))
        await self.examine(third, BERND, 1000)
        await self.examine(random.choice((first, second)), CARLA, random.choice((600, 9)))
        await self.examine(random.choice(self.running), OTHER, HISTORY_DAYS)
        for clinic in self.running:
            await self.examine(clinic, REGULAR, HISTORY_DAYS)
        if chance(0.4):
            await self.examine(first, ANNA, 500, patient_id="H5", institution="Hospital")
        if chance(0.3):  # a mistyped ID, about which *To do* asks
            await self.examine(first, CARLA, HISTORY_DAYS, patient_id=hers.patient_id)
        await self.settle(*RECONNECT_S)
        await self.name_own_patients()
        if chance(0.7):
            await succeed(first, "patient", "confirm", hers.uid, prior.uid, "--yes")
        if chance(0.4):
            self.corrected.add(study := random.choice(self.studies[:4]))
            await succeed(self.owner(study), "correct", study.uid, "--sex", "O", "--yes")
        for study in (study for study in self.studies if study.person != REGULAR):
            await self._report(study, random.choice(("sign", "sign", "draft", "mark", "", "")))
        if chance(0.25):
            self.restricted.add(carla := self.studies[3])
            await succeed(self.owner(carla), "restrict", carla.patient_id)
        await self._fill_reading_lists()
        await self.settle()
        await self.wait_until(TRIAL_S - HOUR_S)

    async def _fill_reading_lists(self) -> None:
        """Each clinic gets studies whose status only it knows, and one replaces its images."""
        for clinic in self.running:
            await self._report(self.studies_at(clinic, REGULAR)[0], "mark")
            sent = {"patient_id": id_at(clinic, REGULAR)}  # never imported
            await self.examine(clinic, REGULAR, 700, **sent)
            self.reopened.add(ordered := await self.examine(clinic, REGULAR, 750, **sent))
            await self._report(ordered, "sign")
            with on(clinic.host):
                await clinic.service.context.events.ordered.tell(StudyRequest(ordered.uid))
        clinic = self.random.choice(self.running)
        self.replaced.append(flipped := await self.examine(clinic, REGULAR, HISTORY_DAYS))
        self.reopened.add(flipped)
        await self._report(flipped, "sign")
        await self.settle()
        for file in flipped.files():
            data = pydicom.dcmread(io.BytesIO(file))
            data.PixelData = data.PixelData[::-1]
            assert await clinic.store(written(data), "CT1")

    async def _report(self, study: Study, act: str) -> None:
        reports = self.owner(study).service.reports
        with on(self.owner(study).host):
            if act == "sign":
                await reports.sign(study.uid, f"Findings {study.number}", signer="Eva")
            elif act == "mark":
                self.marked.add(study)
                _, seen = self.owner(study).service.context.archive.transactions
                await reports.needs.mark([study.uid], NeedMark.NOT_NEEDED, seen)
            elif act == "draft" and study.person != BERND:
                await reports.save_draft(DraftView(str(study.number), study.uid, "eva", "Draft"))

    async def begin_trial(self) -> None:
        """What the nodes have done since their start, so that a restart has something to lose."""
        await self.settle(*RECONNECT_S)
        clinic = self.owner(self.random.choice(self.studies[:2]))
        await self.examine(clinic, ANNA, 0)
        await self.schedule(clinic, self.random.choice((ANNA, NEW)))
        await self.name_own_patients()
        await self.settle(*RECONNECT_S)

    async def observe(self) -> set[str]:
        """All that users see. What changes grants or copies comes after all that does not."""
        users = [self.user(clinic) for clinic in self.running if clinic.number < 3]
        own_ids = {
            user: sorted({s.patient_id for s in self.studies_at(user.clinic, *PATIENTS)})
            for user in users
        }
        for user in users:
            await user.look_at_clinic()
            for number in own_ids[user]:
                await user.search_id(number)
        for user in users:
            for person in (*PATIENTS, NEW):
                await user.search_name(*person)
                for study in self.studies_at(user.clinic, person)[:1]:
                    await user.read_priors(study.uid)
        for user in users:
            for number in own_ids[user]:
                await user.retrieve(number)
            for study in self.studies:
                if study.person in PATIENTS and self.studies_at(user.clinic, study.person):
                    await user.read_reports(study.uid)
        facts = set().union(*(user.facts for user in users))
        assert not any("too often" in fact for fact in facts), "the users need longer pauses"
        return facts
