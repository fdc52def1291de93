"""Says which choices among a study's versions would undo or redo the correction of its patient.

Such a choice needs the role that a correction needs. The functions are for worker threads.

A choice between pixels keeps the correction. Without duplicates, "first" undoes it and "newer"
applies it again.
"""

from collections.abc import Iterable

from meshpacs.archive.index.stored_corrections import Rule
from meshpacs.archive.versions.corrected_version import PATIENT_TAGS
from meshpacs.dataset.attributes import tag_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.corrections.views import VersionsView


def was_corrected(context: NodeContext, corrections: Corrections, study_uid: str) -> bool:
    """Whether a study has a correction of its patient, or has had one."""
    rules = *context.archive.corrections.of(study_uid), *corrections.history(study_uid)
    return _corrects_patient(rules)


def correcting_choices(
    context: NodeContext, corrections: Corrections, study_uid: str, view: VersionsView | None
) -> set[str]:
    """Those of "newer" and "first" that change the correction. `view` is None if none is listed."""
    is_corrected = _corrects_patient(context.archive.corrections.of(study_uid))
    if view is not None and view.undecided:
        differs = any(tag_of(row.keyword) in PATIENT_TAGS for row in view.differences)
        is_other_image = view.same_image is False and not differs
        return {"newer"} if is_corrected and not is_other_image else set()
    if view is not None and view.replaced:
        return set()
    if is_corrected:
        return {"newer", "first"}
    return {"newer"} if was_corrected(context, corrections, study_uid) else set()


def _corrects_patient(rules: Iterable[Rule]) -> bool:
    changes = (change for rule in rules for change in rule.changes)
    return any(tag in PATIENT_TAGS and old != new for tag, old, new in changes)
