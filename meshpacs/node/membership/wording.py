"""The wording of findings about a member that leaves, for commands and the page."""

from collections.abc import Iterator

from meshpacs.common.phrases import counted, phrase
from meshpacs.node.membership.views import DepartureView


def departure_findings(view: DepartureView) -> Iterator[str]:
    """Sentences about the studies that would be lost if a member left.

    The caller lists `only_there` after them.
    """

    def about(template: str, studies: int = 0) -> str:
        return phrase(template, name=view.name, studies=counted(studies, "study", "studies"))

    if not view.complete:
        yield about(
            "{name} did not answer completely; it may have studies that no other clinic has."
        )
    if view.restricted:
        yield about("{name} has restricted {studies}, which no other clinic gets.", view.restricted)
    if view.unreleased:
        yield about(
            "{name} has not released {studies} from its migration, of which no other clinic gets "
            "copies. Ask it to keep a backup, or to run: meshpacs migrate --release",
            view.unreleased,
        )
    if view.without_consent:
        yield about(
            "{name} has {studies} without consent, which no other clinic gets.",
            view.without_consent,
        )
    if view.released_to:
        yield phrase(
            "{name} has released studies to {readers}. Nobody can withdraw them once it has left. "
            "To withdraw them now, it must run: meshpacs collection decline NAME",
            name=view.name,
            readers=", ".join(view.released_to),
        )
    if view.only_there:
        yield about("No other clinic that answered has all of {studies}:", len(view.only_there))
