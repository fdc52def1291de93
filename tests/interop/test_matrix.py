"""Each service of each installed peer works as tests/interop/expected.toml says."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from testbed.nodes import NotHere
from tests.interop import page
from tests.interop.matrix import (
    COLUMNS,
    Column,
    incomplete_mesh,
    is_same,
    try_cell,
    try_incomplete_answer,
)
from tests.interop.node import PEERS, InteropNode, interop_node
from tests.interop.peer import Peer

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(180)]

EXPECTED = page.read()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InteropNode]:
    with interop_node(tmp_path_factory.mktemp("interop")) as found:
        yield found


@pytest.mark.parametrize("column", COLUMNS, ids=lambda column: column.name)
@pytest.mark.parametrize("kind", PEERS, ids=lambda kind: kind.name)
def test_a_service_works_as_expected(node: InteropNode, kind: type[Peer], column: Column) -> None:
    try:
        result = try_cell(node, kind, column)
    except NotHere as reason:
        pytest.skip(str(reason))
    assert is_same(result, EXPECTED[kind.name][column.name]), result


def test_peers_show_an_incomplete_answer_as_expected(node: InteropNode, tmp_path: Path) -> None:
    with incomplete_mesh(tmp_path) as (at, study):
        for kind in PEERS:
            try:
                peer = node.peer(kind)
            except NotHere:
                continue
            found = try_incomplete_answer(peer, at, study)
            assert found.items() <= EXPECTED[kind.name].items(), (kind.name, found)


def test_the_page_has_the_expected_results() -> None:
    assert page.PAGE.read_text("utf-8") == page.page(EXPECTED)
    assert {kind.name for kind in PEERS} == set(EXPECTED)
