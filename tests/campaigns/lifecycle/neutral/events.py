"""Events that should change nothing, each with the differences that it may make.

An event returns the names that its patterns use, such as `clinic` and `study`.
"""

import io
import json
import re
import shutil
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from typing import NamedTuple

from pydicom.dataset import Dataset, FileMetaDataset
from pydicom.filereader import read_dataset
from pydicom.uid import ExplicitVRLittleEndian, ImplicitVRLittleEndian, SecondaryCaptureImageStorage

from meshpacs.common.ids import DAY_S, HOUR_S
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.commands import CACHE_S
from tests.campaigns.lifecycle.images import RESULT_SERIES, Image
from tests.campaigns.lifecycle.neutral.world import (
    ANNA,
    OTHER,
    PATIENTS,
    NeutralWorld,
    Person,
    Study,
    succeed,
    written,
)
from tests.campaigns.lifecycle.steps import needs
from tests.campaigns.lifecycle.ways_in import association
from tests.campaigns.lifecycle.world import RECONNECT_S
from tests.dicom.scp.retrieving_client import get

Names = Mapping[str, object]
SOON_S, NIGHT_S, WEEK_S = HOUR_S / 2, 16 * HOUR_S, 6 * DAY_S + 20.5 * HOUR_S


class Allowed(NamedTuple):
    """Differences that a user would expect. One is a fact after `+` or `-`; see `User`."""

    pattern: str
    citation: str
    """The section of the manual that states them."""

    def covers(self, difference: str, names: Names) -> bool:
        return re.search(self.pattern.format(**names), difference) is not None


class Event(NamedTuple):
    happen: Callable[[NeutralWorld], Awaitable[Names | None]]
    allowed: tuple[Allowed, ...]
    seen_at_s: float
    """When users look, counted from the start of the nodes."""


EVENTS: dict[str, Event] = {}


def event(*allowed: Allowed, seen_at_s: float = SOON_S):
    def declare(function):
        EVENTS[function.__name__] = Event(function, allowed, seen_at_s)
        return function

    return declare


CACHED = Allowed(r"stored: {study} {clinic}", "replication.md#the-cache")
ADDED = Allowed(
    r"contents: \W*{study}\b|stored: {study} |priors of .*page \| study: {study} \S+ CT ",
    "viewer.md#measure",
)
HIS_ROW = Allowed(
    r"\| (ours|all unread) \| page \| [\w ]+: {study}\b", "reports.md#find-unread-studies"
)
SHARED_ID = r"warning: (.* also ha(s|ve) this Patient ID|Show them)"
ALL_ANSWERED = r"warning: All \d clinics have answered"

UNKNOWN_MARK = Allowed(
    r"report state: ({marked})( Unread)?$|^\+ \w+ \| all unread \| page \| [\w ]+: ({marked}) ",
    "reports.md#while-the-owner-is-off",
)
"""A separate practice does not state its marks, because every member would get them."""

ABSENT = (
    UNKNOWN_MARK,
    Allowed(
        r"^- \w+ \| all unread \| page \| [\w ]+: ({reopened}) ",
        "reports.md#while-the-owner-is-off",
    ),
    Allowed(r"^- .*(stored|owner): \S+ {clinic}$", "replication.md#searches-during-an-absence"),
    Allowed(
        rf"{ALL_ANSWERED}|its studies were searched at|Ask absent clinics when they are back",
        "replication.md#searches-during-an-absence",
    ),
)
LATE = (
    Allowed(r"\| warning: ", "replication.md#when-a-node-is-off"),
    Allowed(r"^- .*report state: |^\+ .*Status unknown$", "reports.md#while-the-owner-is-off"),
    Allowed(r"level: (FINE|DEGRADED)|problem: .*{clinic}", "monitoring.md"),
)
"""What an absence may change once the clinic is not back in time. No status is among it."""


def _marked(world: NeutralWorld, clinic: Clinic) -> str:
    """A pattern for the studies that a clinic has marked as needing no report."""
    return "|".join(study.uid for study in world.marked if world.owner(study) is clinic) or "none"


def _study(world: NeutralWorld) -> Study:
    return world.random.choice([study for study in world.studies if study.person in PATIENTS])


def _visit(world: NeutralWorld, *, is_elsewhere: bool = False) -> tuple[Clinic, Study]:
    """A clinic, and a study that its users can open."""
    visits = [
        (clinic, study)
        for clinic in world.running
        for study in world.studies
        if study.person in PATIENTS
        if not (is_elsewhere and clinic is world.owner(study))
        if clinic is world.owner(study) or study not in world.restricted
        if not world.is_separate or world.studies_at(clinic, study.person)
    ]
    return world.random.choice(visits)


# ---------------------------------------------------------------- a node and its disk


