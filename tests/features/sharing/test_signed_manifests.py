"""What a clinic sends so that a browser can verify a study's images."""

import zlib

import msgpack

from meshpacs.common.ids import short
from meshpacs.mesh.fetching.manifest import read_body, read_signed
from meshpacs.mesh.membership.keys import read_chain
from meshpacs.node.core.context import NodeContext
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.corrections.test_corrections import send
from tests.node.whole_nodes import local_mesh, study

STUDY = "1.2.826.0.1.1"


async def signers(node, study_uid=STUDY, series=()):
    """The names of those who have signed, and the entries that each of them lists."""
    packed = await node.service.signed_manifests.packed(study_uid, series)
    mesh, members = msgpack.unpackb(zlib.decompress(packed))
    assert mesh == node.context.roster.mesh
    found = {}
    for name, chain, signed in members:
        manifest = read_body(read_signed(signed).manifest)
        assert manifest.origin == read_chain(tuple(chain)).node
        found[name] = manifest.entries
    return found


async def test_each_image_is_signed_by_the_clinic_where_it_came_in(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "nord", {"a": study(1)})
        await sued.fetch(STUDY)
        await sued.take_in(tmp_path / "sued", {"b": instance(2, study=STUDY, series="2")})
        found = await signers(sued)
        assert {name: len(entries) for name, entries in found.items()} == {"Nord": 1, "Sued": 1}
        held = sued.context.archive.study_entries(STUDY)
        assert {entry for entries in found.values() for entry in entries} == {*held}
        assert [*await signers(sued, series=(f"{STUDY}.2",))] == ["Sued"], (
            "for a share of one series"
        )


async def test_the_image_that_was_chosen_in_a_conflict_is_signed(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        first = send(nord, "Mutser").entry
        assert await signers(nord, "1.2.3.1") == {"Nord": (first,)}
        newer = send(nord, "Muster", pixels=b"\0\0").entry
        await nord.service.corrections.use("1.2.3.1", newer=True)
        assert await signers(nord, "1.2.3.1") == {"Nord": (newer,)}


async def test_a_clinic_without_a_known_name_is_called_by_its_id(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        monkeypatch.setattr(NodeContext, "names", lambda _: {})
        assert [*await signers(nord)] == [short(nord.service.node)]


async def test_there_is_nothing_to_verify_while_manifests_are_lost(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await sued.fetch(STUDY)
        await nord.stop()
        await sued.stop()
        for file in sued.home.archive.glob("index.sqlite*"):
            file.unlink()
        await sued.start()
        assert await sued.service.signed_manifests.packed(STUDY) is None
