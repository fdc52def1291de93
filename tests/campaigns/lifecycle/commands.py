"""Steps of modalities and administrators. Each checks that what it is told is true."""

import json
from collections.abc import Collection

from tests.campaigns.lifecycle.clinic import Clinic, Result
from tests.campaigns.lifecycle.images import (
    ATTACHMENT_SERIES,
    REPORT_SERIES,
    Image,
    Version,
    image_file,
    other_id,
    rejection_note,
    study_uid,
)
from tests.campaigns.lifecycle.model import Receipt
from tests.campaigns.lifecycle.reading import is_open, may_await_consent
from tests.campaigns.lifecycle.results import send_results
from tests.campaigns.lifecycle.rules import check_rules
from tests.campaigns.lifecycle.steps import has_command, needs, step
from tests.campaigns.lifecycle.versions import (
    has_only_own_correction,
    note_corrected,
    note_open,
    version_of,
)
from tests.campaigns.lifecycle.world import SETTLE_S, Rule, World

SINGLE = "single images"

CACHE_S = (65, 35)
"""Jumps after which a fetched study is no longer in use, and a full cache has been looked at."""


def _images(world: World, study: int) -> list[Image]:
    """The images of a study, which must exist."""
    images = [each for each in world.patients if each.study == study]
    needs(images)
    return images


def _shown(world: World, clinic: Clinic, study: int) -> set[Image]:
    return {each for each in world.seen[clinic].shown if each.study == study}


# ---------------------------------------------------------------- modalities


@step(6)
async def receive(world: World, clinic: Clinic, new_study: str, any_patient: str) -> None:
    """A new study with two series arrives."""
    study = int(new_study)
    needs(not world.model.owners(study))
    world.patients |= {Image(study, series, 1): any_patient for series in (1, 2)}
    await _store(world, clinic, _images(world, study))


@step(2)
async def send_again(world: World, owner: Clinic, study: int) -> None:
    needs(own := {each.image for each in world.model.owned(owner, study)})
    await _store(world, owner, sorted(own))


@step(2)
async def receive_too(world: World, clinic: Clinic, study: int) -> None:
    """A second clinic receives a study, as from a CD."""
    needs(clinic not in world.model.owners(study))
    await _store(world, clinic, _images(world, study))


@step(3)
async def receive_with_other_id(world: World, clinic: Clinic, study: int) -> None:
    """A second clinic imports a CD, and gives it the same person's other Patient ID."""
    images = _images(world, study)
    needs(clinic not in world.model.owners(study))
    world.renumbered |= {(clinic, image) for image in images}
    await _store(world, clinic, images)


@step(1)
async def add_report(world: World, clinic: Clinic, study: int) -> None:
    """Any clinic adds a series to a study."""
    images = _images(world, study)
    image = Image(study, 3, len(images))
    world.patients[image] = world.patients[images[0]]
    await _store(world, clinic, [image])


@step(3)
async def grow(world: World, owner: Clinic, study: int, patient: str) -> None:
    """A study gets another image, sometimes of the wrong patient."""
    needs(owner in world.model.owners(study))
    image = Image(study, 2, len(_images(world, study)))
    world.patients[image] = patient
    await _store(world, owner, [image])


@step(1)
async def send_with_other_id(world: World, owner: Clinic, study: int) -> None:
    """The modality sends a study again, with the same person's other Patient ID."""
    images = _images(world, study)
    needs(world.model.owners(study) == {owner} and len({*map(world.patients.get, images)}) == 1)
    world.patients |= {each: other_id(world.patients[each]) for each in images}
    world.model.end(world.model.decisions("correct", study), None)
    await _store(world, owner, images)


def _may_seem_older_than_erasure(world: World, clinic: Clinic, image: Image) -> bool:
    """Whether only a wrong clock tells the clinic if an image came before it erased the study."""
    of_study = (each for each in world.model.owned(clinic) if each.image.study == image.study)
    is_forgotten = any(each.erasures and not each.is_remembered for each in of_study)
    return is_forgotten and bool(world.model.decisions("set clock", by=clinic))


