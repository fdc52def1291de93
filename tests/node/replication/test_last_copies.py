"""The last copy of a study returns to its owner, and no race deletes it."""

import shutil
from contextlib import suppress

import pytest
import trio

from meshpacs.archive.files.folder_id import ArchiveMissing
from meshpacs.node.erasure.local_deletion import LastCopy
from meshpacs.operation.health.views import PeerState
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.readers.practices import ANNA, OTHER, image, listed, practices, receive
from tests.node.replication.copy_counts import instances, kept
from tests.node.whole_nodes import local_mesh, wait_for_state
from tests.waiting import until


@pytest.mark.expensive
async def test_an_owner_fetches_a_cached_copy_when_its_holder_is_back(tmp_path):
    async with practices(tmp_path) as three:
        west, nord, sued = three.west, three.nord, three.sued
        await until(lambda: kept(west) == {STUDY: 2, OTHER: 2})
        await listed(sued, *ANNA)
        await sued.fetch(STUDY)
        for node in (sued, west, nord):
            await node.stop()
        for node in (nord, west):
            for folder in node.home.archive.glob("[bf]*/??"):
                shutil.rmtree(folder)
            await node.start()
        await until(lambda: west.service.copies.lost.keys() == {STUDY, OTHER})
        await sued.start()
        await until(lambda: instances([west], STUDY) == [1])
        assert (await west.service.copies.overview()).lost_studies == (OTHER,)


async def test_two_clinics_cannot_both_delete_the_last_two_copies(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await receive(nord, image())
        await sued.fetch(STUDY)
        verified = []

        async def delete(deletion):
            async def verify_together(*arguments, verify=deletion._verified_by):
                verified.append(found := await verify(*arguments))
                await until(lambda: len(verified) >= 2)
                return found

            deletion._verified_by = verify_together
            with suppress(LastCopy):
                await deletion.delete(STUDY, confirmed=True)

        async with trio.open_nursery() as nursery:
            for node in (nord, sued):
                nursery.start_soon(delete, node.service.deletion)
        assert any(instances([nord, sued], STUDY))
        assert not nord.context.events.being_deleted | sued.context.events.being_deleted


@pytest.mark.expensive
async def test_the_state_of_a_study_names_a_missing_archive(tmp_path):
    async with practices(tmp_path) as three:
        await three.west.stop()
        shutil.rmtree(three.west.home.archive)
        await three.west.start()
        await wait_for_state(three.west, "Nord", PeerState.LINKED)
        with pytest.raises(ArchiveMissing):
            await three.west.service.study_states.of(STUDY)
