"""A study that is here leaves at once, and nothing that another clinic has is omitted silently."""

import pytest
import trio

from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import Unavailable
from meshpacs.dicom.scp.sub_operations import CORRECTED, REPLACED, UNCHECKED
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.outgoing.late_series_checks import SHARED_S
from tests.dicom.running_server import MR
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.outgoing.two_holders import SERIES, with_two_holders

pytestmark = pytest.mark.expensive

PATHS = "", "/metadata", SERIES, f"{SERIES}/metadata"


def simulated(work):
    def test(tmp_path):
        with_two_holders(tmp_path, work)

    return test


@simulated
async def test_series_share_a_check_for_a_while_and_studies_never(north, south):
    for path in (SERIES, f"{SERIES}/metadata", SERIES):
        assert (await north.wado(path))[:2] == (3, "")
    assert north.counts == {"checks": 1}
    await trio.sleep(SHARED_S)
    await north.wado(SERIES)
    assert north.counts == {"checks": 2}
    await north.wado()
    await north.wado("/metadata")
    await north.move()
    assert north.counts == {"checks": 5}


@simulated
async def test_a_series_to_which_another_clinic_has_just_added_is_always_checked(north, south):
    assert (await south.wado(SERIES))[0] == 3
    await north.receive(3)
    assert (await south.wado(SERIES))[0] == 4
    await trio.sleep(600)
    south.counts.clear()
    await south.wado(SERIES)
    await south.wado(SERIES)
    assert south.counts == {"checks": 1}


@simulated
async def test_a_difference_that_a_search_has_shown_is_waited_for(north, south):
    await north.wado(SERIES)
    await south.receive(3)
    await north.node.find()
    south.delay_s = 2
    assert (await north.wado(SERIES))[:2] == (4, "")


def test_a_difference_that_an_offer_has_shown_is_waited_for(tmp_path):
    async def work(north, south):
        south.node.service.fetcher.copy = lambda *_, **__: trio.sleep_forever()
        await north.receive(3)
        await trio.sleep(40)
        assert len(south.node.context.archive.study_entries(STUDY)) == 3
        north.delay_s = 2
        assert (await south.wado())[:2] == (4, "")

    with_two_holders(tmp_path, work, copies_least=2, copies_space_gib=1)


@pytest.mark.parametrize("path", PATHS)
def test_wado_warns_of_a_late_member_whose_answer_counts_for_the_next_request(tmp_path, path):
    async def work(north, south):
        await south.receive(3)
        south.delay_s = 2
        instances, warning, took_s = await north.wado(path)
        assert instances == 3
        assert "1 of 2 clinics answered. Missing: South (no answer yet)" in warning
        assert took_s <= 0.5
        await trio.sleep(2 * SHARED_S)
        assert (await north.wado(path))[:2] == (4, "")

    with_two_holders(tmp_path, work)


@simulated
async def test_a_shared_check_delays_only_once_and_a_late_answer_ends_its_warning(north, south):
    south.delay_s = 2
    await north.wado(SERIES)
    _, warning, took_s = await north.wado(SERIES)
    assert "South" in warning
    assert took_s < 0.1
    await trio.sleep(3)
    assert (await north.wado(SERIES))[:2] == (3, "")
    assert north.counts == {"checks": 1}


@simulated
async def test_a_member_that_has_returned_is_asked_again(north, south):
    await south.receive(3)
    await south.node.stop()
    await trio.sleep(1)
    assert "South" in (await north.wado(SERIES))[1]
    await south.node.start()
    await trio.sleep(5)
    assert (await north.wado(SERIES))[:2] == (4, "")


@simulated
async def test_instances_that_the_owner_has_listed_are_waited_for(north, south):
    await north.receive(0, series="2")
    await north.receive(0, series="3")
    await south.wado(f"/series/{STUDY}.2")
    seen = south.node.context.seen_states
    seen.remove(STUDY, seen.of(STUDY))
    north.delay_s = 2
    assert (await south.wado())[:2] == (5, "")


@simulated
async def test_a_copy_that_lags_behind_is_not_dialled(north, south):
    await north.receive(0, series="0")
    assert (await north.wado())[:2] == (4, "")
    assert north.counts == {"checks": 1}


@simulated
async def test_a_holder_with_another_series_is_dialled_once_for_this_one(north, south):
    await south.receive(0, series="2")
    for _ in range(3):
        assert (await north.wado(SERIES))[:2] == (3, "")
    assert north.counts == {"checks": 1, "links": 1}
    assert (await north.wado())[:2] == (4, "")


@simulated
async def test_a_move_sends_local_instances_while_the_check_runs(north, south):
    await south.receive(3)
    await south.receive(0, study="1.2.3")
    south.delay_s = 2
    receiver = await north.move("1.2.3")
    assert receiver.arrivals_s == [0, 0, 0, 2, 2]
    assert (receiver.tally.total, receiver.tally.is_done, receiver.tally.doubt) == (5, True, "")
    assert receiver.associations == 1


@simulated
async def test_a_late_series_of_another_class_gets_an_association_of_its_own(north, south):
    await south.receive(0, series="2", sop_class=MR)
    receiver = await north.move()
    assert (receiver.tally.completed, receiver.associations) == (4, 2)


