"""Chooses the cached copies to drop when the cache is full, in the order of the `Policy`.

A *cached copy* is another clinic's study that a user here has fetched, and that has no lease. It is
dropped only after its coordinator has confirmed enough leased copies at other members. Cached
copies never count there, so two caches cannot rely on each other.
"""

from collections.abc import Callable, Iterable

from meshpacs.common.structs import Frozen

IN_USE_S = 60
"""Seconds for which a copy stays after its last use, as a user may still be reading it."""


class CachedCopy(Frozen, order=True):
    """A study in the cache, ordered by its last use."""

    used_s: int
    study_uid: str
    bytes: int


def choose_dropped(
    in_order: Iterable[CachedCopy],
    excess_bytes: int,
    now_s: int,
    must_stay: Callable[[str], bool] = lambda _: False,
) -> list[CachedCopy]:
    """Choose the copies to drop so that the cache shrinks by `excess_bytes`, as far as it can.

    `must_stay` says whether a study has a legal hold, or could not be confirmed lately.
    """
    chosen = []
    for copy in in_order:
        if excess_bytes <= 0:
            break
        if abs(now_s - copy.used_s) >= IN_USE_S and not must_stay(copy.study_uid):
            chosen.append(copy)
            excess_bytes -= copy.bytes
    return chosen
