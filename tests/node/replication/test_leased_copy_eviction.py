"""Released copies are deleted, unless somebody needs them meanwhile."""

import pytest

from meshpacs.common.structs import replace
from meshpacs.node.replication.leased_copy_eviction import LeasedCopyEviction
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copying_nodes import eventually


@pytest.mark.parametrize(("needed_by", "left"), [("nobody", 0), ("a hold", 1), ("a person", 1)])
async def test_a_released_copy_stays_if_it_is_needed_before_it_is_deleted(
    copying_nodes, autojump_clock, needed_by, left
):
    anna, bert = await copying_nodes(2)
    anna.take(instance(1))
    await eventually(lambda: anna.counted() == {STUDY: 2})
    store = bert.parts.store
    rules = replace(bert.rules, is_held=lambda _: needed_by == "a hold")
    space = LeasedCopyEviction(bert.context, store, bert.fetcher, rules, bert.parts.moves)
    if needed_by == "a person":
        store.note_fetched(STUDY)
    store.table.forget_own(STUDY)
    store.begin_removal(STUDY)
    await space.remove_released()
    assert len(bert.entries()) == left
