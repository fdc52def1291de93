"""The effects of the decisions, checked after each step: whose study, who may read, whose chart."""

from meshpacs.common.errors import MeshError
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.images import study_uid
from tests.campaigns.lifecycle.pairs.world import TODAY, Patient
from tests.campaigns.lifecycle.world import Rule

PATIENT_KEYS = "PatientID", "PatientName", "PatientBirthDate"


async def check_effects(world):
    signed = await _sign(world)
    await world.send_results()
    for clinic in world.running:
        await _check_studies(world, clinic)
    if signed:
        _check_charts(world, signed)
        await _check_former_id(world)


async def _sign(world):
    """Sign a further report of today's study, and return its text."""
    if not world.series or world.erased:
        return ""
    text = f"signed {world.count}."
    try:
        with on(world.founder.host):
            await world.founder.service.reports.sign(study_uid(TODAY), text, signer="Eva")
    except MeshError as fault:
        world.require(Rule.RIGHT_PATIENT, False, f"the study cannot be signed: {fault}")
    return text


async def _find(clinic, level, *keys):
    found = await clinic.api("/v1/find", {"keys": ("StudyInstanceUID", *keys), "level": level})
    return [each["attributes"] for each in found["matches"]]


async def _check_studies(world, clinic):
    found = await _find(clinic, "SERIES", "SeriesInstanceUID", *PATIENT_KEYS)
    if world.series:
        world.had_ids.add(world.shown[TODAY].id)
    if {*map(world.person, world.had_ids)} & {*map(world.person, world.restricted)}:
        world.ever_restricted.add(TODAY)
    for number, patient in world.shown.items():
        uid, where = study_uid(number), f"study {number} at {clinic}"
        rows = [each for each in found if each["StudyInstanceUID"] == uid]
        arrived, erased = (world.series, world.erased) if number == TODAY else ({1}, set())
        series = {n for n in arrived if any(e["SeriesInstanceUID"] == f"{uid}.{n}" for e in rows)}
        people = {Patient(*map(each.get, PATIENT_KEYS)) for each in rows}
        # An erasure removes what the clinic knew of her, so a later image may stay as it came.
        allowed = {patient, world.admitted} if erased else {patient}
        world.require(Rule.RIGHT_PATIENT, people <= allowed, f"{where} is {people}, not {patient}")
        world.require(Rule.ERASED_STAYS_IN, not series & erased, f"{where} has {series}")
        if world.person(patient.id) in map(world.person, world.restricted):
            world.ever_restricted.add(number)
            world.require(Rule.RESTRICTED_STAYS_IN, clinic is world.founder or not rows, where)
        if not erased and (clinic is world.founder or number not in world.ever_restricted):
            world.require(Rule.READABLE, series == arrived, f"{where} has only {series}")


def _check_charts(world, signed):
    patient = world.shown[TODAY]
    strays = [each for each in world.filed if world.person(each) != world.person(patient.id)]
    world.require(Rule.RIGHT_CHART, not strays, f"the results of {patient} stay with {strays}")
    if not world.was_taken_back:
        having = [each for each, results in world.filed.items() if signed in results]
        world.require(Rule.RIGHT_CHART, having == [patient.id], f"her report went to {having}")


async def _check_former_id(world):
    if world.shown[TODAY] == world.record:
        found = await _find(world.founder, "STUDY", f"PatientID={world.admitted.id}")
        is_found = any(each["StudyInstanceUID"] == study_uid(TODAY) for each in found)
        world.require(Rule.READABLE, is_found, "her first ID does not find the study")
