"""Chooses the study of a received report; no I/O.

The report must name both the study and its patient. The caller looks up the studies with the UIDs
and accession numbers of its `Clues`, and `choose_study` decides among them.

A report waits for staff if its patient is doubtful, unless it has the study's Patient ID and the
same placeholder name.

Orders that share their numbers have their studies told apart by the side in the description. A
study's description contradicts a report's side only if just the accession number leads to it. A
document of the last 90 days in TXA-12 or TXA-13 decides among several studies, or if the report has
no UID or number. Later versions follow staff's choice for 90 days, if they have the same document
number, or the same order numbers and fit no other study.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto

from meshpacs.common.structs import Frozen, replace
from meshpacs.features.practice_software.model.examinations import answered, are_opposite, reported
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.placed_orders import OrderNumbers, PlacedOrder
from meshpacs.query.same_person import Ids, compare


class Clues(Frozen, kw_only=True):
    """What a report says about its study, and what the node remembers about such reports."""

    sent: OrderNumbers
    orders: Collection[PlacedOrder] = ()
    """The patient's orders that are `related` to the report."""
    chosen: str = ""
    """The study that staff have chosen for this report."""
    chosen_earlier: str = ""
    """Their choice for a report with the same numbers. This one may be of another examination."""
    filed: str = ""
    """The study that has the same document, or the one that it replaces or adds to."""
    withdraws: bool = False
    needs_study: bool = True
    """False for mere news, and for a withdrawal that its document number identifies."""

    @property
    def has_numbers(self) -> bool:
        return any((self.sent.study_uid, self.sent.accession, self.sent.placer, self.sent.filler))

    @property
    def uids(self) -> set[str]:
        """The studies that are named by their UIDs."""
        uids = {self.chosen, self.chosen_earlier, self.sent.study_uid}
        uids.update(order.study_uid for order in self.orders)
        if not self.has_numbers:
            uids.add(self.filed)
        return uids - {""}

    @property
    def accessions(self) -> set[str]:
        """The accession numbers that the report's study may have."""
        return {*_accessions_in(self.sent), *(order.accession for order in self.orders)}


class Candidate(Frozen, kw_only=True):
    """A study of this clinic that has one of the UIDs or accession numbers of a report."""

    uid: str
    accession: str
    side: str = ""
    is_of_patient: bool = True
    """All its images are of the report's patient."""
    is_wrong_entry: bool = False
    """Its modality says that it was made from the wrong worklist entry."""
    is_old_import: bool = False
    """It came in files, and is too old to answer the report's orders."""
    has_only_attachments: bool = False


class Doubt(Enum):
    OTHER_SIDE = auto()
    """The report is about one side, and the other side was ordered."""
    SEVERAL_EXAMINATIONS = auto()


class Certain(Frozen):
    uid: str
    is_alone: bool = True
    """The study answers no further examination."""


class Ambiguous(Frozen):
    """Staff must choose the study."""

    reason: Doubt


class OtherPatient(Frozen):
    """The study that the report names is not certainly of its patient."""

    named: frozenset[str]
    """The studies of any patient that have one of the report's numbers."""


class AwaitsImages(Frozen):
    named: frozenset[str] = frozenset()
    """The studies that have one of the report's numbers, but do not fit it."""


Choice = Certain | Ambiguous | OtherPatient | AwaitsImages


def choose_study(clues: Clues, candidates: Collection[Candidate]) -> Choice:
    """The study of a report, or why it has none.

    A choice of staff decides first, then the document number. Otherwise exactly one study must fit,
    counting the ordered ones that have no images yet.
    """
    candidates = [study for study in candidates if not _is_by_chance(clues, study)]
    studies = _studies_of_patient(clues, candidates)
    is_other_side = _was_other_side_ordered(clues)
    fitting = set(studies) if is_other_side else _fitting(clues, studies)
    if clues.chosen:
        fitting = {clues.chosen}
    elif clues.filed in studies and (clues.filed in fitting or not clues.has_numbers):
        fitting = {clues.filed}
    elif is_other_side and studies:
        return Ambiguous(Doubt.OTHER_SIDE)

    arrived = [studies[uid] for uid in fitting if uid in studies]
    if len(fitting) > 1 and (arrived or clues.needs_study):
        return Ambiguous(Doubt.SEVERAL_EXAMINATIONS)
    if arrived:
        (study,) = arrived
        orders = answered(study.uid, study.accession, clues.orders, study.side)
        return Certain(study.uid, is_alone=len(orders) < 2)
    named = frozenset(study.uid for study in candidates)
    if named and (not studies or named & {clues.sent.study_uid, *fitting}):
        return OtherPatient(named)
    return AwaitsImages(named)


