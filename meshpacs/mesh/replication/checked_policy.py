"""`CheckedPolicy`: the one way in which nodes and the simulator call a user's `Policy`."""

import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, TypeVar

from meshpacs.common.ids import NodeId
from meshpacs.common.wrong_result import wrong_result
from meshpacs.mesh.replication.lru import CachedCopy
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.policy import Policy, Study

T = TypeVar("T")

MAX_REPEATS = 100_000
"""Repeated items after which a result is cut off, since an iterator can be endless."""


def lot_of_uid(study_uid: str) -> float:
    """A study's lot on real nodes: a number from 0 to below 1 that is the same at every node."""
    return int.from_bytes(hashlib.sha256(study_uid.encode()).digest()[:4], "big") / 2**32


class CheckedPolicy(Policy):
    """Wraps a policy: rounds its numbers, and raises `WrongResult` for an impossible choice."""

    def __init__(self, policy: Policy, lot: Callable[[str], float]) -> None:
        """`lot` gives a study's UID the number that is added to a fraction before rounding down."""
        self._policy = policy
        self._lot = lot

    def wanted_copies(self, study: Study) -> int:
        wanted = self._policy.wanted_copies(study)
        with suppress(TypeError, ValueError, OverflowError):
            return study.limited(wanted if wanted == int(wanted) else wanted + self._lot(study.uid))
        raise wrong_result(self._policy.wanted_copies, wanted, "a finite number")

    def choose_partners(
        self, node: NodeId, hours: int, members: Mapping[NodeId, int]
    ) -> list[NodeId]:
        others = {
            member: member_hours for member, member_hours in members.items() if member != node
        }
        return _some(others, "keys of members", self._policy.choose_partners, node, hours, others)

    def place_copy(
        self,
        candidates: Collection[Candidate],
        users: Collection[Candidate],
        cached: Collection[NodeId],
        holders_hours: Sequence[int],
        size_bytes: int,
    ) -> Candidate | None:
        if not (able := [member for member in candidates if member.free_bytes > size_bytes]):
            return None
        users = [user for user in users if user in able]
        return _one(able, self._policy.place_copy, able, users, cached, holders_hours, size_bytes)

    def extend_hours(
        self, study: Study, candidates: Collection[Candidate], hours: Mapping[NodeId, int]
    ) -> Candidate | None:
        return _one(candidates, self._policy.extend_hours, study, candidates, hours)

    def make_way(
        self,
        study: Study,
        holder: NodeId,
        candidates: Collection[Candidate],
        hours: Mapping[NodeId, int],
    ) -> Candidate | None:
        return _one(candidates, self._policy.make_way, study, holder, candidates, hours)

    def choose_surplus(
        self,
        holders: Mapping[NodeId, int],
        staying_hours: int,
        users: Collection[NodeId],
        count: int,
    ) -> list[NodeId]:
        if count <= 0:
            return []
        given = holders, staying_hours, users, count
        return _some(holders, "keys of holders", self._policy.choose_surplus, *given)[:count]

    def drop_order(self, cached: Iterable[CachedCopy]) -> list[CachedCopy]:
        cached = list(cached)
        return _some(cached, "items of cached", self._policy.drop_order, cached)


def _one(allowed: Iterable[T], method: Callable[..., Any], *given: object) -> T | None:
    """Call a method that must return one of the `allowed` candidates, or None."""
    known = tuple(allowed)  # before the call, which may change its arguments
    if (chosen := method(*given)) is None:
        return None
    with suppress(ValueError):
        return known[known.index(chosen)]
    raise wrong_result(method, chosen, "one of the candidates, or None")


def _some(allowed: Iterable[T], what: str, method: Callable[..., Any], *given: object) -> list[T]:
    """Call a method that must return some of the `allowed` values."""
    known = {item: item for item in allowed}
    result = method(*given)
    if isinstance(result, Iterable):
        result = list(islice(result, len(known) + MAX_REPEATS))
    with suppress(TypeError, KeyError):
        return [known[item] for item in dict.fromkeys(result)]
    raise wrong_result(method, result, f"a list of {what}")
