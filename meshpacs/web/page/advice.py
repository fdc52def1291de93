"""Translates the node's problems and errors for the page, sentence by sentence.

The node writes them in English, for commands, logs and other members. As with gettext, the English
sentence is the key in `translations/LANGUAGE.toml`. So the node needs to know nothing of the page,
and a sentence without a translation is shown in English. `en.toml` has only the sentences whose
advice is different on the page, where a form replaces a command.

| in a sentence | is |
|---|---|
| `{n}`, `{m}` | a number |
| `{name}` | any text, which stays as it is |
| `{Name}` | a text that is translated itself; keys without a full stop are for these |
| `[label](/path)`, in translations | a link to a view for administrators |
"""

import re
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from markupsafe import Markup

FOLDER = Path(__file__).parent / "translations"

LONGEST = 2000
"""Maximum characters of a text that is translated. Longer ones quote a user's input."""

_FIELD = re.compile(r"\{(\w+)\}")
_MARKUP = re.compile(
    r"`(?P<code>[^`]+)`|\[(?P<label>[^]]+)\]\((?P<path>/[^)]*)\)|\{(?P<field>\w+)\}"
)
_END = r"(?<!\bSt\.)(?<!\bDr\.)(?<!\bProf\.)(?<!\bmed\.)(?: +|$)"
"""After the full stop of a sentence, but not after one that is usual in the names of clinics."""


@dataclass(frozen=True, slots=True)
class _Piece:
    text: str
    is_code: bool = False
    path: str = ""
    is_english: bool = False


@dataclass(frozen=True, slots=True)
class _Entry:
    literals: tuple[str, ...]
    pattern: re.Pattern[str]
    translation: str


def advice_text(language: str, text: str) -> str:
    """A problem, error or remedy as plain text."""
    return "".join(piece.text for piece in _translated(language, text)).strip()


def advice_html(language: str, text: str, url: Callable[[str], str] | None = None) -> Markup:
    """Like `advice_text`, as HTML. `url` makes the addresses of links; without it, none appear."""

    def html(piece: _Piece) -> Markup:
        if piece.is_code:
            return Markup("<code>{}</code>").format(piece.text)
        if piece.path and url is not None:
            return Markup('<a href="{}">{}</a>').format(url(piece.path), piece.text)
        if piece.is_english and language != "en":
            return Markup('<span lang="en">{}</span>').format(piece.text)
        return Markup.escape(piece.text)

    return Markup("").join(map(html, _translated(language, text))).strip()


def _translated(language: str, text: str) -> Iterator[_Piece]:
    while text:
        found = [
            (entry, match)
            for entry in (_entries(language) if len(text) <= LONGEST else ())
            if all(literal in text for literal in entry.literals)
            and (match := entry.pattern.match(text))
        ]
        if found:
            entry, match = min(found, key=lambda each: _rank(*each))
            yield from _filled(language, entry.translation, match.groupdict())
            text = text[match.end() :]
            if text and entry.translation:
                yield _Piece(" ")
            continue
        end = re.search(rf"[.?]{_END}", text) if len(text) <= LONGEST else None
        at = end.end() if end else len(text)
        for number, part in enumerate(re.split(r"`([^`]+)`", text[:at])):
            if part:
                yield _Piece(part, is_code=number % 2 == 1, is_english=True)
        text = text[at:]


def _rank(entry: _Entry, match: re.Match[str]) -> tuple[int, int, int]:
    """A field can swallow sentences. So a literal beginning counts most, then a short match."""
    return -len(entry.literals[0]), match.end(), -sum(map(len, entry.literals))


def _filled(language: str, translation: str, values: dict[str, str]) -> Iterator[_Piece]:
    """Fill in the values. Only the translation is searched for links: values are users' text."""
    at = 0
    for found in _MARKUP.finditer(translation):
        yield _Piece(translation[at : found.start()])
        at = found.end()
        if found["code"]:
            yield _Piece(found["code"].format_map(values), is_code=True)
        elif found["label"]:
            yield _Piece(found["label"], path=found["path"])
        elif found["field"][0].isupper():
            yield from _translated(language, values[found["field"]])
        else:
            yield _Piece(values[found["field"]])
    yield _Piece(translation[at:])


@cache
def translations(language: str) -> dict[str, str]:
    """The translation of each English sentence; an empty one leaves the sentence out."""
    file = FOLDER / f"{language}.toml"
    return tomllib.loads(file.read_text("utf-8")) if file.exists() else {}


@cache
def _entries(language: str) -> tuple[_Entry, ...]:
    entries = []
    for english, translation in translations(language).items():
        parts = _FIELD.split(english)
        pattern = "".join(
            f"(?P<{part}>{'-?[0-9.]+' if part in ('n', 'm') else '.+?'})"
            if number % 2
            else re.escape(part)
            for number, part in enumerate(parts)
        )
        end = _END if english.endswith((".", "?")) else "$"
        entries.append(_Entry(tuple(parts[::2]), re.compile(pattern + end), translation))
    return tuple(entries)
