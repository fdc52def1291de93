"""The measures that a user-defined protocol records, and their names in the results.

A count for a query becomes a column of `queries`; the other measures become rows of `totals`. The
end of a name says which kind it is, so a report needs no other description of it.

Totals and means include the warm-up.
"""

import re
from collections import Counter, defaultdict
from math import isfinite

PREFIX = "own_"
PER_QUERY = "_per_query"
TOTAL = "_total"
MEAN = "_mean"

MAX_MEASURES = 100
"""Maximum names in a run. More come from a name that contains a query or a node."""

_NAME = re.compile(r"\w{1,60}", re.ASCII)


def label_of(key: str) -> str:
    """Describe a custom measure in words: `own_index_size_mean` is "index size: mean"."""
    endings = {PER_QUERY: " per query", TOTAL: ": total of a run", MEAN: ": mean"}
    end = next((ending for ending in endings if key.endswith(ending)), "")
    return key.removeprefix(PREFIX).removesuffix(end).replace("_", " ") + endings.get(end, "")


class OwnMeasures:
    """Adds up the values that the nodes of one run record."""

    def __init__(self) -> None:
        self._sums: dict[str, defaultdict[int | None, float]] = {}
        """By key, and by the number of the query or None."""
        self._observations = Counter[str]()

    def count(self, name: str, amount: float, query: int | None) -> None:
        """Add an amount to the count of a query, or to that of the whole run."""
        self._add(name, TOTAL if query is None else PER_QUERY, amount, query)

    def observe(self, name: str, value: float) -> None:
        """Add a value to those of which the run reports the mean."""
        self._observations[self._add(name, MEAN, value, None)] += 1

    def _add(self, name: str, kind: str, value: float, query: int | None) -> str:
        if not isfinite(value):
            raise ValueError(f"the measure {name} takes finite numbers, not {value}")
        if (key := f"{PREFIX}{name}{kind}") not in self._sums:
            if type(name) is not str or not _NAME.fullmatch(name):
                raise ValueError(
                    f"a measure's name has 1 to 60 letters, digits and _: {name!r:.80}"
                )
            if len(self._sums) == MAX_MEASURES:
                raise ValueError(f"a run has at most {MAX_MEASURES} measures; {name} is one more")
            self._sums[key] = defaultdict(float)
        self._sums[key][query] += float(value)
        return key

    def columns(self, queries: list[int]) -> dict[str, list[float]]:
        """The counts of the queries with these numbers."""
        return {
            key: [sums.get(query, 0.0) for query in queries]
            for key, sums in sorted(self._sums.items())
            if key.endswith(PER_QUERY)
        }

    def totals(self) -> dict[str, float]:
        """The counts of the whole run, and the means."""
        return {
            key: sums[None] / self._observations.get(key, 1)
            for key, sums in sorted(self._sums.items())
            if not key.endswith(PER_QUERY)
        }
