"""The closing count of a job."""

import pytest

from meshpacs.cli.output import Line, tally_lines
from meshpacs.common import tally as module
from meshpacs.common.tally import UNEXPLAINED, NotDone, Tally
from meshpacs.node.core.view_json import to_json


def test_an_item_without_a_reason_is_a_fault() -> None:
    tally = Tally.of(5, 3, [NotDone("1.2", "Erased.", is_fault=False)])
    assert not tally.complete
    assert tally.not_done[0] == NotDone("", UNEXPLAINED, 1)


def test_items_that_are_left_out_on_purpose_or_have_arrived_meanwhile_are_no_fault() -> None:
    tally = Tally.of(3, 3, [NotDone("1.2", "Erased.", is_fault=False)], "studies")
    assert tally.complete
    assert tally.summary("copied") == "4 studies expected: 3 copied, 1 left out."
    assert tally.describe(tally.not_done[0]) == "Study 1.2: Erased."


def test_rows_past_the_limit_are_still_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_TALLY_ROWS", 1)
    tally = Tally.of(6, 0, [NotDone(f"1.{n}", "Lost.", n) for n in (1, 2, 3)])
    assert tally.not_done == (NotDone("1.1", "Lost."), NotDone("", "Lost.", 5))


def test_a_command_names_each_item_with_its_study_and_reason() -> None:
    rows = [NotDone("1.1", "Erased.", 2, is_fault=False), NotDone("1.2", "Lost.", item="1.2.3")]
    assert list(tally_lines(to_json(Tally.of(6, 3, rows)), "exported")) == [
        Line("6 images expected: 3 exported, 2 left out, 1 failed.", "red"),
        Line("  Study 1.2, image 1.2.3: Lost.", err=True),
        Line("  Study 1.1, 2 images: Erased."),
    ]
