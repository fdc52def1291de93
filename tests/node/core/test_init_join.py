"""Founding and joining write a complete home, or can be repeated."""

import stat
import sys
import time

import pytest
import trio

from meshpacs.common.errors import Damaged, LocalFault, MeshError, Unavailable
from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.invite import make_invite, write_invite
from meshpacs.mesh.membership.keys import FounderKey
from meshpacs.mesh.protocol.messages import Welcome
from meshpacs.node.core import init_join as setup
from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.config_file import ConfigFile, load_config
from meshpacs.node.core.home import Home
from meshpacs.node.core.init_join import FoundedMesh, read_stored_identity
from tests.node.whole_nodes import LocalMesh, LocalNode, local_mesh


@pytest.fixture
async def nord(tmp_path, nursery):
    """A node that has founded a mesh and does not run."""
    node = LocalMesh(tmp_path, nursery).new_node("Nord")
    node.found_mesh()
    return node


async def test_founding_a_mesh_writes_a_complete_home(nord):
    stored = read_stored_identity(nord.home)
    assert stored.roster.name == "Verbund"
    assert stored.founder is not None
    member = stored.roster.members()[stored.identity.node]
    assert member.role is Role.MEMBER
    assert load_config(nord.home.config).name == "Nord"
    assert nord.home.admin_token()
    assert not nord.home.running()


async def test_secrets_are_not_in_the_repr_of_their_objects(nord):
    stored = read_stored_identity(nord.home)
    welcome = Welcome(stored.secret, b"")
    founded = FoundedMesh(stored.identity.node, "Nord", stored.mesh, "Verbund", "MPFK-AAAA")
    shown = f"{stored!r} {welcome!r} {founded!r}"
    assert repr(stored.secret) not in shown
    assert stored.secret.hex() not in shown
    assert "MPFK" not in shown


@pytest.mark.skipif(sys.platform == "win32", reason="modes are Unix's")
async def test_private_files_are_readable_only_for_their_owner(nord):
    home = nord.home
    for path in (home.identity_key, home.founder_key, home.mesh_secret, home.token_file):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600, path
    home.identity_key.chmod(0o640)
    with pytest.raises(LocalFault, match="chmod 600"):
        read_stored_identity(home)


