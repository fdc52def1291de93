"""Pauses grow by a factor, up to the longest."""

import pytest

from meshpacs.common.backoff import Backoff


@pytest.mark.parametrize(
    ("backoff", "pauses"),
    [
        (Backoff(15, 100), [15, 30, 60, 100, 100]),
        (Backoff(0.5, 10.0, factor=4), [0.5, 2.0, 8.0, 10.0]),
        (Backoff(5, 3), [3, 3]),
    ],
)
def test_the_count_of_failures_and_the_last_pause_give_the_same_pauses(backoff, pauses):
    assert [backoff.pause(repeats) for repeats in range(len(pauses))] == pauses
    assert [backoff.after(last) for last in [0, *pauses[:-1]]] == pauses


def test_integer_pauses_stay_integers():
    backoff = Backoff(15, 100)
    assert {type(backoff.pause(1)), type(backoff.after(0))} == {int}


def test_no_count_of_failures_overflows():
    assert Backoff(2.0, 300.0).pause(10**9) == 300.0
