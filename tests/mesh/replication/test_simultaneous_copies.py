"""Which copies begin beside the running ones."""

import pytest

from meshpacs.common.ids import NodeId
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.accepted_offers import AcceptedStudy
from meshpacs.mesh.replication.simultaneous_copies import may_begin

HERE, NORTH, SOUTH = (NodeId(bytes([number]) * 32) for number in range(3))


def most_running(offerer: NodeId, holders: tuple[NodeId, ...], least: int) -> int:
    """The number of running copies from North at which this study must wait."""
    accepted = AcceptedStudy(LeasedStudy("1", offerer, bytes(32), 1, 1), offerer, holders, 0, 0)
    return sum(may_begin(accepted, [NORTH] * count, node=HERE, least=least) for count in range(99))


def test_an_offerer_without_a_running_copy_begins_one_beside_the_backlog_of_another() -> None:
    assert most_running(NORTH, (NORTH,), least=2) == 4
    assert most_running(SOUTH, (SOUTH,), least=2) == 16


@pytest.mark.parametrize(
    ("holders", "least", "most"),
    [((NORTH, SOUTH), 2, 2), ((NORTH, SOUTH), 3, 4), ((NORTH, HERE), 2, 4), ((NORTH,), 1, 4)],
    ids=["extra copy", "needed third copy", "repair", "second copy"],
)
def test_only_moves_and_extra_copies_leave_places_for_needed_ones(
    holders: tuple[NodeId, ...], least: int, most: int
) -> None:
    assert most_running(NORTH, holders, least) == most
