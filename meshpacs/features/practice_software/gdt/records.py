"""Reads and writes the records of GDT 2.1 (QMS); no I/O.

A line has three digits of length, four of field number, the content, and CR LF. A record begins
with field 8000, and field 8100 has its length. Many programs miscount both lengths, so lines are
split at their ends, and the lengths only help to recognize a half-written file.

Code page 437, Windows-1252 and UTF-8 are recognized by their letters. If field 9206 is `1`, names
follow DIN 66003. A request in UTF-8 is answered in Windows-1252, and a character that the set lacks
is spelt out or becomes `?`. A birth date with the day or month `00` is left empty.
"""

import codecs
import re
import unicodedata
from collections.abc import Iterable, Mapping
from contextlib import suppress
from enum import Enum, StrEnum, auto

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen


class Field(StrEnum):
    PATIENT_ID = "3000"
    NAME_PREFIX = "3100"
    FAMILY_NAME = "3101"
    GIVEN_NAME = "3102"
    BIRTH_DATE = "3103"
    SEX = "3110"
    DATE = "6200"
    TIME = "6201"
    FINDING = "6220"
    COMMENT = "6227"
    FILE_NUMBER = "6302"
    FILE_FORMAT = "6303"
    FILE_DESCRIPTION = "6304"
    FILE_ADDRESS = "6305"
    RECORD_TYPE = "8000"
    RECORD_LENGTH = "8100"
    RECEIVER = "8315"
    SENDER = "8316"
    PROCEDURE = "8402"
    TEST = "8410"
    TEST_NAME = "8411"
    CHARSET = "9206"
    VERSION = "9218"


class RecordType(StrEnum):
    PATIENT_WANTED = "6300"
    PATIENT = "6301"
    REQUEST = "6302"
    RESULT = "6310"
    SHOW = "6311"


class Extent(Enum):
    """Whether a file is complete, judging by the lengths that it states."""

    WHOLE = auto()
    UNKNOWN = auto()
    SHORT = auto()
    """The file is half written, or its lengths are wrong."""


CHARSETS = {"1": "ascii", "2": "cp437", "3": "cp1252"}
"""The values of field 9206."""

JOINED = {Field.COMMENT: b" ", Field.TEST: b", ", Field.TEST_NAME: b", "}
"""The fields of which each repetition counts, with what stands between them."""

LINE_OVERHEAD = len("0138000\r\n")
MAX_CONTENT = 999 - LINE_OVERHEAD

_LINE = re.compile(rb"([0-9]{3})([0-9]{4})(.*)", re.DOTALL)
_DIN_66003 = str.maketrans("[\\]{|}~", "ÄÖÜäöüß")
_SPELLINGS = {
    "Ä": "Ae", "Ö": "Oe", "Ü": "Ue", "ä": "ae", "ö": "oe", "ü": "ue", "ß": "ss", "Ł": "L", "ł": "l",
    "Ø": "O", "ø": "o", "Đ": "D", "đ": "d", "\u0131": "i", "≤": "<=", "≥": ">=", "≠": "!=",
    "±": "+/-", "\u00d7": "x", "µ": "u", "μ": "u", "²": "^2", "³": "^3", "→": "->", "…": "...",
    "\u2013": "-", "\u2014": "-", "\u2212": "-", "„": '"', "“": '"', "”": '"', "\u2019": "'",
}  # fmt: skip


class Record(Frozen):
    fields: Mapping[str, str]
    """The first content of each field, or all of those in `JOINED`."""
    charset: str
    """Python's name of the character set in which it was written."""

    def __getitem__(self, field: Field) -> str:
        return self.fields.get(field, "")


def _trimmed(data: bytes) -> bytes:
    return data.removeprefix(codecs.BOM_UTF8).rstrip(b"\x1a\0")  # DOS ends a file with 1A


def first_type(data: bytes) -> str:
    """The type of a file's first record; empty if it does not begin like GDT."""
    found = re.match(rb"\s*[0-9]{3}8000([0-9]{4})", _trimmed(data))
    return found[1].decode() if found else ""


def extent_of(data: bytes) -> Extent:
    """Compare a file with its record lengths, which count CR LF whatever the line ends are."""
    lines = [line for line in _trimmed(data).splitlines() if line]
    lengths = (re.fullmatch(rb"...8100 *([0-9]{1,9}) *", line) for line in lines)
    stated = sum(int(length[1]) for length in lengths if length)
    actual = sum(len(line) + 2 for line in lines)
    if not lines or actual < stated or _ends_within_line(data):
        return Extent.SHORT
    return Extent.WHOLE if actual == stated else Extent.UNKNOWN


