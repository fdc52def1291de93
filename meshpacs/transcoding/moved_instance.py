"""Rewrites an instance for another study, as IHE IOCM does for a wrong worklist entry."""

from meshpacs.dataset.attributes import SERIES_INSTANCE_UID, SOP_INSTANCE_UID, STUDY_INSTANCE_UID
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.transcoding.corrections import (
    DESCRIPTIVE_GROUPS,
    ORIGINAL_ATTRIBUTES,
    STUDY_TAGS,
    corrected,
    merged,
    new_values,
    text_values,
    with_original_attributes,
)
from meshpacs.transcoding.element_reader import ElementReader
from meshpacs.transcoding.transfer_syntax import inflate

REQUEST_ATTRIBUTES = 0x0040_0275
"""Request Attributes Sequence. It belongs to the series, but names the wrong patient's order."""


def study_values(data: bytes, transfer_syntax: str, codec: str) -> bytes:
    """A correction with a data set's patient and study attributes, and its Study Instance UID.

    Raises:
        Refused: the data set is malformed.
    """
    tags = {*_study_tags(data, transfer_syntax), STUDY_INSTANCE_UID}
    return new_values(data, transfer_syntax, tags, codec)


def moved(
    data: bytes, transfer_syntax: str, study: bytes, uids: tuple[str, str], at_s: int, codec: str
) -> bytes:
    """Move a data set into another study, and give it new Series and SOP Instance UIDs.

    `study` is the `study_values` of that study. Attributes that it lacks become empty. The former
    values are not recorded in the data set, as they are another patient's; only the former UIDs
    are.

    Raises:
        Refused: the data set is malformed or too large.
    """
    emptied = new_values(b"", EXPLICIT_LITTLE, _study_tags(data, transfer_syntax), codec)
    new_uids = text_values(dict(zip((SERIES_INSTANCE_UID, SOP_INSTANCE_UID), uids, strict=True)))
    # Earlier corrections have recorded the wrong patient, too.
    no_history = new_values(b"", EXPLICIT_LITTLE, {ORIGINAL_ATTRIBUTES}, codec)
    data = bytes(
        corrected(data, transfer_syntax, merged(merged(emptied, study), no_history), codec)
    )
    recorded = with_original_attributes(new_uids, data, transfer_syntax, codec, at_s, "")
    return bytes(corrected(data, transfer_syntax, recorded, codec))


def _study_tags(data: bytes, transfer_syntax: str) -> set[int]:
    data = inflate(data, transfer_syntax)
    reader = ElementReader(data, transfer_syntax)
    tags = set()
    for element in reader.elements():
        reader.skip(element)
        tag = element.tag
        is_described = tag >> 16 in DESCRIPTIVE_GROUPS and tag & 0xFFFF  # not a group length
        if is_described or tag in STUDY_TAGS or tag == REQUEST_ATTRIBUTES:
            tags.add(tag)
    return tags
