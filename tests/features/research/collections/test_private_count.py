"""No answer is more than exp(ε) times as likely with one patient as without."""

import hmac
import math
from collections import Counter
from fractions import Fraction
from random import Random

import pytest

from meshpacs.features.research.collections.private_count import (
    discrete_laplace,
    margin,
    private_count,
)
from meshpacs.query.text import parse_text
from tests.costs import sampled_rows

EPSILON = Fraction(1, 2)
TRIALS = 20_000


def count(archive, words, random):
    """The patients with any of the words. An archive has a set of words for each patient."""
    return private_count(
        parse_text(" OR ".join(words) or "Modality:CT"),
        words,
        EPSILON,
        random,
        has_patients=lambda word, fewest: sum(word in each for each in archive) >= fewest,
        patients_without=lambda rare: sum(not words or bool(each - rare) for each in archive),
    )


def count_of_0_3_0(archive, words, random):
    frequent = {word for word in words if sum(word in each for each in archive) >= 10}
    patients = [n for n, each in enumerate(archive) if not words or each & frequent]
    digest = hmac.digest(random.randbytes(32), bytes(patients), "sha256")
    noisy = len(patients) + int.from_bytes(digest[:8]) % 11 - 5
    return 0 if noisy < 10 else (noisy + 5) // 10 * 10


def least_loss(mechanism, patients, words):
    """A lower confidence bound of ε, from the answers of two neighbouring archives."""
    random = Random(1)
    one, other = (
        Counter(mechanism([set(words)] * n, words, random) for _ in range(TRIALS))
        for n in (patients, patients + 1)
    )
    # The square root of a frequency has a standard deviation of at most 0.5.
    roots = (sorted((math.sqrt(one[each]), math.sqrt(other[each]))) for each in one | other)
    return 2 * math.log(max((more - 1.5) / (less + 1.5) for less, more in roots))


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("patients", "words"),
    sampled_rows([(4, ()), (29, ()), (9, ("cyst",)), (9, ("cyst", "tear", "mass"))], every=4),
)
def test_neighbouring_archives_hold_the_stated_epsilon_and_the_old_noise_does_not(patients, words):
    assert EPSILON / 3 < least_loss(count, patients, words) <= EPSILON
    assert least_loss(count_of_0_3_0, patients, words) > 10 * EPSILON


@pytest.mark.parametrize("epsilon", [Fraction(1, 4), Fraction(3, 10), Fraction(3, 2)])
def test_the_noise_is_discrete_laplace_and_keeps_its_margin(epsilon):
    random = Random(2)
    drawn = Counter(discrete_laplace(epsilon, random) for _ in range(TRIALS))
    expected = {n: math.tanh(epsilon / 2) * math.exp(-epsilon * abs(n)) for n in range(-30, 31)}
    assert all(abs(math.sqrt(drawn[n]) - math.sqrt(p * TRIALS)) < 2 for n, p in expected.items())
    assert sum(p for n, p in expected.items() if abs(n) <= margin(epsilon)) >= 0.95
    assert sum(p for n, p in expected.items() if abs(n) < margin(epsilon)) < 0.95
