"""Puts the clinics' health reports into words, with one problem for each cause."""

from collections.abc import Iterator, Mapping, Sequence

from meshpacs.common.ids import SECOND, Micros, NodeId, short
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.problem_kinds import ProblemKind, Subject
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.dates import DAY_US
from meshpacs.mesh.protocol.messages import ClinicHealth
from meshpacs.node.core.checks import time_of
from meshpacs.operation.health.clinic_views import (
    ClinicProblem,
    ClinicsView,
    ClinicView,
    KindView,
    ReportState,
)
from meshpacs.operation.health.health_reporter import unfinished_checks
from meshpacs.operation.health.kind_words import kind_name, kind_words
from meshpacs.operation.health.views import Verdict, VerdictView

FORECAST_DAYS = 3650
"""A disk that lasts longer than this does not count as filling."""

LEVEL_WORDS = {
    Health.FINE: phrase("fine"),
    Health.DEGRADED: phrase("degraded"),
    Health.BROKEN: phrase("broken"),
}

STATE_WORDS = {
    ReportState.OFF: phrase("switched off"),
    ReportState.SILENT: phrase("no answer"),
    ReportState.REFUSED: phrase("not shared"),
    ReportState.OLDER: phrase("older release"),
    ReportState.PENDING: phrase("no report yet"),
}

KIND_OF_VERDICT = {
    Verdict.DISK_FULL: ProblemKind.DISK_FULL,
    Verdict.DISK_FAILED: ProblemKind.DISK,
    Verdict.HUNG: ProblemKind.DISK,
    Verdict.WRONG_CLOCK: ProblemKind.CLOCK,
    Verdict.NO_TRANSFERS: ProblemKind.CONNECTION,
    Verdict.UNSTABLE: ProblemKind.CONNECTION,
    Verdict.RUNS_TWICE: ProblemKind.RUNS_TWICE,
}
"""The problem of a clinic that this node's verdict on it already reports."""


class KnownHealth(Frozen):
    """A clinic's last report, and its time by this node's clock."""

    node: NodeId
    at_us: Micros
    health: ClinicHealth


class Clinic(Frozen):
    """This node's knowledge of one clinic."""

    node: NodeId
    name: str
    version: str
    state: ReportState
    known: KnownHealth | None
    seen: VerdictView | None = None
    """This node's verdict on the clinic; None for this clinic."""
    before_start: bool = False

    def levels(self) -> dict[Subject, Health]:
        """The level of each reported problem, the worst first."""
        levels: dict[Subject, Health] = {}
        for code in sorted(
            self.known.health.problems if self.known else (), key=lambda c: -c.level
        ):
            level = Health.BROKEN if code.level >= Health.BROKEN else Health.DEGRADED
            levels.setdefault(Subject(code.kind, code.about), level)
        return levels


def clinics_view(
    own: Clinic, own_troubles: Sequence[Problem], others: Sequence[Clinic], now_us: Micros
) -> ClinicsView:
    """Judge all clinics. `own_troubles` are those of this node's last assessment."""
    clinics = own, *others
    names = {clinic.node: clinic.name for clinic in clinics}
    troubles = [problem for clinic in others for problem in _own_problems(clinic, now_us)]
    shared, unlisted = _shared_problems(own, others, names)
    troubles += shared
    troubles.sort(key=lambda problem: -problem.level)
    here = tuple(own_troubles)
    if Subject(ProblemKind.CHECKS) in own.levels():
        here += (unfinished_checks(),)
    levels = [problem.level for problem in troubles] + [
        level
        for clinic in clinics
        for subject, level in clinic.levels().items()
        # A problem that an absent clinic has seen elsewhere may be long over.
        if subject.is_own or clinic.state is ReportState.CURRENT
    ]
    return ClinicsView(
        level=max(levels, default=Health.FINE),
        complete=all(
            clinic.known and clinic.state in (ReportState.CURRENT, ReportState.OFF)
            for clinic in clinics
        ),
        clinics=tuple(_row(clinic, names) for clinic in clinics),
        own_troubles=here,
        troubles=tuple(troubles),
        notes=tuple(_notes(own, others)),
        unlisted=tuple(unlisted),
    )


