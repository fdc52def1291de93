"""A second holder never slows a fetch, whether it is frozen, idle or late with its manifests."""

from contextlib import asynccontextmanager

import pytest
import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import Unavailable
from meshpacs.common.instances import StudyState, study_root
from meshpacs.common.limits import LEAF_BYTES, MAX_BULK_LINKS
from meshpacs.common.structs import replace
from meshpacs.compression.codecs import Codec
from meshpacs.mesh.fetching import fetch as fetching
from meshpacs.mesh.fetching import holder_sessions
from meshpacs.mesh.fetching.chunk_decoder import ChunkDecoder
from meshpacs.mesh.fetching.fetch_plan import FetchPlan
from meshpacs.mesh.fetching.fetch_services import Located
from meshpacs.mesh.protocol.messages import LinkPurpose
from meshpacs.query.query import CompletenessReport, MemberAnswer, Row, Status
from tests.dataset.small_files import stored_file
from tests.mesh.fetching.fetch_nodes import STUDY, fetch_nodes, instance


def change_services(node, **services):
    node.fetcher._services = replace(node.fetcher._services, **services)


def failures_of(node):
    """The holders for which the node's fetches will count a failed transfer."""
    failed = []
    change_services(node, report_failure=failed.append)
    return failed


def hold_chunks(holder, until):
    """Let a holder read chunks only after an event. Return an event for the first request."""
    asked = trio.Event()
    chunks = holder.source.chunks

    async def held(wanted):
        asked.set()
        await until.wait()
        return await chunks(wanted)

    holder.source.chunks = held
    return asked


@pytest.fixture(autouse=True)
def _quick_samples(monkeypatch):
    monkeypatch.setattr(holder_sessions, "SAMPLE_S", 0.005)
    monkeypatch.setattr("meshpacs.mesh.fetching.holder_speed.FIRST_S", 0.01)


@pytest.mark.parametrize("is_prefetch", [False, True])
async def test_the_leaves_of_a_frozen_holder_come_from_the_other(tmp_path, is_prefetch):
    async with fetch_nodes(tmp_path, "anna", "bert", "carl") as (anna, bert, carl):
        files = [instance(1, size=3 * LEAF_BYTES), instance(2)]
        anna.take(*files)
        await bert.fetch()
        hold_chunks(bert, until=hold_chunks(anna, until=trio.Event()))
        failed = failures_of(carl)
        if is_prefetch:
            holders = [anna.node, bert.node]
            done = await carl.fetcher.copy(STUDY, holders, carl.bulk, compares_speeds=True)
        else:
            done = await carl.fetch()
        assert (done.from_members, done.partial) == ({bert.node: 2}, False)
        assert (failed, carl.blamed) == ([], [])


async def test_a_holder_that_wakes_up_takes_over_from_a_frozen_one(tmp_path, monkeypatch):
    async with fetch_nodes(tmp_path, "anna", "bert", "carl") as (anna, bert, carl):
        anna.take(instance(1, size=2 * LEAF_BYTES))
        await bert.fetch()
        both_are_silent = trio.Event()
        note_speeds = FetchPlan.note_speeds

        def wake_bert(plan, speeds):
            note_speeds(plan, speeds)
            if speeds == {anna.node: 0, bert.node: 0}:
                both_are_silent.set()

        monkeypatch.setattr(FetchPlan, "note_speeds", wake_bert)
        monkeypatch.setattr(holder_sessions, "SAMPLE_S", 0.1)  # its leaves come within one sample
        hold_chunks(anna, until=trio.Event())
        hold_chunks(bert, until=both_are_silent)
        failed = failures_of(carl)
        done = await carl.fetch()
        assert (done.from_members, failed) == ({bert.node: 1}, [])


