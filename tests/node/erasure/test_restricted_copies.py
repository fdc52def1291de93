"""A hidden copy of a restricted study stays until its owner has the study, and gets it back."""

import pytest

from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.protocol.messages import ConfirmHeld, ReadHidden
from meshpacs.node.erasure import restricted_copies
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.erasure.erasing_nodes import held, pass_a_week
from tests.node.erasure.test_erasure_plan import hidden
from tests.node.erasure.test_erasures import FILES
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive


async def restricted_at_two(mesh, folder):
    nord = await mesh.founder()
    sued = await mesh.member("Sued", nord)
    await nord.take_in(folder / "in", FILES)
    await sued.fetch(STUDY)
    (row,) = (await nord.find()).matches
    await nord.service.restrictions.restrict(row.record[0x0010_0020][0])
    await until(lambda: hidden(sued) == 3)
    return nord, sued


def copies_of(node):
    return node.service.erasures.erased_copies._hidden_copies


@pytest.mark.parametrize("part_bytes", [restricted_copies.PART_BYTES, 50])
async def test_manifests_that_change_between_two_parts_are_read_again(
    tmp_path, monkeypatch, part_bytes
):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await restricted_at_two(mesh, tmp_path)
        await until(lambda: copies_of(nord)._followed)
        monkeypatch.setattr(restricted_copies, "PART_BYTES", part_bytes)
        first = iter([StudyManifests((bytes(80),))])
        later = copies_of(sued)._manifests_for(nord.context.node, STUDY)
        copies_of(sued)._manifests_for = lambda *_: next(first, later)
        (manifest,) = await copies_of(nord).holders_manifests(STUDY)
        assert len(manifest.entries) == 3


async def test_the_last_copy_is_kept_until_the_owner_has_got_it_back(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord, sued = await restricted_at_two(mesh, tmp_path)
        await nord.stop()
        for file in nord.home.archive.glob("blobs/*/*.dcm"):
            file.unlink()
        await pass_a_week(sued, monkeypatch)
        assert hidden(sued) == 3
        await nord.start()
        await until(lambda: held(nord) == 3 and any(nord.home.archive.glob("blobs/*/*.dcm")))
        assert not held(sued)
        assert not (await sued.find()).matches
        await pass_a_week(sued, monkeypatch)
        assert not hidden(sued)


async def test_other_members_get_no_hidden_copy_and_no_confirmation(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, sued = await restricted_at_two(mesh, tmp_path)
        west = (await mesh.member("West", nord)).context.node
        study = nord.service.erasures._store.digest(STUDY)
        root = nord.context.archive.study_entries(STUDY)[0].root
        for message in (ReadHidden(study), ReadHidden(study, root)):
            assert (await copies_of(sued)._read(nord.context.node, message)).data
            answer = await copies_of(sued)._read(west, message)
            assert (answer.study_uid, answer.data) == ("", b"")
        assert not (await copies_of(nord)._confirm(west, ConfirmHeld(STUDY, (root,)))).roots


async def test_a_whole_study_is_not_read_again_at_every_look(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord, _ = await restricted_at_two(mesh, tmp_path)
        copies, read = copies_of(nord), []
        await until(copies._hidden_elsewhere)
        monkeypatch.setattr(copies._store.table, "compared_s", lambda _: 0)

        async def is_found_whole():
            await copies.get_back()
            return copies._whole

        await until(is_found_whole)
        monkeypatch.setattr(copies, "_is_whole", lambda *study: read.append(study))
        await copies.get_back()
        assert not read
