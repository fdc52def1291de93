"""Decodes and encodes text by Specific Character Set (PS3.3 C.12.1.1.2, PS3.5 6.1.2).

Invalid text is never refused, because a study with a damaged name must still be found. Bytes that
the declared character sets do not have are decoded with the configured default, and bytes that the
default lacks too become replacement characters.
"""

import codecs
import re
from collections.abc import Sequence
from functools import lru_cache

from meshpacs.common.structs import Frozen

ESCAPE = 0x1B

CODECS: dict[str, str] = {
    "": "ascii",
    "ISO_IR 6": "ascii",
    "ISO_IR 13": "shift_jis",
    "ISO_IR 100": "latin_1",
    "ISO_IR 101": "iso8859_2",
    "ISO_IR 109": "iso8859_3",
    "ISO_IR 110": "iso8859_4",
    "ISO_IR 126": "iso8859_7",
    "ISO_IR 127": "iso8859_6",
    "ISO_IR 138": "iso8859_8",
    "ISO_IR 144": "iso8859_5",
    "ISO_IR 148": "iso8859_9",
    "ISO_IR 166": "tis_620",
    "ISO_IR 192": "utf_8",
    "ISO_IR 203": "iso8859_15",
    "GB18030": "gb18030",
    "GBK": "gbk",
}
"""Codecs by defined term, for text without escape sequences. JIS X 0201 is decoded as Shift JIS,
whose single-byte characters are the same."""

EXTENSION_CODECS: dict[str, str] = {
    "58": "gb2312",
    "87": "ascii",  # used only after an escape sequence; before it, text is ASCII
    "149": "euc_kr",
    "159": "ascii",
    "GBK": "gbk",
}
"""Codecs of further `ISO 2022 IR n` terms, for text before the first escape sequence."""

ESCAPES: dict[bytes, tuple[str, bytes]] = {
    b"(B": ("ascii", b""),
    b"(J": ("shift_jis", b""),
    b")I": ("shift_jis", b""),
    b"-A": ("latin_1", b""),
    b"-B": ("iso8859_2", b""),
    b"-C": ("iso8859_3", b""),
    b"-D": ("iso8859_4", b""),
    b"-F": ("iso8859_7", b""),
    b"-G": ("iso8859_6", b""),
    b"-H": ("iso8859_8", b""),
    b"-L": ("iso8859_5", b""),
    b"-M": ("iso8859_9", b""),
    b"-T": ("tis_620", b""),
    b"-b": ("iso8859_15", b""),
    b"$B": ("iso2022_jp", b"\x1b$B"),
    b"$(D": ("iso2022_jp_2", b"\x1b$(D"),
    b"$)A": ("gb2312", b""),
    b"$)C": ("euc_kr", b""),
}
"""Codecs by escape sequence (PS3.3 tables C.12-3 and C.12-4), and the prefix that a codec needs."""

TEXT_DELIMITERS = frozenset(b"\r\n\t\f\\")
NAME_DELIMITERS = frozenset(b"\r\n\t\f\\^=")
"""Delimiters after which the first character set is in use again (PS3.5 6.1.2.5.3)."""

ASCII_SECOND_BYTES = frozenset({"gbk", "gb18030"})
"""Codecs in which the second byte of a character may equal a delimiter."""


OTHER_NAMES: dict[str, str] = {
    "BIG5": "big5",
    "EUCKR": "euc_kr",
    "GB2312": "gb2312",
    "ISO88591": "latin_1",
    "ISO88592": "iso8859_2",
    "ISO88595": "iso8859_5",
    "ISO885915": "iso8859_15",
    "LATIN1": "latin_1",
    "SHIFTJIS": "shift_jis",
    "SJIS": "shift_jis",
    "UNICODE": "utf_8",
    "UTF8": "utf_8",
    "WINDOWS1251": "cp1251",
    "WINDOWS1252": "cp1252",
}
"""Codecs for names that occur in real files but are not defined terms.

The keys have no punctuation or spaces.
"""


