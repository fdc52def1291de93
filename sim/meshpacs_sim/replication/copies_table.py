"""The table `[copies]` of a scenario: how clinics keep copies of studies, for how long, and why."""

from dataclasses import dataclass
from typing import Annotated, Literal

from msgspec import Meta

from meshpacs.mesh.replication.policy import Policy
from meshpacs_sim.choices import OneOf
from meshpacs_sim.replication.policies import POLICIES, Even, NoCopies
from meshpacs_sim.strategies.placement import PLACEMENTS, Placement
from meshpacs_sim.strategies.replication import REPLICATIONS, Replication

MAX_STUDIES = 100_000_000
"""Maximum studies of one run. Each needs 25 bytes, and 24 for every 64 clinics."""

MAX_CLINICS = 2_000

MAX_DAYS = 3_660

Count = Annotated[int, Meta(ge=0, le=100_000)]
Percent = Annotated[int, Meta(ge=0, le=100)]
Amount = Annotated[float, Meta(gt=0, le=1_000_000)]
Gigabytes = Annotated[float, Meta(ge=0, le=1_000_000)]
Days = Annotated[int, Meta(ge=0, le=MAX_DAYS)]

NAMED: dict[str, type[Policy]] = {"meshpacs": Policy, "none": NoCopies, "oracle": Policy}
NAMED |= {**REPLICATIONS, **PLACEMENTS}

Strategy = OneOf(
    "policy", POLICIES, members=("wanted_copies", "drop_order"), words=(*NAMED, "even")
)