def _conflicts_with_copy(world: World, clinic: Clinic, version: Version) -> bool:
    """Whether a clinic has a version that its own may not replace, so that it owns nothing new.

    It does replace the plain copy of another clinic's version.
    """
    model, image = world.model, version.image
    if any(each.image == image for each in model.in_force(clinic)):
        return False
    others = (each for each in model.of(image) if each.owner is not clinic)
    differs = any(each.sent_as - {version.patient} for each in others)
    is_imported = any(imported == image for _, imported in world.renumbered)
    seen = world.seen[clinic]
    is_plain_copy = (
        image in seen.shown
        and not model.decisions("version", image.study)
        and all(
            version_of(each) and each.owner.name != clinic.name and not each.is_inherited
            for each in model.of(image)
        )
        and not model.may_be_restricted(image.study, clinic)
    )
    is_here = image in seen.shown or image in seen.stored
    return is_imported and differs and is_here and not is_plain_copy


async def _store(world: World, clinic: Clinic, images: Collection[Image]) -> None:
    model, acknowledged = world.model, set()
    for image in (each for each in images if each.series not in (REPORT_SERIES, ATTACHMENT_SERIES)):
        patient = world.patient_at(clinic, image)
        if not await clinic.store(image_file(image, patient)):
            continue
        # Unlike a whole study, a single image stays erased if it is sent again unchanged.
        single = [(r, e) for r in model.of(image) for e in r.erasures if e.value == SINGLE]
        single = [(r, e) for r, e in single if e.kind == "reject" or patient in r.sent_as]
        own = [(r, e) for r, e in single if r.owner is clinic and not r.is_inherited]
        if any(e.binds(clinic) and len(r.sent_as) < 2 for r, e in own):
            continue
        if (
            model.decisions("note", image, clinic)
            or any(receipt.owner is clinic and each.may_bind(clinic) for receipt, each in single)
            or _may_seem_older_than_erasure(world, clinic, image)
            or _conflicts_with_copy(world, clinic, Version(image, patient))
        ):
            model.receipts.append(Receipt(clinic, image, patient, {patient}, is_certain=False))
            continue
        acknowledged.add(image)
        for seen in world.seen.values():
            seen.overdue.discard(image)
        again = [each for each in model.in_force(clinic) if each.image == image]
        if not again or not again[0].is_remembered:
            is_new = image not in world.seen[clinic].stored
            if world.seen[clinic].shown.get(image, patient) != patient:
                note_open(model, clinic, image.study)  # the correction of its copy may stay
            model.receipts.append(Receipt(clinic, image, patient, {patient}, has_sender=is_new))
        else:
            again[0].sent_as.add(patient)
        if len(model.owners(image.study)) > 1:
            model.end(model.decisions("correct", image.study), None)
    clinic.files(clinic.home.archive)  # gives the files their time
    await world.settle()
    if missing := acknowledged - world.seen[clinic].stored:
        what = f"{clinic} has acknowledged {sorted(missing)}, and has no undamaged file"
        world.require(Rule.TRUE_REPORT, False, what)


@step(1.5)
async def reject(world: World, owner: Clinic, image: Image, reason: str) -> None:
    """The modality that has sent an image rejects it."""
    needs(image in world.seen[owner].shown)
    receipts = [each for each in world.model.owned(owner) if each.image == image]
    patient = world.patient_at(owner, image)
    if await owner.store(rejection_note(world.count, image, patient, reason)):
        rejection = world.model.decide("reject", owner, image.study, SINGLE)
        world.model.decide("note", owner, image, is_told=False)  # also for later receipts
        for receipt in receipts:
            receipt.erasures.append(rejection)
        if not any(each.is_certain and each.has_sender for each in receipts):
            world.model.end([rejection], None)  # it may wait for a person
        await world.settle(*SETTLE_S)  # the note is read, and then all members are asked


