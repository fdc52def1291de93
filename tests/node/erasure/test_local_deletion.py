"""A study is deleted from one archive: what is refused, and what other members can still fetch."""

from contextlib import asynccontextmanager

import pytest
import trio

from meshpacs.archive.contents import Contents
from meshpacs.common.errors import LocalFault
from meshpacs.node.erasure.local_deletion import LocalDeletion
from meshpacs.operation.health.views import PeerState
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh, wait_for_state

FILES = {str(n): instance(n) for n in range(3)}


async def delete(node, *, even_if_last=False):
    return await node.service.deletion.delete(STUDY, even_if_last=even_if_last, confirmed=True)


def held(node):
    return len(node.context.archive.study_entries(STUDY))


@pytest.mark.expensive
async def test_a_study_that_others_hold_is_deleted_here_and_can_be_fetched_again(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        looked = await nord.service.deletion.delete(STUDY)
        assert (looked.deleted, looked.instances, looked.last) == (False, 3, 0)
        assert looked.copies == {sued.service.node: 3}
        assert held(nord) == 3
        gone = await delete(nord)
        assert (gone.deleted, gone.instances, gone.unheard) == (True, 3, ())
        assert held(nord) == 0
        assert not (await nord.find(local_only=True)).matches
        # Only the deleting node's manifest listed the instances; others can still fetch them.
        assert (await west.fetch(STUDY)).instances == 3
        back = await nord.fetch(STUDY)
        assert (back.instances, back.partial) == (3, False)
        await delete(nord)


async def test_the_last_known_copy_is_deleted_only_with_even_if_last(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        await nord.take_in(tmp_path / "more", {"9": instance(9)})
        with pytest.raises(LocalFault, match="1 of the 4 instances of this study are in no other"):
            await delete(nord)
        assert held(nord) == 4
        gone = await delete(nord, even_if_last=True)
        assert (gone.last, gone.copies) == (1, {sued.service.node: 3})
        # The manifest no longer lists the lost instance: the study is complete without it.
        back = await nord.fetch(STUDY)
        assert (back.instances, back.partial) == (3, False)


async def test_a_content_aside_that_no_other_clinic_has_is_a_last_copy(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"0": instance(0)})
        await sued.fetch(STUDY)
        await nord.take_in(tmp_path / "corrected", {"0": instance(0, variant=1)})
        with pytest.raises(LocalFault, match="1 of the 2 instances of this study are in no other"):
            await delete(nord)
        assert (await delete(nord, even_if_last=True)).aside == 1


@pytest.mark.expensive
async def test_members_that_did_not_answer_are_named(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        await sued.stop()
        await wait_for_state(nord, "Sued", PeerState.UNREACHABLE)
        with pytest.raises(LocalFault, match="no answer from: Sued"):
            await delete(nord)
        assert (await delete(nord, even_if_last=True)).unheard == (
            next(node for node, name in nord.service.names().items() if name == "Sued"),
        )
        # Sued has copies, which can still be fetched.
        await sued.start()
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        back = await nord.fetch(STUDY)
        assert (back.instances, back.partial) == (3, False)


async def test_a_study_that_is_absent_or_being_fetched_is_not_deleted(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        with pytest.raises(LocalFault, match="not in this archive"):
            await delete(nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.take_in(tmp_path / "one", {"0": instance(0)})
        asked, go_on = trio.Event(), trio.Event()
        read_leaf = Contents.read_leaf_into

        def slow(*what, **options):
            trio.from_thread.run_sync(asked.set)
            trio.from_thread.run(go_on.wait)
            return read_leaf(*what, **options)

        monkeypatch.setattr(Contents, "read_leaf_into", slow)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sued.fetch, STUDY)
            await asked.wait()
            with pytest.raises(LocalFault, match="being fetched"):
                await delete(sued)
            go_on.set()
        assert (await delete(sued)).instances == 3


async def test_a_fetch_that_starts_while_members_are_asked_prevents_the_deletion(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.take_in(tmp_path / "one", {"0": instance(0)})
        staged, go_on = trio.Event(), trio.Event()
        archive, look = sued.context.archive, LocalDeletion._look
        adopt, remove_study = archive.adopt, archive.remove_study
        done = []

        async def fetched():
            done.append(await sued.fetch(STUDY))

        async def looking(deletion, *arguments):
            found = await look(deletion, *arguments)
            nursery.start_soon(fetched)
            await staged.wait()
            return found

        def adopting(selection, *, partial=False):
            trio.from_thread.run_sync(staged.set)
            trio.from_thread.run(go_on.wait)
            return adopt(selection, partial=partial)

        with monkeypatch.context() as patch:
            patch.setattr(LocalDeletion, "_look", looking)
            patch.setattr(archive, "adopt", adopting)
            async with trio.open_nursery() as nursery:
                with pytest.raises(LocalFault, match="being fetched"):
                    await delete(sued)
                go_on.set()
        assert (done[0].instances, held(sued)) == (3, 3)

        def removed(study, here, newest, **options):
            with pytest.raises(LocalFault, match="being deleted"):
                trio.from_thread.run(sued.fetch, STUDY)
            return remove_study(study, here, newest, **options)

        monkeypatch.setattr(archive, "remove_study", removed)
        monkeypatch.setattr("meshpacs.mesh.fetching.fetch_manager.BLOCKED_S", 0)
        assert (await delete(sued)).instances == 3
        assert (await sued.fetch(STUDY)).instances == 3


async def test_instances_staged_by_an_interrupted_fetch_are_deleted_too(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.take_in(tmp_path / "one", {"0": instance(0)})
        archive = sued.context.archive
        adopt = archive.adopt
        archive.adopt = _fails
        with pytest.raises(LocalFault, match="tripped"):
            await sued.fetch(STUDY)
        archive.adopt = adopt
        assert archive.selections()
        await delete(sued)
        assert archive.selections() == ()


async def test_an_instance_lost_by_the_disk_can_be_fetched_from_a_member_that_does_not_list_it(
    tmp_path,
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        (blob, *_) = (nord.home.archive / "blobs").rglob("*.dcm")
        blob.unlink()
        await nord.stop()
        await nord.start()
        assert held(nord) == 2
        back = await nord.fetch(STUDY)
        assert (back.instances, back.partial) == (3, False)
        assert nord.context.archive.losses() == ()


def _fails(*_, **__):
    raise LocalFault("It tripped.")


async def test_a_deletion_waits_for_a_copy_that_replication_has_just_begun(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        fetcher, dialled, waits = sued.service.deletion._fetcher, trio.Event(), trio.Event()
        wait_for_copy = fetcher.wait_for_copy

        @asynccontextmanager
        async def slow_link(node):
            dialled.set()
            await waits.wait()
            async with sued.context.connections.bulk(node) as link:
                yield link

        async def noted_wait(study_uid):
            waits.set()
            await wait_for_copy(study_uid)

        monkeypatch.setattr(fetcher, "wait_for_copy", noted_wait)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetcher.copy, STUDY, (nord.context.node,), slow_link)
            await dialled.wait()
            assert (await delete(sued)).instances == 3
        assert held(sued) == 0