@dataclass(frozen=True, slots=True)
class CopiesTable:
    """Clinics store studies and keep copies of each other's before the searches, and go on while
    these run. The searches are for studies older than a day, rare and popular ones in turn.
    """

    days: Days = 0
    """Simulated days before the searches; 0: none, and the table `content` says who holds what."""
    strategy: Annotated[str | Policy, Strategy] = "meshpacs"
    """The replication policy: `meshpacs` (that of real nodes), `none`, `even`, `logarithmic`,
    `owner`, `path`, `random`, `uniform`, `proportional`, `square_root`, `oracle`, your own
    `module:Class`, or a table with parameters. `meshpacs help own-policies` explains them."""
    least: Annotated[int, Meta(ge=1, le=16)] = 2
    """Number of clinics that should hold each study."""
    most: Annotated[int, Meta(ge=1, le=16)] = 4
    """Upper limit of that number, for studies that many clinics use."""
    even_copies: Annotated[float, Meta(ge=1, le=16)] = 2.0
    """With the strategy `even`: mean number of clinics that hold a study."""
    cache_gb: Gigabytes = 2_000.0
    """Size of each clinic's cache of the studies that it has fetched."""
    space_gb: Amount | Annotated[tuple[Gigabytes, ...], Meta(min_length=1)] = 4_000.0
    """Space that each clinic offers for the studies of others. A list has that of each node, from
    node 0; its last value applies to all further nodes."""
    line_mbit: Amount = 20.0
    """Speed in Mbit/s at which each clinic sends copies, and receives them."""
    studies_a_day: Count = 50
    """New studies of a clinic, on average over all days."""
    study_mb: Amount = 100.0
    """Size of a study."""
    requests_a_day: Count = 100
    """Studies that a clinic looks up, on average over all days. The n-th latest is chosen about n
    times less often than the latest."""
    elsewhere_percent: Percent = 30
    """Share of these lookups that are for studies of other clinics."""
    popular_percent: Percent = 20
    """Share of the lookups of other clinics' studies that are for popular ones."""
    popular_one_in: Annotated[int, Meta(ge=2, le=100_000)] = 1_000
    """One study in this many is popular."""
    zipf: Annotated[float, Meta(ge=0, le=2)] = 0.0
    """Above 0, this exponent s replaces `popular_percent`: each study has a random rank i, and is
    requested from elsewhere in proportion to 1 / i^s at any age. The first ranks are popular."""
    holidays: Annotated[int, Meta(ge=0, le=100)] = 10
    """Public holidays a year, different in each time zone. Nodes that are always on stay on."""
    vacation_days: Annotated[int, Meta(ge=0, le=100)] = 14
    """Yearly vacation of each clinic, in one block. Nodes that are always on stay on."""
    announced_percent: Percent = 80
    """Share of the vacations that the clinic announces to the others."""
    outages: Annotated[int, Meta(ge=0, le=365)] = 4
    """Other interruptions of each node a year."""
    outage_hours: Annotated[int, Meta(ge=1, le=1_000)] = 6
    """Duration of an interruption."""
    lost_disks_percent: Percent = 2
    """Share of the clinics that lose their disk each year."""
    replaced_days: Annotated[int, Meta(ge=0, le=100)] = 3
    """Days until the node is back, with an empty disk."""
    days_off: Annotated[int, Meta(ge=0, le=100)] = 0
    """Single days a year on which each clinic stays closed without announcing it; some fall on
    weekends. Nodes that are always on stay on."""
    hard_off_percent: Percent = 0
    """Share of the clinics that close which switch their computer off without stopping the node.
    With the engine only."""
    join_days: tuple[Days, ...] = ()
    """The day on which each node, from node 0, joins the mesh. Further nodes are members from the
    beginning."""
    moves: bool = True
    """Whether copies move, so that the nodes that are always on hold the recent studies. Where
    these are full, moves make a simulation two to five times slower."""
    demand: Literal["lookups", "visits"] = "lookups"
    """`lookups`: clinics make `requests_a_day` requests. `visits`: each new study is a patient's
    visit, at which the clinic opens that patient's priors. `elsewhere_percent` of the return visits
    are then at one of two other clinics than the first."""
    return_percent: Annotated[int, Meta(ge=0, le=99)] = 70
    """Share of the visits after which the patient returns."""
    return_days: Annotated[float, Meta(gt=0, le=MAX_DAYS)] = 21.0
    """Median time until a patient returns. It is log-normal, and its mean is 2.2 times as long."""
    priors: Annotated[int, Meta(ge=1, le=20)] = 3
    """Number of the patient's latest studies that are opened at a visit."""

    def spaces_gb(self, clinics: int) -> list[float]:
        """The space that each of this number of clinics offers."""
        listed = self.space_gb if isinstance(self.space_gb, tuple) else (self.space_gb,)
        return [listed[min(clinic, len(listed) - 1)] for clinic in range(clinics)]

    @property
    def policy(self) -> Policy:
        """The policy that `strategy` names."""
        if not isinstance(self.strategy, str):
            return self.strategy
        return Even(self.even_copies) if self.strategy == "even" else NAMED[self.strategy]()

    @property
    def has_moves(self) -> bool:
        """Whether copies move. A class that only resembles a `Policy` lacks the decisions."""
        if self.strategy == "even" or isinstance(self.policy, Placement | Replication):
            return False
        return self.moves and self.least > 1 and isinstance(self.policy, Policy)

    @property
    def policy_name(self) -> str:
        """The name of the policy, without its module and parameters."""
        name = self.strategy if isinstance(self.strategy, str) else Strategy.name_of(self.strategy)
        return name.rpartition(":")[2].replace("_", " ")

    def search_hours(self, clinics: int, hours: int) -> int:
        """How many of these hours of searches can be simulated without exceeding `MAX_STUDIES`."""
        days = min(MAX_DAYS, MAX_STUDIES // (clinics * self.studies_a_day) - self.days)
        return min(hours, 24 * days)

    def check(self, clinics: int) -> None:
        """Check that this number of clinics can be simulated.

        Raises:
            ValueError: there are too many clinics or studies, or a list does not suit them.
        """
        if not self.days:
            return
        if self.most < self.least:
            raise ValueError(f"has copies.most {self.most}, less than copies.least {self.least}")
        if clinics > MAX_CLINICS:
            raise ValueError(f"has copies for {clinics:,} clinics; at most {MAX_CLINICS:,} can be")
        for key, values in (("space_gb", self.space_gb), ("join_days", self.join_days)):
            if isinstance(values, tuple) and len(values) > clinics:
                raise ValueError(f"has {len(values)} values in copies.{key} for {clinics} nodes")
        if (last := max(self.join_days, default=0)) >= self.days:
            raise ValueError(f"has copies.join_days {last}, which must be less than copies.days")
        if self.demand == "visits" and isinstance(self.policy, Placement):
            raise ValueError(
                f"has copies.strategy {self.policy_name}, which must know the rate of requests for "
                'each study, and so takes copies.demand = "lookups"'
            )
        studies = self.days * clinics * self.studies_a_day
        if not clinics <= studies <= MAX_STUDIES:
            raise ValueError(
                f"has {studies:,} studies in copies.days; there can be {clinics:,} (one for each "
                f"clinic) to {MAX_STUDIES:,}"
            )
