"""Translates the node's problems and errors for the page.

The template of a message (`common/phrases.py`) is the key in `translations/LANGUAGE.toml`. So the
node needs to know nothing of the page, and a message without a translation, such as another
member's, is shown in English. `en.toml` has only the templates whose advice is different on the
page, where a form replaces a command.

In a translation, `{name}` is a value, and `[label](/path)` a link to a view for administrators.
The command that shows a page of the manual also links to that page.
"""

import re
import tomllib
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

from markupsafe import Markup

from meshpacs.common.phrases import PLACEHOLDER, Phrase
from meshpacs.common.structs import Frozen

FOLDER = Path(__file__).parent / "translations"

_MARKUP = re.compile(
    rf"`(?P<code>[^`]+)`|\[(?P<label>[^]]+)\]\((?P<path>/[^)]*)\)|{PLACEHOLDER.pattern}"
)

_CITED_PAGE = re.compile(r"meshpacs help ([a-z0-9-]+)")


class _Piece(Frozen):
    text: str
    is_code: bool = False
    path: str = ""
    is_english: bool = False


def advice_text(language: str, text: str) -> str:
    """A problem, error or remedy as plain text."""
    return "".join(piece.text for piece in _translated(language, text)).strip()


def advice_html(language: str, text: str, url: Callable[[str], str] | None = None) -> Markup:
    """Like `advice_text`, as HTML. `url` makes the addresses of links; without it, none appear."""

    def html(piece: _Piece) -> Markup:
        if piece.is_code:
            code = Markup("<code>{}</code>").format(piece.text)
            if url is not None and (cited := _CITED_PAGE.fullmatch(piece.text)):
                link = Markup('<a href="{}" target="_blank">{}</a>')
                return link.format(url(f"/help/{cited[1]}"), code)
            return code
        if piece.path and url is not None:
            return Markup('<a href="{}">{}</a>').format(url(piece.path), piece.text)
        if piece.is_english and language != "en" and any(map(str.isalpha, piece.text)):
            return Markup('<span lang="en">{}</span>').format(piece.text)
        return Markup.escape(piece.text)

    return Markup("").join(map(html, _translated(language, text))).strip()


def _translated(language: str, text: str) -> Iterator[_Piece]:
    """Fill in the values. Only translations have links: other texts may come from users."""
    key, values = (text.template, text.values) if isinstance(text, Phrase) else (text or "", {})
    is_english = key not in translations(language)
    template = translations(language).get(key, key)
    at = 0
    for found in _MARKUP.finditer(template):
        yield _Piece(template[at : found.start()], is_english=is_english)
        at = found.end()
        if found["code"]:
            code = PLACEHOLDER.sub(lambda match: values.get(match["name"], match[0]), found["code"])
            yield _Piece(code, is_code=True)
        elif found["label"] and not is_english:
            yield _Piece(found["label"], path=found["path"])
        elif isinstance(value := values.get(found["name"], found[0]), Phrase):
            yield from _translated(language, value)
        else:
            yield _Piece(value)
    yield _Piece(template[at:], is_english=is_english)


@cache
def translations(language: str) -> dict[str, str]:
    """The translation of each template; an empty one leaves the message out."""
    file = FOLDER / f"{language}.toml"
    return tomllib.loads(file.read_text("utf-8")) if file.exists() else {}
