"""Steps that take something from a clinic, and those by which it recovers."""

import json
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from meshpacs.common.ids import DAY_S
from meshpacs.node.core.config_file import load_config
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.hosts import with_threads
from tests.campaigns.lifecycle.images import Image, images_in, study_uid
from tests.campaigns.lifecycle.model import Receipt
from tests.campaigns.lifecycle.rules import (
    check_consents_heard,
    check_copied,
    check_deleted,
    check_health,
    must_be_deleted,
)
from tests.campaigns.lifecycle.steps import has_command, needs, step
from tests.campaigns.lifecycle.versions import shared_versions
from tests.campaigns.lifecycle.world import RECONNECT_S, Rule, World

# ---------------------------------------------------------------- hosts and the network


@step(2)
async def switch_off(world: World, clinic: Clinic) -> None:
    needs(len(world.running) > 1)
    await clinic.stop()


@step(4)
async def switch_on(world: World, member: Clinic) -> None:
    needs(member.service is None)
    await member.start(world.nursery)
    await world.settle(*RECONNECT_S)


@step(2)
async def change_side(world: World, clinic: Clinic) -> None:
    """A clinic goes to the other side of a partition."""
    clinic.host.side ^= 1
    world.simulation.cut_connections()
    await world.settle(*RECONNECT_S)


@step(1.5)
async def set_clock(world: World, member: Clinic, days: int) -> None:
    """A host starts with a clock that is about so many days ahead. No two have the same error."""
    error_s = (days + 2 * member.number) * DAY_S
    needs(member.host.clock_error_s != error_s)
    async with stopped(world, member):
        member.host.clock_error_s = error_s
        world.model.decide("set clock", member, None, is_told=False)
        world.model.end(world.model.decisions("grant", by=member), None)
        world.is_daily = False


@step(5)
async def reconnect(world: World) -> None:
    """All members run, with right clocks and without a partition."""
    needs(not world.is_whole)
    for member in world.members.values():
        if member.host.clock_error_s:
            await member.stop()
        member.host.clock_error_s = 0
    world.end_partition()
    for member in world.members.values():
        if member.service is None:
            await member.start(world.nursery)
    await world.settle(*RECONNECT_S)


@step(1)
async def wait_four_days(world: World) -> None:
    """The nodes work once a day, always at the same hour, which they learn as their usual one."""
    await _wait(world, 1, 1, 1, 1)
    await world.settle()
    await check_health(world, counts_absence=world.is_daily)
    world.is_daily &= world.is_whole


@step(1)
async def wait_eight_days(world: World) -> None:
    await _wait_long(world, 8)


@step(2)
async def wait_a_month(world: World) -> None:
    """Grants expire."""
    needs(world.model.decisions("name"))
    await _wait_long(world, 31)


async def _wait_long(world: World, days: int) -> None:
    world.is_daily = False
    await _wait(world, days)
    await world.settle(3601)  # hourly work that needs the first hour's
    await check_health(world, counts_absence=False)
    check_deleted(world)
    check_copied(world)
    check_consents_heard(world)


async def _wait(world: World, *days: int) -> None:
    for count in days:
        await world.simulation.jump(count * DAY_S - world.simulation.now_s % DAY_S, 3)


@asynccontextmanager
async def stopped(world: World, clinic: Clinic) -> AsyncIterator[None]:
    """Do something to a clinic's host or home, and start its node."""
    await clinic.stop()
    yield
    world.note_destroyed(clinic)
    seen = world.seen[clinic]
    seen.overdue, seen.unrecorded = set(), seen.backed_up - world.before[clinic].stored
    await clinic.start(world.nursery)
    await world.settle(*RECONNECT_S)


# ---------------------------------------------------------------- disks


def _files(clinic: Clinic, images: set[Image]) -> list[Path]:
    files = [Path(path) for path, has in clinic.files(clinic.home.archive).items() if has & images]
    needs(files)
    return files


@step(1)
async def damage_file(world: World, holder: Clinic, image: Image) -> None:
    files = _files(holder, {image})
    async with stopped(world, holder):
        for file in filter(Path.exists, files):
            file.chmod(0o600)
            file.write_bytes(file.read_bytes().replace(b"<image", b"<IMAGE"))
        world.model.decide("damage", holder, image, is_told=False)


@step(1)
async def lose_files(world: World, holder: Clinic, study: int) -> None:
    files = _files(holder, {each for each in world.patients if each.study == study})
    own = {each.image for each in world.model.in_force(holder, study) if each.is_remembered}
    own &= world.seen[holder].shown.keys()
    async with stopped(world, holder):
        for file in files:
            file.unlink(missing_ok=True)
    if own:
        result = await holder.command("find", f"StudyInstanceUID={study_uid(study)}")
        is_said = (
            result.code or result.document["matches"] or '"lost' in json.dumps(result.document)
        )
        world.require(Rule.TRUE_REPORT, is_said, f"{holder} says that study {study} does not exist")


