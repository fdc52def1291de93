"""Reads the patient of a file from another clinic, and adds the Issuer of Patient ID.

Files on a CD mostly have a Patient ID without its issuer. If such an ID were taken as this
clinic's, it could belong to another person.
"""

import unicodedata
import zlib
from collections.abc import Iterator

from meshpacs.common.errors import LocalFault, Reason, Refused
from meshpacs.common.limits import MAX_HEADER_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import (
    CHARACTER_SET,
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
)
from meshpacs.dataset.character_sets import charset
from meshpacs.dataset.encoding import character_set_terms, write_element
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dataset.uids import DEFLATED_SYNTAXES, EXPLICIT_BIG, EXPLICIT_LITTLE, IMPLICIT_LITTLE
from meshpacs.transcoding.element_reader import ElementReader, Kind

INSTITUTION = 0x0008_0080
BIRTH_DATE = 0x0010_0030
SEX = 0x0010_0040

READ = frozenset(
    {INSTITUTION, PATIENT_NAME, PATIENT_ID, ISSUER_OF_PATIENT_ID, BIRTH_DATE, STUDY_INSTANCE_UID}
)

ISSUER_CHARACTERS = 64
"""Maximum length of an Issuer of Patient ID (VR LO)."""

QUICK_BYTES = 8 * 1024
"""Nearly all files have their patient within so many bytes: at most a thousand elements."""

FIRST_BYTES = 16 * 1024
"""Bytes of a file that are first searched for the patient; doubled as needed."""

_GERMAN = str.maketrans(
    {"ä": "ae", "ö": "oe", "ü": "ue", "Ä": "Ae", "Ö": "Oe", "Ü": "Ue", "ß": "ss"}
)


class FilePatient(Frozen):
    """The patient that a file names."""

    number: str
    issuer: str
    name: str
    birth_date: str
    study_uid: str = ""
    """Set only without a Patient ID: nothing else then identifies the patient."""


class PatientHead(Frozen):
    """The beginning of a file, up to its patient."""

    patient: FilePatient
    institution: str
    """The clinic that made the images."""
    _start: int
    """The position of the Issuer of Patient ID, or where it must be inserted."""
    _end: int
    _syntax: str

    def with_issuer(self, head: bytes, issuer: str) -> bytes:
        """The beginning of the file with this issuer of the Patient ID.

        Raises:
            Refused: the file's transfer syntax does not allow it.
        """
        if self._syntax in DEFLATED_SYNTAXES or self._syntax == EXPLICIT_BIG:
            raise Refused(
                Reason.UNREADABLE,
                "The file has an unusual transfer syntax, in which no issuer can be added.",
                "Convert it first, for example with `dcmconv +te`.",
            )
        explicit = self._syntax != IMPLICIT_LITTLE
        value = issuer.encode("ascii")
        element = write_element(ISSUER_OF_PATIENT_ID, "LO", value, explicit=explicit)
        return head[: self._start] + element + head[self._end :]


def read_patient(head: bytes, *, whole: bool, default: str) -> PatientHead | None:
    """Read the patient from the beginning of a file; None if that needs more bytes.

    `whole` means that `head` is the whole file. `default` is the codec for bytes beyond ASCII whose
    character set is not declared.

    Raises:
        Refused: this is no DICOM file, or it is malformed.
    """
    meta = read_file_meta(head, whole=whole)
    if meta is None:
        return None
    data = memoryview(head)[meta.offset :]
    syntax = meta.transfer_syntax
    if syntax in DEFLATED_SYNTAXES:
        data = memoryview(_inflate_beginning(data))
        syntax = EXPLICIT_LITTLE
    reader = ElementReader(data, syntax, beginning=True)
    decoder = charset((), default)
    found = dict.fromkeys(READ, "")
    at = 0
    place = None
    try:
        for element in reader.elements():
            last = SEX if found[PATIENT_ID] else STUDY_INSTANCE_UID
            if element.kind is Kind.CUT and element.tag <= last and not whole:
                return None
            if place is None and element.tag >= ISSUER_OF_PATIENT_ID:
                place = at, reader.at if element.tag == ISSUER_OF_PATIENT_ID else at
            if element.tag > last:
                break
            if element.tag == CHARACTER_SET:
                decoder = charset(character_set_terms(bytes(element.value)), default)
            elif element.tag in READ:
                text = decoder.text(bytes(element.value), name=element.tag == PATIENT_NAME)
                found[element.tag] = text.strip(" \0")
            reader.skip(element)
            at = reader.at
        else:
            if not whole:
                return None
    except Refused:
        if whole:
            raise
        return None
    start, end = place or (at, at)
    tags = PATIENT_ID, ISSUER_OF_PATIENT_ID, PATIENT_NAME, BIRTH_DATE, STUDY_INSTANCE_UID
    patient = FilePatient(*(found[tag] for tag in tags))
    return PatientHead(
        patient, found[INSTITUTION], meta.offset + start, meta.offset + end, meta.transfer_syntax
    )