@simulated
async def test_a_move_says_that_it_has_sent_a_version_that_the_owner_has_replaced(north, south):
    await north.receive(0, variant=1)
    await north.node.service.corrections.use(STUDY, newer=True)
    tally = (await south.move()).tally
    assert (tally.completed, tally.doubt) == (4, REPLACED)
    tally = (await south.move()).tally
    assert (tally.completed, tally.doubt) == (3, "")


@simulated
async def test_a_differing_holder_that_lists_nothing_causes_a_warning(north, south):
    await south.receive(3)
    south.close_bulk_links()
    for path in PATHS:
        instances, warning, _ = await north.wado(path)
        assert instances == 3
        assert "Missing: South" in warning
    assert (await north.move()).tally.doubt == UNCHECKED


@simulated
async def test_local_instances_leave_with_a_warning_if_the_mesh_cannot_be_asked(north, south):
    async def refuse(*_):
        raise Unavailable("This node asks the mesh too often.")

    north.node.context.engine_driver.ask = refuse
    assert "Missing: South" in (await north.wado())[1]
    tally = (await north.move()).tally
    assert (tally.completed, tally.doubt) == (3, UNCHECKED)


@simulated
async def test_local_instances_leave_if_the_disk_has_no_room_for_their_manifest(north, south):
    def refuse(*_):
        raise DiskFull("The disk is full.")

    await north.receive(3)
    north.node.context.archive.manifests.keep = refuse
    for path in PATHS:
        assert (await north.wado(path))[:2] == (4, "")


@simulated
async def test_a_known_part_at_a_silent_holder_causes_a_warning_until_it_answers(north, south):
    await south.receive(0, series="2")
    await north.node.find()
    south.delay_s = 11
    for _ in range(2):
        tally = (await north.move()).tally
        assert (tally.completed, tally.doubt) == (3, UNCHECKED)
    assert (await north.get("?accept=application/zip")).status == 503
    south.delay_s = 0
    await trio.sleep(60)
    tally = (await north.move()).tally
    assert (tally.completed, tally.doubt, tally.incomplete) == (4, "", "")


@simulated
async def test_a_study_that_nobody_has_does_not_fail_a_move(north, south):
    tally = (await north.move("1.2.9")).tally
    assert (tally.completed, tally.is_done) == (3, True)


@simulated
async def test_a_move_warns_of_a_correction_that_came_too_late_for_it(north, south):
    async def correct():
        await trio.sleep(1)
        south.delay_s = 0
        values = typed_values("Keller, Anna", None, None, None)
        await north.node.service.patient_corrections.correct(STUDY, "", values, confirmed=True)

    south.delay_s = 3
    async with trio.open_nursery() as nursery:
        nursery.start_soon(correct)
        assert (await north.move()).tally.doubt == CORRECTED
    assert (await north.move()).tally.doubt == ""


@pytest.mark.parametrize("path", PATHS)
def test_instances_that_are_lost_during_a_check_come_from_an_equal_holder(tmp_path, path):
    async def work(north, south):
        async def lose():
            await trio.sleep(0.1)
            archive = south.node.context.archive
            archive.remove_study(STUDY, archive.study_entries(STUDY))

        north.delay_s = 0.3
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lose)
            assert (await south.wado(path))[:2] == (3, "")

    with_two_holders(tmp_path, work)


@pytest.mark.parametrize("has_part", [False, True])
@pytest.mark.parametrize("answers_queries", [False, True])
def test_a_clinic_without_the_study_warns_of_a_part_at_a_silent_holder(
    tmp_path, has_part, answers_queries
):
    async def work(north, south, east):
        if has_part:
            await south.receive(0, series="2")
        if answers_queries:
            south.close_bulk_links()
        else:
            await east.node.find()
            south.delay_s = 11
        tally = (await east.move()).tally
        assert (tally.completed, tally.doubt) == (3, UNCHECKED if has_part else "")

    with_two_holders(tmp_path, work, others=["East"])


@pytest.mark.parametrize("erased", [(), (f"{STUDY}.2",)])
def test_no_holder_lists_instances_after_their_erasure_has_returned(tmp_path, erased):
    async def work(north, south):
        await north.receive(0, series="2")
        await south.node.fetch(STUDY)
        south.delay_bulk_links(1)
        await north.node.service.erasures.erase(STUDY, "mistake", series=erased, confirmed=True)
        listed = await north.get("/instances?limit=10")
        assert listed.body.count(b'"00080018"') == (3 if erased else 0)
        assert (await north.get(f"/series/{STUDY}.2")).status == 404

    with_two_holders(tmp_path, work)


@simulated
async def test_an_erasure_names_a_holder_that_has_not_applied_it_in_time(north, south):
    south.node.service.note_exchange.on_new({Act.ERASE}, lambda: trio.sleep(60))
    view = await north.node.service.erasures.erase(STUDY, "mistake", confirmed=True)
    assert (view.erased, view.unheard) == (True, (south.node.context.node,))


def test_a_study_that_is_erased_while_its_holders_are_dialled_is_not_found(tmp_path):
    async def work(north, south, east):
        async def retrieve():
            assert (await east.get("")).status == 404

        for holder in (north, south):
            holder.delay_bulk_links(4, of=east)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(retrieve)
            await north.node.service.erasures.erase(STUDY, "mistake", confirmed=True)

    with_two_holders(tmp_path, work, others=["East"])
