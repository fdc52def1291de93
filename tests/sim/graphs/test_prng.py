"""Random numbers as arrays equal those of the protocol."""

import numpy as np
import pytest

from meshpacs.mesh.protocol.prng import Draws
from meshpacs_sim.graphs.prng import Prng, scaled


@pytest.mark.parametrize("seed", [0, 7, -1, 2**64 - 1])
def test_arrays_of_draws_equal_single_draws_of_the_protocol(seed: int) -> None:
    one_by_one, arrays = Draws(seed, b"node"), Prng(seed, b"node")
    for purpose, count in (("walk", 5), ("wait", 3), ("walk", 1_000)):
        expected = [one_by_one.bits(purpose) for _ in range(count)]
        drawn = arrays.bits(purpose, count)
        assert drawn.tolist() == expected


@pytest.mark.parametrize("bound", [1, 2, 10**6, 2**32 - 1, 2**32, 2**32 + 1, 3 * 2**50, 2**63])
def test_numbers_below_a_bound_equal_those_of_the_protocol(bound: int) -> None:
    one_by_one, arrays = Draws(3, b"node"), Prng(3, b"node")
    expected = [one_by_one.below("pick", bound) for _ in range(500)]
    assert arrays.below("pick", bound, 500).tolist() == expected


def test_the_smallest_and_largest_words_give_the_ends_of_the_range() -> None:
    ends = np.array([0, 2**64 - 1, 2**64 - 1, 2**32], np.uint64)
    for bound in (5, 2**40 + 1, 2**63):
        exact = [int(word) * bound >> 64 for word in ends.tolist()]
        assert scaled(ends, bound).tolist() == exact
    each = np.array([3, 7, 2**45, 2**60])
    exact = [word * bound >> 64 for word, bound in zip(ends.tolist(), each.tolist(), strict=True)]
    assert scaled(ends, each).tolist() == exact


def test_a_random_order_has_each_number_once() -> None:
    order = Prng(1, b"order").order("shuffle", 1_000)
    assert sorted(order.tolist()) == list(range(1_000))
    assert (order != np.arange(1_000)).sum() > 900
