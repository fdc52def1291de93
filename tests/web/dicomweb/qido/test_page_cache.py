"""Answers to searches are kept for later pages: a bounded number, in bounded memory and time."""

import pytest
import trio

from meshpacs.common.cache import unchanging
from meshpacs.common.limits import KEPT_SEARCH_S, MAX_KEPT_ANSWERS
from meshpacs.web.dicomweb.qido import page_cache as kept_searches
from meshpacs.web.dicomweb.qido.page_cache import (
    PageCache,
    SearchAnswer,
    pack_match,
    unpack_match,
)

STUDY_DATE, CODES, CODE = 0x0008_0020, 0x0008_1032, 0x0008_0100


def answer(count, total=None):
    matches = [pack_match({STUDY_DATE: (str(n),)}, "ONLINE") for n in range(count)]
    return SearchAnswer(matches, count if total is None else total, "Süd is missing.")


def dates(page):
    return [int(unpack_match(match)[0][STUDY_DATE][0]) for match in page.matches]


def test_a_match_has_the_same_values_when_it_is_unpacked():
    record = {STUDY_DATE: ("20240131",), CODES: ({CODE: ("ü",)},), 1: ()}
    assert unpack_match(pack_match(record, "NEARLINE")) == (
        {STUDY_DATE: ("20240131",), CODES: ({CODE: ["ü"]},), 1: ()},
        "NEARLINE",
    )


@pytest.mark.parametrize(
    ("first", "last"), [(0, 0), (0, 1), (99, 101), (100, 200), (249, 250), (240, 999), (300, 400)]
)
async def test_any_part_of_an_answer_can_be_read(first, last):
    searches = PageCache(unchanging)
    await searches.keep("s", answer(250), None)
    page = searches.page("s", first, last)
    assert dates(page) == [*range(250)][first:last]
    assert (page.total, page.missing) == (250, "Süd is missing.")


async def test_a_part_that_is_not_kept_is_no_empty_page():
    searches = PageCache(unchanging)
    await searches.keep("s", answer(250, total=1000), None)
    assert searches.page("s", 200, 250)
    assert searches.page("s", 200, 251) is None
    assert searches.page("t", 0, 1) is None


async def test_old_answers_are_dropped_and_use_does_not_prolong_them(autojump_clock):
    searches = PageCache(unchanging)
    for n in range(MAX_KEPT_ANSWERS):
        await searches.keep(n, answer(1), None)
    assert searches.page(0, 0, 1)
    await searches.keep("new", answer(1), None)
    assert searches.page(0, 0, 1)
    assert searches.page(1, 0, 1) is None
    await trio.sleep(KEPT_SEARCH_S - 1)
    assert searches.page(0, 0, 1)
    await trio.sleep(1)
    assert searches.page(0, 0, 1) is None


async def test_the_memory_for_all_answers_is_bounded(monkeypatch):
    monkeypatch.setattr(kept_searches, "MAX_KEPT_SEARCH_BYTES", 1200)
    searches = PageCache(unchanging)
    for n in range(9):
        await searches.keep(n % 3, answer(200), None)
    kept = [n for n in range(3) if searches.page(n, 0, 1)]
    assert 0 < len(kept) < 3
    assert kept[-1] == 2
    await searches.keep("large", answer(9000), None)
    assert searches.page("large", 0, 1) is None