def may_file(*, sent: StudyPatient, stored: StudyPatient, own_issuer: str) -> bool:
    """Whether a report may go into a study of the `stored` patient. In doubt it waits for staff.

    Many modalities drop the sender's issuer, so one side may have this clinic's issuer instead if
    both have a name and the same birth date.
    """
    issuers = {patient.issuer or own_issuer for patient in (sent, stored)}
    if len(issuers) == 1:
        return compare(sent, stored, Ids.ONE_ISSUER).is_consistent
    return own_issuer in issuers and compare(sent, replace(stored, issuer="")).is_consistent


def _accessions_in(sent: OrderNumbers) -> list[str]:
    """A report's accession number, or else its order numbers, which many systems use for it."""
    return (
        [sent.accession]
        if sent.accession
        else [number for number in (sent.filler, sent.placer) if number]
    )


def _is_by_chance(clues: Clues, study: Candidate) -> bool:
    """Whether a study of the patient has a report's numbers without being its examination.

    A withdrawal must reach its report even in such a study.
    """
    if clues.withdraws or study.uid == clues.chosen or not study.is_of_patient:
        return False
    is_unlikely = study.is_old_import or are_opposite(study.side, clues.sent.side)
    return study.is_wrong_entry or (is_unlikely and study.uid not in clues.uids)


def _studies_of_patient(clues: Clues, candidates: Collection[Candidate]) -> dict[str, Candidate]:
    """The patient's candidates by their UIDs. A scanned referral does not compete with images."""
    own = [study for study in candidates if study.is_of_patient]
    preferred = [
        study for study in own if study.uid in clues.uids or not study.has_only_attachments
    ]
    return {study.uid: study for study in preferred or own}


def _was_other_side_ordered(clues: Clues) -> bool:
    ordered = {order.numbers.side for order in reported(clues.sent, clues.orders)}
    return are_opposite(clues.sent.side, *ordered) and clues.sent.side not in ordered


def _fitting(clues: Clues, studies: Mapping[str, Candidate]) -> set[str]:
    """The UIDs of the studies that a report fits, including ordered ones without images."""
    sent = clues.sent
    fitting = set[str]()
    if sent.study_uid in studies:
        fitting = {sent.study_uid}
        if sent.accession and studies[sent.study_uid].accession not in ("", sent.accession):
            fitting |= _by_accession(sent, studies)
    elif wanted := reported(sent, clues.orders):
        fitting = _by_orders(studies, wanted=wanted, related=clues.orders)
    elif not sent.study_uid:
        fitting = _by_accession(sent, studies)
    if clues.chosen_earlier in studies:
        fitting.add(clues.chosen_earlier)
    return fitting


def _by_accession(sent: OrderNumbers, studies: Mapping[str, Candidate]) -> set[str]:
    for accession in _accessions_in(sent):
        if found := {uid for uid, study in studies.items() if study.accession == accession}:
            return found
    return set()


def _by_orders(
    studies: Mapping[str, Candidate],
    *,
    wanted: Collection[PlacedOrder],
    related: Collection[PlacedOrder],
) -> set[str]:
    """For each `wanted` order, the studies that answer it, or else the UID that it expects."""
    wanted = [
        order for order in wanted if not order.cancelled or order.study_uid in studies
    ] or wanted
    # A report shows that its examination took place, even if the order was cancelled afterwards.
    done = [replace(order, cancelled=False) if order in wanted else order for order in related]
    answers = {
        uid: answered(uid, study.accession, done, study.side) for uid, study in studies.items()
    }
    fitting: set[str] = set()
    for order in wanted:
        answering = {uid for uid in studies if replace(order, cancelled=False) in answers[uid]}
        fitting |= answering or {order.study_uid}
    return fitting
