"""Opening hours of sites, and the week that all sites of a plan share.

A week repeats and has 10,080 minutes. Minute 0 is Monday, 0:00, by the clock of the first site.
Sets of sites are bit masks: bit i is site i.
"""

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from fractions import Fraction
from zoneinfo import ZoneInfo

from meshpacs.common.errors import LocalFault
from meshpacs.typed.weekly_hours import read_hours
from meshpacs_sim.churn.schedule import FOREVER, Span
from meshpacs_sim.units import MINUTE_US

DAY = 1440
WEEK = 7 * DAY
HOURS = 7 * 24
DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")

FORMAT = 'Write "Mon-Fri 08:00-18:00, Sat 09:00-12:00", "always on" or "never".'

WINTER = datetime(2021, 2, 1, tzinfo=UTC)
"""A Monday, whose offsets from UTC apply all year."""

Spans = tuple[tuple[int, int], ...]
"""Sorted spans of a week with gaps between them. Each has its first minute and the one after its
last."""

ALL_WEEK: Spans = ((0, WEEK),)

_OFFSET = re.compile(r"([+-])(\d\d):(\d\d)")


def parse_hours(text: str) -> Spans:
    """Parse opening hours in the format of a plan file.

    Hours without days belong to the days named before them. Hours that span midnight belong to the
    day on which they begin.

    Raises:
        ValueError: the format is wrong; the message has the wrong part.
    """
    if text.strip().lower() in {"always on", "always"}:
        return ALL_WEEK
    if text.strip().lower() == "never":
        return ()
    try:
        parts = read_hours(text)
    except LocalFault as error:
        raise ValueError(error.what.removesuffix(".")) from error
    spans = []
    for part in parts:
        if part.span is None:
            raise ValueError(f"{str(part) if parts[1:] else text!r} has no hours")
        spans += [(day * DAY + part.span[0], day * DAY + part.span[1]) for day in part.days]
    return shifted(spans, 0)


def shifted(spans: Iterable[tuple[int, int]], minutes: int) -> Spans:
    """Merge spans and shift them by `minutes`, wrapping around the end of the week."""
    is_open = {(minute + minutes) % WEEK for start, end in spans for minute in range(start, end)}
    edges = sorted(is_open ^ {minute + 1 for minute in is_open})
    return tuple(zip(edges[::2], edges[1::2], strict=True))


def utc_offset_minutes(zone: str) -> int:
    """Minutes by which a time zone's winter time is ahead of UTC.

    Raises:
        ValueError: there is no such time zone.
    """
    if found := _OFFSET.fullmatch(zone):
        minutes = int(found[2]) * 60 + int(found[3])
        if minutes > 14 * 60:
            raise ValueError(f"{zone!r} is more than 14 hours from UTC")
        return -minutes if found[1] == "-" else minutes
    if zone == "UTC":
        return 0
    try:
        offset = ZoneInfo(zone).utcoffset(WINTER)
    except (KeyError, ValueError, OSError) as error:
        raise ValueError(f"this host does not know the time zone {zone!r}") from error
    return (offset or timedelta()) // timedelta(minutes=1)


def hour_name(hour: int) -> str:
    """Weekday and time of an hour of the week."""
    return f"{DAYS[hour // 24 % 7]} {hour % 24:02}:00"


class SharedWeek:
    """The week of all sites, divided into stretches in which the same sites are open."""

    def __init__(self, sites: Sequence[Spans], reachable: int = -1) -> None:
        """Combine the spans of all sites, which must all refer to the same clock.

        `reachable` are the sites that others can dial, by default all.
        """
        self._reachable = reachable
        self.sites = tuple(sites)
        self.starts = sorted(
            {0, *(edge % WEEK for spans in sites for span in spans for edge in span)}
        )
        """The first minute of each stretch."""
        self.masks = [
            sum(
                1 << site
                for site, spans in enumerate(sites)
                if any(begin <= start < end for begin, end in spans)
            )
            for start in self.starts
        ]
        """The sites that are open in each stretch."""
        self.connected = [mask if mask & reachable else 0 for mask in self.masks]
        """For each stretch, the sites that can connect to each other.

        If one of the open sites can be dialled, it relays for the rest, so all open sites can
        connect. Otherwise none can.
        """

    def mask(self, minute: int) -> int:
        """The sites that can connect to each other in a minute of this week or of a later one."""
        return self.connected[bisect_right(self.starts, minute % WEEK) - 1]

    def stretches(
        self, start: int, end: int, *, connected: bool = False
    ) -> Iterator[tuple[int, int, int]]:
        """The stretches between two minutes, as (start, end, sites).

        The sites are those that are open or, with `connected`, those that can connect to each
        other.
        """
        masks = self.connected if connected else self.masks
        while start < end:
            place = bisect_right(self.starts, start % WEEK)
            next_start = self.starts[place] if place < len(self.starts) else WEEK
            stop = min(end, start - start % WEEK + next_start)
            yield start, stop, masks[place - 1]
            start = stop

    def first_common_minute(self, start: int, end: int, site: int, others: int) -> int | None:
        """The first minute in which a site can connect to at least one of the others."""
        for begin, _, mask in self.stretches(start, end, connected=True):
            if mask >> site & 1 and mask & others:
                return begin
        return None

    def ever_connected_with(self, site: int) -> int:
        """The other sites with which this one can connect at some time."""
        others = 0
        for mask in self.connected:
            if mask >> site & 1:
                others |= mask
        return others & ~(1 << site)

    def open_minutes(self, site: int, start: int, end: int) -> int:
        """The minutes from `start` to `end` for which a site is open."""
        return sum(
            stop - begin for begin, stop, mask in self.stretches(start, end) if mask >> site & 1
        )

    def open_share(self, site: int, hour: int) -> Fraction:
        """The share of an hour of the week for which a site is open."""
        return Fraction(self.open_minutes(site, hour * 60, hour * 60 + 60), 60)

    def longest_closed(self, site: int) -> int:
        """Minutes of a site's longest closing time; a whole week if it never opens."""
        spans = self.sites[site]
        if not spans:
            return WEEK
        starts = [start for start, _ in spans[1:]] + [spans[0][0] + WEEK]
        return max(start - end for start, (_, end) in zip(starts, spans, strict=True))

    def with_always_open(self, site: int) -> "SharedWeek":
        """The same week, but one site never closes."""
        sites = [*self.sites[:site], ALL_WEEK, *self.sites[site + 1 :]]
        return SharedWeek(sites, self._reachable)

    def spans(self, seed: int, node: int) -> Iterator[Span]:  # noqa: ARG002
        """The online times of a node, as a churn model: it is online while its site is open."""
        spans = self.sites[node]
        if spans == ALL_WEEK:
            yield Span(0, FOREVER)
            return
        # A span up to the end of the week continues in one at the start of the next week.
        continues = spans and spans[0][0] == 0 and spans[-1][1] == WEEK
        week = 0
        while spans:
            for number, (start, end) in enumerate(spans):
                if continues and number == 0 and week:
                    continue
                last = continues and number == len(spans) - 1
                stop = WEEK + spans[0][1] if last else end
                yield Span((week + start) * MINUTE_US, (week + stop) * MINUTE_US)
            week += WEEK
