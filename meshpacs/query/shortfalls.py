"""The reasons why the result of a search may be incomplete.

`QueryResult.shortfalls` lists them, the most important first. C-FIND, QIDO-RS, retrievals, the
page, the priors, the commands and the Python client only put that list into words. So a new reason
is decided here, and `tests/node/search/test_shortfalls.py` fails until each of them names it.

A reason does not make a request fail; `node/search/gaps.py` decides that. `OTHER_NAME`, `LOCKED`
and `LOST` leave a result `complete` and `covered`: every clinic has said all that it can.
"""

from collections.abc import Iterable
from enum import StrEnum

from meshpacs.common.structs import Frozen
from meshpacs.query.query import MemberAnswer, Status


class Reason(StrEnum):
    """Why matches may be missing, in the order of importance."""

    TRUNCATED = "truncated"
    """More matches exist than were returned."""
    OTHER_NAME = "other_name"
    """A study with another name is left out, although it may belong to the patient of an order."""
    MISSING = "missing"
    """A clinic's studies were searched neither there nor at others."""
    WITHHELD = "withheld"
    """A clinic does not show its studies for this search."""
    UNINDEXED = "unindexed"
    """A clinic has not yet indexed some studies for this search."""
    UNCERTAIN = "uncertain"
    """Counts may be too low, or the search has ended before all of it was certain."""
    LOCKED = "locked"
    """This node withholds studies that may match, because it lacks the key to a correction."""
    LOST = "lost"
    """A clinic has lost images of studies that may match."""


class Shortfall(Frozen):
    """One reason why a result may be incomplete."""

    reason: Reason
    clinic: str = ""
    """The name of the clinic that it concerns; empty if it concerns the whole result."""
    studies: int = 0
    """For `unindexed`, `locked` and `lost`: the number of studies that may match. Otherwise 0."""


def shortfalls_of(answer: MemberAnswer, clinic: str = "") -> list[Shortfall]:
    """What the answer of one member may lack. `clinic` is the member's name."""
    found = [Shortfall(Reason.MISSING, clinic)] if answer.is_missing else []
    if answer.status is Status.TRUNCATED:
        found.append(Shortfall(Reason.TRUNCATED, clinic))
    counts = {
        Reason.UNINDEXED: answer.unindexed,
        Reason.LOCKED: answer.locked,
        Reason.LOST: answer.lost,
    }
    return found + [Shortfall(reason, clinic, count) for reason, count in counts.items() if count]


def in_order(shortfalls: Iterable[Shortfall]) -> tuple[Shortfall, ...]:
    """The most important first. Of several with one reason and clinic, the largest counts."""
    ascending = sorted(
        shortfalls, key=lambda s: (list(Reason).index(s.reason), s.clinic, s.studies)
    )
    return tuple({(s.reason, s.clinic): s for s in ascending}.values())
