"""Reads a rejection note: a Key Object Selection with one of four titles (PS3.16 CID 7010)."""

from collections.abc import Iterator

from meshpacs.common.structs import Frozen
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.query.delivery import is_uid
from meshpacs.transcoding.element_reader import Element, ElementReader, Kind
from meshpacs.transcoding.element_writer import rewrite
from meshpacs.transcoding.transfer_syntax import inflate

REASONS = {
    "113001": "quality",
    "113037": "patient-safety",
    "113038": "wrong-worklist-entry",
    "113039": "retention-expired",
}
"""The reasons by the code of the document title, in the scheme DCM."""

TITLE = 0x0040_A043
EVIDENCE = 0x0040_A375
CONTENT = 0x0040_A730
CODE_VALUE = 0x0008_0100
CODING_SCHEME = 0x0008_0102
REFERENCED_SERIES = 0x0008_1115
REFERENCED_SOP = 0x0008_1199
REFERENCED_UID = 0x0008_1155

REFERENCES = (
    (EVIDENCE, REFERENCED_SERIES, REFERENCED_SOP, REFERENCED_UID),
    (CONTENT, REFERENCED_SOP, REFERENCED_UID),
)
"""The places where a note names the rejected instances. Each should be named in both."""


class RejectionNote(Frozen):
    reason: str
    instances: tuple[str, ...]
    """SOP Instance UIDs, sorted."""


def read_rejection_note(data: bytes, transfer_syntax: str) -> RejectionNote | None:
    """Read the data set of a Key Object Selection; None if it rejects nothing.

    Raises:
        Refused: it is malformed.
    """
    data = inflate(data, transfer_syntax)
    # Implicit VR does not say which elements are sequences.
    reader = ElementReader(rewrite(data, transfer_syntax, EXPLICIT_LITTLE), EXPLICIT_LITTLE)
    values = list(_values(reader, reader.elements(), ()))
    first = dict(reversed(values))
    reason = REASONS.get(first.get((TITLE, CODE_VALUE), ""))
    instances = {text for path, text in values if path in REFERENCES and is_uid(text)}
    if reason is None or first.get((TITLE, CODING_SCHEME)) != "DCM" or not instances:
        return None
    return RejectionNote(reason, tuple(sorted(instances)))


def _values(
    reader: ElementReader, elements: Iterator[Element], above: tuple[int, ...]
) -> Iterator[tuple[tuple[int, ...], str]]:
    """Codes and referenced UIDs, each with the tags that lead to it."""
    for element in elements:
        path = (*above, element.tag)
        if element.kind is Kind.ITEMS:
            for item in reader.items(element):
                yield from _values(reader, item.elements, path)
        elif element.tag in (CODE_VALUE, CODING_SCHEME, REFERENCED_UID):
            yield path, bytes(element.value).decode("latin_1").strip(" \0")
        else:
            reader.skip(element)