async def test_an_idle_holder_is_dialled_anew_and_has_not_failed(tmp_path, monkeypatch):
    async with fetch_nodes(tmp_path, "anna", "bert", "carl") as (anna, bert, carl):
        anna.take(instance(1))
        await bert.fetch()
        anna_is_asked = hold_chunks(anna, until=trio.Event())
        links = []

        @asynccontextmanager
        async def bulk(peer):
            if peer == bert.node:
                await anna_is_asked.wait()
            async with carl.bulk(peer) as link:
                links.append((peer, link))
                yield link

        def is_stale(link):
            return link.holder == bert.node and len(links) == 2

        monkeypatch.setattr(fetching, "MANIFESTS_S", 0)
        monkeypatch.setattr(holder_sessions._HolderLink, "is_stale", property(is_stale))
        change_services(carl, bulk=bulk)
        failed = failures_of(carl)
        done = await carl.fetch()
        assert [peer for peer, _ in links] == [anna.node, bert.node, bert.node]
        assert (done.from_members, failed) == ({bert.node: 1}, [])


@pytest.mark.parametrize(("is_waiting", "is_stale"), [(True, False), (False, True)])
async def test_a_link_is_stale_before_its_holder_closes_it(is_waiting, is_stale, mock_clock):
    client = type("Client", (), {"is_waiting": is_waiting})
    link = holder_sessions._HolderLink(b"", client, None)
    assert not link.is_stale
    mock_clock.jump(holder_sessions.IDLE_S / 2)
    assert link.is_stale == is_stale


@pytest.mark.parametrize("size", [9000, LEAF_BYTES + 9000])
async def test_a_duplicate_still_serves_as_a_dictionary(tmp_path, monkeypatch, size):
    came, receive = FetchPlan.came, ChunkDecoder.receive
    duplicates, codecs = [], []

    def first_is_a_duplicate(plan, node, root, index):
        is_wanted = came(plan, node, root, index)
        if duplicates:
            return is_wanted
        duplicates.append((root, index))
        plan.ask_again(node, root, index)
        return False

    def note_codec(decoder, holder, table, entry, chunk):
        codecs.append(chunk.codec)
        return receive(decoder, holder, table, entry, chunk)

    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        pixels = instance(0, size=size)[-size:]
        alike = pixels[:4000] + bytes(size - 4000)
        anna.take(*(instance(number, size=size)[:-size] + alike for number in range(4)))
        monkeypatch.setattr(FetchPlan, "came", first_is_a_duplicate)
        monkeypatch.setattr(ChunkDecoder, "receive", note_codec)
        await bert.fetch()
        assert (bert.entries(), bert.blamed) == (anna.entries(), [])
        assert Codec.DICTIONARY in codecs
        assert {leaf for leaf in anna.served if anna.served.count(leaf) > 1} == set(duplicates)


