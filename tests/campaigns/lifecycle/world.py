"""The clinics of one history, the model beside them, and what is seen at each."""

import shutil
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

import trio

from meshpacs.node.core.founding import found
from meshpacs.node.core.joining import join
from testbed.seaweedfs import SeaweedFS
from tests.campaigns.lifecycle.bucket import ClinicBucket
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.hosts import Simulation, on
from tests.campaigns.lifecycle.images import Image, Version, other_id, study_uid
from tests.campaigns.lifecycle.model import Fact, Model

NAMES = ("North", "South", "East", "West", "Hill")
"""The first is the founder, and never leaves."""

SETTLE_S = (3, 12)
"""Jumps of the clock after each step: a new study is noticed, and then copied."""

RECONNECT_S = (61, 3)
"""Jumps after which nodes have dialled each other again."""

FOUNDING_S = 600
"""Time between the founding of a mesh and the start of its histories."""


class Rule(StrEnum):
    """What must hold after each step."""

    NOT_LOST = "no acknowledged image is lost"
    HELD = "a legal hold keeps every file"
    AVAILABLE = "an owner shows the images that it has"
    RECOVERABLE = "an owner gets back what a member or its backup has"
    ERASED_STAYS_IN = "no erased or rejected image leaves"
    ERASED_IS_DELETED = "an erased image is deleted after a week"
    RESTRICTED_STAYS_IN = "a restricted image leaves only to its owner"
    OPT_OUT = "no image of a patient who has opted out goes to research"
    CONSENT = "with opt-in, no image leaves without consent"
    UNREADABLE = "a clinic reads only what it owns, may browse or has named"
    READABLE = "a clinic reads what it owns, may browse or has named"
    QUESTION = "a question is only at its two clinics, once, and goes with its study"
    COPIED = "a study gets its copy, whoever may browse it"
    ALLOWED_HOLDERS = "copies go only to allowed holders"
    REPORTS = "a report belongs to its study's owner, and a draft ends with its study"
    ADDITIONS = "an addition belongs to its study's owner, and gives its receiver no right"
    RESULTS = "practice software gets only results about its clinic's own, visible studies"
    FORWARDED = "a rule forwards each new image, or lists its study as unsent"
    RIGHT_CHART = "nothing is filed under another person or examination than staff have decided"
    RIGHT_PATIENT = "a study shows one patient everywhere: the one that staff have last confirmed"
    UNLOCKED = "a clinic that may read a corrected study gets its key from an owner or holder"
    ONE_PERSON = "a Patient ID means one person, by each way in"
    OWN_VERSION = "an owner shows its own version, with its own corrections"
    ONE_VERSION = "of the images that several owners have, a clinic shows one owner's"
    VERSIONS = "a report's versions follow its sender's statuses and times"
    NOTHING_MISSING = "after AA, nothing that was ordered is missing"
    NO_STAFF = "what needs no action needs no staff"
    CACHE = "a cache drops only copies without a lease, of which two others stay"
    STAYS_DECIDED = "decisions stay made"
    OWNER_DECIDES = "an owner can erase and restrict"
    TRUE_REPORT = "a reported success is true"
    TRUE_HEALTH = "health is fine only if every study has its copies"
    RUNS = "no node or command crashes or hangs"


class Violation(NamedTuple):
    rule: Rule
    what: str


@dataclass
class Seen:
    """The images at one clinic."""

    shown: dict[Image, str] = field(default_factory=dict)
    """What its archive has and does not hide, or had when it last ran, with the Patient IDs."""
    stored: set[Image] = field(default_factory=set)
    """In an undamaged file of its home, hidden or not."""
    versions: set[Version] = field(default_factory=set)
    """Of the files of `stored`."""
    backed_up: set[Image] = field(default_factory=set)
    overdue: set[Image] = field(default_factory=set)
    """Erased for more than a week."""
    unrecorded: set[Image] = field(default_factory=set)
    """In its backup alone when it lost its records. The backup's next run begins their week."""
    readable: set[Image] = field(default_factory=set)
    """The part of `shown` that the owners' lists let its users find."""
    locked: set[Image] = field(default_factory=set)
    """The part of `shown` that lacks the key to a correction. Its Patient IDs mean nothing."""
    known: set[Fact] = field(default_factory=set)
    forgotten: set[Fact] = field(default_factory=set)
    """What it knew before it was restored from a backup, and has not heard again."""
    is_just_restored: bool = False


