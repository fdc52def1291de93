"""Floods send as many messages as PROTOCOL 4.7 computes from the graph.

`python -m meshpacs_sim identities` checks many more graphs.
"""

import pytest

from meshpacs_sim.verification.message_counts import LONGEST_US, check_message_counts, ttls
from tests.costs import sampled

SEEDS = range(20)
"""Small and large graphs of all five kinds, with odd and with even TTLs."""


@pytest.mark.parametrize("seed", sampled(SEEDS, every=5))
def test_floods_send_the_messages_that_the_graph_implies(seed: int) -> None:
    run = check_message_counts(seed)
    assert run.queries == 4
    assert run.slowest_us < LONGEST_US


def test_every_ttl_is_checked_on_every_kind_of_graph() -> None:
    checked = {(seed % 5, ttl) for seed in SEEDS for ttl in ttls(seed)}
    assert checked == {(kind, ttl) for kind in range(5) for ttl in range(1, 7)}