@lru_cache(maxsize=128)
def codec_of(term: str) -> str | None:
    """The codec of one defined term; None if the term is unknown.

    Misspelt terms of real files are recognised: `ISO-IR 100`, `ISO_IR100`, `ISO 2022-IR 87`,
    `ISO_IR 149` (which exists only with code extensions), `UTF-8`.
    """
    plain = "".join(filter(str.isalnum, term.upper()))
    if not plain or plain in OTHER_NAMES:
        return OTHER_NAMES.get(plain, "ascii")
    number = _number_of(term)
    return CODECS.get(plain) or EXTENSION_CODECS.get(number) or CODECS.get(f"ISO_IR {number}")


def is_defined_term(term: str) -> bool:
    """Whether a term is a defined term of PS3.3 C.12.1.1.2, correctly spelt."""
    number = term.removeprefix("ISO 2022 IR ")
    return term in CODECS or (number != term and number in {*DESIGNATIONS, "6", "13"})


def _number_of(term: str) -> str:
    """The number in `ISO_IR n` or `ISO 2022 IR n`, however it is spelt; else an empty string."""
    found = re.fullmatch(r"ISO(?:2022)?(?:IR)?(\w+)", "".join(filter(str.isalnum, term.upper())))
    return found[1] if found else ""


class Charset(Frozen):
    """Decodes the text of one data set."""

    first: str
    """Codec before the first escape sequence."""
    default: str
    """Configured codec for undeclared bytes beyond ASCII."""
    undeclared: tuple[str, ...] = ("utf_8",)
    """Codecs that are tried for undeclared bytes before `default`. Bytes that are valid UTF-8 are
    practically never anything else."""

    def text(self, raw: bytes, *, name: bool = False) -> str:
        """Decode a value. `name` is for PN, in which `^` and `=` are delimiters, too."""
        if raw.isascii() and ESCAPE not in raw:
            return raw.decode("ascii")
        if ESCAPE in raw:
            return self._extended(raw, NAME_DELIMITERS if name else TEXT_DELIMITERS)
        return self._plain(raw, self.first)

    def _plain(self, raw: bytes, codec: str) -> str:
        for tried in (codec, *(self.undeclared if codec == "ascii" else ()), self.default):
            try:
                return raw.decode(tried)
            except UnicodeDecodeError:
                pass
        # Usually the value was cut within a multi-byte character.
        return raw.decode(self.default if codec == "ascii" else codec, errors="replace")

    def _extended(self, raw: bytes, resets: frozenset[int]) -> str:
        pieces: list[str] = []
        codec = self.first
        lead = b""
        start = at = 0

        def flush(end: int) -> None:
            if end > start:
                piece = raw[start:end]
                pieces.append(
                    (lead + piece).decode(codec, "replace") if lead else self._plain(piece, codec)
                )

        while at < len(raw):
            byte = raw[at]
            if byte == ESCAPE:
                flush(at)
                escape = next((escape for escape in ESCAPES if raw.startswith(escape, at + 1)), b"")
                codec, lead = ESCAPES.get(escape, (self.first, b""))
                at += 1 + len(escape)
                start = at
            elif lead and byte >= 0x21:
                # Characters have two bytes here. The second may only look like a delimiter.
                at += 2
            elif byte >= 0x81 and codec in ASCII_SECOND_BYTES and raw[at + 1 : at + 2] != b"\x1b":
                at += 2
            elif byte in resets or lead:
                # A space among characters of two bytes is mostly padding and ends no set.
                flush(at)
                if byte in resets:
                    codec = self.first
                    lead = b""
                pieces.append(chr(byte))
                at += 1
                start = at
            else:
                at += 1
        flush(len(raw))
        return "".join(pieces)


def charset(terms: Sequence[str], default: str) -> Charset:
    """The decoder for a data set with these terms. No term, or an empty first one, means ASCII.

    `default` is the codec for bytes beyond ASCII that the declared sets do not have.
    """
    return _charset(tuple(terms), default)


@lru_cache(maxsize=64)
def _charset(terms: tuple[str, ...], default: str) -> Charset:
    codecs = [codec_of(term) for term in terms] or ["ascii"]
    # A character set without code extensions wins, wherever it is in the list.
    alone = [codec for codec in codecs if codec in STANDALONE_CODECS]
    first = (alone or codecs)[0] or "ascii"
    # Some devices declare a set for escape sequences and write it without them.
    if any(_number_of(term) in JAPANESE_ESCAPES for term in terms):
        return Charset(first, default, ("utf_8", "shift_jis"))
    others = [codec for codec in codecs[1:] if codec not in {None, "ascii"}]
    return Charset(first, default, (*map(str, others), "utf_8"))


