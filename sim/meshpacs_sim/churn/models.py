"""Churn models: random sessions, office hours and recorded times.

`OnOff` and `OfficeHours` compute online times in microseconds. `CHURN` has the tables `[churn]` of
a scenario by name, with hours and minutes; each creates one of these models.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Protocol

from msgspec import Meta

from meshpacs.common.ids import SECOND, Micros
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.churn.schedule import FOREVER, Churn, Recorded, Span, read_record
from meshpacs_sim.simulation.distributions import Durations, Kind
from meshpacs_sim.simulation.world import EPOCH_US
from meshpacs_sim.units import Percent

MINUTE: Micros = 60 * SECOND
HOUR: Micros = 60 * MINUTE
DAY: Micros = 24 * HOUR

# ---------------------------------------------------------------- sessions and absences

_STATE = word(b"churn state")
_LEFT = word(b"churn left")
_ANYWHERE = word(b"churn anywhere")
_UP = word(b"churn up")
_DOWN = word(b"churn down")
_UP_MEAN = word(b"churn up mean")
_DOWN_MEAN = word(b"churn down mean")


@dataclass(frozen=True, slots=True)
class OnOff:
    """Alternating random sessions and absences.

    The process is in its steady state from the start: at any time a node is online with the
    probability of its availability, and its first session or absence is already under way. With
    `spread` each node has its own means, as in the heterogeneous model of Yao, Leonard, Wang and
    Loguinov (ICNP 2006): the common means, each times a factor drawn from this distribution.
    """

    up: Durations
    down: Durations
    spread: Durations | None = None

    def means_us(self, seed: int, node: int) -> tuple[Micros, Micros]:
        """Mean duration of this node's sessions and absences."""
        if self.spread is None:
            return self.up.mean_us, self.down.mean_us
        return (
            self.spread.duration(draw(seed, node, _UP_MEAN, 0), self.up.mean_us),
            self.spread.duration(draw(seed, node, _DOWN_MEAN, 0), self.down.mean_us),
        )

    def spans(self, seed: int, node: int) -> Iterator[Span]:
        """The node's online times, as an endless sequence; see `Churn`."""
        up_us, down_us = self.means_us(seed, node)
        is_up = draw(seed, node, _STATE, 0) * (up_us + down_us) >> 64 < up_us
        current, mean_us = (self.up, up_us) if is_up else (self.down, down_us)
        bits = draw(seed, node, _LEFT, 0)
        more = draw(seed, node, _ANYWHERE, 0)
        start = current.remaining(bits, more, mean_us)
        if is_up:
            yield Span(0, start)
            start += self.down.duration(draw(seed, node, _DOWN, 0), down_us)
        turn = 1
        while True:
            end = start + self.up.duration(draw(seed, node, _UP, turn), up_us)
            yield Span(start, end)
            start = end + self.down.duration(draw(seed, node, _DOWN, turn), down_us)
            turn += 1


# ---------------------------------------------------------------- office hours

OpeningHours = tuple[Micros, Micros] | None
"""Opening and closing time of one day, from midnight; None if the clinic is closed."""

WEEKDAYS: tuple[OpeningHours, ...] = (*[(8 * HOUR, 18 * HOUR)] * 5, None, None)
"""Monday to Friday from 8 to 18."""

EARLIER_DAYS = 400
"""How many days before the start of the simulation a host may have been left on.

Even if hosts are left on for 95 % of the nights, only one in a million stays on longer.
"""

THURSDAY = 3
"""Weekday of 1 January 1970, counted from Monday."""

_ZONE = word(b"churn zone")
_STAYS = word(b"churn stays on")
_ON = word(b"churn on")
_OFF = word(b"churn off")
_LEFT_ON = word(b"churn left on")


