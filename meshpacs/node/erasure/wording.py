"""The wording of findings about erasures, for `meshpacs erase` and the page."""

from collections.abc import Iterable, Iterator

from meshpacs.common.phrases import counted, joined, naming, phrase
from meshpacs.node.core.released_studies import Laboratories
from meshpacs.node.core.view_json import member_json
from meshpacs.node.erasure.views import EraseView, ErasureView, TracesView

RESULTS_WITHDRAWN = phrase(
    "A withdrawal of the results for the practice software is queued. Whatever is left for you to "
    "do appears under Scheduled, and in `meshpacs practice results`."
)

RECEIPTS = {
    "deleted": "Copies deleted at {names}.",
    "hidden": "Copies hidden at {names}.",
    "postponed": "Not hidden yet at {names}.",
    "heard": "No copy reported by {names}.",
    "open": "No answer yet from {names}.",
    "unsupported": (
        "The version at {names} is too old, so copies there may still be shown. Ask for an update "
        "of meshpacs there, which then applies this decision."
    ),
}


def forwarding_findings(destinations: Iterable[str]) -> Iterator[str]:
    yield from naming(
        "Already forwarded to {names}. "
        "This decision changes nothing there, or where results were sent on.",
        destinations,
    )


def laboratory_findings(view: Laboratories) -> Iterator[str]:
    """The readers of collections that still have, or may have, a pseudonymised copy."""
    yield from naming(
        "Pseudonymised copies at {names}: their deletion is not confirmed yet.", view.unconfirmed
    )
    yield from naming(
        "A former owner has released studies to {names}, perhaps this patient's. This clinic "
        "cannot withdraw them: ask the recipients to end the collection.",
        view.unreachable,
    )


def erasure_findings(view: ErasureView, day: str) -> Iterator[str]:
    """Sentences about each clinic's progress. `day` is `delete_us`, formatted for the reader."""
    if view.state not in ("applies", "waiting"):
        return
    if view.moved:
        yield phrase("These images were moved to the study {uid}.", uid=view.moved.to_study)
    if returned := view.returned:
        yield phrase(
            "Since the erasure, {names} has sent {instances} ({n} unchanged).",
            names=joined(*returned.senders, by=", "),
            instances=counted(returned.instances, "instance", "instances"),
            n=phrase("an unknown number") if returned.uncompared else returned.unchanged,
        )
        if returned.kept:
            yield phrase("This clinic has decided to keep it.")
        elif returned.withheld and view.instances:
            yield phrase(
                "Nobody sees the study. Erase only these images again, or accept them with "
                "`meshpacs erase {uid} --keep`.",
                uid=view.study_uid,
            )
        elif returned.withheld:
            yield phrase(
                "Nobody sees the study. Erase it again, or accept it with `meshpacs erase {uid} "
                "--keep`.",
                uid=view.study_uid,
            )
    receipts = [receipt for receipt in view.receipts if receipt.name != view.kept_by]
    yield from naming("Hidden copies are kept for the legal hold of {names}.", view.held_by)
    has_copies = any(receipt.state not in ("deleted", "heard") for receipt in receipts)
    if has_copies and view.state == "applies" and not view.held_by:
        condition = phrase(", if the owner has the study") if view.kept_by else ""
        yield phrase("Hidden copies are deleted on {day}{condition}.", day=day, condition=condition)
    for state in RECEIPTS:  # noqa: PLC0206 - the test of translations follows only subscripts
        yield from naming(
            RECEIPTS[state], (receipt.name for receipt in receipts if receipt.state == state)
        )
    yield from naming(
        "Still shown: the instances that {names} has received, and all copies of these. Only the "
        "receiving clinic can restrict or erase them.",
        (receipt.name for receipt in receipts if receipt.shows_own_part),
    )
    yield from laboratory_findings(view.laboratories)


def kept_findings(kept_until: str, *, is_held: bool) -> Iterator[str]:
    """What delays the deletion of hidden instances."""
    if kept_until:
        yield phrase(
            "The hidden files are kept at least until the retention period ends on {day}, and can "
            "be brought back until then.",
            day=kept_until,
        )
    if is_held:
        yield phrase("The hidden files are kept during the legal hold, and can be brought back.")


def plan_findings(view: EraseView) -> Iterator[str]:
    """Sentences about the other holders of the erased instances, and the remaining steps.

    They also serve for a dry run.
    """
    copies, unheard, unsupporting = (
        [member_json(node, view.names)["name"] for node in nodes]
        for nodes in (view.copies, view.unheard, view.unsupporting)
    )
    yield from kept_findings(view.kept_until, is_held=view.is_held)
    if view.others:
        yield phrase(
            "{instances} also received at {names}: these stay until they are erased there.",
            instances=counted(view.others, "instance", "instances"),
            names=", ".join(view.owners),
        )
    left = "{names} has left the mesh. The founding clinic can erase its part."
    yield from naming(left, view.former_owners)
    if view.instances:
        listed = "Copies at {names}: `meshpacs erase --list` shows who has hidden them."
        yield from naming(listed if view.erased or view.waiting else "Copies at {names}.", copies)
    yield from naming(
        "No answer from {names}. They erase their copies when they are back.", unheard
    )
    yield from naming(RECEIPTS["unsupported"], unsupporting)
    yield from laboratory_findings(view.laboratories)
    yield from _traces(view.traces, phrase("Removed" if view.erased else "This also removes"))


def _traces(traces: TracesView, verb: str) -> Iterator[str]:
    """The other records at this clinic that name the patient."""
    if traces.decisions_removed:
        some = counted(traces.decisions_removed, "decision", "decisions")
        yield phrase("{verb} the names in {some} about matches, for good.", verb=verb, some=some)
    if entries := ", ".join(traces.entries_removed):
        yield phrase("{verb} from the worklist: {entries}.", verb=verb, entries=entries)
    if traces.decisions_kept:
        yield phrase(
            "The name stays in {some} about matches, as the patient may have further images. To "
            "remove it, undo them on the web page of either patient.",
            some=counted(traces.decisions_kept, "decision", "decisions"),
        )
    yield from naming(
        "The name stays in the worklist: {names}. `meshpacs schedule cancel ACCESSION_NUMBER` "
        "removes an entry.",
        traces.entries_kept,
    )
    yield from naming("The name stays in these UPS work items: {names}.", traces.work_items_kept)
    yield from forwarding_findings(traces.forwarded_to)
    if traces.results_withdrawn:
        yield RESULTS_WITHDRAWN
    elif traces.has_results:
        yield phrase(
            "The practice software has received results of this study: a link, and any signed "
            "reports. Only an erasure as the wrong patient's withdraws them. Otherwise the chart "
            "keeps them."
        )
