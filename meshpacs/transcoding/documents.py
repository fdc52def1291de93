"""Takes the PDF file out of an encapsulated document."""

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.transcoding.element_reader import ElementReader

ENCAPSULATED_DOCUMENT = 0x00420011
DOCUMENT_LENGTH = 0x00420015


def encapsulated_document(data: bytes | bytearray) -> bytes:
    """The document in a data set in explicit little endian (PS3.3 C.24.2).

    Raises:
        LocalFault: the data set has no document.
    """
    reader = ElementReader(data, EXPLICIT_LITTLE)
    document = b""
    for element in reader.elements():
        if element.tag == ENCAPSULATED_DOCUMENT:
            document = bytes(element.value)
        elif element.tag == DOCUMENT_LENGTH and len(element.value) == 4:
            return document[: int.from_bytes(element.value, "little")]  # without padding
        reader.skip(element)
    if not document:
        raise LocalFault("The instance has no document.", "Retrieve it whole.")
    return document