async def test_the_recovery_key_is_the_founders_key(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        west = mesh.new_node("West")
        made = west.found_mesh()
        founder = FounderKey.from_paper(made.recovery_key)
        kept = read_stored_identity(west.home).founder
        assert kept is not None
        assert founder.public == kept.public


async def test_a_home_with_a_node_cannot_found_or_join(nord):
    with nord.home.lock(), pytest.raises(LocalFault, match="already a node in"):
        nord.found_mesh()  # this error says more than that of the lock
    with nord.home.lock(), pytest.raises(LocalFault, match="already a node in"):
        await nord.join("anything")
    with pytest.raises(LocalFault, match="already a node in"):
        nord.found_mesh()


async def test_founding_can_be_repeated_after_a_crash(nord):
    nord.home.mesh_file.unlink()  # it is written last
    nord.found_mesh()
    stored = read_stored_identity(nord.home)
    assert list(stored.roster.members()) == [stored.identity.node]


@pytest.mark.parametrize(
    ("file", "content"),
    [
        ("mesh.json", b"{}"),
        ("mesh.json", b'{"mesh": "xyz"}'),
        ("mesh.secret", b"short"),
        ("identity.key", b"garbage"),
        ("founder.key", b"garbage"),
        ("roster.log", b"garbage"),
        ("roster.log", b"meshpacs/roster/1\n"),
    ],
)
async def test_a_damaged_file_is_named(nord, file, content):
    path = nord.home.folder / file
    path.write_bytes(content)
    with pytest.raises(Damaged):
        read_stored_identity(nord.home)


async def test_a_home_without_a_node_says_how_to_make_one(nord):
    nord.home.mesh_file.unlink()
    with pytest.raises(LocalFault, match="meshpacs init"):
        read_stored_identity(nord.home)


# ---------------------------------------------------------------- joining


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
            patch.setattr(setup, "_write_home", crash)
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

    monkeypatch.setattr(setup, "dial_invite", dial)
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
    assert refused.value.mend == f"Is the node up? {setup.ELSEWHERE}"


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

        async def silent(*_):
            await trio.sleep_forever()

        monkeypatch.setattr(setup, "JOIN_S", 0.05)
        monkeypatch.setattr(setup, "request_to_join", silent)
        with pytest.raises(Unavailable, match="took longer"):
            await mesh.new_node("West").join(invite)


async def test_the_link_of_a_silent_joining_node_is_closed(tmp_path, monkeypatch):

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite = await nord.invite()

        async def silent(link, *_):
            await link.receive()

        monkeypatch.setattr("meshpacs.node.network.ADMIT_S", 0.05)
        monkeypatch.setattr(setup, "request_to_join", silent)
        with pytest.raises(Unavailable, match="closed the link"):
            await mesh.new_node("West").join(invite)


# ---------------------------------------------------------------- holders and prepared settings


async def test_a_misspelt_holder_is_refused_and_the_invite_still_works(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite, sued = await nord.invite(), mesh.new_node("Sued")
        with pytest.raises(LocalFault, match="'Nort' does not match any") as refused:
            await setup.join(sued.home, invite, sued.config, holders=["Nort"])
        assert "from: Nord (" in refused.value.mend
        assert not sued.home.has_node
        joined = await setup.join(sued.home, invite, sued.config, holders=["nORD"])
        assert joined.members == 2
        assert load_config(sued.home.config).copies_members == (nord.context.node.hex(),)


@pytest.mark.parametrize(
    ("prepared", "given", "expected"),
    [
        ('name = "Old"', {}, {"name": "Nord", "copies_least": 2}),
        ("", {"copies": 6, "issuer": "N"}, {"copies_least": 6, "copies_most": 6, "issuer": "N"}),
        ("", {"copies": 0}, {"copies_least": 0}),
        ('name = "Nord"', {"copies": 0}, {"copies_least": 0}),
        ("[copies]\nleast = 3\nspace_gib = 7", {}, {"copies_least": 3, "copies_space_gib": 7}),
        ("[copies]\nleast = 0", {"copies": 2}, {"copies_least": 2}),
        ('[dicom]\nissuer = ""', {}, {"issuer": ""}),
    ],
)
def test_options_precede_a_prepared_file_and_that_the_defaults(tmp_path, prepared, given, expected):
    home = Home(tmp_path)
    home.config.write_text(f"# ours\n{prepared}\n", encoding="utf-8")
    announced = setup.new_config(home, "Nord", **given)
    founded = setup.found(home, announced, "Verbund")
    written = load_config(home.config)
    assert written == replace(announced, issuer=founded.issuer)
    assert {field: getattr(written, field) for field in expected} == expected
    assert written.issuer or "issuer" in prepared
    assert "# ours" in home.config.read_text("utf-8")


def test_a_prepared_file_that_is_copied_in_again_opens_no_separate_practice(tmp_path):
    home, template = Home(tmp_path), 'name = "Nord"\ndicom.issuer = "RIS"\n'
    home.config.write_text(template, encoding="utf-8")
    setup.found(home, setup.new_config(home, None), "Verbund", separate=True)
    running = ConfigFile(home.config)
    home.config.write_text(template, encoding="utf-8")
    assert "readers.browse = [], copies.least = 2" in running.reload().refused
    assert running.config.is_separate_practice
    with pytest.raises(LocalFault, match="has lost settings"):
        running.for_restart()
    chosen = 'readers.browse = ["*"]\ncopies.least = 0\ncopies.members = ["*"]\n'
    home.config.write_text(template + chosen, encoding="utf-8")
    assert not running.reload().refused
    change_settings(home.config, {"readers.consent": "opt-in"})
    home.config.write_text(template + chosen, encoding="utf-8")
    assert 'readers.consent = "opt-in"' in running.reload().refused
    change_settings(home.config, {"readers.browse": ()})
    assert "readers.consent" in running.reload().refused, "another change does not end the guard"
    change_settings(home.config, {"readers.consent": "opt-out"})
    assert not running.reload().refused


async def test_a_read_only_file_is_used_unless_it_defeats_a_choice(tmp_path, monkeypatch):
    def read_only(*_):
        raise OSError(30, "Read-only file system")

    monkeypatch.setattr("meshpacs.node.core.config_change.write_durably", read_only)
    home = Home(tmp_path / "sued")
    home.folder.mkdir()
    home.config.write_text('name = "Sued"\nmesh.discover = false\n', encoding="utf-8")
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        invite = await nord.invite()
        for name, separate, key in (("West", None, "name"), ("Sued", True, "readers.browse")):
            with pytest.raises(LocalFault) as refused:
                await setup.join(home, invite, setup.new_config(home, name), separate)
            assert f"{key} = " in refused.value.mend
        assert len(nord.context.roster.members()) == 1
        joined = await setup.join(home, invite, setup.new_config(home, "Sued"))
    assert "copies.least = 2" in joined.unwritten
    assert (home.has_node, joined.issuer) == (True, "")


def test_an_interrupted_founding_is_repeated_with_the_key_in_its_file(tmp_path):
    home, file = Home(tmp_path / "home"), tmp_path / "key"
    config = setup.new_config(home, "Nord")
    first = setup.found(home, config, "Verbund", key_file=file).recovery_key
    home.mesh_file.unlink()
    setup.found(home, config, "Verbund", key_file=file)
    assert file.read_text("utf-8").strip() == first == read_stored_identity(home).founder.paper()


@pytest.mark.parametrize("role", [Role.CUSTODIAN, Role.RELAY, Role.MEMBER])
async def test_only_a_member_gets_space_and_can_be_named_as_a_holder(tmp_path, role):
    async with local_mesh(tmp_path) as mesh:
        nord, hub = await mesh.founder(copies_members=("Hub",)), mesh.new_node("Hub")
        config = replace(hub.config, copies_least=2, copies_space_gib=9)
        invite = nord.service.membership.invite(role=role, local=True).text
        await setup.join(hub.home, invite, config)
        copies = await (await hub.start()).copies.overview()
        problems = [each.what for each in (await nord.service.health.report()).troubles]
    stores = role is Role.MEMBER
    assert copies.on is stores
    assert load_config(hub.home.config).copies_space_gib == (9 if stores else 0)
    warning = f"copies.members names Hub, whose role {role} cannot store copies."
    assert (warning in problems) is not stores


@pytest.mark.parametrize(
    ("role", "prepared", "limits"),
    [
        (Role.RELAY, "", (128, ("unlimited",), 50)),
        (Role.RELAY, "[relay]\nconnections = 16\n", (16, ("unlimited",), 50)),
        (Role.MEMBER, "", (16, ("20 Mbit/s",), 50)),
    ],
)
async def test_a_new_relay_gets_wider_limits_unless_they_are_prepared(
    tmp_path, role, prepared, limits
):
    home = Home(tmp_path / "new")
    if prepared:
        home.folder.mkdir()
        home.config.write_text(prepared, encoding="utf-8")
    async with local_mesh(tmp_path) as mesh:
        invite = (await mesh.founder()).service.membership.invite(role, local=True)
        await setup.join(home, invite.text, setup.new_config(home, "New"))
    config = load_config(home.config)
    assert (config.relay_connections, config.relay_limits, config.relay_day_gib) == limits
