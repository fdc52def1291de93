"""Lists that several holders send in pages are merged as if they had come whole."""

import random

import pytest

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import StudyState
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level
from meshpacs.query.merge import merge
from meshpacs.query.paged_rows import PagedRows
from meshpacs.query.query import Row

NODES = [NodeId(bytes((number,)) * 32) for number in range(4)]


def row(level: Level, key: str) -> Row:
    state = StudyState(key or "0", Digest(bytes(32)), 1)
    return Row({UNIQUE_KEYS[level]: (key,)} if key else {}, (state,))


@pytest.mark.parametrize("seed", range(30))
def test_pages_give_the_matches_of_whole_lists(seed: int) -> None:
    draw = random.Random(seed)
    level = draw.choice([Level.PATIENT, Level.STUDY])
    keys = ["", ""] * (level is Level.PATIENT) + [f"1.{number}" for number in range(60)]
    whole = {
        node: tuple(row(level, key) for key in sorted(draw.sample(keys, draw.randrange(60))))
        for node in NODES
    }
    paged = PagedRows(level)
    left = {node: list(rows) for node, rows in whole.items()}
    for node in NODES:
        if draw.random() < 0.7:
            paged.expect(node)
        else:  # came whole with the answer, in any order
            paged.add(node, draw.sample(left[node], len(left[node])), last=True)
    found = list(merge(level, paged.take(), {}))
    while awaited := paged.awaited():
        for node in awaited:
            size = draw.randrange(1, 9)
            page, left[node] = left[node][:size], left[node][size:]
            paged.add(node, page, last=not left[node])
        found += merge(level, paged.take(), {})
    expected = merge(level, whole, {})
    assert sorted(map(str, found)) == sorted(map(str, expected))
    assert paged.take() == {}, "no row is given twice"


def test_rows_of_the_first_answer_do_not_repeat_matches_when_a_list_breaks_off() -> None:
    paged = PagedRows(Level.STUDY)
    first = [row(Level.STUDY, key) for key in ("5", "1", "3")]
    paged.expect(NODES[0])
    paged.expect(NODES[1])
    paged.add(NODES[0], [row(Level.STUDY, key) for key in "123"], last=False)
    paged.add(NODES[1], [row(Level.STUDY, key) for key in "123"], last=False)
    assert {node: len(rows) for node, rows in paged.take().items()} == {NODES[0]: 2, NODES[1]: 2}
    paged.add(NODES[1], [row(Level.STUDY, "2")], last=False)  # it sends a row again
    assert paged.take() == {}
    paged.add(NODES[0], first, last=True)
    paged.add(NODES[1], [], last=True)
    matches = merge(Level.STUDY, paged.take(), {})
    assert [match.record[UNIQUE_KEYS[Level.STUDY]] for match in matches] == [("3",), ("5",)]
    assert paged.awaited() == []
