"""`scripts/campaign update` measures how long queries lacked a clinic."""

from pathlib import Path

from tests.campaigns.previous_release import Clinic
from tests.campaigns.updates import Query, Searcher


def searcher(*complete: bool) -> Searcher:
    """A query began each second and took half of one."""
    queries = [Query(at, at + 0.5, whole) for at, whole in enumerate(complete)]
    return Searcher(Clinic("Nord", Path("nord")), queries)


def test_queries_are_incomplete_from_the_first_of_them_to_the_next_complete_one() -> None:
    assert searcher(True, False, True, False, True, True).incomplete_s(0, 10) == 3
    assert searcher(True, True).incomplete_s(0, 10) == 0


def test_queries_that_stay_incomplete_count_to_the_end() -> None:
    assert searcher(True, False, False).incomplete_s(0, 10) == 9


def test_queries_outside_the_time_do_not_count() -> None:
    assert searcher(False, True, True, True, False).incomplete_s(1, 4) == 0
