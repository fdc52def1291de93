"""The wording of findings about requests and opt-outs, for commands and the page."""

from collections.abc import Iterator

from meshpacs.common.phrases import counted, naming, phrase
from meshpacs.features.research.collections.views import OptOutView, OwnPartView
from meshpacs.node.core.released_studies import Laboratories
from meshpacs.node.erasure.wording import laboratory_findings


def opt_out_findings(view: OptOutView) -> Iterator[tuple[str, bool]]:
    """The readers of the patient's studies. Each finding says whether it needs attention."""
    for receipt in view.receipts:
        is_open = receipt.deleted != receipt.studies
        received = phrase(
            "{reader} has received {studies} for {name}, and {has} the deletion.",
            reader=receipt.reader,
            studies=counted(receipt.studies, "study", "studies"),
            name=receipt.collection,
            has=phrase("has NOT yet confirmed" if is_open else "has confirmed"),
        )
        yield received, is_open
    if view.receipts:
        yield phrase("Data sets that were exported cannot be recalled."), False
    elif view.studies and not view.unreachable:
        yield phrase("Nobody has received a study from this clinic."), False
    elif not view.studies:
        unknown = "This clinic owns no study with this Patient ID. Check it, and its case."
        yield phrase(unknown), True
    for finding in (
        *laboratory_findings(Laboratories(unreachable=view.unreachable)),
        *naming("No answer yet from {names}.", view.waiting),
        *naming(
            "The release at {names} ignores this opt-out. Ask that clinic to update, or to enter "
            "it.",
            view.unsupporting,
        ),
    ):
        yield finding, True
    if names := ", ".join(view.other_owners):
        elsewhere = "The opt-out does not apply to the studies of {names}: enter it there, too."
        yield phrase(elsewhere, names=names), True


def request_findings(own: OwnPartView) -> Iterator[str]:
    """Warnings about this clinic's part in a collection."""
    yield from naming("No confirmation of deletions yet from {names}.", own.unconfirmed)
    if own.new_studies:
        yield from naming(
            "Check the query: these words are rare here, or in a name: {names}. They could "
            "identify a patient.",
            own.rare_words,
        )
    if own.is_partial:
        yield phrase("The text index is still being filled, so more may match.")
