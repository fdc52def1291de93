"""Filters text word by word. A word that may not pass becomes `X`."""

import re
from collections.abc import Collection, Iterable

from meshpacs.dataset.person_names import spellings
from meshpacs.dataset.words import split_words, word_spans

_MONTH = r"(?:jan|feb|m[aä]r|apr|ma[iy]|jun|jul|aug|sep|o[ck]t|nov|de[cz])[a-z]{0,6}\.?"

_NEVER = re.compile(
    rf"""\d{{5,}}
    | (?<![\d.]) \d\d? ([./-])\ ? \d\d? \1\ ? (?:\d\d){{1,2}} (?!\d)
    | \d{{4}} ([./-]) \d\d? \2 \d\d? (?!\d)
    | (?<!\d) \d\d? (?:\.|st|nd|rd|th)? [ -]? {_MONTH} (?:[ ,-]* (?:\d\d){{1,2}} (?!\d) | \b)
    | \b {_MONTH} \ \d\d? (?:st|nd|rd|th)? ,?\ \d{{4}}
    | \d{{1,4}} [年년]\ ? \d\d? [月월]\ ? \d\d?
    | (?<![\d.]) (?=(?:\d[ ()/-]{{0,2}}){{8}}) \d{{2,}} (?:[ ()/-]{{1,2}} \d{{2,}})+
    """,
    re.VERBOSE | re.IGNORECASE,
)
"""Runs of five digits, dates and telephone numbers. Their short parts would pass as words."""

_RUNS = re.compile(r"\d+|\D+")
_CONTROLS = re.compile("[\0-\x08\x0b\x0e-\x1f\x7f-\x9f]")

EXAMPLE_CHARACTERS = 30
"""Characters of context on each side of a word in its example."""

LONGEST_WORD = 64


class WordFilter:
    """Cleans the texts of one instance, and collects the words that a person can tick."""

    def __init__(self, own: Iterable[str], ticked: Collection[str]) -> None:
        """`own` are the patient's names and IDs, `ticked` folded words."""
        forms = (form for value in own for form in spellings(value))
        self._own = {word for form in forms for word in split_words(form)}
        self._own |= {re.sub("(?<=[aou])e", "", word) for word in self._own if len(word) > 4}
        self._ticked = ticked
        self.found: dict[str, tuple[str, str]] = {}
        """For each word that needs a tick: an attribute's keyword, and the text around it."""

    def clean(self, text: str, keyword: str, known: Collection[str] | None = ()) -> str:
        """The text as it may leave. `known` words need no tick; None stands for all words."""
        text = _CONTROLS.sub(" ", text)
        never = {at for found in _NEVER.finditer(text) for at in range(*found.span())}
        text = _replaced(
            text,
            (
                (start, end)
                for start, end, word in word_spans(text)
                if self.is_own(word) or not never.isdisjoint(range(start, end))
            ),
        )
        if known is None:
            return text
        unticked = []
        for start, end, word in word_spans(text):
            if (len(word) <= 2 and word.isascii()) or word in known:
                continue
            if word not in self.found and len(word) <= LONGEST_WORD:
                around = text[max(start - EXAMPLE_CHARACTERS, 0) : end + EXAMPLE_CHARACTERS]
                self.found[word] = keyword, " ".join(around.split())
            if word not in self._ticked:
                unticked.append((start, end))
        return _replaced(text, unticked)

    def is_own(self, word: str) -> bool:
        """Whether a word is the patient's, also with digits or inflected: `meier2`, `annas`."""
        return word in self._own or any(
            (len(run) > 2 and run in self._own)
            or (len(run) > 3 and run[-1] == "s" and run[:-1] in self._own)
            or (
                run.isalpha() and any(len(run) - n > 4 and run[:-n] in self._own for n in (1, 2, 3))
            )
            for run in _RUNS.findall(word)
        )


def _replaced(text: str, spans: Iterable[tuple[int, int]]) -> str:
    pieces, at = list[str](), 0
    for start, end in spans:
        if start > at or not pieces:  # one X for a name in a script without spaces
            pieces += [text[at:start], "X"]
        at = end
    return "".join(pieces) + text[at:]
