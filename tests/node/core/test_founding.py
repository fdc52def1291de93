"""Founding writes a complete home, or can be repeated."""

import stat
import sys

import pytest

from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.members import Role
from meshpacs.mesh.membership.keys import FounderKey
from meshpacs.mesh.protocol.messages import Welcome
from meshpacs.node.core import founding, new_settings
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.founding import FoundedMesh
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from tests.node.whole_nodes import LocalMesh, local_mesh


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


def test_an_interrupted_founding_is_repeated_with_the_key_in_its_file(tmp_path):
    home, file = Home(tmp_path / "home"), tmp_path / "key"
    config = new_settings.new_config(home, "Nord")
    first = founding.found(home, config, "Verbund", key_file=file).recovery_key
    home.mesh_file.unlink()
    founding.found(home, config, "Verbund", key_file=file)
    assert file.read_text("utf-8").strip() == first == read_stored_identity(home).founder.paper()
