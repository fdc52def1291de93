"""The model's answer to which clinic reads which image (PROTOCOL 5.12).

A decision `list` is about the one clinic that may browse, and `block` about the blocked one.
"""

from meshpacs.common.ids import DAY_S
from tests.campaigns.lifecycle.images import ATTACHMENT_SERIES, Image
from tests.campaigns.lifecycle.model import Clinic, Decision, Model, Receipt

GRANT_S = 30 * DAY_S


def _limits(model: Model, owner: Clinic, reader: Clinic) -> list[Decision]:
    """The decisions that keep a clinic from browsing an owner's studies."""
    lists = (each for each in model.decisions("list", by=owner) if each.about != reader)
    return [] if owner == reader else [*lists, *model.decisions("block", reader, owner)]


def _people(receipts: list[Receipt]) -> set[str]:
    return {patient[0] for each in receipts for patient in (each.patient, *each.sent_as)}


def people_in(model: Model, study: int) -> set[str]:
    return _people([each for each in model.receipts if each.image.study == study])


def is_closed(model: Model, image: Image, reader: Clinic, at: Clinic) -> bool:
    """Whether the clinic `at` must keep an image from a reader, which can be itself."""
    owned = (each.image for each in model.owned(reader, image.study))
    if any(each == image or each.series != ATTACHMENT_SERIES for each in owned):
        return False
    kinds = ("block",) if _may_have_grant(model, image, reader, at) else ("block", "list")

    def closes(owner: Clinic) -> bool:
        return any(each.kind in kinds and each.binds(at) for each in _limits(model, owner, reader))

    # A holder may know only one of the clinics that have received an image.
    return all(closes(each.owner) for each in model.of(image)) or (
        closes(at) and any(each.has_sender for each in model.in_force(at, image.study))
    )


def _may_have_grant(model: Model, image: Image, reader: Clinic, at: Clinic) -> bool:
    people = _people(model.of(image))
    if people & _people(model.owned(reader)):  # a clinic names its own patients by itself
        return True
    # While its own grant lasts, a clinic repeats the name to the holders.
    lasts_s = GRANT_S if at == reader else 2 * GRANT_S
    grants = [(e, lasts_s) for e in model.decisions("name", by=reader) if e.about in people]
    grants += [(each, DAY_S) for each in model.decisions("emergency", image.study, reader)]
    grants += [(each, 2 * GRANT_S) for each in model.questions_to(reader, image.study, at)]
    is_timed = not any(each.by in (reader, at) for each in model.decisions("set clock"))
    return any(not is_timed or model.now_s < each.at_s + for_s for each, for_s in grants)


def is_open(model: Model, study: int, reader: Clinic, at: Clinic, named: str = "") -> bool:
    """Whether no list may keep a study from a reader, which has just `named` a person."""
    # A holder that has lost its index may not know the owners, and then obeys all lists.
    owners = model.owners(study)
    if owners != {at} and model.decisions("lose index"):
        owners = {each.by for each in model.lists()}
    kinds = {e.kind for owner in owners for e in _limits(model, owner, reader) if e.may_bind(at)}
    people = people_in(model, study)
    if not kinds or "block" in kinds or len(people) > 1:
        return not kinds
    first = next((each for each in model.receipts if each.image.study == study), None)
    if at == reader and first in model.in_force(reader, study) and first.has_sender:
        return True
    # Naming again renews a grant only in the second half of its time.
    return named in people or any(
        each.about in people and each.binds(at) and model.now_s < each.at_s + GRANT_S / 2
        for each in model.decisions("grant", by=reader)
    )


def is_blocked(model: Model, image: Image, holder: Clinic, by_all_of: list[Clinic]) -> bool:
    """Whether all owners have blocked a holder, and these clinics know that."""
    return all(
        any(all(map(each.binds, by_all_of)) for each in model.decisions("block", holder, owner))
        for owner in model.owners(image.study)
    )


def is_earlier_copy_without_consent(model: Model, image: Image, at: Clinic) -> bool:
    """Whether a holder must withhold a copy that it has had since before its owner's opt-in."""
    people = people_in(model, image.study)
    return len(owners := model.owners(image.study)) == 1 and any(
        each.by in owners - {at}
        and each.binds(at)
        and image in (each.value or {}).get(at, ())
        and not any(consent.about[0] in people for consent in model.decisions("consent"))
        and not any(receipt.is_inherited for receipt in model.of(image))
        for each in model.decisions("opt in")
    )


def may_await_consent(model: Model, study: int, at: Clinic) -> bool:
    """Whether a holder may not have heard yet that a study has its patient's consent."""
    receipts = [each for each in model.receipts if each.image.study == study]
    return any(
        each.by is not at and (receipt.owner is each.by or receipt.is_inherited)
        for each in model.decisions("opt in")
        for receipt in receipts
    )
