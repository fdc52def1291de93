"""How the space of a member that is always on is divided between studies (PROTOCOL 10.14).

That space belongs to the youngest studies, whoever owns them. A study's *day* is the later of its
date and its last use, in days since 1970. Only its owner knows the last use, so each owner reports
the days of its copies to the holder. The holder answers with one age limit for all owners, and with
the owner's part of the oldest copies, which must make way.

A study enters a full holder only if it ranks within `YOUNG_UP_TO` of the space, and leaves only
once it ranks beyond `KEPT_UP_TO`. This gap lets the two rules come to rest.

A full holder passes old copies on every three or four days, which can take up to a week. At worst,
each new study is then transferred twice: first to that holder, and later to another member.
"""

from collections.abc import Collection, Mapping, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_AGE_GROUPS
from meshpacs.common.structs import Frozen
from meshpacs.mesh.replication.extra_copies import room_for_extra, shortage
from meshpacs.mesh.replication.placement import Candidate, is_always_on

RECENT_DAYS = 7
"""A study up to this age may take the last of an always-on member's space, and keeps it."""

YOUNG_UP_TO = 0.7
"""Share of an always-on member's space that the copies within its age limit fill."""

MOVED_UP_TO = 0.9
"""Share of a member's space up to which moves fill it. The rest is left for new studies."""

MAX_MOVES = 2
"""Moves of a study between two uses: one to a member with more hours, and one back."""

LEAVING = 0
"""The day under which an owner reports the copies that are already making way."""

AgeGroup = tuple[int, int]
"""The day of the youngest of some copies, and the bytes of all of them."""


class AgeLimit(Frozen):
    """An always-on holder's decision about the copies that the owners have reported."""

    day: int | None
    """Only studies with a later day may displace others. None if no staying copy was reported."""
    excess_bytes: Mapping[NodeId, int]
    """For each owner, how many bytes of its oldest copies must make way."""


def group_by_age(days: Collection[AgeGroup]) -> tuple[AgeGroup, ...]:
    """Merge an owner's bytes for each day into `MAX_AGE_GROUPS` or fewer, the oldest first."""
    # Two groups are reserved: one for `LEAVING`, which is never merged, and one for the rest.
    group_bytes = sum(size for _, size in days) / (MAX_AGE_GROUPS - 2)
    groups: list[AgeGroup] = []
    for day, size in sorted(days):
        if groups and groups[-1][0] != LEAVING and groups[-1][1] < group_bytes:
            groups[-1] = day, groups[-1][1] + size
        else:
            groups.append((day, size))
    return tuple(groups)


def age_limit(
    reports: Mapping[NodeId, Sequence[AgeGroup]], *, offered_bytes: int, used_bytes: int
) -> AgeLimit:
    """Decide which copies make way at an always-on holder, and which studies may enter.

    The reported copies bear only their share of the shortage. Otherwise the first owner to report
    would give up its newest studies for the oldest of an owner that is off.
    """
    groups = sorted((day, owner, size) for owner, report in reports.items() for day, size in report)
    share = min(1.0, sum(size for _, _, size in groups) / max(1, used_bytes))
    missing_bytes = round(share * shortage(offered_bytes, used_bytes))
    old_bytes = share * (used_bytes - YOUNG_UP_TO * offered_bytes)
    limit_day = None
    excess = dict.fromkeys(reports, 0)
    older_bytes = 0
    # From the oldest copy on, the first `missing_bytes` make way, and the first `old_bytes` are
    # beyond the age limit.
    for day, owner, size in groups:
        excess[owner] += max(0, min(size, missing_bytes - older_bytes))
        if day != LEAVING and (limit_day is None or older_bytes < old_bytes):
            limit_day = day
        older_bytes += size
    return AgeLimit(limit_day, excess)


def room_for_study(member: Candidate, *, day: int, limit_day: int | None, today: int) -> int:
    """The bytes that a member can take of studies with this day, to add its hours to theirs."""
    if is_always_on(member.hours):
        if today - day <= RECENT_DAYS:
            return max(0, member.free_bytes)
        if limit_day is not None and day > limit_day:
            return _room_for_moves(member)
    return room_for_extra(member.offered_bytes, member.used_bytes)


def room_for_displaced(member: Candidate) -> int:
    """The bytes that a member can take of the copies that make way at an always-on holder."""
    if is_always_on(member.hours):
        return room_for_extra(member.offered_bytes, member.used_bytes)
    return _room_for_moves(member)


def _room_for_moves(member: Candidate) -> int:
    return max(0, int(MOVED_UP_TO * member.offered_bytes) - member.used_bytes)
