"""Tells receivers how to verify an image's bytes, and where its frames are among them.

So a browser can load verified chunks (PROTOCOL 9.1) and cut the frames out of them.
"""

import base64
from collections.abc import Collection, Sequence
from typing import Any

from meshpacs.common.errors import MeshError
from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.uids import DEFLATED_SYNTAXES
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.transcoding.frames import FrameIndex

MAX_FRAMES = 20_000
"""Maximum frames whose offsets are listed. Those of larger instances are requested by number."""


def entries_of_series(
    study: OpenStudy, series: str, wanted: Collection[str]
) -> tuple[InstanceEntry, ...]:
    """The instances of a series; only the wanted ones if any are named."""
    return tuple(
        entry
        for entry in study.entries()
        if entry.series_uid == series and (not wanted or entry.sop_uid in wanted)
    )


def describe_contents(study: OpenStudy, entries: Sequence[InstanceEntry]) -> list[dict[str, Any]]:
    """How to verify each content, and where its frames are."""
    return [_describe(study, entry) for entry in entries]


def without_chunks(_study: OpenStudy, entries: Sequence[InstanceEntry]) -> list[dict[str, Any]]:
    """Like `describe_contents`, for a receiver that has to request each frame."""
    return [_description(entry, b"", None) for entry in entries]


def _describe(study: OpenStudy, entry: InstanceEntry) -> dict[str, Any]:
    """An instance's content, and where its frames are if they can be used as they are stored."""
    try:
        return _description(entry, study.leaf_digests(entry.root), _frames(study, entry))
    except MeshError:  # it was lost; the others are shown
        return _description(entry, b"", None)


def _description(
    entry: InstanceEntry, leaves: bytes, frames: list[list[int]] | None
) -> dict[str, Any]:
    return {
        "uid": entry.sop_uid,
        "syntax": entry.transfer_syntax,
        "size": entry.size_bytes,
        "root": entry.root.hex(),
        "leaves": base64.b64encode(leaves).decode(),
        "frames": frames,
    }


def _frames(study: OpenStudy, entry: InstanceEntry) -> list[list[int]] | None:
    """Position and length of each piece of each frame; None if they must be requested."""
    if entry.transfer_syntax in DEFLATED_SYNTAXES:
        return None
    read = study.reader(entry)
    try:
        index = FrameIndex(read, entry.size_bytes, entry.transfer_syntax)
        if index.is_video or index.count > MAX_FRAMES:
            return None
        frames = [index.frame(read, number) for number in range(1, index.count + 1)]
    except MeshError:  # it has no pixels, or is malformed
        return None
    if not all(frame.is_plain for frame in frames):
        return None
    return [[number for piece in frame.pieces for number in piece] for frame in frames]
