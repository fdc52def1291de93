"""Appointments, and the search for their priors at all clinics."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from math import inf

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level, stripped_text
from meshpacs.dicom.scp.worklist_day import BODY_PART, DESCRIBING
from meshpacs.mesh.replication.priors import Prior, choose_priors, regions_in
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import PERSON_TAGS, Person, study_uid_of
from meshpacs.node.patients.timeline import find_timelines, has_only_attachments
from meshpacs.query.merge import Match
from meshpacs.query.order import ACCESSION, STUDY_DATE, moment_of
from meshpacs.query.query import Query


class Appointment(Frozen):
    """An examination that is scheduled, or whose first image has arrived."""

    study: Match
    """The study that the examination will become.

    It has `PERSON_TAGS`, the UID, the accession number and `DESCRIBING`.
    """
    start: str
    """Local time, as YYYYMMDDHHMMSS; empty if it has no date."""

    @property
    def key(self) -> tuple[str, str]:
        """The appointment's key, with the Patient ID: a RIS may give one UID to two patients."""
        return study_uid_of(self.study), stripped_text(self.study.record, PATIENT_ID)

    def is_own(self, other: Match) -> bool:
        """Whether a study is this examination or its attachment. Some modalities make a new UID."""
        accession = stripped_text(self.study.record, ACCESSION)
        return study_uid_of(other) == self.key[0] or (
            accession != ""
            and stripped_text(other.record, ACCESSION) == accession
            and (moment_of(other.record)[:8] == self.start[:8] or has_only_attachments(other))
        )


Scheduled = Callable[[], Awaitable[Sequence[Appointment]]]
"""Reads the entries of the worklist that are still to be done."""


class Plan(Mutable, kw_only=True):
    """The studies that an appointment or a kept search needs here, as last found."""

    priors: dict[str, Match] = field(default_factory=dict)
    """The priors by their UID, the most relevant first."""
    lacking: set[str] = field(default_factory=set)
    silent: tuple[NodeId, ...] = ()
    """Members that are off, and have either never answered or have a prior that is not here."""
    unlinked: dict[NodeId, int] = field(default_factory=dict)
    """The `silent` members without a link, with the numbers of their node records.

    They are asked as soon as they have a link, or publish the record of their next start.
    """
    is_searched: bool = False
    due_s: float = -inf
    """When to search again, in trio's clock."""


class AppointmentPlan(Plan):
    appointment: Appointment
    person: Person


async def own_studies(patients: Patients, study_uids: Collection[str]) -> list[Match]:
    """These studies of this archive, as an `Appointment` needs them."""
    tags = {*PERSON_TAGS, STUDY_INSTANCE_UID, STUDY_DATE, ACCESSION, *DESCRIBING} - {BODY_PART}
    found: list[Match] = []
    for query in _by_uid(Level.STUDY, study_uids, tags):
        found += (await patients.search(query, local_only=True)).matches
    return found


async def select_priors(
    patients: Patients,
    plans: Sequence[AppointmentPlan],
    count: int,
    is_excluded: Callable[[str], bool],
) -> None:
    """Search all clinics, and set `priors` and `silent` of each plan.

    Raises:
        MeshError: the mesh cannot be asked just now. No plan has changed.
    """
    timelines = await find_timelines(patients, [plan.person for plan in plans], by_name=False)
    candidates = [
        {
            study_uid_of(match): match
            for match in timeline.for_reading()
            if not plan.appointment.is_own(match) and not is_excluded(study_uid_of(match))
        }
        for plan, timeline in zip(plans, timelines, strict=True)
    ]
    to_rank = {
        uid
        for plan, found in zip(plans, candidates, strict=True)
        if len(found) > 1
        for uid in (plan.appointment.key[0], *found)
    }
    body_parts: defaultdict[str, set[str]] = defaultdict(set)
    for query in _by_uid(Level.SERIES, to_rank, (STUDY_INSTANCE_UID, BODY_PART)):
        for series in (await patients.search(query)).matches:
            body_parts[study_uid_of(series)].add(stripped_text(series.record, BODY_PART))

    def regions(study: Match) -> frozenset[str]:
        texts = (stripped_text(study.record, tag) for tag in DESCRIBING)
        return regions_in(" ".join((*texts, *body_parts[study_uid_of(study)])))

    for plan, timeline, found in zip(plans, timelines, candidates, strict=True):
        priors = (
            Prior(uid, moment_of(match.record), regions(match)) for uid, match in found.items()
        )
        chosen = choose_priors(regions(plan.appointment.study), priors, count)
        awaited = {*plan.silent, *(n for uid in plan.lacking for n in plan.priors[uid].holders)}
        plan.silent = tuple(n for n in timeline.missing if n in awaited or not plan.is_searched)
        plan.priors = {prior.study_uid: found[prior.study_uid] for prior in chosen}
        plan.is_searched = True


def _by_uid(level: Level, study_uids: Collection[str], tags: Collection[int]) -> Iterator[Query]:
    uids = tuple(sorted(study_uids))
    for at in range(0, len(uids), MAX_VALUES_PER_KEY):
        keys = ((STUDY_INSTANCE_UID, uids[at : at + MAX_VALUES_PER_KEY]),)
        yield Query(level, keys, returns=tuple(sorted(tags)))
