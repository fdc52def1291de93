"""Replication policies to compare with. Those of the literature are in `strategies/`."""

import math
from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta

from meshpacs.mesh.replication.policy import PER_ROOT, Policy, Study
from meshpacs_sim.strategies.replication import Replication


@dataclass(frozen=True)
class Meshpacs(Policy):
    """The policy of real nodes: copies grow with the square root of the demand."""

    per_root: Annotated[float, Meta(gt=0, le=16)] = PER_ROOT
    """Copies per square root of the demand, rounded up."""


@dataclass(frozen=True)
class Logarithmic(Policy):
    """A constant plus log(demand) / -log(1 - availability) copies, rounded. This serves most
    requests if the demand is known, and holders are online independently of each other.
    """

    constant: Annotated[float, Meta(ge=-16, le=16)] = 2.0
    """Copies of a study with a demand of 1."""
    availability: Annotated[float, Meta(gt=0, lt=1)] = 0.5
    """Assumed probability that a holder is online for a request."""

    def wanted_copies(self, study: Study) -> float:
        if not study.demand:
            return study.least
        return round(self.constant + math.log(study.demand) / -math.log(1 - self.availability))


@dataclass(frozen=True)
class Even(Policy):
    """The same number of copies whatever the demand, placed as by real nodes."""

    copies: Annotated[float, Meta(ge=1, le=16)] = 2.0
    """Mean number of clinics that hold a study."""

    def wanted_copies(self, study: Study) -> float:  # noqa: ARG002
        return self.copies


@dataclass(frozen=True)
class NoCopies(Replication):
    """A study is only at its owner."""

    def new_holders(self, *_: object) -> list[int]:
        return []


POLICIES = {"meshpacs": Meshpacs, "logarithmic": Logarithmic, "even": Even}