@step(1.5)
async def lose_index(world: World, holder: Clinic) -> None:
    async with stopped(world, holder):
        for file in holder.home.archive.glob("index.sqlite*"):
            file.unlink()
        world.model.decide("lose index", holder, None, is_told=False)
        stored = world.seen[holder].stored
        gone = [each for each in world.model.owned(holder) if each.image not in stored]
        world.model.forget(gone, world.elsewhere(holder))


@step(1.5)
async def lose_disk(world: World, holder: Clinic) -> None:
    """The archive's disk is replaced by an empty one."""
    async with stopped(world, holder):
        shutil.rmtree(holder.home.archive)
        holder.home.archive.mkdir()
        (holder.home.archive / "accept").touch()
        world.model.forget(world.model.owned(holder), world.elsewhere(holder))
        left = world.elsewhere(holder).union(*(each.backed_up for each in world.seen.values()))
        for receipt in world.model.receipts:  # this may have been the last record of it
            receipt.is_certain &= receipt.is_remembered or receipt.image in left


@step(4)
async def back_up(world: World, owner: Clinic) -> None:
    result = await owner.command("backup", owner.backup, "--plain")  # the rules read its files
    seen = world.seen[owner]
    seen.backed_up = world.stored(owner, owner.backup)
    if not result.refused:
        world.model.back_up(owner)
        due = {each for each in seen.overdue - seen.stored if must_be_deleted(world, each, owner)}
        left = due & seen.backed_up - seen.unrecorded
        world.require(Rule.ERASED_IS_DELETED, not left, f"{owner}'s backup has {sorted(left)}")
        seen.overdue -= seen.unrecorded
        seen.unrecorded = set()
    if result.code == 0:
        missing = (seen.shown.keys() & seen.stored) - seen.backed_up
        world.require(Rule.TRUE_REPORT, not missing, f"{owner}'s backup lacks {sorted(missing)}")


@step(3)
async def lose_host(world: World, member: Clinic) -> None:
    """A clinic restores its last backup on a new host."""
    needs(world.model.has_backup(member))
    async with stopped(world, member):
        shutil.rmtree(member.home.folder)
        result = await member.command("restore", member.backup)
        world.require(Rule.RECOVERABLE, not result.refused, f"{member}: {result.document}")
        needs(not result.refused)
        world.seen[member].forgotten |= world.model.known(member)
        world.seen[member].is_just_restored = True
        world.model.restore(member, world.elsewhere(member))
        world.before[member].known &= world.model.known(member)


@step(3)
async def take_snapshot(world: World, member: Clinic) -> None:
    needs(member.bucket is None)
    async with stopped(world, member):
        copy_home(member.home.folder, member.folder / "snapshot")
        world.model.back_up(member, "snapshot")


@step(3)
async def go_back(world: World, member: Clinic) -> None:
    """A host is set back to its snapshot. Nothing in the home says so."""
    needs(world.model.has_backup(member, "snapshot"))
    async with stopped(world, member):
        copy_home(member.folder / "snapshot", member.home.folder)
        world.seen[member].forgotten.clear()  # the node cannot know that it is out of date
        world.model.restore(member, world.elsewhere(member), "snapshot")
        world.before[member].known &= world.model.known(member)


def copy_home(source: Path, target: Path) -> None:
    def unneeded(folder: str, names: list[str]) -> list[str]:
        empty = (e for e in names if len(e) == 2 and not any(Path(folder, e).iterdir()))
        return ["reserve", *empty]

    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=unneeded)


@step(2, subject="keys")
async def rekey(world: World, member: Clinic) -> None:
    """A node gets new keys. The others refuse those in its earlier backups."""
    async with stopped(world, member):
        result = await member.command("rekey")
        world.require(Rule.RUNS, not result.refused, f"{member}: {result.document}")
        world.model.discard_backups(member)


@step(2)
async def recover(world: World, owner: Clinic) -> None:
    """A clinic gets its images back: from the other members, and then from its backup."""
    model, seen = world.model, world.seen[owner]

    def missing(available: set[Image]) -> set[Image]:
        wanted = {each.image for each in model.in_force(owner) if each.deleted_s is None}
        return (wanted & available) - seen.shown.keys()

    async def run(*words: object) -> None:
        await owner.command(*words)
        await world.settle()

    # The files of an erased image can be those of an earlier receipt.
    erased = {each.image for each in model.receipts if each.erasures}
    at_members, backed_up = world.elsewhere(owner) - erased, seen.backed_up - erased
    # A holder gives a hidden or imported restricted copy only to the owners that it knows.
    shown = {
        image
        for holder in world.members.values()
        for image in world.seen[holder].shown
        if not model.decisions("import", image, holder)
        or not model.may_be_restricted(image.study, holder)
    }
    at_members -= {each for each in at_members - shown if len(model.of(each)) > 1}
    # Another practice opens its own images for the patient's name, which a restriction keeps here.
    restricted = {
        e for e in at_members if model.lists() and model.may_be_restricted(e.study, owner)
    }
    at_members -= {each for each in restricted if len(model.of(each)) > 1}
    needs(world.is_whole and missing(at_members | backed_up))
    copies = set().union(*(world.seen[each].versions for each in world.running))
    lost = missing(at_members)
    await run("fetch", "--own")
    for study in {each.study for each in missing(at_members)}:
        await run("fetch", study_uid(study))
    for study in {each.study for each in missing(backed_up)}:
        if has_command("restore", "--study"):
            await run("restore", owner.backup, "--study", study_uid(study))
    left = missing(at_members | (backed_up if has_command("restore", "--study") else set()))
    world.require(Rule.RECOVERABLE, not left, f"{owner} does not get {sorted(left)} back")
    for study in {each.study for each in lost}:
        own = shared_versions(model, owner, study)
        others = {each for each in own - seen.versions if each.image in lost and own <= copies}
        world.require(Rule.RECOVERABLE, not others, f"{owner} does not get {sorted(others)} back")


