"""Recognises a received instance that a node has given a local Patient ID."""

from functools import partial
from typing import NamedTuple

from meshpacs.archive.writers.instance_writer import HeaderChange, InstanceWriter
from meshpacs.common.errors import Reason, Refused
from meshpacs.dataset.byte_stream import window_for
from meshpacs.transcoding import relabelling
from meshpacs.transcoding.relabelling import Kinship

RESTORER = "MESHPACS RESTORE"
"""The Source AE Title in the file of an instance whose owner is sought. It outlasts the index."""

UNKNOWN_ISSUER = "UNKNOWN"
"""Stands in for the issuer of a clinic that has none, so that its IDs are not taken for ours."""


class Relabelled(NamedTuple):
    """An instance that has a local label in place of its study's patient."""

    undo: HeaderChange
    """Gives the instance its study's patient."""
    is_original: bool
    """Whether a node has sent this very instance, so that it cannot be a new acquisition."""
    issuer: str = ""
    """The issuer of the original Patient ID, if the instance records it."""
    undo_with_issuer: HeaderChange | None = None
    """Like `undo`, but also states that issuer. For a study that does not imply it here."""


def relabelling_of(writer: InstanceWriter, *, has_local_ids: bool = False) -> Relabelled | None:
    """Recognise a finished instance by the item that a node has added. For any thread."""
    assert writer.written is not None, "it is finished"
    record = writer.written.header.record
    if not (has_local_ids or record.get(relabelling.OTHER_PATIENT_IDS)):
        return None
    syntax = writer.written.content.transfer_syntax
    window = partial(window_for, syntax, writer.reader(), writer.written.content.size_bytes)
    try:
        kinship = relabelling.kinship(window(), syntax, record)
    except Refused:  # another program's malformed item does not stop an instance
        return None
    if kinship is Kinship.NONE:
        return None
    issuer = relabelling.original_issuer(window(), syntax, record) or UNKNOWN_ISSUER
    undo = partial(relabelling.restored, header=record)
    return Relabelled(undo, kinship is Kinship.SAME, issuer, partial(undo, issuer=issuer))


def withdrawn_prior() -> Refused:
    """The refusal of an uploaded or imported prior that its owner has erased or restricted."""
    return Refused(
        Reason.MISMATCH,
        "The clinic that owns this prior has erased or restricted it.",
        "If you need it, ask that clinic.",
    )
