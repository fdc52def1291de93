"""A node with a source in memory."""

import pytest

from meshpacs.common.backoff import Backoff
from meshpacs.features.migration import work
from tests.features.migration.old_pacs import COPYING, OldPacs, attach
from tests.node.whole_nodes import local_mesh


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    for name, value in {"RETRY_S": Backoff(0.02, 0.02), "POLL_S": 0.02, "FOLLOW_S": 0.05}.items():
        monkeypatch.setattr(work, name, value)
    monkeypatch.setattr(work, "PAUSES", 1)


@pytest.fixture
def pacs():
    return OldPacs()


@pytest.fixture
async def nord(tmp_path, pacs):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(**COPYING)
        node.mesh = mesh
        await attach(node, pacs)
        yield node
