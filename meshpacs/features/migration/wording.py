"""The wording of findings about a migration, for `meshpacs migrate` and the page."""

from collections.abc import Iterator

from meshpacs.common.phrases import joined, phrase
from meshpacs.features.migration.views import MigrationView

DOUBTS = {
    "unproven": "The list is not proven complete: the source cuts off, narrows or ignores queries. "
    "A study that no query by date or Patient ID reaches is missing.",
    "cut_off": (
        "The list is probably incomplete: the source truncates answers to queries that cannot be "
        "narrowed further. Raise its limit on matches."
    ),
}


def migration_findings(view: MigrationView) -> Iterator[str]:
    """The reasons why a migration may not bring all studies."""
    if doubt := DOUBTS.get(view.completeness):
        yield joined(doubt, "Compare the number of studies with the number that the source shows.")
    if view.completeness != "unknown" and not view.listed:
        yield phrase("The source lists no study. Check that this node may see them there.")
    if not view.fits:
        yield phrase("The disk is probably too small for the rest.")