async def _start(world: NeutralWorld, clinic: Clinic) -> None:
    world.stamp_files()
    await clinic.start(world.nursery)
    await world.settle(*RECONNECT_S)


@event()
async def restart(world):
    clinics = world.random.sample(world.running, world.random.choice((1, 3)))
    for clinic in clinics:
        await clinic.stop()
        await _start(world, clinic)
    return {"clinic": " and ".join(map(str, clinics))}


@event(
    Allowed(
        r"^\+ {clinic} .*to do: .*Which is right\?(?!.*came first)"
        r"(.*from recovered|(?!.*Newer version · Inactive).*Newer version · Active)"
        r"|^- {clinic} .*to do: .*with new pixels\. The newer version is active",
        "patient-data.md#duplicate-instances",
    )
)
async def rebuild_index(world):
    await (clinic := world.random.choice(world.running)).stop()
    for file in clinic.home.archive.glob("index.sqlite*"):
        file.unlink()
    await _start(world, clinic)
    return {"clinic": clinic}


@event(
    Allowed(r"^- \w+ \| all unread .*(stored|owner): \S+ {clinic}$", "home.md"),
    Allowed(r"^\+ (?!{clinic} )\w+ \| all unread \| page \| [\w ]+: ({marked}) ", "home.md"),
    Allowed(r"^- {practice} \| \d+ \| page \| " + SHARED_ID, "home.md"),
    Allowed(r"^- {practice} \| ({by_foreign_id})\b", "home.md"),
)
async def restore_backup(world):
    """A backup has no grants, so a holder lists its copy once the patient is named again.

    Until then, a separate practice does not know that her ID equals that of one of its patients,
    and does not find the copy by that ID.
    """
    clinic = world.random.choice(world.running)
    await succeed(clinic, "backup", clinic.backup, "--plain")
    await clinic.stop()
    shutil.rmtree(clinic.home.folder)
    await succeed(clinic, "restore", clinic.backup)
    await _start(world, clinic)
    foreign = (study for study in world.studies if world.owner(study) is not clinic)
    return {
        "clinic": clinic,
        "practice": clinic if world.is_separate else "none",
        "marked": _marked(world, clinic),
        "by_foreign_id": "|".join(rf"{study.patient_id} \| .*{study.uid}" for study in foreign),
    }


@event(
    Allowed(r"(stored|owner): \S+ {clinic}$|^\+ .*stored: ", "disks.md#make-room"),
    Allowed(
        rf"\| ours \| page \| ({ALL_ANSWERED}|warning: Only this clinic)", "disks.md#make-room"
    ),
)
async def free_space(world):
    clinic = world.owner(world.random.choice(world.studies[:3]))
    deleted = await succeed(clinic, "delete", "--older-than", "1y", "--yes")
    needs(deleted["studies"] or deleted["waiting"])
    await world.settle(3, 12, 12)
    return {"clinic": clinic}


# ---------------------------------------------------------------- copies


@event(CACHED)
async def make_copy(world):
    clinic, study = _visit(world, is_elsewhere=True)
    await succeed(clinic, "fetch", study.uid)
    return {"clinic": clinic, "study": study.uid}


@event(Allowed(r"\| stored: ", "replication.md#change-who-may-store-your-studies"))
async def move_copies(world):
    clinic = world.random.choice(world.running)
    await clinic.configure("members", [world.others(clinic)[-1].name])
    await world.settle(*RECONNECT_S)
    return {"clinic": clinic}


@event(Allowed(r"\| stored: \S+ {clinic}", "replication.md#the-cache"))
async def evict_copy(world):
    names = await make_copy(world)
    await names["clinic"].configure("cache_gib", 0)
    await world.settle(*CACHE_S)
    return names


@event(CACHED)
async def open_study(world):
    clinic, study = _visit(world)
    user = world.user(clinic)
    for part in ("", "/contents", "/reports"):
        reply = await user.web(f"/images/{study.uid}{part}")
        assert reply.status == 200, f"{clinic} cannot show {part} of {study.uid}"
    return {"clinic": clinic, "study": study.uid}


@event(CACHED)
async def export_study(world):
    clinic, study = _visit(world)
    await succeed(clinic, "export", clinic.folder / "stick", study.uid)
    return {"clinic": clinic, "study": study.uid}


# ---------------------------------------------------------------- a clinic closes


async def _close(world: NeutralWorld, clinic: Clinic) -> Names:
    await clinic.stop()
    return {
        "clinic": clinic,
        "marked": _marked(world, clinic) if world.is_separate else "none",
        "reopened": "|".join(study.uid for study in world.reopened if world.owner(study) is clinic),
    }


@event(*ABSENT, seen_at_s=NIGHT_S)
async def close_for_night(world):
    return await _close(world, world.random.choice(world.running))


@event(*ABSENT, *LATE, seen_at_s=WEEK_S)
async def close_for_week(world):
    return await close_for_night(world)


