"""A full cache drops the least recently used studies, and only those that others keep."""

import pytest
import trio

from meshpacs.archive.disk_monitor import CACHE_YIELDS_BYTES
from meshpacs.common.limits import GIB
from meshpacs.common.structs import replace
from meshpacs.mesh.fetching.selection import Selection
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copying_nodes import eventually
from tests.node.replication.test_replicator import STUDIES
from tests.node.whole_nodes import study

SETTLED_S = 240


@pytest.fixture
def mesh(copying_nodes):
    """Starts nodes of which only Bert takes leases. Anna has received the files."""

    async def start(*files, count=3, holder_gib=1):
        nodes = await copying_nodes(count)
        anna, bert, *others = nodes
        bert.settings.copies_space_gib = holder_gib
        for node in others:
            node.settings.copies_space_gib = 0
        anna.take(*files or [instance(1)])
        await eventually(lambda: set(anna.counted().values()) == {1 + holder_gib})
        return nodes

    return start


async def test_the_least_recently_used_study_goes_and_only_once_a_size_is_set(mesh, autojump_clock):
    _, _, carl = await mesh(*map(study, range(3)))
    for uid in (*STUDIES[:3], STUDIES[0]):
        await carl.use(uid)
        await trio.sleep(60)
    await trio.sleep(SETTLED_S)
    before = await carl.parts.cache.view()
    assert (before.studies, before.most_bytes) == (3, None)
    carl.settings.copies_cache_gib = (before.bytes - 1) / GIB
    await trio.sleep(SETTLED_S)
    assert [bool(carl.entries(uid)) for uid in STUDIES[:3]] == [True, False, True]
    after = await carl.parts.cache.view()
    assert (after.studies, after.dropped) == (2, 1)
    await carl.use(STUDIES[1])
    await trio.sleep(SETTLED_S)
    assert [bool(carl.entries(uid)) for uid in STUDIES[:3]] == [True, True, False]


def leave_free(node, monkeypatch, free_bytes):
    """Give a node a disk with so much space for instances, to which deletions add."""
    size = node.archive.stored_bytes() + free_bytes
    monkeypatch.setattr(node.archive.disk, "free_bytes", lambda: size - node.archive.stored_bytes())


async def test_a_filling_disk_takes_only_as_much_of_the_cache_as_it_needs(
    mesh, autojump_clock, monkeypatch
):
    _, _, carl = await mesh(*map(study, range(3)))
    for uid in STUDIES[:3]:
        await carl.use(uid)
        await trio.sleep(60)
    await trio.sleep(SETTLED_S)
    leave_free(carl, monkeypatch, CACHE_YIELDS_BYTES - 1)
    await trio.sleep(SETTLED_S)
    assert [bool(carl.entries(uid)) for uid in STUDIES[:3]] == [False, True, True]


async def test_a_filling_disk_names_an_absent_owner_and_takes_the_cache_once_that_is_back(
    mesh, autojump_clock, monkeypatch
):
    nodes = await mesh()
    anna, _, carl = nodes
    await carl.use()
    await anna.stop()
    leave_free(carl, monkeypatch, 0)
    await trio.sleep(1200)  # the next retry is 12 minutes away
    assert carl.entries()
    assert carl.copying.cache_waits_for() == (carl.context.name_of(anna.context.node),)
    await nodes.restart(anna)
    await trio.sleep(60)
    assert not carl.entries()
    assert not carl.copying.cache_waits_for()


@pytest.mark.parametrize("has_extra", [False, True])
async def test_the_cache_yields_the_space_that_keeps_extra_copies(
    mesh, autojump_clock, monkeypatch, has_extra
):
    _, _, carl = await mesh()
    await carl.use()
    await trio.sleep(SETTLED_S)
    carl.settings.copies_space_gib = 1
    monkeypatch.setattr(carl.parts.store.accepted, "held_bytes", lambda: 4000)
    monkeypatch.setattr(carl.parts.store, "has_extra_copies", lambda: has_extra)
    leave_free(carl, monkeypatch, CACHE_YIELDS_BYTES + 999)
    await trio.sleep(SETTLED_S)
    assert bool(carl.entries()) != has_extra


async def test_what_was_fetched_before_there_was_a_cache_goes_in_the_order_of_its_arrival(
    mesh, autojump_clock
):
    nodes = await mesh(*map(study, range(2)))
    _, _, carl = nodes
    for uid in reversed(STUDIES[:2]):
        await carl.fetch(uid)
    await carl.stop()
    carl.context.home.copies.unlink()
    carl.settings.copies_cache_gib = 1.5 * carl.entries(STUDIES[0])[0].size_bytes / GIB
    await nodes.restart(carl)
    await trio.sleep(SETTLED_S)
    assert [bool(carl.entries(uid)) for uid in STUDIES[:2]] == [True, False]


async def test_leased_and_owned_copies_stay_in_a_cache_without_space(mesh, autojump_clock):
    nodes = await mesh()
    for node in nodes:
        node.settings.copies_cache_gib = 0
        await node.use()
    await trio.sleep(SETTLED_S)
    assert nodes.with_study() == ["anna", "bert"]


async def test_two_caches_keep_a_study_until_another_clinic_has_a_lease(mesh, autojump_clock):
    nodes = await mesh(count=4, holder_gib=0)
    anna, bert, *caches = nodes
    for node in caches:
        node.settings.copies_cache_gib = 0
        await node.use()
    await trio.sleep(SETTLED_S)
    assert nodes.with_study() == ["anna", "carl", "dora"]
    bert.settings.copies_space_gib = 1
    await anna.stop()
    await nodes.restart(anna)
    await eventually(lambda: nodes.with_study() == ["anna", "bert"], hours=2)


@pytest.mark.parametrize(
    "why", ["legal hold", "hold at the owner", "link", "being read", "owner is off"]
)
async def test_a_cached_copy_stays_while_it_is_needed_or_cannot_be_confirmed(
    mesh, autojump_clock, why
):
    anna, _, carl = await mesh()
    await carl.use()
    match why:
        case "legal hold":
            carl.parts.cache._rules = replace(carl.rules, is_held=lambda _: True)
        case "hold at the owner":
            anna.parts.server._rules = replace(anna.rules, is_held=lambda _: True)
        case "link":
            carl.context.hooks.pinned.append(lambda: [STUDY])
        case "being read":
            carl.context.events.being_read[STUDY] += 1
        case _:
            await anna.stop()
    carl.settings.copies_cache_gib = 0
    await trio.sleep(SETTLED_S)
    assert carl.entries()


async def test_a_single_series_is_dropped_too(mesh, autojump_clock):
    _, _, carl = await mesh(instance(1), instance(1, series="2"))
    carl.settings.copies_cache_gib = 0
    await carl.use(Selection(STUDY, frozenset({f"{STUDY}.2"})))
    assert len(carl.entries()) == 1
    await eventually(lambda: not carl.entries(), hours=0.1)


async def test_a_cached_copy_stays_if_it_has_an_instance_that_the_leased_ones_lack(
    mesh, autojump_clock
):
    nodes = await mesh()
    anna, _, carl = nodes
    await carl.use()
    await anna.stop()
    anna.take(instance(2))
    anna.times = replace(anna.times, quiet_s=3000, growing_s=3000)  # so it is not copied yet
    await nodes.restart(anna)
    await carl.fetch()
    carl.settings.copies_cache_gib = 0
    await trio.sleep(SETTLED_S)
    assert len(carl.entries()) == 2
