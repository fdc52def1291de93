"""Withdrawals reach the reader, and the node goes on, whatever else has failed."""

import shutil

import pytest
import trio

from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.features.research.collections.state import State
from meshpacs.mesh.protocol.messages import WantManifests
from tests.features.research.collections.test_collections import STUDY, asked, held, released  # noqa: F401
from tests.waiting import until

pytestmark = pytest.mark.expensive

# ruff: noqa: F811


async def test_a_study_that_is_deleted_during_the_release_is_not_released(asked, monkeypatch):
    north = asked.north.service
    write = north.collections.sources._write

    async def delete_first(collection, review, subject, *others):
        offer = await write(collection, review, subject, *others)
        if subject.study_uid == STUDY:
            await north.deletion.delete(STUDY, confirmed=True, even_if_last=True)
        return offer

    monkeypatch.setattr(north.collections.sources, "_write", delete_first)
    await asked.release(asked.north)
    assert (held(asked), held(asked, asked.north)) == (1, 1)


async def test_a_damaged_list_of_opt_outs_does_not_hold_up_a_restriction(released):
    north = released.north
    north.home.opt_outs_file.touch(0o600)
    await north.service.restrictions.restrict("ID77A")
    await until(lambda: held(released) == 2)


async def test_a_withdrawal_on_a_full_disk_reaches_the_reader_and_is_saved_later(
    released, monkeypatch
):
    north, collection = released.north.service, released.at(released.north)

    async def full(_work):
        raise LocalFault("The disk is full.")

    with monkeypatch.context() as patch:
        patch.setattr(north.collections.store, "do", full)
        await north.deletion.delete(STUDY, confirmed=True, even_if_last=True)
        await until(lambda: held(released) == 2)
    assert held(released, released.north) == 1
    collection.worker.wake()
    await until(lambda: collection.is_saved)


async def test_a_restored_source_knows_who_has_a_study(released):
    north, lab, file = released.north, released.lab, released.north.home.collections_file
    await lab.stop()
    await north.stop()
    shutil.rmtree(north.home.collections)
    for lost in file.parent.glob(f"{file.name}*"):
        lost.unlink()
    await north.start()
    await lab.start()
    await until(lambda: any(each.offered for each in north.service.collections.all()))
    (view,) = await north.service.collections.opt_out(PatientId("ID77B", ""))
    assert [(each.reader, each.studies) for each in view.receipts] == [("Lab", 1)]


async def test_an_unforeseen_error_in_a_study_ends_the_work_and_not_the_node(
    worker_bugs, asked, monkeypatch
):
    async def broken(*_):
        raise ValueError("HiddenA")

    monkeypatch.setattr(asked.north.service.collections.sources._reviews, "prepare", broken)
    collection = asked.at(asked.north)
    await asked.north.service.collections.act(collection, "prepare")
    await until(lambda: not collection.state.work)
    assert collection.failure.startswith("There is an error in meshpacs: ValueError at ")
    worker_bugs.clear()


async def test_the_links_of_a_collection_end_with_it(released):
    north, read = released.north, released.at(released.lab)
    async with read.link(north.context.node) as link:
        await link.send(WantManifests(1, (STUDY,)))
        await link.receive()
        await north.service.collections.remove(released.at(north))
        with trio.fail_after(10), pytest.raises(Unavailable):
            await link.receive()


async def test_a_collection_that_was_not_opened_is_reported_and_keeps_its_offers(released):
    north, signed = released.north, released.at(released.north).signed
    await north.stop()
    (folder,) = north.home.collections.glob("*/archive")
    aside = folder.rename(folder.with_name("aside"))
    folder.touch()
    await released.lab.stop()
    await north.start()
    (problem,) = north.service.collections.problems()
    assert "is not open" in problem.what
    with pytest.raises(LocalFault, match="nothing is withdrawn"):
        await north.service.collections.opt_out(PatientId("ID77A", ""))
    folder.unlink()
    aside.rename(folder)
    assert len((await north.service.collections.add(State(signed))).state.offers) == 2
    assert not north.service.collections.unopened


async def test_a_definition_has_only_dates_that_can_be_shown(asked):
    definition = asked.at(asked.lab).definition
    for change in ({"until": "2099-99-99"}, {"until": "20990101"}, {"created_us": 2**63}):
        with pytest.raises(MeshError, match="no such day"):
            replace(definition, **change).check()
