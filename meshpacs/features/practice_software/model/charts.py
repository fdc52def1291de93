"""Says what becomes of the results in a receiver's charts, and which ones only staff may send.

A result waits if the study's patient has no order, and it came in a file, over a week late or with
an issuer that no order has; if it has no order, and came only from shared AEs, has a second owner,
or has only captures or documents and no report signed here; if MPPS says that it was made from the
wrong entry, whose report then waits for the new study; and after a correction to another person or
a withdrawal. Without an order, it cannot be sent at all while another person here has its Patient
ID, or after a correction to another clinic's ID. One that waits because of another given name
leaves by itself once staff have confirmed or corrected that.
"""

from collections.abc import Collection, Iterable
from enum import Enum, auto

from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen
from meshpacs.features.practice_software.model.results import Channel, OrderReference
from meshpacs.node.decisions.resolver import WRONG_PATIENT, is_another_person
from meshpacs.node.patients.views import StudyPatient

WRONG_ENTRY = phrase("The modality reports that the wrong worklist entry was chosen.")
REASSIGNED = phrase(
    "The study was corrected to another patient, or its result was withdrawn. Check the patient, "
    "and that no other chart has the result. Then send it."
)
FROM_ELSEWHERE = phrase(
    "The study may come from elsewhere, and its Patient ID may be somebody else's in the practice "
    "software. Correct the ID, or check it. Then send the result."
)
NEW_ID = phrase(
    "The practice software has replaced the study's Patient ID. Confirm or dismiss that proposal. "
    "The result is then sent."
)
ID_OF_ANOTHER = phrase(
    "Another patient of this clinic has the study's Patient ID. Correct the study's patient. Then "
    "send the result."
)
ID_IS_FREE = phrase("No other patient has this Patient ID any more. Check it, and send the result.")
SEVERAL_PATIENTS = phrase("The study has images of several patients.")
ID_OF_A_MEMBER = phrase("The study has another clinic's Patient ID. Correct its patient first.")
OTHER_GIVEN_NAME = phrase(
    "Another study with this Patient ID has a different given name. If both are of one person, "
    "send the result. Otherwise first correct the wrong study."
)


class Filed(Frozen):
    """A message that the receiver has filed in a patient's chart, or may have."""

    id: str
    channel: Channel
    study_uid: str
    report_uid: str
    order: OrderReference
    patient: StudyPatient
    accession: str
    digest: str = ""
    """Identifies the file of a GDT result."""


class StudyNow(Frozen):
    """What has become of a study since its results were sent."""

    people: Collection[StudyPatient]
    """Its patients, under each of their IDs; none if nothing of it is here."""
    erased_as: str = ""
    """The reason of its last erasure; empty if nothing of it is erased."""
    has_images: bool = True
    left: Collection[str] = ()
    """After an erasure, the UIDs of the instances that are left."""
    is_wrong_entry: bool = False
    """Its modality says that it is another patient's, and staff have not sent it all the same."""


class Fate(Enum):
    STAYS = auto()
    WITHDRAWN = auto()
    FORGOTTEN = auto()
    """The result stays in the chart, and the node forgets that with the erased study."""


def fate_of(filed: Filed, study: StudyNow) -> Fate:
    """Only a decision ends a result. Images that are deleted here or lost change nothing."""
    if study.is_wrong_entry or (study.people and not has_chart(filed.patient, study.people)):
        return Fate.WITHDRAWN
    is_left = filed.report_uid in study.left if filed.report_uid else study.has_images
    if study.erased_as in WRONG_PATIENT and not (is_left and study.has_images):
        return Fate.WITHDRAWN
    return Fate.FORGOTTEN if study.erased_as and not (is_left or study.has_images) else Fate.STAYS


def has_chart(addressed: StudyPatient, people: Iterable[StudyPatient]) -> bool:
    """Whether the chart that has got a result is that of one of these people.

    Receivers file by the Patient ID, so even a typing error in it reaches another chart.
    """
    return any(
        person.number == addressed.number and not is_another_person(addressed, person)
        for person in people
    )


class Provenance(Frozen):
    """What is known about the patient of a study whose result is due."""

    is_ordered: bool
    """The study answers an order for this person, or this person's chart has a result of it."""
    is_known: bool
    """The practice software has ordered other examinations for this person."""
    is_id_shared: bool
    is_from_elsewhere: bool
    is_reassigned: bool
    is_wrong_entry: bool
    awaits_new_id: bool
    was_withdrawn: bool
    is_released: bool
    """Staff have sent a result of the study to this person since its last withdrawal."""
    is_owner_unknown: bool = False
    """The study may be a program's result about another clinic's patient."""
    is_name_doubtful: bool = False
    """Another study with its Patient ID has another given name, and none confirms this one's."""


def reason_to_wait(study: Provenance) -> str:
    """Why only staff may send a study's results; empty if the node may."""
    if study.is_id_shared and not (study.is_ordered or study.is_known):
        return ID_OF_ANOTHER
    if study.is_released:
        return ""
    if study.is_wrong_entry:
        return WRONG_ENTRY
    if study.awaits_new_id:
        return NEW_ID
    if study.was_withdrawn or (study.is_reassigned and not study.is_ordered):
        return REASSIGNED
    if study.is_name_doubtful and not (study.is_ordered or study.is_known):
        return OTHER_GIVEN_NAME
    is_unconfirmed = study.is_from_elsewhere and not (study.is_ordered or study.is_known)
    return FROM_ELSEWHERE if is_unconfirmed or study.is_owner_unknown else ""
