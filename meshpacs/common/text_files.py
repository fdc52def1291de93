"""Text files that users type, or save with an editor or a spreadsheet.

They come as UTF-8 or UTF-16, with or without a byte-order mark, and with the line ends of any
system. All of them are read alike. `read_text` refuses other encodings, because guessing one can
change names without notice; `guess_text` is for the files that must be read anyway.
"""

import re
import tomllib
from contextlib import suppress
from io import BufferedReader, BytesIO, TextIOWrapper
from pathlib import Path
from typing import Any, NamedTuple

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_TYPED_BYTES

_OTHER_FORMATS = {
    b"PK\x03\x04": "a workbook or another zip file",
    b"\xd0\xcf\x11\xe0": "a Microsoft Office document",
    b"{\\rtf": "a formatted document (RTF)",
}
"""Formats that editors and spreadsheets save by default, by their first bytes."""

_TYPOGRAPHIC_QUOTES = frozenset("“”„‟«»‘’‚")
_NUMBER_WITH_COMMA = re.compile(r"=\s*[0-9]+,[0-9]")
_BARE_WORD = re.compile(r"=\s*[^\W\d]")


def encoding_of(start: bytes, file: str) -> str:
    """The encoding of a text file that begins with these bytes; `file` is for error messages.

    Raises:
        LocalFault: it is no text file.
    """
    import json  # not at the top: `meshpacs --help` imports this module

    for magic, what in _OTHER_FORMATS.items():
        if start.startswith(magic):
            raise LocalFault(
                "{file} is {what}, not a text file.", "Save it as plain text; a table as CSV."
            ).format(file=file, what=what)
    return json.detect_encoding(start)


def text_lines(file: BufferedReader, name: str) -> TextIOWrapper:
    """The text of an open file, for files that are read line by line.

    Invalid bytes become U+FFFD. In a comment they do no harm, and a value that contains them is
    refused.

    Raises:
        LocalFault: it is no text file.
    """
    encoding = encoding_of(file.peek(8)[:8], name)
    return TextIOWrapper(file, encoding=encoding, errors="replace")


def unicode_text(raw: bytes, file: str) -> str:
    """The text of a file of which only ASCII counts, such as PEM. Invalid bytes become U+FFFD.

    Raises:
        LocalFault: it is no text file.
    """
    return raw.decode(encoding_of(raw, file), "replace")


class Guess(NamedTuple):
    text: str
    is_legacy: bool
    """The bytes are not Unicode, and fit the legacy encoding. They may still be in another one."""
    is_valid: bool
    """The bytes fit one of the two. Otherwise the text is not to be trusted."""


def guess_text(raw: bytes, file: str, legacy: str = "cp1252") -> Guess:
    """Read Unicode, or else a legacy encoding: by default that of Western Excel and Word.

    Statistical detectors are no alternative: they silently misread short German texts.

    Raises:
        LocalFault: it is no text file.
    """
    unicode = encoding_of(raw, file)
    for encoding in (unicode, legacy) if unicode == "utf-8" else (unicode,):
        with suppress(UnicodeError):
            return Guess(raw.decode(encoding), is_legacy=encoding != unicode, is_valid=True)
    return Guess(raw.decode(encoding, "replace"), is_legacy=False, is_valid=False)


def decoded(raw: bytes, file: str) -> str:
    """The text of a file that its reader checks, such as a key, even if Word has saved it.

    Raises:
        LocalFault: it is no text file.
    """
    return guess_text(raw, file).text


def read_bytes(file: Path, limit: int = MAX_TYPED_BYTES) -> bytes:
    """The contents of a file that a user has named.

    Raises:
        LocalFault: the file cannot be read, or is too large.
    """
    try:
        with file.open("rb") as opened:
            raw = opened.read(limit + 1)
    except FileNotFoundError:
        raise LocalFault("{file} does not exist.", "Name a file that exists.").format(
            file=file
        ) from None
    except OSError as error:
        raise LocalFault("{file} cannot be read: {cause}.", "Name a readable file.").format(
            file=file, cause=error.strerror or error
        ) from error
    if len(raw) > limit:
        raise LocalFault("{file} has more than {limit:,} bytes.", "Name another file.").format(
            file=file, limit=limit
        )
    return raw


def read_text(file: Path) -> str:
    """The whole text of a file, with the line ends of Unix.

    Raises:
        LocalFault: the file cannot be read, or is no text in UTF-8 or UTF-16.
    """
    raw = read_bytes(file)
    encoding = encoding_of(raw, str(file))
    try:
        return TextIOWrapper(BytesIO(raw), encoding=encoding).read()
    except UnicodeError as error:
        line = 1
        if isinstance(error, UnicodeDecodeError) and encoding.startswith("utf-8"):
            line += raw.count(b"\n", 0, error.start)
        raise LocalFault(
            "{file}, line {line}: a character is not in UTF-8.",
            "Save the file with the encoding UTF-8.",
        ).format(file=file, line=line) from error


def parse_toml(text: str, file: str) -> dict[str, Any]:
    """The tables of a TOML text; `file` is for error messages.

    Raises:
        LocalFault: it is not TOML. The message names the line, and the cause if it is a common one.
    """
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise LocalFault("{file} is not TOML: {error}.", _remedy(str(error), text)).format(
            file=file, error=error
        ) from error
    except (RecursionError, ValueError) as error:
        raise LocalFault(
            "{file} has a value that is too long or too deeply nested.", "Correct or remove it."
        ).format(file=file) from error


def in_toml_terms(message: str) -> str:
    """An error message of msgspec without its path, with TOML's terms instead of Python's types."""
    message = re.sub(r" - at `\$.*`$", "", message)
    message = re.sub(r"`(\w+)(?: \| null)?`", lambda found: _TERMS.get(found[1], found[1]), message)
    message = re.sub(r"Object contains unknown field (\w+)", r"the key \1 is not known", message)
    message = re.sub(r"Object missing required field (\w+)", r"the key \1 is missing", message)
    return message.replace("Expected", "expected")


_TERMS = {
    "str": "text in quotes",
    "array": "a list in brackets",
    "object": "a table",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
}


def _remedy(message: str, text: str) -> str:
    """The remedy for a line that is not valid TOML."""
    number = message.rpartition("(at line ")[2].partition(",")[0]
    lines = text.split("\n")
    line = lines[int(number) - 1] if number.isdigit() and int(number) <= len(lines) else ""
    if _TYPOGRAPHIC_QUOTES & set(line):
        return 'Write straight quotation marks ("), not typographic ones.'
    if "\N{NO-BREAK SPACE}" in line:
        return "Replace the no-break space in that line with an ordinary space."
    if line.startswith("```"):
        return "Remove the lines that begin with ```."
    if "\\" in line:
        return "Write / instead of \\ in the names of files."
    if _NUMBER_WITH_COMMA.search(line):
        return "Write numbers without commas: 2000 or 2_000 for thousands, 0.5 for decimals."
    if _BARE_WORD.search(line):
        return "Write text in quotation marks, and true and false in lower case."
    return "Correct that line."