@event(*ABSENT, seen_at_s=WEEK_S)
async def announce_holiday(world):
    clinic = world.random.choice(world.running)
    back = datetime.fromtimestamp(world.simulation.wall_ns() / 1e9 + WEEK_S + DAY_S, UTC)
    await succeed(clinic, "away", "--until", back.date())
    return await _close(world, clinic)


@event(seen_at_s=WEEK_S)
async def return_after_week(world):
    names = await close_for_night(world)
    await world.wait_until(WEEK_S - SOON_S)
    await _start(world, names["clinic"])
    return names


# ---------------------------------------------------------------- modalities and workstations


async def _at_workstation(clinic: Clinic, study: Study) -> list[Dataset]:
    async with association(clinic, "VIEWER") as requestor:
        got = await get(requestor, [(STUDY_INSTANCE_UID, (study.uid,))])
    assert got.instances, got.end
    return [
        read_dataset(io.BytesIO(data), is_implicit_VR=False, is_little_endian=True)
        for _, data in sorted(got.instances.items())
    ]


async def _send(clinic: Clinic, data: Dataset, syntax: str = ExplicitVRLittleEndian) -> None:
    data.file_meta = FileMetaDataset()
    data.file_meta.TransferSyntaxUID = syntax
    assert await clinic.store(written(data), "VIEWER"), f"{clinic} refuses a C-STORE"


@event()
async def resend(world):
    study = _study(world)
    for file in study.files():
        assert await world.owner(study).store(file)
    return {"clinic": study.owner, "study": study.uid}


@event(CACHED)
async def send_back(world, syntax=ExplicitVRLittleEndian):
    clinic, study = _visit(world)
    for data in await _at_workstation(clinic, study):
        await _send(clinic, data, syntax)
    return {"clinic": clinic, "study": study.uid}


@event(CACHED)
async def send_back_converted(world):
    return await send_back(world, ImplicitVRLittleEndian)


@event(CACHED, ADDED)
async def capture_screen(world):
    clinic, study = _visit(world)
    data = next(data for data in await _at_workstation(clinic, study) if data.Modality == "CT")
    capture = Image(study.number, RESULT_SERIES, 1)
    data.SOPClassUID, data.ImageType = SecondaryCaptureImageStorage, ["DERIVED", "SECONDARY"]
    data.SeriesInstanceUID, data.SOPInstanceUID = capture.series_uid, capture.uid
    data.Modality = world.random.choice(("CT", "OT"))
    await _send(clinic, data)
    return {"clinic": clinic, "study": study.uid}


@event(
    CACHED,
    ADDED,
    Allowed(
        r"^\+ (?!{clinic} ).*C-GET \| study: {with_issuer} ", "conformance.md#local-patient-ids"
    ),
    Allowed(
        r"^. {clinic} \| {shared_id} \| C-GET \| status: (0000|B000 .* HAS ANOTHER ISSUER)",
        "conformance.md#status-codes",
    ),
)
async def save_measurement(world):
    """If she has the same number here, a C-GET by it says that it omits the measurement."""
    clinic, study = _visit(world)
    image = Image(study.number, 1, 1).uid
    mark = {"image": image, "frame": 1, "shape": "ellipse", "points": [[1, 1], [3, 3]]}
    body = json.dumps({"marks": [mark]}).encode()
    reply = await world.user(clinic).web(f"/images/{study.uid}/marks", body)
    assert reply.status == 200, reply.body
    with_issuer = (
        f"{study.uid} {study.patient_id} {study.owner.upper()} {re.escape(study.person.name)}"
    )
    hers = {own.patient_id for own in world.studies_at(clinic, study.person)}
    is_shared = world.owner(study) is not clinic and study.patient_id in hers
    return {
        "clinic": clinic,
        "study": study.uid,
        "with_issuer": with_issuer,
        "shared_id": study.patient_id if is_shared else "none",
    }


# ---------------------------------------------------------------- another patient


def _his(world: NeutralWorld) -> tuple[Clinic, Study]:
    study = next(study for study in world.studies if study.person == OTHER)
    return world.owner(study), study


STRANGER = Allowed(
    rf"\| {{id}} \| page \| {SHARED_ID}"
    r"|^\+ {clinic} \| {id} .*warning: (?i:.*(from the order|other_name|an alias|under To do))"
    r"|^. {clinic} .*to do: .*{family_name}, ",
    "patient-data.md#whom-a-patient-id-means",
)
OFFERED = Allowed(
    r"\| priors of .*(study: {study} .*possible|report state: {study}|No priors were found)",
    "patient-matching.md#are-two-patients-one-person",
)


