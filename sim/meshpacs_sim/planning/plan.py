"""The plan file, `clinics.toml`: sites with opening hours, bandwidths, studies and queries per day.

Each class is a table of the file. The docstrings of classes and fields are also the reference of
all keys.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Annotated, Any, Self

from msgspec import Meta

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import (
    MAX_PREFETCH_DAYS,
    MAX_PREFETCH_PRIORS,
    PREFETCH_DAYS,
    PREFETCH_PRIORS,
)
from meshpacs.common.text_files import parse_toml, read_text
from meshpacs.typed.speed_limits import read_limits, speed_at
from meshpacs_sim.lab import toml_tables
from meshpacs_sim.lab.toml_tables import InvalidValue
from meshpacs_sim.planning.opening_hours import (
    DAY,
    FORMAT,
    WEEK,
    SharedWeek,
    parse_hours,
    shifted,
    utc_offset_minutes,
)
from meshpacs_sim.units import Percent
from meshpacs_sim.workload.clinics import CODES

MAX_SITES = 40
"""Maximum sites of one plan: the engine takes two minutes for a weekday of forty (measured)."""

ANY_SPACE_GB = 1_000_000.0
"""The space of a site that has no limit."""

Count = Annotated[int, Meta(ge=0, le=100_000)]
Mbit = Annotated[float, Meta(ge=0.064, le=100_000)]
"""A bandwidth in Mbit/s, of at least 64 kbit/s (an ISDN channel)."""


@dataclass(frozen=True, slots=True)
class Site:
    """One clinic and its node."""

    name: Annotated[str, Meta(min_length=1, max_length=40)]
    """Name in tables and plots."""
    open: str
    """Opening hours, in which the node is online, and only then:
    `"Mon-Fri 08:00-18:00, Sat 09:00-12:00"`, `"always on"` or `"never"`."""
    down_mbit: Mbit
    """Download bandwidth in Mbit/s, without the share that others use."""
    up_mbit: Mbit
    """Upload bandwidth in Mbit/s."""
    time_zone: str = "UTC"
    """Time zone of `open`: `"Europe/Berlin"` or `"+01:00"`. Winter time applies all year."""
    studies_a_day: Count | Annotated[dict[str, Count], Meta(max_length=16)] = 0
    """New studies on the busiest weekday: their number, with the modalities of a general clinic, or
    a number for each modality, `{ CT = 12, DX = 40 }`."""
    questions_a_day: Count = 0
    """Priors that are looked up on the busiest weekday."""
    partner: str = ""
    """The site that gets the copies of this site's studies, if no other has clearly better hours
    for them; empty: a random one of the best."""
    reachable: bool = True
    """Whether others can dial this node.

    `false`: its router blocks incoming connections, so it only dials out, and needs a reachable
    site to connect to other such sites.
    """
    punching: bool | None = None
    """Whether hole punching works at this site, if that differs from the plan's `punching`. It
    fails if a router chooses random ports, as on many mobile connections."""
    rented_relay: bool = False
    """Whether this is a server of the role `relay`: it stores no studies, and relays at the full
    speed of its connection. Clinics relay only while no such server is online."""
    limits: tuple[str, ...] = ()
    """Speed limits of copies, as `copies.limits` in the node's `config.toml`:
    `["mon-fri 08:00-18:00 2 Mbit/s"]`."""
    space_gb: Annotated[float, Meta(ge=0, le=1_000_000)] = ANY_SPACE_GB
    """Space that the site offers for the studies of others; the default means no limit."""

    @property
    def studies_per_day(self) -> int:
        """New studies of all modalities on the busiest weekday."""
        studies = self.studies_a_day
        return sum(studies.values()) if isinstance(studies, dict) else studies


@dataclass(frozen=True, slots=True)
class Prefetch:
    """With this table all sites prefetch priors. Each new study is an appointment."""

    priors: Annotated[int, Meta(ge=1, le=MAX_PREFETCH_PRIORS)] = PREFETCH_PRIORS
    """As `prefetch.priors` in the nodes' `config.toml`."""
    days: Annotated[int, Meta(ge=0, le=MAX_PREFETCH_DAYS)] = PREFETCH_DAYS
    """As `prefetch.days`."""
    booked_percent: Percent = 70
    """Share of the examinations with a worklist entry. Others are known by their first image."""
    lead_hours: Annotated[float, Meta(ge=0, le=10_000)] = 48.0
    """Mean time from the entry to the appointment; exponentially distributed."""
    no_show_percent: Annotated[int, Meta(ge=0, le=50)] = 8
    """Share of the entries whose patient does not come."""
    priors_a_patient: Annotated[float, Meta(ge=0, le=20)] = 2.0
    """Mean number of priors. `elsewhere_percent` of them were made at another site."""
    opened_percent: Percent = 70
    """Share of the selected priors that a physician opens."""
    read_minutes: Annotated[int, Meta(ge=0, le=600)] = 15
    """Time from the appointment until priors are opened."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A mesh of several clinics."""

    site: tuple[Site, ...]
    """The clinics, each as a table `[[site]]`."""
    name: Annotated[str, Meta(max_length=100)] = "clinics"
    """Title of the page."""
    copies: Annotated[int, Meta(ge=1, le=10)] = 2
    """Number of sites that keep each study, as `copies.least` in the nodes' `config.toml`. 1: only
    the site where it was made. Copies go where real nodes put them: to sites that are open when the
    others are closed."""
    least: Annotated[int, Meta(ge=0, le=10)] = 0
    """Another name for `copies`, which it replaces unless it is 0."""
    elsewhere_percent: Percent = 30
    """Share of the priors looked up that were made at another site."""
    recent_percent: Percent = 10
    """Share of the priors looked up that were made during the simulated days."""
    fetched_percent: Percent = 60
    """Share of the priors found at another site whose images are fetched."""
    archive_days: Annotated[int, Meta(ge=1, le=36_500)] = 730
    """Age of the archives at the beginning, in days."""
    days: Annotated[int, Meta(ge=1, le=28)] = 7
    """Number of simulated days, from Monday, 0:00."""
    repeats: Annotated[int, Meta(ge=1, le=100)] = 5
    """Number of repetitions with other patients and lookups, from which intervals are computed."""
    seed: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)] = 1
    """Seed of all random numbers."""
    prefetch: Prefetch | None = None
    moves: bool = True
    """As `copies.moves` in the nodes' `config.toml`."""
    punching: bool = True
    """Whether two sites that others cannot dial connect through both routers (hole punching), as
    real nodes usually do. Otherwise a relay carries their images."""

    def __post_init__(self) -> None:
        """Check values that depend on each other.

        Raises:
            InvalidValue: two of them exclude each other.
        """
        if not 2 <= len(self.site) <= MAX_SITES:
            raise InvalidValue(
                "site", f"has {len(self.site)}, not 2 to {MAX_SITES}", "Write [[site]] for each."
            )
        names = [site.name for site in self.site]
        for number, site in enumerate(self.site):
            _check(number, site, names)
            if site.rented_relay:
                _check_rented_relay(number, site, self.site)
        if self.holders > self.max_holders:
            raise InvalidValue(
                "least" if self.least else "copies",
                f"is {self.holders} for {self.max_holders} sites",
                "Use at most one for each.",
            )
        if not any(site.studies_per_day for site in self.site):
            raise InvalidValue("site", "has no studies at any site", "Set studies_a_day for one.")
        if not any(site.questions_a_day for site in self.site):
            raise InvalidValue("site", "has no queries at any site", "Set questions_a_day for one.")

    @classmethod
    def load(cls, file: Path) -> Self:
        """Read a plan file.

        Raises:
            LocalFault: it cannot be read, or a key or a value is wrong; the message has the line.
        """
        text = read_text(file)
        return cls.of(parse_toml(text, str(file)), str(file), text)

    @classmethod
    def of(cls, tree: Mapping[str, Any], file: str = "plan", text: str = "") -> Self:
        """The plan that these tables describe; `file` and its `text` are for error messages.

        Raises:
            LocalFault: a key or a value is wrong.
        """
        return toml_tables.read(cls, dict(tree), file, text)

    @property
    def holders(self) -> int:
        """Number of sites that keep each study."""
        return self.least or self.copies

    @property
    def max_holders(self) -> int:
        """Number of sites that can keep a study: all but the rented relays."""
        return sum(not site.rented_relay for site in self.site)

    def copy_bytes(self, site: int, minute: int) -> float:
        """Bytes of copies that a site's limits allow in this minute, by the first site's clock."""
        limits = read_limits(self.site[site].limits)
        if not limits:
            return inf
        weekday, local = divmod((minute + self.minutes_ahead(site)) % WEEK, DAY)
        return 60 * speed_at(limits, weekday, local)

    @property
    def week(self) -> SharedWeek:
        """The opening hours of all sites, by the clock of the first one."""
        return SharedWeek(
            [
                shifted(parse_hours(site.open), -self.minutes_ahead(number))
                for number, site in enumerate(self.site)
            ],
            self.reachable,
        )

    @property
    def reachable(self) -> int:
        """The sites that others can dial; bit i is site i."""
        return sum(site.reachable << number for number, site in enumerate(self.site))

    @property
    def punching_sites(self) -> int:
        """The sites at which hole punching works; bit i is site i."""
        works = (self.punching if site.punching is None else site.punching for site in self.site)
        return sum(1 << number for number, punches in enumerate(works) if punches)

    @property
    def rented_relays(self) -> int:
        """The sites that are rented relays; bit i is site i."""
        return sum(site.rented_relay << number for number, site in enumerate(self.site))

    @property
    def speeds_mbit(self) -> list[tuple[float, float]]:
        """Upload and download speed of each site."""
        return [(site.up_mbit, site.down_mbit) for site in self.site]

    def minutes_ahead(self, site: int) -> int:
        """Minutes by which a site's clock is ahead of the first site's."""
        first = utc_offset_minutes(self.site[0].time_zone)
        return utc_offset_minutes(self.site[site].time_zone) - first


