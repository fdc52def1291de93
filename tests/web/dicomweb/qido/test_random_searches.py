"""Random searches of dicomweb-client find what pydicom reads in the files, like C-FIND."""

from contextlib import AsyncExitStack

import pytest

from meshpacs.dataset.attributes import Level
from tests.node.clinics import clinics
from tests.query.random_queries import Questions, difference, made, read_matches, web_search
from tests.web.dicomweb.web_client import web_client

SEED = 7


@pytest.mark.journey
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("count", "searches"), [(1, 120), pytest.param(5, 60, marks=pytest.mark.slow)]
)
async def test_random_searches_find_what_the_files_say(tmp_path, count, searches):
    known = tuple(made(SEED, 3 * count + 3, count))
    asking = Questions(SEED, known, count)
    async with clinics(tmp_path, known, count) as nodes, AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(web_client(node.service, tmp_path / f"web-{n}"))
            for n, node in enumerate(nodes)
        ]
        for number in range(searches):
            asked = asking.question(number)
            if asked.level is not Level.PATIENT:
                method, options = web_search(asked)
                matches = await clients[asked.asker](method, **options)
                wrong = difference(asked, read_matches(asked.level, matches))
                assert wrong == "", f"seed {SEED}, question {number}"
