"""A search that nobody waits for any more costs the other members nothing."""

import threading

import pytest

from tests.node.whole_nodes import ALL_STUDIES, local_mesh
from tests.waiting import until

ENDLESS = (
    "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 1e8) SELECT i FROM n"
)


@pytest.mark.expensive
async def test_another_members_search_is_interrupted_when_the_client_leaves(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        archive = (await mesh.member("South", north)).context.archive
        began, faults = threading.Event(), []

        def search(*_):
            try:
                with archive._storage.index.reading() as con:
                    for _row in con.execute(ENDLESS):
                        began.set()
            except Exception as fault:
                faults.append(str(fault.__cause__))
                raise

        archive.search = search
        async with north.service.finder.find(ALL_STUDIES, None):
            await until(began.is_set)
        await until(lambda: faults)
        assert faults == ["interrupted"]
