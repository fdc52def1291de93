"""Patients' visits as the demand for studies: each new study is a visit, which opens its priors.

A patient has a home clinic and two others. A patient who is due at a clinic gets its next study;
if nobody is due, that study is of a new patient.
"""

from heapq import heappop, heappush
from random import Random

import numpy as np
import numpy.typing as npt

from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.strategies.strategy import Int64s

NO_PRIOR = -1

SPREAD = 1.25
"""Standard deviation of the logarithm of the time between two visits. With a median of 95 days it
gives about the 203 ± 385 days of relevant priors (Wirth et al., PMID 16528557, abstract)."""


def latest_priors(
    table: CopiesTable, origins: npt.NDArray[np.int16], starts: Int64s, joins: Int64s, seed: int
) -> Int64s:
    """For each study, the previous study of its patient, or `NO_PRIOR`.

    `origins` has the owner of each study, `starts` the number of studies before each hour, and
    `joins` the hour in which each clinic joins.
    """
    random = Random(seed)  # noqa: S311
    size = len(joins)
    priors = np.full(len(origins), NO_PRIOR)
    # For each clinic, a heap of patients: when they are due, their latest study, their clinics.
    expected: list[list[tuple[float, int, list[int]]]] = [[] for _ in range(size)]
    for hour in range(len(starts) - 1):
        for study in range(starts[hour], starts[hour + 1]):
            clinic = int(origins[study])
            if expected[clinic] and expected[clinic][0][0] < hour:
                _, priors[study], clinics = heappop(expected[clinic])
            else:
                clinics = [clinic, *((clinic + random.randrange(1, size)) % size for _ in range(2))]
            if random.random() * 100 >= table.return_percent:
                continue
            due = hour + 24 * table.return_days * random.lognormvariate(0, SPREAD)
            home = clinics[0]
            other = random.choice(clinics[1:])
            is_elsewhere = random.random() * 100 < table.elsewhere_percent and joins[other] <= due
            heappush(expected[other if is_elsewhere else home], (due, study, clinics))
    return priors
