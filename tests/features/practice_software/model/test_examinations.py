"""Which examinations a message means, and which orders a study answers."""

import pytest

from meshpacs.features.practice_software.model import examinations
from meshpacs.features.practice_software.model.examinations import Intent
from meshpacs.node.worklist.placed_orders import OrderNumbers
from tests.features.practice_software.model.placed import LEFT, RIGHT, placed

BOTH, MADE_UP, CANCELLED = (
    [LEFT, RIGHT],
    placed("1.3", "20270131001"),
    placed("1.4", cancelled=True),
)


@pytest.mark.parametrize(
    ("text", "side"), [("Knie LINKS", "left"), ("left and right", "bilateral"), ("Cleft", "")]
)
def test_only_a_whole_word_names_a_side(text, side):
    assert examinations.side_in(text) == side


@pytest.mark.parametrize(
    ("text", "side", "fitted"),
    [
        ("Knee\\hip\n", "", "Knee/hip"),
        ("Left knee", "left", "Left knee"),
        ("x" * 70 + " left", "left", "x" * 58 + ", left"),
    ],
)
def test_a_description_fits_and_keeps_its_side(text, side, fitted):
    assert examinations.fitted_description(text, side) == fitted


@pytest.mark.parametrize(
    ("sent", "is_same"), [({}, True), ({"placer": "P2"}, False), ({"side": "right"}, False)]
)
def test_only_given_values_contradict_each_other(sent, is_same):
    assert examinations.is_same_examination(OrderNumbers(**sent), LEFT.numbers) is is_same


@pytest.mark.parametrize(
    ("intent", "sent", "orders", "meant"),
    [
        (Intent.NEW, {"side": "left"}, BOTH, [LEFT]),
        (Intent.NEW, {"side": "right"}, [LEFT], []),
        (Intent.NEW, {"accession": "A2"}, [MADE_UP], [MADE_UP]),
        (Intent.CHANGE, {"service": "K"}, [LEFT, MADE_UP], [LEFT]),
        (Intent.CHANGE, {"side": "right"}, [LEFT], [LEFT]),
        (Intent.CHANGE, {"accession": "A2"}, [LEFT], [LEFT]),
        (Intent.CHANGE, {"accession": "A2"}, BOTH, []),
        (Intent.CHANGE, {"accession": "A2", "service": "H"}, [LEFT], []),
        (Intent.CANCEL, {}, BOTH, BOTH),
        (Intent.CANCEL, {"service": "H"}, [LEFT], [LEFT]),
        (Intent.CANCEL, {"service": "H"}, BOTH, []),
        (Intent.CANCEL, {"side": "right"}, [LEFT], []),
    ],
)
def test_a_message_means_the_examinations_that_it_agrees_with(intent, sent, orders, meant):
    assert examinations.meant(OrderNumbers(**sent), orders, intent) == meant


@pytest.mark.parametrize(
    ("uid", "accession", "side", "orders", "answered"),
    [
        ("1.2", "", "", BOTH, [RIGHT]),
        ("9", "A1", "", BOTH, []),
        ("9", "A1", "left", BOTH, [LEFT]),
        ("9", "A1", "", [LEFT, CANCELLED], [LEFT]),
        ("9", "A1", "", [CANCELLED], [CANCELLED]),
        ("9", "", "", [LEFT], []),
    ],
)
def test_a_study_answers_only_one_procedure(uid, accession, side, orders, answered):
    assert examinations.answered(uid, accession, orders, side) == answered


@pytest.mark.parametrize(
    ("date", "is_old"), [("20261201", True), ("2026.12.02", False), ("", False)]
)
def test_an_order_may_follow_its_study_by_30_days(date, is_old):
    assert examinations.predates(date, LEFT) is is_old


@pytest.mark.parametrize(
    ("sent", "related"),
    [
        ({"study_uid": "1.1"}, BOTH),
        ({"accession": "A1"}, BOTH),
        ({"placer": "P1"}, [*BOTH, MADE_UP]),
        ({"placer": "P1", "accession": "A2"}, []),
        ({}, []),
    ],
)
def test_orders_with_one_accession_number_are_related(sent, related):
    assert examinations.related(OrderNumbers(**sent), [*BOTH, MADE_UP]) == related
