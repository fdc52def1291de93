"""Searches the manual for the passages that have all words of a query."""

import re
from collections.abc import Sequence

from meshpacs.common.manual import manual_pages
from meshpacs.common.structs import Frozen
from meshpacs.web.page.guides import GUIDES
from meshpacs.web.page.help.articles import Passage, read_article

MAX_QUERY_CHARACTERS = 100
EXCERPT_WORDS = 32
WORDS_BEFORE_MATCH = 8


class Hit(Frozen, kw_only=True):
    """A passage that was found, with the name and title of its page."""

    page: str
    title: str
    passage: Passage
    words: Sequence[str]
    """The words of the query, in lower case."""

    def rank(self) -> tuple[int, bool, int]:
        """Words in the headings count most. Then guides come before references."""
        headings = f"{self.title} {self.passage.heading}".lower()
        in_headings = [word for word in self.words if word in headings]
        is_guide = any(guide.partition("#")[0] == self.page for guide in GUIDES.values())
        in_own_heading = [word for word in self.words if word in self.passage.heading.lower()]
        return len(in_headings), is_guide, len(in_own_heading)

    def is_match(self, text: str) -> bool:
        return any(word in text.lower() for word in self.words)

    def excerpt(self) -> list[str]:
        """The passage's words around the first match."""
        text = self.passage.text.split()
        first = next((at for at, word in enumerate(text) if self.is_match(word)), 0)
        start = max(0, first - WORDS_BEFORE_MATCH)
        end = start + EXCERPT_WORDS
        before = ["…"] if start else []
        after = ["…"] if end < len(text) else []
        return before + text[start:end] + after


def search_manual(query: str) -> list[Hit]:
    """The passages in which each word of the query begins a word, best first."""
    words = re.findall(r"\w+(?:[-.]\w+)*", query.lower())
    if not words:
        return []
    hits = []
    for page, file in manual_pages().items():
        article = read_article(file)
        for passage in article.passages:
            text = f"{article.title} {passage.heading} {passage.text}".lower()
            if all(word in text and re.search(rf"\b{re.escape(word)}", text) for word in words):
                hits.append(Hit(page=page, title=article.title, passage=passage, words=words))
    return sorted(hits, key=Hit.rank, reverse=True)