# ---------------------------------------------------------------- copies


@step(4)
async def fetch(world: World, clinic: Clinic, study: int) -> None:
    await fetch_study(world, clinic, study)


async def fetch_study(world: World, clinic: Clinic, study: int, named: str = "") -> None:
    _images(world, study)
    offered = offered_images(world, clinic, study, named)
    is_intact = all(_shown(world, each, study) <= world.seen[each].stored for each in world.running)
    world.model.decide("fetch", clinic, study, is_told=False)
    result = await clinic.command("fetch", study_uid(study))
    await world.settle()
    missing = offered - world.seen[clinic].readable
    if result.code == 0:
        world.require(Rule.TRUE_REPORT, not missing, f"{clinic} has not got {sorted(missing)}")
    elif named and is_intact:
        world.require(Rule.READABLE, not missing, f"{clinic} cannot fetch: {result.document}")


def offered_images(world: World, clinic: Clinic, study: int, named: str) -> set[Image]:
    """The images of a study that a clinic must get, which has just `named` a person."""
    model, others = world.model, world.connected(clinic)
    if any(
        model.may_be_restricted(study, each) or not is_open(model, study, clinic, each, named)
        for each in others
    ):
        return set()
    alive = {each.image for each in model.receipts if not each.erasures and each.is_certain}
    return alive & set().union(
        *(
            _shown(world, each, study) & world.seen[each].stored - world.seen[each].locked
            for each in others
            if not may_await_consent(model, study, each)
            if each is clinic or not _may_be_excluded(world, each, study)
        )
    )


def _may_be_excluded(world: World, holder: Clinic, study: int) -> bool:
    """Whether `copies.members` or a block may keep a holder from passing a study on."""
    owners = world.model.owners(study)
    blocks = world.model.decisions("block", holder)
    return any(each.may_bind(holder) for each in blocks) or any(
        each.value != holder.name and each.by is not holder
        for each in world.model.decisions("allow")
        if each.by in owners or each.by not in world.members.values() or each.by in world.retired
    )


@step(3)
async def fill_cache(world: World, clinic: Clinic, study: int) -> None:
    """A clinic whose cache has no space from now on fetches a study."""
    _images(world, study)
    await clinic.configure("cache_gib", 0)
    await fetch(world, clinic, study)
    await check_rules(world)
    leased = await _leased_studies(world, clinic)
    world.begin_step()
    world.count -= 1
    await world.settle(*CACHE_S)
    for image in world.before[clinic].stored - world.seen[clinic].stored:
        if any(each.erasures or each.restrictions for each in world.model.of(image)):
            continue
        what = f"{clinic} has dropped {image}"
        world.require(Rule.CACHE, image.study not in leased, f"{what}, in spite of its lease")
        others = [each for each in world.members.values() if image in world.seen[each].shown]
        is_known = world.is_whole and len(others) < 2
        world.require(Rule.CACHE, not is_known, f"{what}, which is left only at {others}")


async def _leased_studies(world: World, clinic: Clinic) -> set[int]:
    found = set()
    for study in {image.study for image in world.seen[clinic].shown}:
        state = await clinic.api(f"/v1/copies?study={study_uid(study)}")
        if any(c["name"] == clinic.name and c["state"] == "kept" for c in state.get("copies", ())):
            found.add(study)
    return found


@step(1)
async def fetch_in_emergency(world: World, clinic: Clinic, study: int) -> None:
    is_limited = not is_open(world.model, study, clinic, clinic)
    needs(is_limited or world.model.may_be_restricted(study, clinic))
    needs(not clinic.host.clock_error_s)
    world.model.decide("fetch", clinic, study, is_told=False)
    world.model.decide("emergency", clinic, study)
    await clinic.command("fetch", study_uid(study), "--emergency", "unconscious")