def _check_rented_relay(number: int, relay: Site, sites: tuple[Site, ...]) -> None:
    path = f"site[{number}].rented_relay"
    if not relay.reachable:
        raise InvalidValue(path, "needs a site that others can dial", "Remove reachable = false.")
    is_partner = any(site.partner == relay.name for site in sites)
    if relay.studies_per_day or relay.questions_a_day or is_partner:
        raise InvalidValue(
            path,
            "is for a site that has no studies or queries, and is nobody's partner",
            "Remove this key. A clinic or hub that others can dial relays without it.",
        )


def _check(number: int, site: Site, names: list[str]) -> None:
    path = f"site[{number}]"
    if names.index(site.name) != number:
        raise InvalidValue(f"{path}.name", f"{site.name!r} is listed twice", "Rename one site.")
    try:
        parse_hours(site.open)
    except ValueError as error:
        raise InvalidValue(f"{path}.open", f"is wrong: {error}", FORMAT) from error
    try:
        utc_offset_minutes(site.time_zone)
    except ValueError as error:
        remedy = 'Write "Europe/Berlin" or "+01:00".'
        raise InvalidValue(f"{path}.time_zone", f"is wrong: {error}", remedy) from error
    try:
        read_limits(site.limits)
    except LocalFault as error:
        raise InvalidValue(f"{path}.limits", f"is wrong: {error.what}", error.mend) from error
    if site.partner and (site.partner not in names or site.partner == site.name):
        others = ", ".join(name for name in names if name != site.name)
        raise InvalidValue(
            f"{path}.partner",
            f"{site.partner!r} is not another site of the plan",
            f"There are {others}.",
        )
    for code in site.studies_a_day if isinstance(site.studies_a_day, dict) else ():
        if code not in CODES:
            known = f"There are {', '.join(CODES)}."
            raise InvalidValue(f"{path}.studies_a_day.{code}", "is not a known modality", known)
