"""Which studies a member gets on a portable disk."""

from meshpacs.common.ids import Digest, NodeId
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.disk_plan import DiskPlan
from meshpacs.mesh.replication.lease_table import OwedStudy
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.presence import ALWAYS

HOME, SOUTH, WEST = (NodeId(bytes([number]) * 32) for number in range(3))
HOURS = dict.fromkeys((HOME, SOUTH, WEST), ALWAYS)


def owed(count, *, size=10, lacking=1, settled=(HOME,)):
    """Studies that only their home has."""
    for number in range(count):
        study = LeasedStudy(f"1.{number}", HOME, Digest(bytes(32)), 1, size)
        yield OwedStudy(study, lacking, settled, settled)


def given(members, studies):
    plan = DiskPlan(SOUTH, members, HOURS)
    return [plan.gives(study) for study in studies].count(True)


def test_the_only_other_clinic_gets_all_studies_for_which_it_has_space():
    assert given([Candidate(SOUTH, ALWAYS, 10_000, 0)], owed(100)) == 100
    assert given([Candidate(SOUTH, ALWAYS, 501, 0)], owed(100)) == 50


def test_clinics_with_equal_space_share_the_studies():
    members = [Candidate(node, ALWAYS, 10_000, 0) for node in (SOUTH, WEST)]
    assert given(members, owed(100)) == 50
    assert given(members, owed(100, lacking=2)) == 100


def test_a_clinic_gets_no_study_that_it_has():
    assert not given([Candidate(SOUTH, ALWAYS, 10_000, 0)], owed(9, settled=(HOME, SOUTH)))
