"""The megabytes that a clinic sends in a working day, for searches, an open list and upkeep.

It simulates some minutes of each mesh, and scales them. Two lists stand for all: if every clinic
has one, a clinic sends on average what one list costs the whole mesh. The same holds for searches.

The figures leave out encryption, TCP and IP, and that a change also alters the holders' answers. A
list of unread studies, limited readers, and idle links behind routers cost more.
"""

from collections import Counter
from statistics import fmean

from meshpacs_sim.lab import Scenario, run

DAY_S = 10 * 3_600
SEARCHES_A_DAY = 20
CHANGES_PER_HOUR = 12
LISTS = 2
INTERVAL_S = 3_600 // CHANGES_PER_HOUR
"""Each clinic changes once in this time. Lists open in the first interval; the second counts."""


def bytes_a_day(clinics: int) -> list[float]:
    """The bytes that a clinic sends for searches, lists and upkeep."""
    scenario = Scenario.of(
        {
            "mesh": {"size": clinics},
            "content": {"copies": [2]},
            "workload": {"queries_per_minute": 6},
            "lists": {"clinics": LISTS, "changes_per_hour": CHANGES_PER_HOUR},
            "measure": {
                "warm_up_s": 120,
                "duration_s": 2 * INTERVAL_S - 120,
                "sample_s": INTERVAL_S,
            },
        }
    )
    results = run(scenario).results
    sent: Counter[str] = Counter()
    for row in results.traffic.to_pylist():
        if row["from_us"] == INTERVAL_S * 1_000_000:
            sent[row["purpose"]] = row["bytes"] * DAY_S // INTERVAL_S
    searches = SEARCHES_A_DAY * fmean(results.queries["bytes"].to_pylist())
    return [searches, sent["lists"] / LISTS, sent["upkeep"] / clinics]


if __name__ == "__main__":
    print("MB sent by a clinic in ten hours")
    print("clinics searches    lists   upkeep")
    for size in (5, 30, 100):
        print(f"{size:7}", *(f"{sent / 1e6:8.1f}" for sent in bytes_a_day(size)))