async def test_damage_in_different_chunks_at_two_holders_loses_nothing(tmp_path):
    async with fetch_nodes(tmp_path, "anna", "bert", "carl") as (anna, bert, carl):
        anna.take(instance(1, size=4 * LEAF_BYTES))
        await bert.fetch()
        for holder, indexes in ((anna, (0, 2)), (bert, (1, 3))):
            path, offset, _ = stored_file(holder.archive, holder.entries()[0].root)
            with path.open("r+b") as file:
                for index in indexes:
                    file.seek(offset + index * LEAF_BYTES + LEAF_BYTES // 2)
                    file.write(b"damage")
        done = await carl.fetch()
        assert (done.instances, done.partial, carl.blamed) == (1, False, [])
        assert carl.entries() == anna.entries()


# ---------------------------------------------------------------- busy holders


def make_busy(holder, asker, monkeypatch, *, dials):
    """Let other members take all of a holder's links during the next dials of a node."""
    monkeypatch.setattr(holder_sessions, "REDIAL_S", Backoff(0.001, 0.001))
    refusals = iter(range(dials))

    def bulk(peer):
        if peer == holder.node:
            is_busy = next(refusals, None) is not None
            holder.serving._served[LinkPurpose.BULK][b"others"] = MAX_BULK_LINKS if is_busy else 0
        return asker.bulk(peer)

    # Ten pauses take longer than a lost holder is awaited.
    change_services(asker, bulk=bulk, return_s=0.005)
    return bulk


async def test_a_fetch_waits_as_long_as_its_holder_is_busy_and_blames_nobody(tmp_path, monkeypatch):
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        anna.take(instance(1))
        make_busy(anna, bert, monkeypatch, dials=10)
        failed = failures_of(bert)
        async with bert.fetcher.fetch(fetching.Selection(STUDY)) as following:
            while not following.fetch.progress.waiting_for:
                await following.fetch.changed.wait()
            assert "busy" in following.fetch.progress.waiting_for["anna"]
            await following.fetch.ended.wait()
            done = await following.end()
        assert (done.instances, done.unheard, failed, bert.blamed) == (1, (), [], [])


async def test_a_busy_holder_that_may_have_more_is_awaited(tmp_path, monkeypatch):
    monkeypatch.setattr(fetching, "MANIFESTS_S", float("inf"))
    async with fetch_nodes(tmp_path, "anna", "bert", "carl") as (anna, bert, carl):
        anna.take(instance(1))
        bert.take(instance(1, series="2"))
        make_busy(anna, carl, monkeypatch, dials=10)
        done = await carl.fetch()
        assert (done.instances, done.unheard) == (2, ())


async def test_a_copy_leaves_a_busy_holder_for_later_and_blames_nobody(tmp_path, monkeypatch):
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        anna.take(instance(1))
        links = make_busy(anna, bert, monkeypatch, dials=1)
        failed = failures_of(bert)
        with pytest.raises(Unavailable, match="busy with other transfers"):
            await bert.fetcher.copy(STUDY, [anna.node], links)
        assert (failed, bert.blamed) == ([], [])


# ---------------------------------------------------------------- late manifests


def answers_of(*holders, lost=()):
    """What a query for the study finds at these holders."""
    rows = {}
    for holder in holders:
        state = StudyState(STUDY, study_root(holder.entries()), len(holder.entries()))
        rows[holder.node] = (Row({}, (state,)),)
    members = tuple(MemberAnswer(node, Status.ANSWERED, lost=int(node in lost)) for node in rows)
    return Located(tuple(rows), (), CompletenessReport(b"", members, took_us=0), rows)


async def test_a_holder_with_the_same_instances_need_not_send_its_manifests(tmp_path, monkeypatch):
    monkeypatch.setattr(fetching, "MANIFESTS_S", float("inf"))
    async with fetch_nodes(tmp_path, "anna", "bert", "carl") as (anna, bert, carl):
        anna.take(instance(1), instance(2))
        await bert.fetch()
        located = answers_of(anna, bert)
        anna.source.manifests = lambda _study: trio.sleep_forever()
        failed = failures_of(carl)
        async with carl.fetcher.fetch(fetching.Selection(STUDY), located=located) as following:
            await following.fetch.ended.wait()
            done = await following.end()
        assert (done.instances, done.partial, done.unheard, failed) == (2, False, (), [])
        assert following.fetch.holdings == dict.fromkeys(located.holders, anna.entries())
        assert not following.fetch.late_holders


@pytest.mark.parametrize("doubt", ["more", "losses", "another patient", "an outdated answer"])
async def test_a_holder_whose_manifests_may_differ_is_awaited(tmp_path, doubt):
    async with fetch_nodes(tmp_path, "anna", "bert") as (anna, bert):
        anna.take(instance(1))
        await bert.fetch()
        assert anna.node in answers_of(anna, bert).holders_like(bert.node, root_of(bert))
        if doubt == "more":
            anna.take(instance(2))
        located = answers_of(anna, bert, lost=[anna.node] if doubt == "losses" else [])
        if doubt == "another patient":
            (row,) = located.rows[anna.node]
            located.rows[anna.node] = (replace(row, record={0x00100020: ("8",)}),)
        if doubt == "an outdated answer":
            bert.take(instance(3))
        assert anna.node not in located.holders_like(bert.node, root_of(bert))


def root_of(holder):
    return study_root(holder.entries())