def _row(clinic: Clinic, names: Mapping[NodeId, str]) -> ClinicView:
    """A clinic's line. Its level is that of its own `health`, so all its problems count."""
    row = ClinicView(
        node=clinic.node,
        name=clinic.name,
        version=clinic.version,
        state=clinic.state,
        summary=STATE_WORDS.get(clinic.state, ""),
    )
    if clinic.known is None:
        return row
    health = clinic.known.health
    at_us = clinic.known.at_us
    kinds = tuple(
        KindView(kind_name(subject.kind), _label(subject, names), level)
        for subject, level in clinic.levels().items()
    )
    level = max((kind.level for kind in kinds), default=Health.FINE)
    days = health.full_days
    return replace(
        row,
        summary=row.summary or LEVEL_WORDS[level],
        level=level if clinic.state is ReportState.CURRENT else None,
        last_level=level,
        reported_us=at_us,
        before_start=clinic.before_start,
        unsettled=tuple(map(kind_name, health.unsettled)),
        kinds=kinds,
        disk_free_bytes=health.free_bytes,
        disk_full_us=0 if days is None or days > FORECAST_DAYS else at_us + days * DAY_US,
        backup_us=min(health.backup_s * SECOND, at_us),
        only_there=health.only_here,
        last_image_us=min(health.last_image_s * SECOND, at_us),
    )


def _name_about(subject: Subject, names: Mapping[NodeId, str]) -> str:
    return "" if subject.about is None else names.get(subject.about, short(subject.about))


def _label(subject: Subject, names: Mapping[NodeId, str]) -> str:
    label = kind_words(subject.kind).label
    name = _name_about(subject, names)
    return phrase("{name}: {what}", name=name, what=label) if name else label


def _own_problems(clinic: Clinic, now_us: Micros) -> Iterator[ClinicProblem]:
    """Report a clinic's own problems, except the one that the verdict on it has."""
    in_verdict = clinic.seen and KIND_OF_VERDICT.get(clinic.seen.verdict)
    age = ""
    if clinic.known and clinic.state is not ReportState.CURRENT:
        age = phrase("Last reported: {time}.", time=time_of(clinic.known.at_us, now_us))
    for subject, level in clinic.levels().items():
        if subject.is_own and subject.kind != in_verdict:
            yield _problem(level, subject.kind, name=clinic.name, detail=age, fix_at=clinic.name)


def _shared_problems(
    own: Clinic, others: Sequence[Clinic], names: Mapping[NodeId, str]
) -> tuple[list[ClinicProblem], list[ClinicProblem]]:
    """Each problem with a third clinic or the mesh, once: those to list, and the unlisted ones."""
    seen_here = own.levels()
    unwell = {c.node for c in others if c.seen and c.seen.finding.level is not Health.FINE}

    def is_listed(subject: Subject, reporter: Clinic) -> bool:
        if subject in seen_here or subject.about in unwell:
            return False
        if subject.kind == ProblemKind.MEMBER and reporter.node in unwell:
            return False  # the cause is probably the reporter's own clock or connection
        is_passing = subject.kind in (ProblemKind.MEMBER, ProblemKind.SPLIT)
        return reporter.state is ReportState.CURRENT or not is_passing

    def reported(subject: Subject, by: Sequence[str]) -> ClinicProblem:
        name = _name_about(subject, names)
        detail = phrase("Reported by {names}.", names=", ".join(by))
        problem = _problem(Health.DEGRADED, subject.kind, name=name, detail=detail, fix_at=by[0])
        return replace(problem, reporters=tuple(by))

    reporters: dict[Subject, list[Clinic]] = {}
    for clinic in others:
        for subject in clinic.levels():
            if not subject.is_own:
                reporters.setdefault(subject, []).append(clinic)
    listed = []
    unlisted = []
    for subject, clinics in reporters.items():
        if by := [clinic.name for clinic in clinics if is_listed(subject, clinic)]:
            listed.append(reported(subject, by))
        else:
            unlisted.append(reported(subject, [clinic.name for clinic in clinics]))
    return listed, unlisted


def _problem(level: Health, kind: int, *, name: str, detail: str, fix_at: str) -> ClinicProblem:
    """A problem whose identity depends only on its kind and on the `name` of its clinic."""
    words = kind_words(kind)
    what = phrase("{name}: {what}", name=name, what=words.what) if name else words.what
    remedy = phrase("At {names}: {remedy}", names=fix_at, remedy=words.remedy)
    return ClinicProblem(level, joined(what, detail), remedy, clinic=name, kind=kind_name(kind))


def _notes(own: Clinic, others: Sequence[Clinic]) -> Iterator[Problem]:
    def having(*states: ReportState) -> str:
        return ", ".join(clinic.name for clinic in (own, *others) if clinic.state in states)

    if names := having(ReportState.REFUSED):
        yield Problem(
            Health.FINE,
            "Health is not shared with this clinic by {names}.",
            "To allow it, add {name} to health.share in config.toml there.",
        ).format(names=names, name=own.name)
    if names := having(ReportState.OLDER):
        yield Problem(
            Health.FINE, "The release at {names} does not report its health.", "Ask them to update."
        ).format(names=names)
    if names := having(ReportState.SILENT, ReportState.PENDING):
        yield Problem(
            Health.FINE,
            "No current health report has come from {names}.",
            "Try again in a minute. `meshpacs ping CLINIC` tests the connection.",
        ).format(names=names)
