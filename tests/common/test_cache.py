"""The cache keeps to its weight, its maximum age and its stamp."""

from meshpacs.common.cache import Cache, unchanging


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_the_least_recently_used_value_is_removed() -> None:
    cache = Cache[str](10, 60.0, unchanging, Clock())
    cache.add(b"a", "A", 5)
    cache.add(b"b", "B", 5)
    assert cache.get(b"a") == "A"
    cache.add(b"c", "C", 5)
    assert cache.get(b"b") is None
    assert (cache.get(b"a"), cache.get(b"c")) == ("A", "C")


def test_a_value_is_removed_after_a_time_even_if_it_is_used() -> None:
    clock = Clock()
    cache = Cache[str](10, 60.0, unchanging, clock)
    cache.add(b"a", "A", 1)
    clock.now = 59.0
    cache.add(b"b", "B", 1)
    assert cache.get(b"a") == "A"
    clock.now = 60.0
    assert (cache.get(b"a"), cache.get(b"b")) == (None, "B")
    clock.now = 119.0
    assert (cache.get(b"c"), len(cache)) == (None, 0)


def test_a_new_stamp_ends_all_values_including_one_that_was_being_made() -> None:
    stamps = [1]
    cache = Cache[str](10, 60.0, lambda: stamps[-1], Clock())
    cache.add(b"a", "A", 1, 1)
    assert cache.get(b"a") == "A"
    stamps.append(2)
    cache.add(b"b", "B", 1, 1)
    cache.add(b"c", "C", 1)
    assert [*map(cache.get, (b"a", b"b", b"c"))] == [None] * 3


def test_the_newest_value_stays_even_if_it_is_too_large() -> None:
    cache = Cache[str](10, 60.0, unchanging, Clock())
    cache.add(b"a", "A", 5)
    cache.add(b"b", "B", 50)
    assert (cache.get(b"a"), cache.get(b"b")) == (None, "B")
    cache.add(b"c", "C", 5)
    assert (cache.get(b"b"), cache.get(b"c")) == (None, "C")


def test_a_value_that_is_added_again_counts_once() -> None:
    cache = Cache[str](10, 60.0, unchanging, Clock())
    for _ in range(5):
        cache.add(b"a", "A", 6)
    cache.add(b"b", "B", 4)
    assert (cache.get(b"a"), cache.get(b"b")) == ("A", "B")