def _ends_within_line(data: bytes) -> bool:
    last = re.split(rb"[\r\n]", _trimmed(data))[-1]
    return last[:3].isdigit() and (len(last) < 7 or len(last) + 2 < int(last[:3]))


def read_records(data: bytes) -> list[Record]:
    """The records of a file.

    Raises:
        LocalFault: it is too large, cut off, or no GDT.
    """
    remedy = "Send it again from the practice software, as GDT 2.1."
    if len(data) > limits.MAX_GDT_BYTES:
        raise LocalFault("The file has more than {limit} bytes.", remedy).format(
            limit=limits.MAX_GDT_BYTES
        )
    if _ends_within_line(data):
        raise LocalFault("The file ends within a line.", remedy)
    records: list[dict[str, bytes]] = []
    for number, line in enumerate(_trimmed(data).splitlines(), 1):
        if not line.strip():
            continue
        if not (parts := _LINE.fullmatch(line)):
            what = "Line {number} does not begin with a length and a field number."
            raise LocalFault(what, remedy).format(number=number)
        field = parts[2].decode()
        content = parts[3].strip()
        if field == Field.RECORD_TYPE:
            records.append({})
        if not records:
            break
        if field in JOINED and field in records[-1]:
            records[-1][field] += JOINED[Field(field)] + content
        elif records[-1].setdefault(field, content) != content and field == Field.PATIENT_ID:
            raise LocalFault("A record has two Patient IDs in field 3000.", remedy)
    if not records:
        raise LocalFault("The file does not begin with field 8000.", remedy)
    if len(records) > limits.MAX_GDT_RECORDS:
        raise LocalFault("The file has more than {limit} records.", remedy).format(
            limit=limits.MAX_GDT_RECORDS
        )
    return list(map(_decoded, records))


def _decoded(raw: Mapping[str, bytes]) -> Record:
    stated = CHARSETS.get(raw.get(Field.CHARSET, b"").decode("latin-1"), "cp437")
    charset = _charset_of(b"\n".join(raw.values()), stated)
    fields = {field: content.decode(charset, "replace") for field, content in raw.items()}
    if charset == "ascii":
        for name in fields.keys() & {Field.FAMILY_NAME, Field.GIVEN_NAME}:
            fields[name] = fields[name].translate(_DIN_66003)
    return Record(fields, charset)


def _charset_of(text: bytes, stated: str) -> str:
    """The stated character set, unless another one gives more letters: field 9206 is often wrong.

    The umlauts of either code page are punctuation, lines or Greek in the other. A few bytes are
    letters in both, as in `Šimek` and `èimek`: there the case decides.
    """
    if text.isascii():
        return stated
    with suppress(UnicodeDecodeError):
        if not re.search("[\u0530-\u1dff]", text.decode()):  # such as ß and a quotation mark
            return "utf-8"

    def letters(charset: str) -> float:
        decoded = text.decode(charset, "replace")
        found = list(re.finditer("[À-ÖØ-öø-ž\u2019]", decoded))
        pairs = ((decoded[match.start() - 1 : match.start()], match[0]) for match in found)
        odd = sum((a == "\n" and b.islower()) or (a.islower() and b.isupper()) for a, b in pairs)
        return len(found) - odd / 2

    return max((stated, "cp437", "cp1252"), key=letters)


def writable(text: str, charset: str) -> str:
    """A text as one line. Characters that the set lacks are spelled out, or become `?`."""

    def spelled(character: str) -> str:
        if not character.isprintable():
            return " "
        if character.encode(charset, "ignore"):
            return character
        base = unicodedata.normalize("NFD", character)[0]
        return _SPELLINGS.get(character, base if base.isascii() and base.isalpha() else "?")

    return "".join(map(spelled, unicodedata.normalize("NFC", text)))


def write_record(kind: RecordType, fields: Iterable[tuple[Field, str]], charset: str) -> bytes:
    """A record with correct lengths, without its empty fields."""

    def line(field: Field, text: str) -> bytes:
        content = writable(text, charset).encode(charset)[:MAX_CONTENT]
        return b"%03d%s%s\r\n" % (len(content) + LINE_OVERHEAD, field.encode(), content)

    first = line(Field.RECORD_TYPE, kind)
    rest = b"".join(line(*field) for field in fields if field[1])
    length = len(first) + LINE_OVERHEAD + 5 + len(rest)
    return first + line(Field.RECORD_LENGTH, f"{length:05}") + rest
