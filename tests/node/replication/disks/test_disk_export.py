"""Who can get copies on a portable disk."""

from types import SimpleNamespace

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.members import Member, Role
from meshpacs.node.replication.disks.disk_export import DiskExport

SOUTH = NodeId(bytes(32))


def check(member, *, allowed=()):
    context = SimpleNamespace(
        roster=SimpleNamespace(members=lambda: {} if member is None else {SOUTH: member}),
        names=lambda: {SOUTH: "South"},
        own_allowed_holders=lambda: allowed,
    )
    DiskExport(context, None, None, None, None, SOUTH).check_receiver()


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"role": Role.RELAY}, "has no archive"),
        ({"retired": True}, "will leave the mesh"),
        ({"hours": b""}, "Set copies.least and copies.space_gib"),
    ],
)
def test_only_a_clinic_that_keeps_copies_gets_a_disk(changes, why):
    values = {"role": Role.MEMBER, "hours": b"\1"} | changes
    with pytest.raises(LocalFault, match=why):
        check(Member(SOUTH, "South", **values))


def test_a_disk_follows_the_list_of_clinics_that_may_hold_copies():
    south = Member(SOUTH, "South", Role.MEMBER, hours=b"\1")
    check(south)
    check(south, allowed=(SOUTH,))
    with pytest.raises(LocalFault, match=r"copies\.members"):
        check(south, allowed=(NodeId(b"W" * 32),))
    with pytest.raises(LocalFault, match="suspended"):
        check(None)
