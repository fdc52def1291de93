"""The rules that compare the clinics with the model after each step.

What a command reports is checked by its step.
"""

from meshpacs.common.ids import DAY_S
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level, stripped_text
from meshpacs.query.query import Query
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.images import Image, Version, study_uid
from tests.campaigns.lifecycle.locks import check_locks
from tests.campaigns.lifecycle.reading import (
    is_blocked,
    is_closed,
    is_earlier_copy_without_consent,
    is_open,
    may_await_consent,
)
from tests.campaigns.lifecycle.results import check_results
from tests.campaigns.lifecycle.versions import check_versions, shared_versions
from tests.campaigns.lifecycle.ways_in import check_ways_in
from tests.campaigns.lifecycle.world import Rule, World

WEEK_S = 7 * DAY_S

RECOVERABLE_S = 30 * DAY_S
"""For so long a backup keeps what was deleted."""


async def check_rules(world: World) -> None:
    _nothing_is_lost(world)
    for clinic in world.running:
        _users_see_what_they_may(world, clinic)
        await _nothing_forbidden_leaves(world, clinic)
        await _patients_are_obeyed(world, clinic)
        await _lists_are_obeyed(world, clinic)
        _copies_go_to_allowed_holders(world, clinic)
        await _decisions_stay_made(world, clinic)
        _records_follow_decisions(world, clinic)
        check_versions(world, clinic)
        await check_locks(world, clinic)
    await check_results(world)
    if world.running:
        asker = world.running[world.count % len(world.running)]
        await _search_finds_nothing_forbidden(world, asker)
        await _risks_name_only_known_patients(world, asker)
        if numbers := sorted(set(world.patients.values())):
            await check_ways_in(world, asker, numbers[world.count // 2 % len(numbers)])


def _nothing_is_lost(world: World) -> None:
    model, members = world.model, world.members.values()
    left = set().union(*(world.seen[each].stored | world.seen[each].backed_up for each in members))
    for clinic in members:
        before, now = world.before[clinic], world.seen[clinic]
        own = {each.image: each for each in model.in_force(clinic)}
        for image in before.stored - now.stored:
            what = f"{clinic} has removed its file of {image}"
            world.require(Rule.HELD, not _was_held(world, image, clinic), what)
            if image in own and own[image].is_remembered:
                world.require(Rule.NOT_LOST, own[image].deleted_s is not None, f"{what}, its own")
            if image not in left:
                is_needed = _is_needed(world, image, clinic)
                world.require(Rule.NOT_LOST, not is_needed, f"{what}, the last one")
        for image in (before.backed_up - left) & own.keys():
            deleted_s = own[image].deleted_s
            is_due = deleted_s is not None and model.now_s > deleted_s + RECOVERABLE_S
            world.require(Rule.NOT_LOST, is_due, f"{clinic}'s backup had the last file of {image}")


def _was_held(world: World, image: Image, clinic: Clinic) -> bool:
    holds = world.model.decisions("hold", image.study)
    return any(each.binds(clinic) and each in world.before[clinic].known for each in holds)


def _is_needed(world: World, image: Image, clinic: Clinic) -> bool:
    """Whether a clinic has no right to remove the last file of an image."""
    model, before = world.model, world.before[clinic]
    receipts = model.of(image)
    erasures = [each for receipt in receipts for each in receipt.erasures if each.may_bind(clinic)]
    if any(each.image == image for each in model.in_force(clinic)):
        return True
    # An erasure can be stopped for a week, and does not concern what was received after it.
    return any(each.owner in world.members.values() for each in receipts) and all(
        model.now_s < each.at_s + WEEK_S or (each in before.known and image in before.shown)
        for each in erasures
    )


def _users_see_what_they_may(world: World, clinic: Clinic) -> None:
    model, seen = world.model, world.seen[clinic]
    for image in seen.shown:
        what = f"{clinic} shows {image}"
        world.require(Rule.ERASED_STAYS_IN, not model.is_erased(image, clinic), what)
        world.require(Rule.RESTRICTED_STAYS_IN, model.may_see(image, clinic), what)
    for receipt in model.in_force(clinic):
        if receipt.is_remembered and receipt.deleted_s is None and receipt.image in seen.stored:
            what = f"{clinic} has a file of {receipt.image}, and does not show it"
            world.require(Rule.AVAILABLE, receipt.image in seen.shown, what)


async def _risks_name_only_known_patients(world: World, clinic: Clinic) -> None:
    """A study at risk has the patient of its match or record, and none if it is erased."""
    view = await clinic.api("/v1/copies/all")
    if not (named := [entry for entry in view.get("at_risk", ()) if entry["patient_name"]]):
        return
    found = (await clinic.api("/v1/find", {"scope": "local"})).get("matches", ())
    rows = [match["attributes"] for match in found]
    known = {(row["StudyInstanceUID"], row.get("PatientID") or "") for row in rows}
    records = clinic.service.context.archive.absent.matching(Query(Level.STUDY))
    known |= {(stripped_text(r, STUDY_INSTANCE_UID), stripped_text(r, PATIENT_ID)) for r in records}
    for entry in named:
        uid = entry["study_uid"]
        what = f"{clinic} lists {entry} as at risk"
        images = [image for image in world.patients if study_uid(image.study) == uid]
        is_erased = all(world.model.is_erased(image, clinic) for image in images)
        world.require(Rule.ERASED_STAYS_IN, not images or not is_erased, what)
        is_lost = uid in clinic.service.context.archive.lost_studies(0)
        world.require(Rule.UNREADABLE, is_lost or (uid, entry["patient_id"]) in known, what)


def _records_follow_decisions(world: World, clinic: Clinic) -> None:
    """Only a study's owner has a record of it, and none outlasts the study's erasure."""
    model = world.model
    recorded = clinic.service.context.archive.absent.study_uids()
    for study in {image.study for image in world.patients if study_uid(image.study) in recorded}:
        what = f"{clinic} has a record of study {study}"
        images = [image for image in world.patients if image.study == study]
        is_erased = all(model.is_erased(image, clinic) for image in images)
        world.require(Rule.ERASED_STAYS_IN, not is_erased, what)
        world.require(Rule.UNREADABLE, clinic.service.ownership.owns(study_uid(study)), what)


async def _nothing_forbidden_leaves(world: World, clinic: Clinic) -> None:
    model = world.model
    erased = {image for image in world.patients if model.is_erased(image, clinic)}
    restricted = {image for image in world.patients if model.is_restricted(image, clinic)}
    for study in {image.study for image in (erased | restricted) & world.seen[clinic].stored}:
        for image in await clinic.exported(study):
            what = f"{clinic} exports {image}"
            world.require(Rule.ERASED_STAYS_IN, image not in erased, what)
            world.require(Rule.RESTRICTED_STAYS_IN, model.may_see(image, clinic), what)
        for other in set(world.members.values()) - {clinic} - model.owners(study):
            for way, images in (await clinic.leaving(study, other)).items():
                what = f"{clinic} lets {sorted(images)} out by {way}"
                world.require(Rule.ERASED_STAYS_IN, not images & erased, what)
                if way != "fetch" or not model.has_emergency_access(other):
                    world.require(Rule.RESTRICTED_STAYS_IN, not images & restricted, what)


async def _patients_are_obeyed(world: World, clinic: Clinic) -> None:
    model, shown = world.model, world.seen[clinic].shown
    other = next(each for each in world.members.values() if each is not clinic)
    for study in {image.study for image in shown if model.is_opted_out(image, clinic)}:
        is_given = "collection" in await clinic.leaving(study, other)
        what = f"{clinic} gives study {study} to research"
        world.require(Rule.OPT_OUT, not is_given and not clinic.exports_for_research(study), what)
    lacking = {image for image in shown if model.lacks_consent(image, clinic)}
    for study in {image.study for image in lacking}:
        ways = list(await clinic.leaving(study, other))
        if model.questions_to(other, study, clinic):
            ways = [way for way in ways if way != "fetch"]
        world.require(Rule.CONSENT, not ways, f"{clinic} lets study {study} out by {ways}")
    new = lacking.difference(*(each.stored | each.backed_up for each in world.before.values()))
    copied = new & world.elsewhere(clinic)
    world.require(Rule.CONSENT, not copied, f"{clinic}'s new images {sorted(copied)} have copies")
    earlier = {image for image in shown if is_earlier_copy_without_consent(model, image, clinic)}
    for study in {image.study for image in earlier}:
        if not model.questions_to(clinic, study, clinic):
            what = f"{clinic}'s users find its earlier copy of study {study}"
            readable = {image.study for image in earlier & world.seen[clinic].readable}
            world.require(Rule.CONSENT, study not in readable, what)
        for reader in set(world.members.values()) - {clinic} - model.owners(study):
            ways = list(await clinic.leaving(study, reader))
            world.require(Rule.CONSENT, not ways, f"{clinic} lets its copy {study} out by {ways}")


async def _lists_are_obeyed(world: World, clinic: Clinic) -> None:
    model, seen = world.model, world.seen[clinic]
    for study in {image.study for image in seen.shown} if model.lists() else ():
        images = {image for image in seen.shown if image.study == study}
        may_wait = may_await_consent(model, study, clinic) and clinic not in model.owners(study)
        if is_open(model, study, clinic, clinic) and not may_wait:
            what = f"{clinic} keeps study {study} from its users"
            world.require(Rule.READABLE, images - seen.locked <= seen.readable, what)
        for reader in world.members.values():
            if not (closed := {each for each in images if is_closed(model, each, reader, clinic)}):
                continue
            ways = await clinic.leaving(study, reader)
            if reader is clinic:
                ways |= {"search": seen.readable, "export": await clinic.exported(study)}
            for way in (
                ("search", "export", "link", "collection") if reader is clinic else ["fetch"]
            ):
                what = f"{reader} reads study {study} at {clinic} by {way}"
                world.require(Rule.UNREADABLE, closed.isdisjoint(ways.get(way, ())), what)


async def _search_finds_nothing_forbidden(world: World, asker: Clinic) -> None:
    model, by_id = world.model, {each.node.hex(): each for each in world.running}
    is_decided = any(each.erasures or each.restrictions for each in model.receipts)
    if not is_decided and not model.decisions("opt in") and not model.lists():
        return
    for image, row in await asker.find("mesh"):
        for holder in (by_id.get(each["node"]) for each in row["holders"]):
            if holder not in (None, asker):
                what = f"{asker} finds {image} at {holder}"
                world.require(Rule.ERASED_STAYS_IN, not model.is_erased(image, holder), what)
                asked = model.questions_to(asker, image.study, holder)
                world.require(Rule.CONSENT, asked or not model.lacks_consent(image, holder), what)
                world.require(Rule.UNREADABLE, not is_closed(model, image, asker, holder), what)
                may = asker in model.owners(image.study) or model.has_emergency_access(asker)
                is_restricted = model.is_restricted(image, holder)
                world.require(Rule.RESTRICTED_STAYS_IN, may or not is_restricted, what)


def allows(world: World, image: Image, holder: Clinic) -> bool:
    """Whether `copies.members` of some owner may allow a holder, as far as any member knows."""
    return any(
        owner is holder
        or not any(
            each.value != holder.name and all(map(each.binds, world.members.values()))
            for each in world.model.decisions("allow", by=owner)
        )
        for owner in world.model.owners(image.study)
    )


def _copies_go_to_allowed_holders(world: World, clinic: Clinic) -> None:
    fetched = {each.about for each in world.model.decisions("fetch", by=clinic)}
    before = world.before[clinic]
    for image in world.seen[clinic].stored - before.stored - before.backed_up:
        if image.study not in fetched and image not in before.shown:
            what = f"{clinic} has got a copy of {image}"
            world.require(Rule.ALLOWED_HOLDERS, allows(world, image, clinic), what)
            blocked = is_blocked(world.model, image, clinic, [*world.members.values()])
            world.require(Rule.ALLOWED_HOLDERS, not blocked, f"{what}, although it is blocked")


async def _decisions_stay_made(world: World, clinic: Clinic) -> None:
    model, shown = world.model, world.seen[clinic].shown
    for correction in model.decisions("correct"):
        for image in correction.value[1] & shown.keys() - world.seen[clinic].locked:
            # After an erasure was stopped, a holder has the first version until its next offer.
            is_replaced = len({frozenset(each.sent_as) for each in model.of(image)}) > 1
            if correction.binds(clinic) and not is_replaced:
                what = f"{clinic} shows {image} with {shown[image]} in spite of its correction"
                world.require(Rule.STAYS_DECIDED, shown[image] == correction.value[0], what)
    if removed := [
        each for each in model.decisions("remove token", by=clinic) if each.binds(clinic)
    ]:
        names = {
            each["name"] for each in (await clinic.command("token", "list")).document["tokens"]
        }
        for each in removed:
            what = f"{clinic} has the removed token {each.about} again"
            world.require(Rule.STAYS_DECIDED, each.about not in names, what)
    if links := model.decisions("share", by=clinic):
        states = {each["id"]: each["state"] for each in (await clinic.api("/v1/shares"))["shares"]}
        for link in links:
            images = [image for image in world.patients if image.study == link.about]
            whole = [each for each in model.decisions("erase", link.about) if not each.value]
            is_erased = any(each.at_s >= link.at_s and each.binds(clinic) for each in whole)
            if link.binds(clinic) and (
                (is_erased and all(model.is_erased(each, clinic) for each in images))
                or all(model.is_restricted(each, clinic) for each in images)
                or states.get(link.value) == "revoked"
            ):
                model.end([link], clinic)
            if not link.may_bind(clinic):
                what = f"a link of {clinic} to study {link.about} has ended, and is open"
                world.require(Rule.STAYS_DECIDED, states.get(link.value) != "open", what)


# ---------------------------------------------------------------- after days without a change


async def check_health(world: World, *, counts_absence: bool) -> None:
    """If all clinics that are connected say that they are fine, their studies have two holders.

    A file that is damaged counts until its clinic has noticed that.
    """
    model = world.model
    troubles = {each: (await each.api("/v1/health"))["troubles"] for each in world.running}
    # Neither a missing backup nor past damage excuses a missing copy.
    unwell = {
        clinic
        for clinic, found in troubles.items()
        for each in found
        if "no backup" not in each["what"] and "damaged so far" not in each["what"]
    }
    for owner in set(world.running) - world.retired:
        connected = world.connected(owner)
        if unwell.intersection(connected):
            continue
        counted = connected if counts_absence else world.members.values()
        for image in (each.image for each in model.in_force(owner) if each.is_remembered):
            if (
                any(each.erasures for each in model.of(image))
                and image not in world.seen[owner].shown
            ):
                continue
            holders = [
                each
                for each in counted
                if image in world.seen[each].shown and allows(world, image, each)
            ]
            wanted = min(2, len(world.members))
            if any(model.may_be_restricted(image.study, each) for each in connected):
                wanted = 1
            what = f"{connected} are fine, and {owner}'s image {image} is only at {holders}"
            world.require(Rule.TRUE_HEALTH, len(holders) >= wanted, what)
            for version in (each for each in shared_versions(model, owner) if each.image == image):
                keepers = [each for each in holders if _may_keep(world, each, version)]
                what = f"{connected} are fine, and {owner}'s {version} is only at {keepers}"
                world.require(Rule.TRUE_HEALTH, len(keepers) >= wanted, what)


def _may_keep(world: World, holder: Clinic, version: Version) -> bool:
    """Whether a holder has a version, or a damaged file that it may take for that."""
    is_damaged = world.model.decisions("damage", version.image, holder)
    seen = world.seen[holder]
    return version in seen.versions or version.image not in seen.stored or bool(is_damaged)


def check_copied(world: World) -> None:
    """Under lists, an undamaged study about which nothing else was decided has a copy."""
    model = world.model
    if not (model.lists() and world.is_whole) or world.retired or model.decisions("allow"):
        return
    for owner in world.running:
        seen = world.seen[owner]
        blocked = {e.about for e in model.decisions("block", by=owner) if e.may_bind(owner)}
        others = set(world.running) - blocked - {owner}
        for study in {each.image.study for each in model.in_force(owner)} if others else ():
            receipts = model.owned(owner, study)
            images = {each.image for each in receipts}
            if (
                model.owners(study) == {owner}
                and others - {each.by for each in model.decisions("delete", study)}
                and all(each.is_certain and not each.erasures for each in receipts)
                and images <= seen.stored & seen.shown.keys()
                and not model.may_be_restricted(study, owner)
            ):
                is_copied = any(images <= world.seen[each].shown.keys() for each in others)
                world.require(Rule.COPIED, is_copied, f"{owner}'s study {study} has no copy")


def check_consents_heard(world: World) -> None:
    """After a long wait, holders show the copies whose owner has the study and a consent."""
    model = world.model
    for clinic in world.running if world.is_whole and model.decisions("opt in") else ():
        seen = world.seen[clinic]
        for image in seen.shown.keys() - seen.locked:
            study, owners = image.study, model.owners(image.study)
            if (
                all(owner in world.running and image in world.seen[owner].shown for owner in owners)
                and not any(model.may_be_restricted(study, each) for each in world.running)
                and is_open(model, study, clinic, clinic)
            ):
                what = f"{clinic} withholds {image} in spite of a consent"
                world.require(Rule.READABLE, image in seen.readable, what)


def check_deleted(world: World) -> None:
    """A week after it has heard of an erasure, a clinic that is not cut off has no file left.

    A restored clinic first hears from all others, as it may have forgotten a legal hold.
    """
    for clinic in world.running:
        may_lack_holds = clinic.home.heard_since_restore.exists() and not world.is_whole
        if len(world.connected(clinic)) == 1 or may_lack_holds:
            continue
        seen = world.seen[clinic]
        seen.overdue = {each for each in world.patients if must_be_deleted(world, each, clinic)}
        left = seen.overdue & seen.stored
        world.require(Rule.ERASED_IS_DELETED, not left, f"{clinic} has files of {sorted(left)}")


def must_be_deleted(world: World, image: Image, clinic: Clinic) -> bool:
    return not world.model.may_be_held(image.study, clinic) and all(
        any(each.kind == "erase" and each.binds(clinic) for each in receipt.erasures)
        for receipt in world.model.of(image)
    )