def default_codec(term: str) -> str:
    """The codec of a configured default character set, such as `ISO_IR 100`.

    Raises:
        LookupError: the term is not one of PS3.3 C.12.1.1.2.
    """
    codec = codec_of(term)
    if codec is None:
        raise LookupError(term)
    return codecs.lookup(codec).name if codec != "ascii" else "latin_1"


# ---------------------------------------------------------------- encoding

DESIGNATIONS: dict[str, tuple[str, bytes]] = {
    "58": ("gb2312", b"\x1b$)A"),
    "87": ("iso2022_jp", b""),  # this codec and the next one write escape sequences themselves
    "159": ("iso2022_jp_2", b""),
    "149": ("euc_kr", b"\x1b$)C"),
    "100": ("latin_1", b"\x1b-A"),
    "101": ("iso8859_2", b"\x1b-B"),
    "109": ("iso8859_3", b"\x1b-C"),
    "110": ("iso8859_4", b"\x1b-D"),
    "144": ("iso8859_5", b"\x1b-L"),
    "127": ("iso8859_6", b"\x1b-G"),
    "126": ("iso8859_7", b"\x1b-F"),
    "138": ("iso8859_8", b"\x1b-H"),
    "148": ("iso8859_9", b"\x1b-M"),
    "166": ("tis_620", b"\x1b-T"),
    "203": ("iso8859_15", b"\x1b-b"),
}
"""Codecs by number of `ISO 2022 IR n`, and the escape sequence to write before their text."""

JAPANESE_ESCAPES = {"87": b"$B", "159": b"$(D"}
"""The escape sequences of JIS X 0208 and JIS X 0212, without the escape character."""

STANDALONE_CODECS = frozenset({"utf_8", "gb18030", "gbk"})
"""Codecs that cannot be combined with others (PS3.3 C.12.1.1.2)."""

_DELIMITERS = {False: "[\r\n\t\f]", True: "[\r\n\t\f^=]"}


def encode_text(text: str, terms: Sequence[str], *, name: bool = False) -> bytes | None:
    """Encode a value in these character sets; None if they do not have all its characters.

    The first set is in use again after each delimiter (PS3.5 6.1.2.5.3), so each component gets the
    escape sequence that it needs. `name` is for PN.
    """
    if text.isascii():
        return text.encode("ascii") if "\x1b" not in text else None
    first = codec_of(terms[0]) if terms else "ascii"
    if first is None:
        return None
    if first in STANDALONE_CODECS:
        return _encode_exactly(text, first)
    parts: list[bytes] = []
    for component in re.split(f"({_DELIMITERS[name]})", text):
        raw = _encode_component(component, first, terms)
        if raw is None:
            return None
        parts.append(raw)
    return b"".join(parts)


def _encode_component(text: str, first: str, terms: Sequence[str]) -> bytes | None:
    # JIS X 0201 has only the single-byte characters of Shift JIS.
    plain = _encode_exactly(text, first)
    if plain is not None and (first != "shift_jis" or len(plain) == len(text)):
        return plain
    numbers = [_number_of(term) for term in terms[1:]]
    for number in numbers:
        if number not in DESIGNATIONS:
            continue
        codec, escape = DESIGNATIONS[number]
        raw = _encode_exactly(text, codec)
        if raw is not None and number in JAPANESE_ESCAPES:
            if first == "shift_jis":
                raw = raw.replace(b"\x1b(B", b"\x1b(J")  # back to JIS X 0201 (PS3.5 H.3.2)
            allowed = [b"(B", b"(J", *(JAPANESE_ESCAPES.get(one, b"(B") for one in numbers)]
            if not all(part.startswith(tuple(allowed)) for part in raw.split(b"\x1b")[1:]):
                continue  # Python's codecs have more character sets than DICOM
        if raw is not None:
            return escape + raw
    return None


def _encode_exactly(text: str, codec: str) -> bytes | None:
    try:
        raw = text.encode(codec)
        return raw if raw.decode(codec) == text else None
    except UnicodeError:
        return None
