"""Retrievals tell replication which studies are used, and bring first what a viewer shows."""

import json
from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.structs import replace
from meshpacs.mesh.fetching.fetch_plan import FetchPlan
from meshpacs.mesh.fetching.selection import Selection
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh, study


async def test_a_study_is_used_once_it_is_found_and_is_not_dropped_while_it_is_read(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        events, retrievals, opened = nord.context.events, nord.service.retrievals, []

        async def note(study_uid):
            opened.append(study_uid)

        events.opened.add(note)
        with pytest.raises(NoHolderFound):
            await retrievals.find_metadata("1.2.9")
        await retrievals.find_metadata(STUDY)
        async with retrievals.retrieve(STUDY) as source:
            await source.entries()
            assert STUDY in events.being_read
        pieces = await retrievals.tar_file(STUDY)
        next(pieces)
        assert STUDY in events.being_read
        list(pieces)
        assert (opened, events.being_read) == ([STUDY] * 3, {})


def uid(number):
    return f"{STUDY}.1.{number}"


def only(number):
    return {"series": frozenset({f"{STUDY}.1"}), "instances": frozenset({uid(number)})}


async def two_clinics(mesh, folder):
    """The first has nothing, the second a series of 12 images."""
    nord = await mesh.founder()
    sued = await mesh.member("Süd", nord)
    await sued.take_in(folder / "in", {f"{n}": instance(n, size=50_000) for n in range(12)})
    return nord, sued


async def test_an_opened_study_is_fetched_from_the_shown_image_outwards(tmp_path, monkeypatch):
    requested, next_wants = [], FetchPlan.next_wants

    def note(plan, *arguments, **options):
        wants = next_wants(plan, *arguments, **options)
        uids = {entry.root: entry.sop_uid for entry in plan.entries}
        requested.extend(uids[root] for root, _, _ in wants.ranges)
        return wants

    monkeypatch.setattr(FetchPlan, "next_wants", note)
    async with local_mesh(tmp_path) as mesh:
        nord, _ = await two_clinics(mesh, tmp_path)
        retrievals = nord.service.retrievals
        await retrievals.prepare_viewing(STUDY)
        (prepared,) = retrievals._fetcher._prepared.values()
        order = [uid(n) for n in (3, 11, 0, 7, 9, 1, 2, 4, 5, 6, 8, 10)]
        await retrievals.begin_viewing(STUDY, order, (f"{STUDY}.1", uid(7)))
        assert prepared.runs_to_end
        async with retrievals.retrieve(STUDY, **only(7), viewing=True) as source:
            assert [entry.sop_uid async for entry in source] == [uid(7)]
        with trio.fail_after(60):
            await prepared.ended.wait()
        assert requested[:7] == [uid(n) for n in (7, 9, 0, 1, 11, 2, 3)]
        assert prepared.done.instances == 12
        await retrievals.prepare_viewing(STUDY)
        assert not retrievals._fetcher.is_prepared(STUDY), "It is here."


@pytest.mark.parametrize("end", ["time", "erasure"])
async def test_a_prepared_fetch_is_its_users_alone_and_stores_nothing_by_itself(tmp_path, end):
    async with local_mesh(tmp_path) as mesh:
        nord, _ = await two_clinics(mesh, tmp_path)
        fetcher = nord.service.retrievals._fetcher
        act_for(ActingUser("eva"))
        await nord.service.retrievals.prepare_viewing(STUDY)
        (prepared,) = fetcher._prepared.values()
        while not prepared._sessions.manifests:
            await prepared.changed.wait()
        act_for(ActingUser("otto"))
        assert not fetcher.is_prepared(STUDY)
        if end == "time":
            assert prepared.scope.deadline <= trio.current_time() + 5
            prepared.scope.deadline = trio.current_time()
            await prepared.ended.wait()
        else:
            await fetcher.stop_fetches(STUDY)
        assert not fetcher._prepared
        assert nord.context.archive.selections() == nord.context.archive.study_uids() == ()


async def test_an_image_that_has_arrived_has_metadata_before_its_series_is_whole(
    tmp_path, monkeypatch
):
    async def never(*_):
        await trio.sleep_forever()

    monkeypatch.setattr("meshpacs.mesh.fetching.fetch.Fetch._finish", never)
    async with local_mesh(tmp_path) as mesh:
        nord, sued = await two_clinics(mesh, tmp_path)
        retrievals = nord.service.retrievals
        await retrievals.prepare_viewing(STUDY)
        async with retrievals.retrieve(STUDY, **only(7), viewing=True) as source:
            await anext(aiter(source))
        await sued.stop()
        found = await retrievals.find_metadata(STUDY, **only(7))
        (document,) = map(json.loads, found.documents())
        assert (document["00080018"]["Value"], found.report) == ([uid(7)], None)
        assert not nord.context.archive.study_entries(STUDY)


async def test_a_fetch_waits_while_instances_of_its_study_are_removed(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"1": study(1)})
        (uid,) = nord.context.archive.study_uids()
        fetcher, done = nord.service.retrievals._fetcher, []

        async def fetch():
            async with fetcher.fetch(Selection(uid)) as following:
                done.extend([event async for event in following])

        async with trio.open_nursery() as nursery:
            with fetcher.block_fetches(uid):
                nursery.start_soon(fetch)
                await wait_all_tasks_blocked()
                assert not fetcher.is_fetching(uid)
        assert done


@pytest.mark.expensive
@pytest.mark.parametrize("frozen_name", ["owner", "other holder"])
async def test_a_frozen_holder_with_the_same_images_delays_no_retrieval(tmp_path, frozen_name):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await two_clinics(mesh, tmp_path)
        ost = await mesh.member("Ost", nord)
        await trio.sleep(5)
        await nord.fetch(STUDY)
        frozen = sued if frozen_name == "owner" else nord
        fetcher = ost.service.retrievals._fetcher
        bulk = fetcher._services.bulk

        @asynccontextmanager
        async def dial(holder):
            if holder == frozen.context.node:
                await trio.sleep_forever()
            async with bulk(holder) as link:
                yield link

        fetcher._services = replace(fetcher._services, bulk=dial)
        began_s = trio.current_time()
        async with ost.service.retrievals.retrieve(STUDY) as source:
            assert len([entry async for entry in source]) == 12
            assert not source.may_lack
            assert not any(member.is_missing for member in source.report.members)
        assert trio.current_time() - began_s < 1


@pytest.mark.expensive
@pytest.mark.parametrize("thin_number", [0, 1])
async def test_metadata_does_not_come_from_a_holder_that_is_known_to_be_slow(tmp_path, thin_number):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        holders = await two_clinics(mesh, tmp_path)
        ost = await mesh.member("Ost", holders[0])
        await trio.sleep(5)
        await holders[0].fetch(STUDY)
        thin = holders[thin_number].context.node
        ost.context.connections.recent_bytes_s = {thin: 250_000}.get
        finder = ost.service.retrievals._metadata
        receive, asked = finder._receive, []

        async def note(holder, *arguments):
            asked.append(holder)
            return await receive(holder, *arguments)

        finder._receive = note
        await ost.service.retrievals.find_metadata(STUDY)
        assert asked == [holders[1 - thin_number].context.node]
