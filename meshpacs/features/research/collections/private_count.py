"""An ε-differentially private count of patients, with δ = 0. It does no I/O.

Two archives are neighbours if one lacks one patient, with all studies. Whether a study matches
depends on that study alone, so each number here changes by at most 1 between neighbours. With
discrete Laplace noise of scale 1/e such a number is e-private, and the parts add up:

    for each of k words   whether its patients plus noise reach `FEWEST`   ε / 2k
    the count             given the words that failed                      ε / 2, or ε if k = 0

All else in an answer follows from these results and the query.
"""

import math
from collections.abc import Callable, Collection
from fractions import Fraction
from random import Random

from meshpacs.common.structs import Frozen
from meshpacs.query.text import AnyOf, Not, Term, TextQuery

FEWEST = 10
"""Smaller counts are given as 0, and words of fewer patients match nothing; both after noise."""


class PrivateCount(Frozen):
    patients: int
    margin: int
    """The bound within which the noise stays in at least 95 % of counts."""
    rare: frozenset[str]
    """The words that have matched nothing."""


def private_count(
    query: TextQuery,
    words: Collection[str],
    epsilon: Fraction,
    random: Random,
    *,
    has_patients: Callable[[str, int], bool],
    patients_without: Callable[[frozenset[str]], int],
) -> PrivateCount:
    """Count with noise. Outside tests, `random` must be the system's secure source.

    `has_patients` says whether at least so many patients have one of the query's `words`.
    `patients_without` is the true count, as if no study had the given words.
    """
    share = epsilon / 2 if words else epsilon
    rare = frozenset(
        word
        for word in sorted(words)
        if not has_patients(word, FEWEST - discrete_laplace(share / len(words), random))
    )
    noisy = patients_without(rare) + discrete_laplace(share, random)
    is_told = noisy >= FEWEST and _can_match(query, rare)
    return PrivateCount(noisy if is_told else 0, margin(share), rare)


def _can_match(query: TextQuery, rare: frozenset[str]) -> bool:
    """Whether a query can match at all. If it needs a rare word, its count would be mere noise."""
    if isinstance(query, Term):
        return rare.isdisjoint(query.words)
    if isinstance(query, Not):
        return True
    return (any if isinstance(query, AnyOf) else all)(_can_match(p, rare) for p in query.parts)


def margin(epsilon: Fraction) -> int:
    """The smallest bound within which `discrete_laplace` stays with a probability of 95 %."""
    return math.ceil(math.log(40 / (1 + math.exp(-epsilon))) / epsilon) - 1


def discrete_laplace(epsilon: Fraction, random: Random) -> int:
    """An integer n with a probability proportional to exp(-epsilon * |n|), exactly.

    This is the sampler of Canonne, Kamath and Steinke (The Discrete Gaussian for Differential
    Privacy, 2020). It uses only integers, as the gaps between floats would void the guarantee.
    """
    steps = epsilon.denominator
    while True:
        drawn = random.randrange(steps)
        if not _bernoulli_exp(drawn, steps, random):
            continue
        while _bernoulli_exp(1, 1, random):
            drawn += steps
        size = drawn // epsilon.numerator
        is_negative = random.randrange(2)
        if size or not is_negative:  # else 0 would come twice as often
            return -size if is_negative else size


def _bernoulli_exp(numerator: int, denominator: int, random: Random) -> bool:
    """True with the probability exp(-numerator / denominator), for a fraction from 0 to 1."""
    trials = 1
    while random.randrange(denominator * trials) < numerator:
        trials += 1
    return trials % 2 == 1
