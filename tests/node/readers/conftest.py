"""Runs each test of this folder twice: as it is, and with all three hiding their patients."""

import pytest

from meshpacs.node.core.context import NodeContext
from tests.node.readers.practices import non_partners_in_spite_of_open_lists, practices


def pytest_generate_tests(metafunc):
    """The second run is a `release` test, unless the test has `always_hidden_too`."""
    if "hides" in metafunc.fixturenames:
        marks = () if hasattr(metafunc.function, "is_always_hidden_too") else pytest.mark.release
        runs = pytest.param(False, id="open"), pytest.param(True, id="hidden", marks=marks)
        metafunc.parametrize("hides", runs, indirect=True)


@pytest.fixture
def hides(request, monkeypatch):
    """Whether the three practices hide their patients from each other."""
    if request.param:
        monkeypatch.setattr(NodeContext, "non_partners", non_partners_in_spite_of_open_lists)
    return request.param


@pytest.fixture
async def three(tmp_path, hides):
    async with practices(tmp_path, hides=hides) as running:
        yield running