@dataclass(frozen=True, slots=True)
class OfficeHours:
    """Nodes are switched on shortly before their clinics open, and off shortly after they close.

    There is no daylight saving time.
    """

    week: tuple[OpeningHours, ...] = WEEKDAYS
    """Local opening hours from Monday to Sunday."""
    ragged_us: Micros = 30 * MINUTE
    """Longest time before opening and after closing at which the node is switched on or off; drawn
    for each day."""
    stay_on_percent: int = 20
    """Percentage of nodes that are never switched off."""
    left_on_percent: int = 5
    """Percentage of evenings on which a node is left on until the next closing time."""
    zones_us: tuple[Micros, ...] = (0,)
    """Time zones (local time minus UTC), drawn for the nodes with equal probability."""
    epoch_us: Micros = EPOCH_US
    """Unix time at which the simulation begins."""
    always_on: int = 0
    """The number of nodes, from node 0, that are never switched off, besides that percentage."""

    def __post_init__(self) -> None:
        if len(self.week) != 7 or not any(self.week):
            raise ValueError("week: needs seven days, and the clinic must open on at least one")
        for hours in self.week:
            if hours is not None and not 0 <= hours[0] < hours[1] <= DAY:
                raise ValueError(f"week: {hours[0]} to {hours[1]} µs are not hours of one day")
        if not 0 <= self.ragged_us <= 4 * HOUR:
            raise ValueError(f"ragged_us: {self.ragged_us} is not between 0 and 4 hours")
        if not (0 <= self.stay_on_percent <= 100 and 0 <= self.left_on_percent < 100):
            raise ValueError("stay_on_percent, left_on_percent: must be 0 to 100 and 0 to 99")
        if not self.zones_us or any(abs(zone) > 14 * HOUR for zone in self.zones_us):
            raise ValueError("zones_us: needs at least one zone, at most 14 hours from UTC")

    def spans(self, seed: int, node: int) -> Iterator[Span]:
        """The node's online times, as an endless sequence; see `Churn`."""
        stays_on = draw(seed, node, _STAYS, 0) * 100 >> 64 < self.stay_on_percent
        stays_on |= node < self.always_on
        # A clinic that is always open has no pause, and the loop below would look for one forever.
        if stays_on or all(hours == (0, DAY) for hours in self.week):
            yield Span(0, FOREVER)
            return
        zone_us = self.zone_us(seed, node)
        day = self._first_day(seed, node, (self.epoch_us + zone_us) // DAY)
        up_us: Micros | None = None
        down_us: Micros | None = None
        while True:
            hours = self.week[(day + THURSDAY) % 7]
            if hours is not None:
                midnight_us = day * DAY - zone_us - self.epoch_us
                on_us = midnight_us + hours[0] - self._ragged(seed, node, _ON, day)
                # If the next opening comes first, the node is not switched off.
                if up_us is not None and down_us is not None and down_us < on_us:
                    if down_us > 0:
                        yield Span(max(0, up_us), down_us)
                    up_us = None
                up_us = on_us if up_us is None else up_us
                down_us = None
                if not self._left_on(seed, node, day):
                    down_us = midnight_us + hours[1] + self._ragged(seed, node, _OFF, day)
            day += 1

    def zone_us(self, seed: int, node: int) -> Micros:
        """The time zone of a node: local time minus UTC."""
        return self.zones_us[draw(seed, node, _ZONE, 0) * len(self.zones_us) >> 64]

    def _first_day(self, seed: int, node: int, today: int) -> int:
        """A day before the simulation on whose evening the node was switched off."""
        # Yesterday's closing time may be after the start, that of the day before cannot.
        day = today - 2
        while day > today - EARLIER_DAYS:
            if self.week[(day + THURSDAY) % 7] is not None and not self._left_on(seed, node, day):
                break
            day -= 1
        return day

    def _left_on(self, seed: int, node: int, day: int) -> bool:
        return draw(seed, node, _LEFT_ON, day) * 100 >> 64 < self.left_on_percent

    def _ragged(self, seed: int, node: int, purpose: int, day: int) -> Micros:
        return draw(seed, node, purpose, day) * (self.ragged_us + 1) >> 64


# ---------------------------------------------------------------- tables of a scenario

HourCount = Annotated[float, Meta(gt=0, le=87_600)]
HourOfDay = Annotated[float, Meta(ge=0, le=24)]

MONDAY_US: Micros = 18_659 * DAY
"""Unix time of a Monday: 1 February 2021."""


class ChurnTable(Protocol):
    """A table `[churn]` of a scenario: a frozen dataclass whose fields are its keys."""

    @property
    def silent_percent(self) -> int:
        """Percentage of stops without closing links, as in a power cut."""
        ...

    def model(self, size: int) -> Churn | None:
        """The churn model for this number of nodes; None if all are always online.

        Raises:
            ValueError: a value is wrong.
            LocalFault: a file cannot be read.
        """
        ...


@dataclass(frozen=True, slots=True)
class NoChurn:
    """All nodes are always online."""

    @property
    def silent_percent(self) -> int:
        return 0

    def model(self, size: int) -> Churn | None:  # noqa: ARG002
        return None


@dataclass(frozen=True, slots=True)
class Sessions:
    """Nodes are online for random times."""

    up_hours: HourCount = 8.0
    """Mean duration of a session."""
    down_hours: HourCount = 16.0
    """Mean duration of an absence."""
    lengths: Kind = "exponential"
    """Distribution of sessions and absences."""
    shape: Annotated[float, Meta(gt=0, le=100)] = 1.0
    """Shape of both distributions. Weibull below 1: many short and a few very long ones (Stutzbach
    and Rejaie 2006)."""
    spread_shape: Annotated[float, Meta(ge=0, le=100)] = 0.0
    """Each node has its own means, drawn from a Pareto distribution of this shape (Yao et al.
    2006); 0: all nodes have the same."""
    silent_percent: Percent = 0
    """Percentage of stops without closing links, as in a power cut. With the engine only."""

    def model(self, size: int) -> Churn:  # noqa: ARG002
        up, down = (
            Durations(self.lengths, round(hours * HOUR), self.shape)
            for hours in (self.up_hours, self.down_hours)
        )
        spread = Durations("pareto", HOUR, self.spread_shape) if self.spread_shape else None
        return OnOff(up, down, spread)


@dataclass(frozen=True, slots=True)
class OfficeHoursTable:
    """Nodes are switched on shortly before their clinics open, and off shortly after they close."""

    opens: HourOfDay = 8.0
    """Hour at which clinics open, in local time."""
    closes: HourOfDay = 18.0
    """Hour at which clinics close, in local time."""
    days: Annotated[tuple[bool, ...], Meta(min_length=7, max_length=7)] = (True,) * 5 + (False,) * 2
    """Monday to Sunday: whether clinics open."""
    ragged_minutes: Annotated[float, Meta(ge=0, le=240)] = 30.0
    """Longest time before opening and after closing at which nodes are switched on or off; drawn
    for each day."""
    stay_on_percent: Percent = 20
    """Percentage of nodes that are never switched off."""
    left_on_percent: Annotated[int, Meta(ge=0, le=99)] = 5
    """Percentage of evenings on which a node is left on until the next closing time."""
    zones: Annotated[tuple[Annotated[float, Meta(ge=-14, le=14)], ...], Meta(min_length=1)] = (0.0,)
    """Time zones in hours (local time minus UTC), drawn for the clinics."""
    begins: Annotated[float, Meta(ge=0, lt=168)] = 8.0
    """Hour of the week, in UTC, at which the run begins; 0 is Monday at midnight."""
    silent_percent: Percent = 0
    """Percentage of stops without closing links, as in a power cut. With the engine only."""
    always_on: Annotated[int, Meta(ge=0)] = 0
    """The number of nodes, from node 0, that are never switched off, besides `stay_on_percent`."""

    def model(self, size: int) -> Churn:  # noqa: ARG002
        hours = (round(self.opens * HOUR), round(self.closes * HOUR))
        return OfficeHours(
            week=tuple(hours if opens else None for opens in self.days),
            ragged_us=round(self.ragged_minutes * MINUTE),
            stay_on_percent=self.stay_on_percent,
            left_on_percent=self.left_on_percent,
            zones_us=tuple(round(zone * HOUR) for zone in self.zones),
            epoch_us=MONDAY_US + round(self.begins * HOUR),
            always_on=self.always_on,
        )


@dataclass(frozen=True, slots=True)
class Record:
    """Nodes are online at recorded times."""

    file: str
    """CSV file with the columns node,up_us,down_us; see `meshpacs help simulator`."""
    silent_percent: Percent = 0
    """Percentage of stops without closing links, as in a power cut. With the engine only."""

    def model(self, size: int) -> Recorded:
        record = read_record(Path(self.file))
        if len(record.schedules) < size:
            raise ValueError(f"{self.file} has {len(record.schedules)} nodes, not {size}")
        return record


CHURN: Mapping[str, type] = {
    "none": NoChurn,
    "sessions": Sessions,
    "office_hours": OfficeHoursTable,
    "recorded": Record,
}
"""The churn tables, by the value of `churn.model`."""
