"""A viewed series is looked up in memory, but only while the index is unchanged."""

from types import SimpleNamespace

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.common import limits
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.node.outgoing.entry_cache import SINGLE_LOOKUPS, EntryCache
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh


@pytest.fixture
def site(tmp_path):
    async def read(work, *arguments):
        site.reads += 1
        result = work(*arguments)
        if work == archive.series_in_order:
            await site.meanwhile()
        return result

    async def nothing():
        pass

    async def find(entry, study=STUDY):
        return await viewed.entries(Selection(study, instances=frozenset({entry.sop_uid})))

    with Archive.open(tmp_path) as archive:
        for number in range(2 * SINGLE_LOOKUPS):
            with archive.write_instance() as arrival:
                arrival.write(instance(number + 1))
                arrival.commit()
        site = SimpleNamespace(archive=archive, read=read, reads=0, find=find, meanwhile=nothing)
        viewed, site.entries = EntryCache(site), archive.study_entries(STUDY)
        yield site


async def test_scrolling_reads_the_index_only_for_the_first_images(site):
    assert [await site.find(each) for each in site.entries] == [(each,) for each in site.entries]
    assert site.reads == SINGLE_LOOKUPS + 1
    assert await site.find(site.entries[0], study="1.2.3.999") == ()


async def test_a_series_beyond_the_limit_is_found_all_the_same(site, monkeypatch):
    monkeypatch.setattr(limits, "MAX_VIEWED_ENTRIES", 4)
    assert [await site.find(each) for each in site.entries] == [(each,) for each in site.entries]
    assert site.reads == len(site.entries) + 1


@pytest.mark.parametrize("during_the_read", [False, True])
async def test_a_deleted_instance_is_not_found(site, during_the_read):
    async def delete():
        site.archive.remove_study(STUDY, site.entries)
        assert await site.find(site.entries[0]) == ()

    if during_the_read:
        site.meanwhile = delete
    for entry in site.entries[:SINGLE_LOOKUPS]:
        await site.find(entry)
    if not during_the_read:
        await delete()
    assert await site.find(site.entries[-1]) == ()


async def test_an_erasure_and_the_gate_apply_to_a_cached_series(tmp_path):
    async def retrieve(entry):
        async with retrievals.retrieve(STUDY, instances=frozenset({entry.sop_uid})) as source:
            return await source.entries()

    async def fill_cache():
        for _ in range(20 * SINGLE_LOOKUPS):  # background work may invalidate it
            assert await retrieve(kept) == (kept,)
            if retrievals._entry_cache._entries:
                return
        pytest.fail("The series is not cached.")

    async def withhold(_recipient):
        return {STUDY}

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"1": instance(1), "2": instance(2)})
        retrievals = nord.service.retrievals
        kept, erased = nord.context.archive.study_entries(STUDY)
        await fill_cache()
        await nord.service.erasures.erase(
            STUDY, "faulty", instances=[erased.sop_uid], confirmed=True
        )
        with pytest.raises(NoHolderFound):
            await retrieve(erased)
        await fill_cache()
        nord.service.gate.rules = nord.service.gate.rules._replace(decisions=withhold)
        with pytest.raises(NoHolderFound):
            await retrieve(kept)