def read_patient_quickly(head: bytes, default: str) -> PatientHead | None:
    """Like `read_patient`, but None if that could take too long for the event loop."""
    head = head[:QUICK_BYTES]
    meta = read_file_meta(head, whole=False)
    if meta is None or meta.transfer_syntax in DEFLATED_SYNTAXES:
        return None
    return read_patient(head, whole=False, default=default)


def _inflate_beginning(data: memoryview) -> bytes:
    try:
        return zlib.decompressobj(-zlib.MAX_WBITS).decompress(data, MAX_HEADER_BYTES)
    except zlib.error as error:
        raise Refused(Reason.MALFORMED, "The data set cannot be inflated.") from error


class PatientReader:
    """Reads the patient from a file that comes in pieces."""

    def __init__(self, default: str) -> None:
        """`default` is as in `read_patient`."""
        self._default = default
        self._enough = FIRST_BYTES
        self._pieces: list[bytes] = []
        self._size = 0

    @property
    def head(self) -> bytes:
        """The bytes read so far."""
        self._pieces = [b"".join(self._pieces)]
        return self._pieces[0]

    def read(self, piece: bytes | None) -> PatientHead | None:
        """Take the next piece, or None at the end; return the patient once that is known.

        Raises:
            Refused: this is no DICOM file, or it is malformed.
        """
        self._pieces.append(piece or b"")
        self._size += len(piece or b"")
        if piece is not None and self._size < self._enough:
            return None
        # Pieces are joined and searched only at doubling sizes, so that the work stays linear.
        self._enough = min(2 * self._size, MAX_HEADER_BYTES + 1)
        whole = piece is None or self._size > MAX_HEADER_BYTES
        return read_patient(self.head, whole=whole, default=self._default)


def with_issuer(pieces: Iterator[bytes], issuer: str, default: str) -> Iterator[bytes]:
    """Pass on the pieces of a file, adding this issuer to a Patient ID that has none.

    Raises:
        Refused: see `read_patient` and `PatientHead.with_issuer`.
    """
    reader = PatientReader(default)
    found = None
    while found is None:
        found = reader.read(next(pieces, None))
    missing = found.patient.number and not found.patient.issuer
    yield found.with_issuer(reader.head, issuer) if missing else reader.head
    yield from pieces


def checked_issuer(name: str, own: str) -> str:
    """Turn another clinic's name into an Issuer of Patient ID that images can carry.

    Raises:
        LocalFault: it has no letters that all character sets have, or it is this clinic.
    """
    issuer = plain_issuer(name)
    if not issuer:
        raise LocalFault(
            "The Issuer of Patient ID is missing.",
            "Write its name in Latin letters." if name else "Enter the other clinic's name.",
        )
    if issuer == own:
        raise LocalFault(
            "The Issuer of Patient ID is this clinic.", "Enter the other clinic's name."
        )
    return issuer


def issuer_to_add(name: str, own: str) -> str:
    """The issuer that an import adds if staff name a clinic; empty for this clinic, or for none.

    Raises:
        LocalFault: see `checked_issuer`.
    """
    return "" if name in ("", own) else checked_issuer(name, own)


def plain_issuer(name: str) -> str:
    """A clinic's name in ASCII, which all character sets have."""
    letters = unicodedata.normalize("NFKD", name.translate(_GERMAN)).encode("ascii", "ignore")
    words = letters.decode("ascii").replace("\\", " ").split()
    return " ".join(words)[:ISSUER_CHARACTERS].strip()
