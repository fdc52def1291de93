"""Compiled floods send what the real protocol sends, and differences are detected."""

from typing import Any

import pytest

from meshpacs.common.structs import replace
from meshpacs_sim import __main__ as command
from meshpacs_sim.kernel import floods
from meshpacs_sim.strategies.flooding import Everyone
from meshpacs_sim.strategies.strategy import Kind, Outcomes, Scene, Searches
from meshpacs_sim.verification import compiled_floods
from meshpacs_sim.verification.compiled_floods import Asks, Compared, compare
from meshpacs_sim.verification.safety import Violation

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize("seed", [1, 2, 3, 4, 5, 10, 12, 16, 28])
def test_compiled_floods_send_what_the_protocol_sends(seed: int) -> None:
    run = compare(seed)
    assert run.queries == 4
    assert run.messages["Ask"] == run.messages["Closed"] > 0


def test_an_ask_that_takes_a_microsecond_more_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    flood = floods.timed_flood

    def late(*words: Any, high_us: int, **options: Any) -> floods.Flood:
        return flood(*words, high_us=high_us + 1, **options)

    monkeypatch.setattr(floods, "timed_flood", late)
    with pytest.raises(Violation, match=r"first .* of \d+: compiled .*, protocol .*seed 2"):
        compare(2)


def test_a_missing_ask_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    asks = compiled_floods.strategy_asks

    def fewer(*words: Any) -> Asks:
        found = asks(*words)
        return replace(found, received=dict.fromkeys(found.received, 1))

    monkeypatch.setattr(compiled_floods, "strategy_asks", fewer)
    with pytest.raises(Violation, match=r"copies received of \d+: compiled 1, protocol 2"):
        compare(2)


def test_a_strategy_that_sends_other_messages_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    search = Everyone.search

    def unacknowledged(self: Everyone, scene: Scene, searches: Searches) -> Outcomes:
        found = search(self, scene, searches)
        kinds = found.kinds.copy()
        kinds[:, Kind.CLOSED] = 0
        return replace(found, kinds=kinds)

    monkeypatch.setattr(Everyone, "search", unacknowledged)
    with pytest.raises(Violation, match=r"messages of Closed: compiled 0, protocol"):
        compare(2)


def test_the_command_compares_and_counts(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["twins", "--seeds", "2", "--first", "2", "--verbose"]) == 0
    output = capsys.readouterr().out
    assert "seed 2: grid(6,4), 4 queries, Ask 108" in output
    assert "twins: 2 runs from seed 2" in output
    assert output.splitlines()[-1].startswith("verdict: all held (")


def test_the_command_names_the_seed_that_differs(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def differ(seed: int) -> Compared:
        assert seed != 3, "hops of 5 differ"
        return compare(seed)

    monkeypatch.setattr(compiled_floods, "compare", differ)
    assert command.main(["twins", "--seeds", "3", "--first", "2"]) == 2
    output = capsys.readouterr().out
    assert "seed 3: AssertionError: hops of 5 differ" in output
    assert "again: python -m meshpacs_sim twins --first 3 --seeds 1" in output
