"""Says which examinations a message means, and which orders a study answers.

An examination is identified by all that its sender gives. Two values contradict each other only if
both are given.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from enum import Enum, auto

from meshpacs.common.structs import asdict, replace
from meshpacs.dataset.dates import parse_da
from meshpacs.node.worklist.placed_orders import OrderNumbers, PlacedOrder

IDENTIFIERS = ("accession", "study_uid")
DESCRIPTIONS = ("service", "side")

SIDES = {
    **dict.fromkeys(("left", "links"), "left"),
    **dict.fromkeys(("right", "rechts"), "right"),
    **dict.fromkeys(("bilateral", "beidseits", "bds"), "bilateral"),
}

MAX_CHARACTERS = 64

LATE_ORDER_DAYS = 30
"""Days by which an order may follow its examination, as after an emergency."""

_MADE_UP = re.compile("[0-9]{11}")
"""An accession number that the node has generated."""


class Intent(Enum):
    """What a message asks for."""

    NEW = auto()
    CHANGE = auto()
    CANCEL = auto()


def side_in(text: str) -> str:
    """The side that a text names; empty if it names none."""
    sides = {SIDES[word] for word in re.findall(r"\w+", text.casefold()) if word in SIDES}
    return "bilateral" if len(sides) > 1 else "".join(sides)


def are_opposite(*sides: str) -> bool:
    return set(sides) == {"left", "right"}


def plain_text(text: str) -> str:
    """A text in one line, without the backslash that separates DICOM's values."""
    return " ".join(text.replace("\\", "/").split())


def fitted_description(text: str, side: str) -> str:
    """A description that fits its attribute, and names the side even if it had to be cut."""
    text = plain_text(text)
    if not side or side_in(text[:MAX_CHARACTERS]) == side:
        return text[:MAX_CHARACTERS].rstrip()
    return f"{text[: MAX_CHARACTERS - len(side) - 2].rstrip(' ,')}, {side}"


def is_same_examination(one: OrderNumbers, other: OrderNumbers) -> bool:
    return one.agree_with(other) and _agree(one, other, (*IDENTIFIERS, *DESCRIPTIONS))


def _agree(one: OrderNumbers, other: OrderNumbers, names: Iterable[str]) -> bool:
    pairs = ((getattr(one, name), getattr(other, name)) for name in names)
    return all(first == second for first, second in pairs if first and second)


def _given(order: PlacedOrder) -> OrderNumbers:
    """The values that an order's sender has given. Those that `numbers` lacks are derived."""
    numbers = order.numbers
    accession = "" if _MADE_UP.fullmatch(order.accession) else order.accession
    service = numbers.service or order.details.get("service", "")
    side = numbers.side or side_in(order.description)
    return replace(numbers, accession=numbers.accession or accession, service=service, side=side)


def meant(sent: OrderNumbers, orders: Sequence[PlacedOrder], intent: Intent) -> list[PlacedOrder]:
    """Of the examinations with a message's order numbers, those that it is about.

    A change may contradict an examination in what is examined, or else in its identifiers. The
    cancellation of an order's only examination may name another service.
    """

    def agreeing(*names: str) -> list[PlacedOrder]:
        return [order for order in orders if _agree(sent, _given(order), names)]

    found = agreeing(*IDENTIFIERS, *DESCRIPTIONS)
    is_single = len(orders) == 1
    if not found and intent is Intent.CHANGE:
        found = agreeing(*IDENTIFIERS)
        if not found and is_single:
            found = agreeing(*DESCRIPTIONS)
    elif not found and intent is Intent.CANCEL and is_single:
        found = agreeing(*IDENTIFIERS, "side")

    def in_common(order: PlacedOrder) -> int:
        given = asdict(_given(order))
        return sum(bool(value) and value == given[name] for name, value in asdict(sent).items())

    most = max(map(in_common, found), default=0)
    return [order for order in found if in_common(order) == most]


def answered(
    study_uid: str, accession: str, orders: Collection[PlacedOrder], side: str
) -> list[PlacedOrder]:
    """Of a patient's orders, those that a study answers.

    Some modalities keep only the accession number. That is not enough if several procedures share
    it, as IHE allows, unless the `side` in the study's description tells them apart.
    """
    if own := [order for order in orders if order.study_uid == study_uid]:
        return own
    shared = [order for order in orders if accession and order.accession == accession]
    shared = [order for order in shared if not order.cancelled] or shared
    if any(side == order.numbers.side for order in shared):
        shared = [order for order in shared if not are_opposite(side, order.numbers.side)]
    return shared if len(set(map(_procedure, shared))) == 1 else []


def predates(study_date: str, order: PlacedOrder) -> bool:
    """Whether a study is too old to answer an order, so that its accession number is chance."""
    placed = datetime.fromtimestamp(order.received_s, UTC).replace(tzinfo=None)
    earliest = min(placed, datetime.fromisoformat(order.date)) - timedelta(days=LATE_ORDER_DAYS)
    return bool(parse_da(study_date)) and study_date.replace(".", "") < f"{earliest:%Y%m%d}"


def _procedure(order: PlacedOrder) -> tuple[str, str, str]:
    """The values by which a sender says that examinations are studies of their own."""
    numbers = order.numbers
    return numbers.study_uid, re.split("[ #]", numbers.step)[0], numbers.side


def related(sent: OrderNumbers, orders: Collection[PlacedOrder]) -> list[PlacedOrder]:
    """Of a patient's orders, those that a report names, and all with their accession numbers."""
    named = [
        order
        for order in orders
        if _has_uid(order, sent.study_uid)
        or order.accession == sent.accession
        or (not sent.accession and _has_number(order.numbers, sent))
    ]
    return [order for order in orders if any(order.accession == other.accession for other in named)]


def _has_uid(order: PlacedOrder, study_uid: str) -> bool:
    """An order gets a new UID if another patient's images have taken that of its sender."""
    return bool(study_uid) and study_uid in (order.study_uid, order.numbers.study_uid)


def _has_number(order: OrderNumbers, sent: OrderNumbers) -> bool:
    pairs = (order.placer, sent.placer), (order.filler, sent.filler)
    shares_number = any(ours != "" and ours == theirs for ours, theirs in pairs)
    return shares_number and _agree(order, sent, ("placer", "filler"))


def reported(sent: OrderNumbers, orders: Collection[PlacedOrder]) -> list[PlacedOrder]:
    """Of the `related` orders, those that a report may be about.

    Its sender may be another program with numbers of its own, so a value that fits none is ignored.
    """
    found = [order for order in orders if not sent.study_uid or _has_uid(order, sent.study_uid)]
    found = [order for order in found if sent.study_uid or sent.accession in ("", order.accession)]

    def has(order: PlacedOrder, name: str) -> bool:
        value = getattr(sent, name)
        own = getattr(_given(order), name)
        if value and name == "step":
            return set(value.split()) <= set(re.split("[ #]", own))
        return bool(value) and value == own

    for name in ("placer", "filler", "step", "side", "service"):
        found = [order for order in found if has(order, name)] or found
    return found
