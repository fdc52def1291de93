"""Studies and Patient IDs as all views show them."""

from collections.abc import Iterable, Mapping

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import (
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
    stripped_text,
    tag_of,
)
from meshpacs.dataset.person_names import person_name, readable_names
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.patients.person import BIRTH_DATE, patient_id_in, study_uid_of
from meshpacs.node.patients.timeline import Timeline
from meshpacs.node.patients.views import Comparison, Relation
from meshpacs.query.merge import Match
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import Query, Snippet
from meshpacs.query.reported_images import NO_IMAGES


class Clinic(Frozen):
    """A clinic that has a study."""

    name: str
    here: bool
    partial: bool
    """Whether it has only a part of the study."""
    is_owner: bool = False


ShownPatient = tuple[tuple[str, ...], str, str]
"""The names, Patient ID and birth date by which a user judges whether two studies match."""


class StudyRow(Frozen):
    """One study as lists show it."""

    uid: str
    names: tuple[str, ...]
    """The patient's name, in each script that it has."""
    number: str
    issuer: str
    """The name of the Patient ID's issuer; empty if it is unknown."""
    linked: tuple[PatientId, ...]
    """Other Patient IDs of this person."""
    born: str
    sex: str
    description: str
    modalities: tuple[str, ...]
    day: str
    time: str
    accession: str
    referrer: str
    images: int
    additions: int
    """The number of its reports, letters and measurements."""
    at_least: bool
    """Whether the study may have more images than counted, as clinics hold different ones."""
    clinics: tuple[Clinic, ...]
    """The holders, owners first."""
    snippet: Snippet | None = None
    is_mixed: bool = False

    @property
    def patient(self) -> ShownPatient:
        return self.names, self.number, self.born

    @property
    def title(self) -> str:
        """The study's description, preceded by those modalities that it does not start with."""
        modalities = [
            modality for modality in self.modalities if modality not in NO_IMAGES
        ] or self.modalities
        unnamed = [modality for modality in modalities if not self.description.startswith(modality)]
        return " ".join([*unnamed, self.description]).strip()


def shown_patient(match: Match) -> ShownPatient:
    """The `patient` of a study's row."""
    names = readable_names(stripped_text(match.record, PATIENT_NAME))
    return names, patient_id_in(match.record).number, stripped_text(match.record, BIRTH_DATE)


def study_row(node: WholeNode, match: Match, names: Mapping[NodeId, str]) -> StudyRow:
    """One study; `names` are those of all members."""
    record = match.record

    def text(keyword: str) -> str:
        return stripped_text(record, tag_of(keyword))

    patient_id, *linked = node.patients.person(match).numbers
    images = text("NumberOfStudyRelatedInstances")
    return StudyRow(
        uid=study_uid_of(match),
        names=readable_names(stripped_text(record, PATIENT_NAME)),
        number=patient_id.number,
        issuer=issuer_name(node, patient_id, match.origin, names),
        linked=tuple(
            replace(number, issuer=issuer_name(node, number, None, names)) for number in linked
        ),
        born=text("PatientBirthDate"),
        sex=text("PatientSex"),
        description=text("StudyDescription"),
        modalities=tuple(map(str, record.get(tag_of("ModalitiesInStudy"), ()))),
        day=text("StudyDate"),
        time=text("StudyTime"),
        accession=text("AccessionNumber"),
        referrer=person_name(text("ReferringPhysicianName")),
        images=max(0, int(images) - match.additions) if images.isdecimal() else 0,
        additions=match.additions,
        at_least=match.unresolved,
        clinics=tuple(
            Clinic(
                names.get(holder) or short(holder),
                holder == node.node,
                holder in match.partial,
                holder in match.owners,
            )
            for holder in sorted(match.holders, key=lambda holder: holder not in match.owners)
        ),
        snippet=match.snippet,
        is_mixed=node.patients.is_mixed(match.patients),
    )


class Candidate(Frozen):
    """A patient who may be the person of a timeline."""

    rows: list[StudyRow]
    comparison: Comparison


def candidates(node: WholeNode, timeline: Timeline, relation: Relation) -> list[Candidate]:
    """The possible or the similar patients of a timeline."""
    names = node.names()
    return [
        Candidate(
            [study_row(node, study, names) for study in studies],
            timeline.person.comparison(studies[0]),
        )
        for studies in timeline.by_patient(relation)
    ]


def issuer_name(
    node: WholeNode, patient_id: PatientId, origin: NodeId | None, names: Mapping[NodeId, str]
) -> str:
    """The name of the clinic that issued a Patient ID, else the Issuer of Patient ID itself.

    It is empty if both are unknown. `origin` is the origin of the study's match. A holder is never
    named, as it may have only a copy.
    """
    if not patient_id.issuer:
        clinic = origin
    elif patient_id.issuer == node.patients.own_issuer:
        clinic = node.node
    else:
        clinic = node.patients.clinic_with(patient_id.issuer)
    return patient_id.issuer if clinic is None else names.get(clinic) or short(clinic)


async def find_study(node: WholeNode, study_uid: str) -> tuple[Match, ...]:
    """A study's matches, one for each patient. Other clinics are asked only if it is not here."""
    query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),))
    here = await node.finder.find_quickly(query, local_only=True)
    return here.matches or (await node.finder.find_quickly(query)).matches


async def find_owners(node: WholeNode, study_uid: str) -> set[NodeId]:
    """A study's owners; empty if this node does not know them, and none of them answers."""
    if known := await node.study_states.known_owners(study_uid):
        return known
    # Only in a sorted list do holders say whether they own a study.
    query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),), order=NEWEST_FIRST)
    try:
        found = await node.finder.find_quickly(query, names_patient=True)
    except Unavailable:
        return set()
    return {owner for match in found.matches for owner in match.owners}


def clinic_names(node: WholeNode, members: Iterable[NodeId]) -> list[str]:
    """The names of these members, sorted."""
    names = node.names()
    return sorted(names.get(member) or short(member) for member in members)