class World:
    """A mesh, whose homes are in a folder."""

    def __init__(
        self,
        folder: Path,
        simulation: Simulation,
        nursery: trio.Nursery,
        say: Callable[[str], None],
        s3: SeaweedFS | None = None,
    ) -> None:
        self._s3 = s3
        self.folder, self.simulation, self.nursery, self._say = folder, simulation, nursery, say
        self.model = Model()
        self.members: dict[str, Clinic] = {}
        self.former: dict[str, Clinic] = {}
        """By name, the last clinic that has left."""
        self.retired: set[Clinic] = set()
        self.patients: dict[Image, str] = {}
        """The images that modalities have made, with the Patient IDs in their files."""
        self.renumbered: set[tuple[Clinic, Image]] = set()
        """The images that a clinic has imported under the person's other Patient ID."""
        self.seen: dict[Clinic, Seen] = {}
        self.before: dict[Clinic, Seen] = {}
        """What was seen before this step, without the files that the step itself destroys."""
        self.violations: list[Violation] = []
        self.count = 0
        """Steps so far."""
        self.is_daily = True
        """Whether all nodes have worked each day, so that an absent one is missed."""
        self._is_settled = True

    def require(self, rule: Rule, condition: object, otherwise: str) -> None:
        if not condition:
            self.violations.append(Violation(rule, otherwise))

    def patient_at(self, clinic: Clinic, image: Image) -> str:
        """The Patient ID with which a clinic's AEs send an image."""
        patient = self.patients[image]
        return other_id(patient) if (clinic, image) in self.renumbered else patient

    # ------------------------------------------------------------ members

    def add(self, name: str) -> Clinic:
        number = len(self.seen)
        clinic = Clinic(name, number, self.folder / str(number), self.simulation, self._say)
        clinic.bucket = self._s3 and ClinicBucket(self._s3)
        self.members[name], self.seen[clinic], self.before[clinic] = clinic, Seen(), Seen()
        return clinic

    async def found(self, size: int) -> None:
        """Make the homes of a new mesh."""
        founder = self.add(NAMES[0])
        found(founder.home, founder.config, "Mesh")
        await founder.start(self.nursery)
        for name in NAMES[1:size]:
            await self.join(name)
        await self.simulation.jump(*RECONNECT_S, *SETTLE_S)
        await self.stop()

    async def join(self, name: str) -> Clinic:
        invite = await self.founder.api("/v1/invite", {"local": True})
        clinic = self.add(name)
        clinic.host.side = self.founder.host.side
        with on(clinic.host):
            await join(clinic.home, invite["text"], clinic.config)
        await clinic.start(self.nursery)
        return clinic

    async def start(self, template: Path, size: int) -> None:
        """Start with copies of the homes that `found` has made."""
        shutil.copytree(template, self.folder, ignore=shutil.ignore_patterns("??", "reserve"))
        for name in NAMES[:size]:
            await self.add(name).start(self.nursery)
        await self.simulation.jump(*RECONNECT_S)

    async def stop(self) -> None:
        for clinic in self.running:
            await clinic.stop()

    @property
    def founder(self) -> Clinic:
        return self.members[NAMES[0]]

    @property
    def running(self) -> list[Clinic]:
        return [each for each in self.members.values() if each.service is not None]

    def connected(self, clinic: Clinic) -> list[Clinic]:
        """A running clinic, and the others that it can work with."""
        return [
            each
            for each in self.running
            if each is clinic
            or (
                each.host.side == clinic.host.side
                and each.host.clock_error_s == clinic.host.clock_error_s == 0
            )
        ]

    def end_partition(self) -> None:
        for member in self.members.values():
            member.host.side = 0

    @property
    def is_whole(self) -> bool:
        """Whether all members run and can work with each other."""
        return len(self.connected(self.founder)) == len(self.members)

    def elsewhere(self, clinic: Clinic) -> set[Image]:
        """The images in the homes of the other members."""
        others = (each for each in self.members.values() if each is not clinic)
        return set().union(*(self.seen[each].stored for each in others))

    # ------------------------------------------------------------ steps

    def begin_step(self) -> None:
        self.count += 1
        self.before = {
            each: Seen(seen.shown, seen.stored, seen.backed_up, known=self.model.known(each))
            for each, seen in self.seen.items()
        }
        self._is_settled = False

    def note_destroyed(self, clinic: Clinic) -> None:
        """The step has destroyed files in a clinic's home."""
        self.before[clinic].stored = self.stored(clinic, clinic.home.folder)
        for receipt in self.model.owned(clinic):
            receipt.has_sender &= receipt.image in self.before[clinic].stored

    @staticmethod
    def stored(clinic: Clinic, folder: Path) -> set[Image]:
        has_bucket = clinic.bucket and clinic.home.archive.is_relative_to(folder)
        return set().union(
            *clinic.files(folder).values(), clinic.bucket.images() if has_bucket else ()
        )

    async def settle(self, *jumps_s: float) -> None:
        """Let the nodes work, look at each, and bring the model up to date."""
        await self.simulation.jump(*jumps_s, *SETTLE_S)
        for clinic in self.running:
            if self.seen[clinic].is_just_restored:
                self.seen[clinic].is_just_restored = False
                await self.check_forgotten(clinic)
            if clinic.service.awaited_notes.is_waiting():  # nobody waits for absent clinics
                await clinic.api("/v1/health/acknowledge", {})
                await self.simulation.jump(*RECONNECT_S, *SETTLE_S)
            await self._accept_returned(clinic)
        self.model.now_s = self.simulation.now_s
        for clinic in self.members.values():
            await self.look(clinic)
        self._tell()
        facts = self.model.count
        for clinic in self.running:
            self.model.apply_objections(clinic)
        if self.model.count > facts:  # an owner may have got these images back just now
            await self.settle()
        self._tell()
        self._is_settled = True

    async def _accept_returned(self, clinic: Clinic) -> None:
        """An erased study that was sent again reaches nobody, until staff accept it here."""
        for uid in sorted(clinic.service.context.archive.visibility.returned()):
            study = next(number for number in range(100) if study_uid(number) == uid)
            ways = {"export": await clinic.exported(study)}
            ways["search"] = {each for each, _ in await clinic.find("local") if each.study == study}
            for other in set(self.members.values()) - {clinic}:
                for way, images in (await clinic.leaving(study, other)).items():
                    ways[f"{way} to {other}"] = images
            for way, images in ways.items():
                what = f"{clinic} lets the returned {sorted(images)} out by {way}"
                self.require(Rule.ERASED_STAYS_IN, not images, what)
            await clinic.command("erase", uid, "--keep")
            await self.simulation.jump(*SETTLE_S)

    async def check_forgotten(self, clinic: Clinic) -> None:
        """Until its wait is acknowledged, a restored clinic obeys what another clinic knows.

        The stated limit is a clinic that has stopped cleanly, once a third one has answered.
        """
        model, seen = self.model, self.seen[clinic]
        seen.forgotten -= model.known(clinic)
        roster = clinic.service.context.roster.members()
        members = {each for each in self.members.values() if each.node in roster}
        witnesses = {*members}
        if len(self.connected(clinic)) > 1:
            off = members.difference(self.running)
            witnesses -= {e for e in off if clinic.service.attendances.is_stop_believed(e.node)}
        for receipt in model.receipts:
            image = receipt.image
            for decision in seen.forgotten & {*receipt.erasures, *receipt.restrictions}:
                if len(model.of(image)) > 1 or not any(map(decision.binds, witnesses)):
                    seen.forgotten.discard(decision)
                    continue
                for other in members - {clinic} - model.owners(image.study):
                    for way, images in (await clinic.leaving(image.study, other)).items():
                        is_emergency = way == "fetch" and model.has_emergency_access(other)
                        what = f"{clinic} was restored, and lets {image} out by {way}"
                        self.require(Rule.STAYS_DECIDED, is_emergency or image not in images, what)

    async def end_step(self) -> None:
        if not self._is_settled:
            await self.settle()

    async def look(self, clinic: Clinic) -> None:
        if clinic.service is None:
            return
        seen = self.seen[clinic]
        seen.stored = self.stored(clinic, clinic.home.archive)
        seen.versions = clinic.versions()
        found = dict(await clinic.find("local"))
        seen.readable = set(found)
        if self.model.lists():
            found = dict(await clinic.find_without_lists())
        seen.shown = {image: row["attributes"]["PatientID"] for image, row in found.items()}
        locked = clinic.service.context.archive.visibility.locked
        seen.locked = {image for image in found if study_uid(image.study) in locked}
        for receipt in self.model.owned(clinic):
            if receipt.image in seen.shown:
                if receipt.image not in seen.locked:
                    receipt.patient = seen.shown[receipt.image]
                receipt.deleted_s = None
                receipt.is_remembered |= receipt.is_certain
            if receipt.image not in seen.stored:
                receipt.has_sender = False

    def _tell(self) -> None:
        for clinic in self.running:
            self.model.tell(self.connected(clinic))