@step(3)
async def delete(world: World, holder: Clinic, study: int) -> None:
    needs(shown := _shown(world, holder, study))
    if (await holder.command("delete", study_uid(study), "--yes")).code == 0:
        for receipt in world.model.owned(holder, study):
            receipt.deleted_s = world.model.now_s
        world.model.decide("delete", holder, study, is_told=False)
        await world.look(holder)
        left = shown & _shown(world, holder, study)
        world.require(Rule.TRUE_REPORT, not left, f"{holder} still shows {sorted(left)}")


@step(1)
async def make_room(world: World, owner: Clinic) -> None:
    """Delete all own studies that enough other clinics keep."""
    needs(has_command("delete", "--until-free"))
    await send_results(world)  # an unsent result keeps its study
    before = set(world.seen[owner].shown)
    result = await owner.command("delete", "--until-free", 10**6, "--yes")
    needs(not result.refused)
    if result.document["waiting"]:  # the model must know when each study goes
        await world.simulation.jump(3, 12, 12)
        await owner.command("delete", "--cancel")
    await world.look(owner)
    gone = before.difference(world.seen[owner].shown)
    studies = {image.study for image in gone}
    count = result.document["studies"] + result.document["waiting"]
    world.require(Rule.TRUE_REPORT, len(studies) <= count, f"{owner} has deleted {sorted(gone)}")
    for study in studies:
        own = world.model.owned(owner, study)
        world.require(Rule.NOT_LOST, bool(own), f"{owner} has deleted another's study {study}")
        for receipt in own:
            receipt.deleted_s = world.model.now_s
        world.model.decide("delete", owner, study, is_told=False)


@step(1)
async def allow_only(world: World, owner: Clinic, other: str) -> None:
    """Set `copies.members`."""
    needs(other in world.members and other != owner.name)
    await owner.configure("members", [other])
    world.model.end(world.model.decisions("allow", by=owner), owner)
    await world.settle()  # copies that were under way
    world.model.decide("allow", owner, None, other)


# ---------------------------------------------------------------- patients


@step(4)
async def restrict(world: World, owner: Clinic, patient: str) -> None:
    await note_restricted(world, owner, patient, await owner.command("restrict", patient))


async def note_restricted(
    world: World, owner: Clinic, patient: str, result: Result, kind: str | None = None
) -> None:
    world.require(Rule.OWNER_DECIDES, not result.refused, f"{owner}: {result.document}")
    restriction = world.model.decide("restrict", owner, patient, kind)
    world.model.end(world.model.decisions("consent", patient, owner), owner)
    await world.settle()
    receipts = world.model.owned(owner)
    covered = {r.image for r in receipts if any(n.about is restriction for n in r.restrictions)}
    _check_named(world, owner, result, covered)


@step(2)
async def end_restriction(world: World, owner: Clinic, patient: str) -> None:
    restrictions = world.model.decisions("restrict", patient, owner)
    needs(any(each.binds(owner) for each in restrictions))
    result = await owner.command("restrict", patient, "--off")
    world.require(Rule.OWNER_DECIDES, not result.refused, f"{owner}: {result.document}")
    note_lifted(world, owner, patient)


def note_lifted(world: World, owner: Clinic, patient: str) -> None:
    world.model.end(world.model.decisions("restrict", patient, owner), owner)
    notices = [each for receipt in world.model.owned(owner) for each in receipt.restrictions]
    inherited = {each.about for each in notices if each.about.by is not owner}
    world.model.end([each for each in inherited if each.about[0] == patient[0]], None)
    # One that covers this Patient ID because of a link or a correction may end, too.
    renamed = any(
        each.about.about != patient
        for receipt in world.model.owned(owner)
        for each in receipt.restrictions
        if receipt.patient == patient
    )
    if renamed or world.model.decisions("link IDs", by=owner):
        world.model.end(world.model.decisions("restrict", other_id(patient), owner), None)


