"""Views of `health --all` in a mesh of two clinics."""

from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.problems import Health
from meshpacs.mesh.protocol.messages import ClinicHealth, ProblemCode
from meshpacs.operation.health.clinic_findings import Clinic, KnownHealth, clinics_view
from meshpacs.operation.health.clinic_views import ReportState

REPORTED_S = 1_800_000_000


def _clinic(name, state, kinds):
    node = NodeId(name.encode().ljust(32))
    problems = tuple(ProblemCode(kind, Health.DEGRADED) for kind in kinds)
    known = KnownHealth(node, REPORTED_S * SECOND, ClinicHealth(problems, free_bytes=10**9))
    return Clinic(node, name, "0.6.0", state, None if state is ReportState.REFUSED else known)


def with_south(*kinds, state=ReportState.CURRENT):
    """North's view of itself and of South, which has reported problems of these kinds."""
    north, south = _clinic("North", ReportState.CURRENT, ()), _clinic("South", state, kinds)
    return clinics_view(north, (), [south], REPORTED_S * SECOND)