# ---------------------------------------------------------------- leaving and joining again


def _may_leave(world: World, member: Clinic) -> None:
    needs(member is not world.founder and len(world.members) > 2)
    needs(world.founder in world.running and not world.founder.host.clock_error_s)


@step(1)
async def retire(world: World, member: Clinic) -> None:
    """The founder retires a clinic, and revokes it if it is told that nothing is lost."""
    _may_leave(world, member)
    for _ in range(2):
        result = await world.founder.command("retire", member.node.hex(), "--yes")
        if not result.refused:
            world.retired.add(member)
        if result.code == 0:
            seen = world.seen[member]
            alive = {each.image for each in world.model.receipts if not each.erasures}
            lost = (alive & seen.stored & seen.shown.keys()) - world.elsewhere(member)
            # A damaged file counts until its clinic has noticed that.
            lost = lost.difference(*(world.seen[e].shown for e in world.running if e is not member))
            world.require(Rule.TRUE_REPORT, not lost, f"only {member} has {sorted(lost)}")
            await _revoke(world, member)
            return
        await world.settle(*RECONNECT_S)


@step(1)
async def revoke(world: World, member: Clinic) -> None:
    """A clinic closes without notice."""
    _may_leave(world, member)
    await _revoke(world, member)


async def _revoke(world: World, member: Clinic) -> None:
    await member.stop()
    result = await world.founder.command("revoke", member.node.hex(), "--yes")
    world.require(Rule.RUNS, not result.refused, f"revoke: {result.document}")
    world.former[member.name] = world.members.pop(member.name)
    await world.settle(*RECONNECT_S)


@step(4)
async def join_again(world: World, former: str) -> None:
    needs(former in world.former and former not in world.members and world.is_whole)
    clinic, model = await world.join(former), world.model
    # An invite passes the founder's choice on, and the notes have the lists of the former nodes.
    old = [each for each in world.seen if each.name == former and each is not clinic]
    own = [each for each in model.lists() if each.by in old]
    for each in (*model.decisions("list", by=world.founder), *own):
        if each.may_bind(world.founder):
            inherited = model.decide(each.kind, clinic, each.about if each in own else clinic)
            is_certain = each.binds(world.founder) and each.by in (world.founder, old[-1])
            model.end([] if is_certain else [inherited], None)
    await world.settle(*RECONNECT_S)
    former_entries = {former, *(each.node.hex() for each in old)}
    for owner in world.running:  # a holder's rights do not pass to its new node
        holders = set(load_config(owner.home.config).copies_members)
        if owner is not clinic and holders & former_entries:
            await owner.configure("members", sorted(holders - former_entries | {clinic.node.hex()}))


@step(4)
async def hand_over(world: World, former: str, clinic: Clinic) -> None:
    needs(has_command("handover") and world.is_whole and clinic not in world.retired)
    needs(former in world.former and world.model.owned(old := world.former[former]))
    offer = await world.founder.command("handover", old.node.hex(), "--to", clinic.node.hex())
    await world.settle()
    accepted = await clinic.command("handover", old.node.hex(), "--accept")
    what = f"{offer.document}, {accepted.document}"
    world.require(Rule.OWNER_DECIDES, offer.code == accepted.code == 0, what)
    world.model.hand_over(old, clinic, world.elsewhere(old))
    world.model.inherit_restrictions(old, clinic)
    await world.settle()


@step(3)
async def import_old_home(world: World, former: str) -> None:
    """A clinic that has joined again imports the images that its old node has received."""
    needs(former in world.former and former in world.members and world.is_whole)
    model, old, new = world.model, world.former[former], world.members[former]
    blobs = old.home.archive / "blobs"
    images = set().union(*(images_in(file.read_bytes()) for file in blobs.rglob("*.dcm")))
    needs(images)
    with with_threads():
        await new.command("import", blobs)
    model.inherit_restrictions(old, new)
    model.import_decisions(old, new)
    for image in sorted(images & world.stored(new, new.home.archive)):
        if earlier := [each for each in model.of(image) if not each.is_erased(new)]:
            receipt = Receipt(new, image, earlier[0].patient, is_certain=False, has_sender=False)
            if model.is_restricted(image, new):
                receipt.restrictions = [n for each in earlier for n in each.restrictions]
            model.receipts.append(receipt)
            model.decide("import", new, image, is_told=False)
