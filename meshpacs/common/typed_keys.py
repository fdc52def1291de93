"""Keys, tokens and invites that have passed through an editor, a mail or a word processor."""

import re
import unicodedata

QUOTES = "\"'`“”„‘’‚«»"


def visible(text: str) -> str:
    """A text without control characters, byte-order marks, soft hyphens and undecodable bytes."""
    return "".join(e for e in text if unicodedata.category(e) not in ("Cc", "Cf", "Cs"))


def plain_key(text: str) -> str:
    """Remove spaces, invisible characters and surrounding quotes from a key; use plain hyphens.

    Do not use this for passwords, in which each character counts.
    """
    if re.fullmatch(r"[\w-]*", text, re.ASCII):  # as a program sends it with each request
        return text
    letters = "".join(visible(text).split()).strip(QUOTES)
    return "".join("-" if e == "−" or unicodedata.category(e) == "Pd" else e for e in letters)