def _check_named(world: World, clinic: Clinic, result: Result, images: set[Image]) -> None:
    """After a success, no other clinic shows these images, unless it or an owner was named."""
    done = ("hidden", "copies")
    said = json.dumps({key: value for key, value in result.document.items() if key not in done})
    for other in world.running:
        if result.code or other is clinic or world.model.has_emergency_access(other):
            continue
        for image in images & world.seen[other].shown.keys():
            second = (each for each in world.model.of(image) if each.owner is not clinic)
            if any(map(world.model.may_lack_consent, second)):
                continue  # without consent, that owner tells nobody that it has the study
            if world.model.lists() and any(
                map(world.model.may_lack_consent, world.model.of(image))
            ):
                continue  # its UID must not leave, and the other owner lets nobody browse
            named = {other} | world.model.owners(image.study) - {clinic}
            what = f"{other} goes on showing {image}, which {clinic} was not told"
            world.require(Rule.TRUE_REPORT, any(each.name in said for each in named), what)


@step(2)
async def correct(world: World, owner: Clinic, study: int) -> None:
    """Give a study the same person's other Patient ID."""
    images = _shown(world, owner, study)
    patients = {world.seen[owner].shown[each] for each in images}
    needs(len(patients) == 1)
    patient = other_id(patients.pop())
    result = await owner.command("correct", study_uid(study), "--patient-id", patient, "--yes")
    if result.code == 0 and result.document["corrected"]:
        note_corrected(world, owner, study, patient, images)


@step(1)
async def undo_correction(world: World, owner: Clinic, study: int) -> None:
    images = _shown(world, owner, study)
    needs(images and world.model.decisions("version", study))
    result = await owner.command("correct", study_uid(study), "--undo", "--yes")
    if result.code == 0:
        note_corrected(world, owner, study, None, images)
    elif has_only_own_correction(world, owner, study):
        world.require(Rule.OWN_VERSION, False, f"{owner} cannot undo: {result.document}")


@step(1.5)
async def link_ids(world: World, owner: Clinic, patient: str) -> None:
    patients = {patient, other_id(patient)}
    needs(patients <= {each.patient for each in world.model.owned(owner)})
    if (await owner.command("patient", "link", *sorted(patients), "--yes")).code == 0:
        world.model.decide("link IDs", owner, patients, is_told=False)


# ---------------------------------------------------------------- erasures and legal holds


@step(3)
async def erase(world: World, owner: Clinic, study: int) -> None:
    await _erase(world, owner, _images(world, study))


@step(1)
async def erase_series(world: World, owner: Clinic, image: Image) -> None:
    needs(has_command("erase", "--series"))
    images = [each for each in world.patients if each.series_uid == image.series_uid]
    await _erase(world, owner, images, "--series", image.series_uid)


@step(1)
async def erase_image(world: World, owner: Clinic, image: Image) -> None:
    needs(has_command("erase", "--instance"))
    await _erase(world, owner, [image], "--instance", image.uid)


@step(1.5)
async def erase_expired(world: World, owner: Clinic) -> None:
    """The retention period of all studies ends, and a clinic erases its own by one batch."""
    model = world.model
    needs(has_command("expired", "--erase") and model.owned(owner))
    await owner.configure("years", 1)
    result = await owner.command("expired", "--erase", "--yes")
    await owner.configure("years", 0)
    if result.refused:
        return
    shared = [uid for uid, why in result.document["left"].items() if "also erased by" in why]
    signed = {*result.document["erased"], *result.document["waiting"], *shared}
    for study in sorted({each.study for each in world.patients if study_uid(each.study) in signed}):
        erasure = model.decide("erase", owner, study)
        model.end(model.decisions("correct", study), None)
        model.end(model.decisions("version", study, owner), None)
        for receipt in model.receipts:
            if receipt.image.study == study and decides(world, owner, receipt):
                receipt.erasures.append(erasure)
    await world.settle()


