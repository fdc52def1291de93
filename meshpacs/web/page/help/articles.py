"""Turns a page of the manual into HTML whose links stay within "Help"."""

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import pairwise
from pathlib import Path
from urllib.parse import urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token

from meshpacs.common.manual import anchor_of, page_name
from meshpacs.common.structs import Frozen


class Passage(Frozen):
    """A heading of any level, and the plain text up to the next one."""

    anchor: str
    heading: str
    text: str


class Article(Frozen):
    """A page of the manual. Its links are relative, so they also work behind a proxy."""

    title: str
    sections: dict[str, str]
    """The headings of the second level, by their anchors."""
    html: str
    passages: tuple[Passage, ...]


@cache
def read_article(file: Path) -> Article:
    """Read a Markdown file of this release. HTML in that file is trusted."""
    markdown = MarkdownIt("commonmark").enable("table")
    tokens = markdown.parse(file.read_text(encoding="utf-8"))
    title = ""
    sections = {}
    uses: Counter[str] = Counter()
    for opening, content in pairwise(tokens):
        parts = content.children or []
        for part in parts:
            _adjust_address(part)
        if opening.type != "heading_open":
            continue
        heading = _plain_text(content)
        name = anchor_of(heading)
        anchor = f"{name}-{uses[name]}" if uses[name] else name  # as GitHub numbers repetitions
        uses[name] += 1
        opening.attrSet("id", anchor)
        if opening.tag == "h1":
            title = heading
        elif opening.tag == "h2":
            sections[anchor] = heading
    html = markdown.renderer.render(tokens, markdown.options, {})
    return Article(title=title, sections=sections, html=html, passages=tuple(_passages(tokens)))


def _passages(tokens: Sequence[Token]) -> Iterator[Passage]:
    starts = [at for at, token in enumerate(tokens) if token.type == "heading_open"]
    for start, end in pairwise([*starts, len(tokens)]):
        opening, heading, *body = tokens[start:end]
        words = " ".join(map(_plain_text, body)).split()
        yield Passage(
            anchor=str(opening.attrs["id"]), heading=_plain_text(heading), text=" ".join(words)
        )


def _plain_text(token: Token) -> str:
    if token.type in ("html_inline", "html_block", "image"):
        return ""
    if token.type in ("softbreak", "hardbreak"):
        return " "
    return "".join(map(_plain_text, token.children)) if token.children else token.content


def _adjust_address(token: Token) -> None:
    """Replace the path of a file in the repository by its address under "Help"."""
    if token.type == "image":
        token.attrSet("src", f"pictures/{Path(str(token.attrs['src'])).name}")
    elif token.type == "link_open":
        link = urlsplit(str(token.attrs["href"]))
        if not link.scheme and link.path.endswith(".md"):
            token.attrSet("href", link._replace(path=page_name(link.path)).geturl())
