"""Which cached copies go."""

from meshpacs.mesh.replication.lru import IN_USE_S, CachedCopy, choose_dropped

NOW = 1_000_000
CACHE = [CachedCopy(100, "1.1", 10), CachedCopy(200, "1.2", 10), CachedCopy(300, "1.3", 10)]


def test_the_least_recently_used_go_and_no_more_than_needed():
    assert choose_dropped(CACHE, 0, NOW) == []
    assert choose_dropped(CACHE, 10, NOW) == CACHE[:1]
    assert choose_dropped(CACHE, 11, NOW) == CACHE[:2]


def test_a_copy_that_must_stay_is_passed_over():
    assert choose_dropped(CACHE, 10, NOW, lambda uid: uid == "1.1") == [CACHE[1]]


def test_a_copy_in_use_stays_even_if_the_cache_stays_too_large():
    assert choose_dropped(CACHE, 30, 300 + IN_USE_S - 1) == CACHE[:2]


def test_a_use_that_a_wrong_clock_has_noted_does_not_keep_a_copy_for_years():
    assert choose_dropped([CachedCopy(2 * NOW, "1.1", 10)], 10, NOW)