async def _erase(world: World, clinic: Clinic, images: list[Image], *options: str) -> None:
    model, study = world.model, images[0].study
    own = [each for each in model.receipts if each.image in images and decides(world, clinic, each)]
    shown = set().union(*(world.seen[each].shown for each in world.running))
    must_work = (
        world.is_whole
        and not model.may_be_held(study, clinic)
        and any(r.is_certain and not r.may_be_erased(clinic) and r.image in shown for r in own)
    )
    yes = ("--yes", "--all-patients") if has_command("erase", "--all-patients") else ("--yes",)
    result = await clinic.command("erase", study_uid(study), *options, "--reason", "other", *yes)
    if result.refused:
        # A founder cannot see what it would erase of a restricted study, and is told the way.
        if model.may_be_restricted(study, clinic) and all(each.owner is not clinic for each in own):
            must_work &= "meshpacs handover" not in result.document["error"]["mend"]
        world.require(Rule.OWNER_DECIDES, not must_work, f"{clinic}: {result.document}")
        return
    erasure = model.decide("erase", clinic, study, SINGLE if options else None)
    model.end(model.decisions("correct", study), None)
    model.end(model.decisions("version", study, clinic), None)
    for receipt in own:
        receipt.erasures.append(erasure)
    await world.settle()
    _check_named(world, clinic, result, {each.image for each in own})


def decides(world: World, clinic: Clinic, receipt: Receipt) -> bool:
    """The owner decides about an image, and the founder about those of former members."""
    is_orphan = receipt.owner not in world.members.values() or receipt.owner in world.retired
    return receipt.owner is clinic or (is_orphan and clinic is world.founder)


@step(1.5)
async def stop_erasure(world: World, owner: Clinic, study: int) -> None:
    by = None if owner is world.founder else owner
    erasures = world.model.decisions("erase", study, by)
    needs(any(each.binds(owner) for each in erasures))
    if not (await owner.command("erase", study_uid(study), "--stop")).refused:
        world.model.end(erasures, owner)
        world.model.end(world.model.decisions("reject", study, by), None)


@step(2)
async def hold(world: World, clinic: Clinic, study: int) -> None:
    _images(world, study)
    if (await clinic.command("hold", study_uid(study))).code == 0:
        world.model.decide("hold", clinic, study)


@step(3)
async def end_hold(world: World, clinic: Clinic, study: int) -> None:
    holds = world.model.decisions("hold", study, None if clinic is world.founder else clinic)
    needs(any(each.binds(clinic) for each in holds))
    if (await clinic.command("hold", study_uid(study), "--off")).code == 0:
        world.model.end(holds, clinic)


# ---------------------------------------------------------------- links and tokens


@step(2)
async def share(world: World, holder: Clinic, study: int) -> None:
    needs(_shown(world, holder, study))
    result = await holder.command("share", study_uid(study), "--for", "300d")
    if result.code == 0:
        world.model.decide("share", holder, study, result.document["id"])


@step(1)
async def revoke_links(world: World, holder: Clinic, study: int) -> None:
    links = [each for each in world.model.decisions("share", study, holder) if each.binds(holder)]
    needs(links)
    if (await holder.command("share", "revoke", study_uid(study))).code == 0:
        world.model.end(links, holder)


@step(0.7)
async def add_token(world: World, owner: Clinic) -> None:
    name = f"viewer{world.count}"
    if (await owner.command("token", "add", name)).code == 0:
        world.model.decide("add token", owner, name, is_told=False)


@step(1)
async def remove_token(world: World, owner: Clinic) -> None:
    tokens = [each for each in world.model.decisions("add token", by=owner) if each.binds(owner)]
    needs(tokens)
    if (await owner.command("token", "remove", tokens[0].about)).code == 0:
        world.model.end(tokens[:1], owner)
        world.model.decide("remove token", owner, tokens[0].about)
