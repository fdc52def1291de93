"""Decides which of the other clinics' problems begin and end an alert (`notify.all_clinics`)."""

from meshpacs.common.problems import Problem
from meshpacs.node.health.clinic_findings import KIND_OF_VERDICT
from meshpacs.node.health.clinic_views import ClinicProblem, ClinicsView
from meshpacs.node.health.kind_words import kind_name

_VERDICT_KINDS = frozenset(map(kind_name, KIND_OF_VERDICT.values()))


def may_begin(problem: Problem, view: ClinicsView | None) -> bool:
    """Whether a lasting problem gets an alert now.

    A fault such as a full disk has had one as a verdict, and gets no second when its clinic closes.
    """
    if view is None or not isinstance(problem, ClinicProblem) or problem.kind not in _VERDICT_KINDS:
        return True
    return any(each.name == problem.clinic and each.level is not None for each in view.clinics)


def is_resolved(problem: Problem, view: ClinicsView | None) -> bool:
    """Whether a problem that is no longer listed has ended, rather than gone out of sight."""
    if not isinstance(problem, ClinicProblem):
        return True
    if view is None:
        return False
    return not problem.clinic or any(
        clinic.name == problem.clinic
        and clinic.last_level is not None
        and all(each.kind != problem.kind for each in clinic.kinds)
        for clinic in view.clinics
    )
