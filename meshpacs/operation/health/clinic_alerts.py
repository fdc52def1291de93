"""Decides which of the other clinics' problems begin and end an alert (`notify.all_clinics`).

Each clinic and kind has one alert, which ends only when that clinic reports the end.
"""

from meshpacs.common.problems import Problem
from meshpacs.operation.health.clinic_findings import KIND_OF_VERDICT
from meshpacs.operation.health.clinic_views import ClinicProblem, ClinicsView, ReportState
from meshpacs.operation.health.kind_words import kind_name

_VERDICT_KINDS = frozenset(map(kind_name, KIND_OF_VERDICT.values()))


def may_begin(problem: Problem, view: ClinicsView | None) -> bool:
    """Whether a lasting problem gets an alert now.

    A fault such as a full disk has had one as a verdict, and gets no second when its clinic closes.
    A problem from before this node's start waits for a new report, since it may have ended.
    """
    if view is None or not isinstance(problem, ClinicProblem) or problem.reporters:
        return True
    rows = [clinic for clinic in view.clinics if clinic.name == problem.clinic]
    if problem.kind in _VERDICT_KINDS:
        return any(row.level is not None for row in rows)
    return not any(row.before_start and k.kind == problem.kind for row in rows for k in row.kinds)


def is_unsettled(problem: Problem, view: ClinicsView | None) -> bool:
    """Whether a problem may be missing only because its clinic has just started."""
    if view is None or not isinstance(problem, ClinicProblem):
        return False
    return any(row.name == problem.clinic and problem.kind in row.unsettled for row in view.clinics)


def is_out_of_sight(problem: Problem, view: ClinicsView | None) -> bool:
    """Whether a problem that third clinics have reported may go on, although it is not listed.

    Either their last reports still have it, or they cannot see it because its clinic is off.
    """
    if view is None or not isinstance(problem, ClinicProblem) or not problem.reporters:
        return False
    if any((other.clinic, other.kind) == (problem.clinic, problem.kind) for other in view.unlisted):
        return True
    return any(row.name == problem.clinic and row.state is ReportState.OFF for row in view.clinics)


def is_resolved(problem: Problem, view: ClinicsView | None) -> bool:
    """Whether a problem that is no longer listed has ended, by the reports that had it."""
    if not isinstance(problem, ClinicProblem):
        return True
    if view is None:
        return False
    if problem.reporters:
        reporting = {row.name for row in view.clinics if row.last_level is not None}
        return not reporting.isdisjoint(problem.reporters)
    return any(
        clinic.name == problem.clinic
        and clinic.last_level is not None
        and all(other.kind != problem.kind for other in clinic.kinds)
        for clinic in view.clinics
    )
