"""The four rules of `practice_software/model/`, checked after each step."""

from meshpacs.common.errors import MeshError
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import Level, Query
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.images import study_uid
from tests.campaigns.lifecycle.practice.steps import last_accepted
from tests.campaigns.lifecycle.practice.world import EXAMINATIONS, Filing
from tests.campaigns.lifecycle.world import Rule


async def check_practice(world):
    waiting = await world.waiting()
    await world.send_results()
    await _check_worklist(world)
    for number, study in world.studies.items():
        if not study.erased_as:
            await _check_reports(world, number, study, waiting)
        if world.receiver_mode == "on":
            _check_charts(world, number, study)


def _check_charts(world, number, study):
    """A restored node cannot withdraw what it does not remember."""
    for each in world.charts & world.memory.filings:
        is_wrong = each.person != study.person or study.erased_as == "wrong-patient"
        world.require(Rule.RIGHT_CHART, each.study != number or not is_wrong, f"{each} stays")
    for exam in study.ordered if study.is_untouched and not world.was_restored else ():
        filing = Filing(study.person, number, exam)
        world.require(Rule.RIGHT_CHART, filing in world.charts, f"{filing} has no result")


async def _check_worklist(world):
    entries = await world.worklist()
    for exam, own in EXAMINATIONS.items():
        last, found = (
            last_accepted(world, exam),
            [e for e in entries if e["description"] == own.description],
        )
        if (study := world.studies.get(own.study)) and study.erased_as:
            continue  # an erasure removes the orders of its study
        shown = [(e["patient_id"][0], e["accession"], e["warnings"]["alerts"]) for e in found]
        wanted = (
            [(own.person, own.accession, f"alert {last.number}")]
            if last and last.kind != "CA"
            else []
        )
        world.require(
            Rule.NOTHING_MISSING, shown == wanted, f"order {exam} is {shown}, not {wanted}"
        )


async def _check_reports(world, number, study, waiting):
    """Both clinics and their lists show the last version that has arrived, and no other."""
    exams = [exam for exam, each in EXAMINATIONS.items() if each.study == number]
    wanted, is_reported = set(), study.is_signed
    for exam in exams:
        own = sorted(
            e for e in world.delivered if e.exam == exam and e.kind in ("P", "F", "C", "W")
        )
        is_calm = (
            study.is_untouched and not world.was_restored and world.ids[study.person].endswith("1")
        )
        for each in waiting.intersection(own) if is_calm and exam in study.ordered else ():
            world.require(Rule.NO_STAFF, each.kind == "W", f"{each} waits")
        own = [each for each in own if each not in waiting or each.kind == "W"]
        decided = [each for each in own if each.kind != "P"][-1:]
        wanted |= {
            f"text {exam}.{each.number}" for each in (*decided, *own[-1:]) if each.kind != "W"
        }
        is_reported |= any(each.kind != "W" for each in decided)
    # A new order reopens a reported study. A later report ends that only if it is not outdated.
    kinds = [each.kind for each in world.delivered if each.exam in exams]
    may_be_reopened = any(
        kind == "NW" and (study.is_signed or {"F", "C"} & {*kinds[:at]})
        for at, kind in enumerate(kinds)
    )
    for clinic in world.running:
        with on(clinic.host):
            try:
                reports = (await clinic.service.reports.of_study(study_uid(number))).reports
            except MeshError as fault:
                world.require(Rule.RUNS, False, f"{clinic}: {fault}")
                return
            listed = await clinic.service.finder.find_quickly(
                Query(Level.STUDY, order=NEWEST_FIRST)
            )
        texts = {each.text for each in reports if each.text.startswith("text")}
        strays = {each for each in texts if each[5] not in exams}
        world.require(Rule.RIGHT_CHART, not strays, f"study {number} has {strays}")
        if study.is_untouched and world.ids[study.person].endswith("1"):
            valid = texts & {each.text for each in reports if not each.is_replaced}
            world.require(Rule.VERSIONS, valid == wanted, f"{clinic} shows {valid}, not {wanted}")
            states = [
                e.reported for e in listed.matches if (study_uid(number),) in e.record.values()
            ]
            is_right = states == [is_reported] or (may_be_reopened and states == [False])
            world.require(Rule.VERSIONS, is_right, f"{clinic} lists {number} as {states}")
