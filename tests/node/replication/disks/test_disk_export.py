"""Who can get copies on a portable disk."""

from types import SimpleNamespace

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.members import Member, Role
from meshpacs.node.core.home import Home
from meshpacs.node.replication.disks.disk_export import DiskExport
from meshpacs.node.replication.disks.disk_folder import KEY_FILE
from tests.mesh.membership.sample_mesh import identity, mesh_of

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


def test_a_disk_has_the_format_that_its_receiver_reads_and_keeps_it(tmp_path, monkeypatch):
    roster, south = mesh_of("north", "south").copy(), identity("south").node
    north = SimpleNamespace(identity=identity("north"))
    context = SimpleNamespace(roster=roster, stored_identity=north, home=Home(tmp_path))

    def first_line(disk, version):
        member = Member(south, "South", Role.MEMBER, version=version)
        monkeypatch.setattr(type(roster), "members", lambda _: {south: member})
        (tmp_path / disk).mkdir(exist_ok=True)
        folder = DiskExport(context, None, None, None, tmp_path / disk, south)._open_folder()
        return (folder.path / KEY_FILE).read_bytes().partition(b"\n")[0]

    assert first_line("a", "0.2.0") == first_line("a", "0.3.0") == b"meshpacs disk 1"
    assert first_line("b", "0.3.0") == b"meshpacs disk 2"
    assert first_line("b", "0.2.0") == b"meshpacs disk 1"
