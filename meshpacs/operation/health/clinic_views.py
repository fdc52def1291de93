"""The result of `meshpacs health --all`."""

from enum import StrEnum

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen


class ReportState(StrEnum):
    """Whether a clinic's present health is known, or why it is not."""

    CURRENT = "current"
    OFF = "off"
    """The clinic is closed, away or shut down."""
    SILENT = "silent"
    REFUSED = "refused"
    OLDER = "older"
    """The clinic's release sends no health reports."""
    PENDING = "pending"
    """The clinic has not been asked yet, or has not finished its first assessment."""


class KindView(Frozen):
    """A kind of problem that a clinic has."""

    kind: str
    """The kind of problem (PROTOCOL 2.9) in lower case, or `code_N` for one of a newer release."""
    label: str
    """The kind in a few words, for users."""
    level: Health


class ClinicProblem(Problem):
    """A problem that other clinics report."""

    clinic: str = ""
    """The name of the clinic that has it; empty for the whole mesh."""
    kind: str = ""
    """As in the `kinds` of a clinic."""
    reporters: tuple[str, ...] = ()
    """The clinics that see it at another clinic or in the mesh; empty for a clinic's own."""


class ClinicView(Frozen, kw_only=True):
    """One clinic's health. The fields from `last_level` on are those of its last report."""

    node: NodeId
    name: str
    version: str
    state: ReportState
    summary: str
    """The level in words, or why it is unknown."""
    level: Health | None = None
    """The level is None, for unknown, unless the state is `current`."""
    last_level: Health | None = None
    """The level in the clinic's last report; None if there is no report."""
    reported_us: Micros = 0
    before_start: bool = False
    """Whether the report came before this node's start, so that newer ones may have been missed."""
    unsettled: tuple[str, ...] = ()
    """Kinds of problems that the clinic cannot rule out in its first hour.

    Their alerts do not end yet.
    """
    kinds: tuple[KindView, ...] = ()
    """The problems of the clinic's `health`, the worst first."""
    disk_free_bytes: int | None = None
    disk_full_us: Micros = 0
    """When the disk is expected to be full; 0 if it is not filling."""
    backup_us: Micros = 0
    """When the last good backup was made; 0 for never."""
    only_there: int | None = None
    """Studies without a copy at another clinic; None if replication is off there."""
    last_image_us: Micros = 0


class ClinicsView(Frozen, kw_only=True):
    """The health of all clinics."""

    level: Health
    """The worst level of all known problems."""
    complete: bool
    """Whether each clinic has a current report, or is off and has left one."""
    clinics: tuple[ClinicView, ...]
    """This clinic, then the others by name."""
    own_troubles: tuple[Problem, ...]
    """The problems of this node's own `health`."""
    troubles: tuple[ClinicProblem, ...]
    """The further problems that other clinics report, one for each clinic and kind."""
    notes: tuple[Problem, ...]
    """Why clinics are unknown, with remedies."""
    unlisted: tuple[ClinicProblem, ...] = ()
    """Problems that `troubles` omits, as their reporters are off or another one explains them."""
