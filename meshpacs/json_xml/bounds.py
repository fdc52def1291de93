"""Refuses oversized JSON and XML before parsing, which takes many times their size in memory."""

import re
from itertools import accumulate

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_PARSED_VALUES, MAX_SEQUENCE_DEPTH

JSON_DEPTH = 3 * MAX_SEQUENCE_DEPTH + 5
"""Maximum nesting. A sequence is an attribute, a list and an item. Around them are a list and a
data set, and inside them an attribute, its values and a person's name."""

_STRING = re.compile(rb'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)
_NO_BRACKETS = bytes(byte for byte in range(256) if byte not in b"[]{}")
_STEPS = {**dict.fromkeys(b"[{", 1), **dict.fromkeys(b"]}", -1)}


def check_json(data: bytes) -> None:
    """Check the size and depth of DICOM JSON, in time linear in its length.

    Raises:
        Refused: it has too many values, or its sequences are nested too deeply.
    """
    _check_values(data.count(b",") + 3 * (data.count(b"{") + data.count(b"[")))
    brackets = _STRING.sub(b"", data).translate(None, _NO_BRACKETS)
    if max(accumulate(map(_STEPS.__getitem__, brackets)), default=0) > JSON_DEPTH:
        raise too_deep()


def check_xml(data: bytes) -> None:
    """Check the size of a document of the Native DICOM Model.

    Raises:
        Refused: it has too many values.
    """
    _check_values(data.count(b"=") + 4 * data.count(b"<"))


def too_deep() -> Refused:
    """The refusal of a data set with more than `MAX_SEQUENCE_DEPTH` levels."""
    return Refused(Reason.TOO_DEEP, f"Sequences are nested more than {MAX_SEQUENCE_DEPTH} deep.")


def _check_values(count: int) -> None:
    if count > MAX_PARSED_VALUES:
        raise Refused(
            Reason.TOO_LARGE,
            "The metadata has too many values.",
            "Send fewer instances in one request, or send them as DICOM files.",
        )