@event(HIS_ROW, STRANGER, OFFERED)
async def other_brings_cd(world, person=OTHER):
    """The hospital has given him the ID that one of this clinic's patients has.

    The CD is not of the last two days, which a clinic with so few studies would take for its own.
    """
    ours = world.random.choice(world.studies[:4])
    values = {"patient_id": ours.patient_id, "institution": "Hospital"}
    cd = await world.examine(world.owner(ours), person, world.random.choice((5, 700)), **values)
    family_name = person.name.partition("^")[0]
    return {"clinic": cd.owner, "study": cd.uid, "id": cd.patient_id, "family_name": family_name}


@event(HIS_ROW, STRANGER, OFFERED)
async def unidentified_brings_cd(world):
    return await other_brings_cd(world, Person("Unknown^Male", ""))


@event()
async def other_is_ordered(world):
    await world.schedule(clinic := world.random.choice(world.running), OTHER)
    return {"clinic": clinic}


@event(HIS_ROW)
async def other_is_corrected(world):
    clinic, study = _his(world)
    change = world.random.choice((("--name", "Anderson^Emil"), ("--patient-id", "89")))
    await succeed(clinic, "correct", study.uid, *change, "--yes")
    return {"clinic": clinic, "study": study.uid}


@event(
    HIS_ROW,
    Allowed(r"^. {clinic} .*(level: |there is no backup)", "restrictions.md#restrict-a-patient"),
)
async def other_is_restricted(world):
    clinic, study = _his(world)
    await succeed(clinic, "restrict", study.patient_id)
    return {"clinic": clinic, "study": study.uid}


@event(HIS_ROW)
async def other_is_erased(world):
    clinic, study = _his(world)
    await succeed(clinic, "erase", study.uid, "--reason", "requested", "--yes")
    return {"clinic": clinic, "study": study.uid}


# ---------------------------------------------------------------- members and decisions


@event(
    Allowed(ALL_ANSWERED, "connect-clinics.md#invite-a-clinic"),
    Allowed(
        r"warning: (.* answer only if you look up a patient|withheld {clinic})"
        r"|warning: (Priors were not sought|.*answer only for a named patient)",
        "connect-clinics.md#one-organisation-or-separate-practices",
    ),
)
async def join_mesh(world):
    return {"clinic": await world.join("West")}


@event()
async def rename_clinic(world):
    """The comparison takes the new name for the old one."""
    await (clinic := world.random.choice(world.running)).stop()
    file = clinic.home.config
    file.write_text(file.read_text().replace(f'name = "{clinic}"', f'name = "{clinic}gate"'))
    await _start(world, clinic)
    return {"clinic": clinic}


async def _take_back(world: NeutralWorld, study: Study, decision: str, undoing: str) -> Names:
    for command in (decision, undoing):
        words = command.format(uid=study.uid, id=study.patient_id).split()
        await succeed(world.owner(study), *words)
        await world.settle(*RECONNECT_S)
    return {"clinic": study.owner, "study": study.uid}


@event()
async def undo_restriction(world):
    return await _take_back(
        world, world.random.choice(world.studies[:3]), "restrict {id}", "restrict {id} --off"
    )


@event(
    Allowed(
        r"^- {clinic} .*report state: {drafted} Draft"
        r"|^\+ {clinic} .*report state: {drafted}( Unread)?$"
        r"|^\+ {clinic} \| all unread \| page \| [\w ]+: {drafted}\b",
        "erasure.md#delete-or-erase-a-study",
    )
)
async def undo_erasure(world):
    """Not of Anna's last study at the clinic that may have confirmed her prior: that match ends.

    The study with replaced images is erased, too.
    """
    erase = "erase {uid} --reason other --yes"
    hers = world.studies[0]
    is_last = (
        sum(s.patient_id == hers.patient_id for s in world.studies_at(world.owner(hers), ANNA)) == 1
    )
    study = world.random.choice([s for s in world.studies[is_last:] if s.person in PATIENTS])
    drafts = await world.owner(study).service.reports.store.studies(signed=False)
    names = await _take_back(world, study, erase, "erase {uid} --stop")
    (replaced,) = world.replaced
    await _take_back(world, replaced, erase, "erase {uid} --stop")
    return {
        **names,
        "other study": replaced.uid,
        "drafted": study.uid if study.uid in drafts else "none",
    }


@event()
async def undo_wrong_correction(world):
    """Not of a restricted patient: moving her study to another ID is refused."""
    decided = world.corrected | world.restricted
    study = world.random.choice([s for s in world.studies[:4] if s not in decided])
    correct = "correct {uid} --patient-id 88 --name Falsch^Fritz --yes"
    return await _take_back(world, study, correct, "correct {uid} --undo --yes")


@event()
async def undo_link(world):
    clinic, his = _his(world)
    ours = world.random.choice(world.studies_at(clinic, *PATIENTS))
    link = f"patient confirm {{uid}} {ours.uid}"
    return await _take_back(world, his, f"{link} --yes", f"{link} --undo --yes")
