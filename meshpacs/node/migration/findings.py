"""Findings about a migration, for `meshpacs migrate` and the page."""

from collections.abc import Iterator

from meshpacs.common.phrases import joined, phrase
from meshpacs.node.migration.views import MigrationView

DOUBTS = {
    "unproven": "The source cannot list all studies in one answer, so the list is not proven "
    "complete: it lacks any study without a date whose Patient ID is empty or unusual.",
    "cut_off": "The list is probably incomplete: the source cuts answers off that cannot be "
    "divided further. Raise its limit on matches.",
}


def migration_findings(view: MigrationView) -> Iterator[str]:
    """The reasons why a migration may not bring all studies."""
    if doubt := DOUBTS.get(view.completeness):
        yield joined(doubt, "Compare the number of studies with that which the source shows.")
    if not view.fits:
        yield phrase("The disk is probably too small for the rest.")
