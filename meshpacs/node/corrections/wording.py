"""The wording of findings about corrections and duplicate instances, for commands and the page."""

from collections.abc import Iterator, Sequence

from meshpacs.common.phrases import counted, naming, phrase
from meshpacs.node.corrections.views import (
    MoveView,
    PatientCorrectionView,
    UnlinkedView,
    VersionsView,
)
from meshpacs.node.erasure.wording import RESULTS_WITHDRAWN, forwarding_findings, kept_findings


def correction_findings(view: PatientCorrectionView) -> Iterator[str]:
    """Sentences about what a correction does not change, and about its consequences."""
    if not view.studies:
        yield phrase("Nothing changes: the patient already has these values.")
    if view.was_locked:
        yield phrase(
            "No clinic that answered has the key to this correction. Without the correction, the "
            "study has the patient with whom it was received: find out the right one, and correct "
            "it again at once."
        )
    if view.own_alternative:
        yield phrase(
            "The new Patient ID counts as one of {issuer}, because the study has that issuer. If "
            "you mean this clinic's patient, type {own_id}.",
            issuer=", ".join(view.kept_issuers),
            own_id=view.own_alternative,
        )
    for patient_id in view.objections_left:
        yield phrase(
            "The restriction or opt-out of the Patient ID {id} ends for these images, because they "
            "are another person's. If it was meant for this person, enter it for the new ID first.",
            id=patient_id,
        )
    if n := sum(study.taken_along for study in view.studies):
        yield phrase(
            "Reports, attachments and images that were added since the correction change, too: "
            "{n}. Check that they are this patient's.",
            n=n,
        )
    for study in view.elsewhere:
        names = ", ".join(study.names)
        uid = study.study_uid
        yield phrase("Only {names} can correct the study {uid}.", names=names, uid=uid)
    yield from naming(
        "No answer from {names}. If studies of this patient were deleted here, repeat the "
        "correction later.",
        view.unheard,
    )
    if view.differing:
        yield phrase(
            "{others} another name or birth date with this Patient ID. --patient corrects all.",
            others=counted(view.differing, "other study keeps", "other studies keep"),
        )
    yield from map(two_patients_finding, view.two_patients)
    if view.still_merged:
        yield phrase(
            "This ends a merge, whose other studies keep the surviving patient: {studies}. If the "
            "merge was wrong, undo them, too.",
            studies=", ".join(view.still_merged),
        )
    if view.entries_detached:
        yield phrase(
            "The former patient keeps these worklist entries, each with a new study: {entries}. "
            "Have the modality read the worklist again before that examination.",
            entries=", ".join(view.entries_detached),
        )
    yield from naming(
        "Already forwarded to {names}. A rule sends a study of the last 30 days again. Check that "
        "the corrected patient has arrived there.",
        view.forwarded_to,
    )
    if view.results_withdrawn:
        yield RESULTS_WITHDRAWN
    elif view.has_results and view.studies:
        yield phrase(
            "The practice software has received results with the former data. They are withdrawn "
            "only if no image stays with that patient and Patient ID."
        )


def move_findings(view: MoveView) -> Iterator[str]:
    """What a move means for the study that the images leave."""
    yield from kept_findings(view.kept_until, is_held=view.is_held)
    yield from forwarding_findings(view.forwarded_to)
    if view.results_withdrawn:
        yield RESULTS_WITHDRAWN
    elif view.has_results:
        yield phrase(
            "The practice software has received results of the former study. The chart keeps them, "
            "unless a report or the last image is moved. Check whether they describe these images."
        )
    yield from map(two_patients_finding, view.two_patients)


def unlink_findings(view: UnlinkedView) -> Iterator[str]:
    """Sentences about the studies, results and worklist entries of merges that were taken back."""
    for uid in view.studies:
        if patient := view.patients.get(uid):
            yield phrase("The study {uid} now belongs to {patient}.", uid=uid, patient=patient)
        else:
            yield phrase("The study {uid} has its former patient again.", uid=uid)
    if view.taken_along:
        yield phrase(
            "Reports, attachments and images that were added since the merge changed, too: {n}. "
            "Check that they are this patient's.",
            n=view.taken_along,
        )
    for uid in view.studies_to_check:
        yield phrase("The study {uid} was not changed. Check its patient.", uid=uid)
    if view.results_withdrawn:
        yield RESULTS_WITHDRAWN
    yield from entry_findings(view.entries_to_check, view.entries_examined)


def entry_findings(entries: Sequence[str], examined: Sequence[str]) -> Iterator[str]:
    """Sentences about the worklist entries that may have followed a wrong merge or new ID."""
    yield from naming(
        "These worklist entries keep the surviving patient: {names}. If one is the other "
        "patient's, cancel it in the practice software, and order again.",
        (accession for accession in entries if accession not in examined),
    )
    yield from naming(
        "These examinations are already stored under the surviving patient: {names}. Correct one "
        "only if it was ordered for the other patient.",
        examined,
    )


def two_patients_finding(study_uid: str) -> str:
    """The sentence about a study that has two patients after a correction."""
    return phrase(
        "The study {uid} now has two patients, so no report on it can be signed or printed. If "
        "they are one person, correct the other one too.",
        uid=study_uid,
    )


def version_findings(view: VersionsView) -> Iterator[str]:
    """The versions of a study's images that were received, and how they differ."""
    if view.undecided:
        some = counted(view.undecided, "image", "images")
        yield phrase("{some} received again with different content. Which is right?", some=some)
    elif view.corrected and not view.replaced:
        yield phrase("The metadata was corrected.")
    if view.replaced:
        some = counted(view.replaced, "image", "images")
        yield phrase(
            "{some} received again with new pixels. The newer version is active.", some=some
        )
    if view.unordered:
        yield phrase(
            "Since the index was rebuilt, it is unknown which version came first. The one called "
            "newer may be the older one, so compare them before you choose."
        )
    if view.same_image:
        yield phrase("The pixel data is the same. Only the metadata differs.")
    elif view.same_image is False:
        yield phrase("The pixel data differs.")
    if view.kept:
        yield phrase("{some} kept.", some=counted(view.kept, "other version", "other versions"))
