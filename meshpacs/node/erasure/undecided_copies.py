"""Applies erasures and restrictions to copies of another clinic's undecided results.

A holder gets a new manifest only with new instances. So it may never hear that a result has turned
out to be an addition (PROTOCOL 11.11), and relies on the receipt of the result's receiver instead.
"""

from collections.abc import Iterable
from typing import NamedTuple

from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching.manifest import Manifest
from meshpacs.mesh.signed_notes.erasure_steps import ADDITIONS, OWN_PART
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote, StudyNotes, origin_of, parts_of
from meshpacs.node.erasure.reasons import EraseReason


class WithdrawnResults(NamedTuple):
    """The undecided results that a holder hides."""

    confirmed: set[InstanceEntry]
    """Their receiver has hidden them as additions."""
    presumed: set[InstanceEntry]
    """Their receiver has not answered. They may be its examination, and are not deleted."""


def is_patients_wish(erasure: SignedNote) -> bool:
    """Whether a note restricts a whole study, or erases it at its patient's request."""
    note = erasure.note
    return not parts_of(note) and (note.act == Act.RESTRICT or note.reason == EraseReason.REQUESTED)


def withdrawn_results(
    notes: StudyNotes, study: Digest, manifests: Iterable[Manifest]
) -> WithdrawnResults:
    """The undecided results in other clinics' manifests that follow a note of another origin."""
    confirmed = set[InstanceEntry]()
    presumed = set[InstanceEntry]()
    for manifest in manifests:
        series = {series.series_uid for series in manifest.additions or () if not series.owners}
        results = {entry for entry in manifest.entries if entry.series_uid in series}
        for erasure in notes.erasures(study) if results else ():
            if parts_of(erasure.note) or origin_of(erasure.note) == manifest.origin:
                continue
            receipt = notes.receipt(erasure, manifest.origin)
            reason = receipt.note.reason if receipt else ""
            if reason == ADDITIONS:
                confirmed |= results
            elif reason != OWN_PART and is_patients_wish(erasure):
                presumed |= results
    return WithdrawnResults(confirmed, presumed - confirmed)
