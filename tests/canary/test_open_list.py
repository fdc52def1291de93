"""An owner's decision reaches another clinic's open list, and the answers cached for it."""

import pytest

from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.answers import packed_rows
from meshpacs.query.order import NEWEST_FIRST
from tests.canary.patients import ERASED
from tests.node.incoming.test_arrival_gate import IMAGES, erase
from tests.node.stored_files import changed, store
from tests.node.whole_nodes import ALL_STUDIES, local_mesh

pytestmark = pytest.mark.expensive

LIST = replace(ALL_STUDIES, order=NEWEST_FIRST)


async def has_cached_name(node):
    driver = node.context.engine_driver
    cached = await driver.call(lambda engine, now: (engine.answer_cache.get(LIST, now), []))
    name = ERASED.marks["name"].encode()
    return any(name in packed_rows(answer) for answer in cached.by_holder.values())


async def test_an_erasure_empties_the_cache_before_the_list_is_refreshed(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        owner = await mesh.founder("North")
        reader = await mesh.member("South", owner)
        await store(owner, "CT1", changed(IMAGES[0], **ERASED.attributes))
        assert (await reader.find(LIST)).matches
        assert await has_cached_name(reader)
        await erase(owner)
        assert await owner.service.note_exchange.deliver([reader.context.node]) == []
        assert not await has_cached_name(reader)
        assert not (await reader.find(LIST)).matches
