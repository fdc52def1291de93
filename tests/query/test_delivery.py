"""Validation of delivery orders, and counting of sub-operations."""

import pytest

from meshpacs.common.limits import MAX_DELIVERY_UIDS
from meshpacs.query.delivery import (
    MAX_REASONS,
    DeliveryOrder,
    DeliveryResult,
    SubOperationCounts,
    is_uid,
)


@pytest.mark.parametrize(
    ("order", "words"),
    [
        (DeliveryOrder("CT1"), ""),
        (DeliveryOrder("CT1", ("1.2",), ("1.3",), ("1.4",), "VIEWER", 65_535, 2), ""),
        (DeliveryOrder("CT1", ("1",) * MAX_DELIVERY_UIDS), ""),
        (DeliveryOrder(""), "destination is not an AE title"),
        (DeliveryOrder("CT1", originator="SEVENTEEN LETTERS"), "originator is not an AE title"),
        (DeliveryOrder("CT1", originator_id=65_536), "message ID or a priority"),
        (DeliveryOrder("CT1", priority=3), "message ID or a priority"),
        (DeliveryOrder("CT1", ("1",) * MAX_DELIVERY_UIDS, ("2",)), "4097 UIDs"),
        (DeliveryOrder("CT1", patients=(("7", "Muster", ""),) * 65), "too many names"),
        (DeliveryOrder("CT1", ("1.2", "1.3\\1.4")), "invalid UID"),
        (DeliveryOrder("CT1", (), ("1.3",)), "no study"),
    ],
)
def test_an_invalid_order_says_why(order: DeliveryOrder, words: str) -> None:
    assert order.fault() == "" if not words else words in order.fault()


def test_sub_operations_without_a_result_count_as_failed() -> None:
    tally = SubOperationCounts(10, completed=3, warning=1, failed=["1.2"], lost=2)
    assert tally.failures == 3
    assert tally.remaining == 3
    tally.fail_remaining("Gone.")
    tally.fail_remaining("Gone again.")
    assert (tally.lost, tally.failures, tally.remaining) == (5, 6, 0)
    assert tally.reasons == {"Gone.": 3}


def test_the_number_of_different_reasons_is_limited() -> None:
    tally = SubOperationCounts(100)
    for n in range(50):
        tally.fail(f"1.2.{n}", f"Reason {n}.")
        tally.fail(f"1.3.{n}", "Reason 0.")
    assert tally.failures == 100
    assert len(tally.reasons) == MAX_REASONS + 1
    assert tally.reasons["Reason 0."] == 51
    assert tally.reasons.total() == 100


def test_a_uid_has_1_to_128_printable_characters() -> None:
    assert is_uid("1.2.840")
    assert is_uid("1.2.a3")
    assert not is_uid("")
    assert not is_uid("1" * 129)
    assert not is_uid("1.2\n")


def test_a_refused_delivery_has_the_status_of_ps3_4_and_does_not_succeed() -> None:
    refused = DeliveryResult.refused("No association.")
    assert (refused.status, refused.comment, refused.succeeded) == (
        0xA702,
        "No association.",
        False,
    )
    assert DeliveryResult(0x0000).succeeded


def test_a_retrieval_is_done_only_when_its_total_is_final_and_reached():
    assert SubOperationCounts(2, completed=2).is_done
    assert not SubOperationCounts(2, completed=2, may_grow=True).is_done
    assert not SubOperationCounts(2, completed=1).is_done
    assert not SubOperationCounts(0).is_done
