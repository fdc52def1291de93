"""Joining writes a complete home, or can be repeated."""

import time

import pytest
import trio

from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.members import Role
from meshpacs.mesh.membership.invite import make_invite, write_invite
from meshpacs.node.core import joining
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.stored_identity import read_stored_identity
from tests.node.whole_nodes import LocalMesh, LocalNode, local_mesh


@pytest.fixture
async def nord(tmp_path, nursery):
    """A node that has founded a mesh and does not run."""
    node = LocalMesh(tmp_path, nursery).new_node("Nord")
    node.found_mesh()
    return node


async def test_an_invite_admits_one_node_only(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite = await nord.invite()
        await mesh.new_node("Sued").join(invite)
        with pytest.raises(Unavailable, match="does not respond to this invite") as caught:
            await mesh.new_node("West").join(invite)
        assert "new invite" in caught.value.mend
        assert not mesh.new_node("West").home.has_node


async def test_joining_can_be_repeated_with_the_same_invite_after_a_failure(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite = await nord.invite()
        sued = mesh.new_node("Sued")

        def crash(*_):
            raise OSError(28, "No space left on device")

        with monkeypatch.context() as patch:
            patch.setattr(joining, "write_home", crash)
            with pytest.raises(OSError, match="No space"):
                await sued.join(invite)
        assert not sued.home.has_node
        await sued.join(invite)
        assert len(read_stored_identity(sued.home).roster.members()) == 2


async def test_an_expired_invite_is_refused_before_connecting(nord):
    stored = read_stored_identity(nord.home)
    assert stored.founder is not None
    old = make_invite(
        stored.founder,
        stored.mesh,
        stored.secret,
        role=Role.MEMBER,
        expires_s=1_000_000,
        addresses=("127.0.0.1:1",),
    )
    west = LocalNode(nord.home.__class__(nord.home.folder / "west"), "West", nord.nursery)
    with pytest.raises(LocalFault, match="expired on 12 January 1970"):
        await west.join(write_invite(old))
    with pytest.raises(LocalFault, match="not an invite"):
        await west.join("hello")


async def test_an_invite_from_another_local_network_says_what_it_needs(nord, monkeypatch):
    async def dial(*_):
        raise Unavailable("10.0.0.5:7117 cannot be reached.", "Is the node up?")

    monkeypatch.setattr(joining, "dial_invite", dial)
    stored = read_stored_identity(nord.home)
    invite = make_invite(
        stored.founder,
        stored.mesh,
        stored.secret,
        role=Role.MEMBER,
        expires_s=int(time.time()) + 1000,
        addresses=("10.0.0.5:7117",),
    )
    west = LocalNode(nord.home.__class__(nord.home.folder / "west"), "West", nord.nursery)
    with pytest.raises(Unavailable) as refused:
        await west.join(write_invite(invite))
    assert refused.value.mend == f"Is the node up? {joining.ELSEWHERE}"


async def test_a_mesh_that_cannot_be_reached_is_reported_with_its_address(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite = await nord.invite()
        address = nord.context.listening[0]
        await nord.stop()
        with pytest.raises(MeshError, match=f"{address} cannot be reached"):
            await mesh.new_node("West").join(invite)


async def test_joining_ends_after_a_while_if_the_member_is_silent(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite = await nord.invite()

        async def silent(*_, **_options):
            await trio.sleep_forever()

        monkeypatch.setattr(joining, "JOIN_S", 0.05)
        monkeypatch.setattr(joining, "request_to_join", silent)
        with pytest.raises(Unavailable, match="took longer"):
            await mesh.new_node("West").join(invite)


async def test_the_link_of_a_silent_joining_node_is_closed(tmp_path, monkeypatch):

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite = await nord.invite()

        async def silent(link, *_, **_options):
            await link.receive()

        monkeypatch.setattr("meshpacs.node.network.ADMIT_S", 0.05)
        monkeypatch.setattr(joining, "request_to_join", silent)
        with pytest.raises(Unavailable, match="closed the link"):
            await mesh.new_node("West").join(invite)


async def test_a_misspelt_holder_is_refused_and_the_invite_still_works(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite, sued = await nord.invite(), mesh.new_node("Sued")
        with pytest.raises(LocalFault, match="'Nort' does not match any") as refused:
            await joining.join(sued.home, invite, sued.config, holders=["Nort"])
        assert "from: Nord (" in refused.value.mend
        assert not sued.home.has_node
        joined = await joining.join(sued.home, invite, sued.config, holders=["nORD"])
        assert joined.members == 2
        assert load_config(sued.home.config).copies_members == (nord.context.node.hex(),)
