"""Keys, tokens and invites that have passed through an editor, a mail or a word processor."""

import re
import unicodedata

QUOTES = "\"'`“”„‘’‚«»"


def visible(text: str) -> str:
    """A text without control characters, byte-order marks, soft hyphens and undecodable bytes."""
    return "".join(char for char in text if unicodedata.category(char) not in ("Cc", "Cf", "Cs"))


def plain_key(text: str) -> str:
    """Remove spaces, invisible characters and surrounding quotes from a key; use plain hyphens.

    Do not use this for passwords, in which each character counts.
    """
    if re.fullmatch(r"[\w-]*", text, re.ASCII):  # as a program sends it with each request
        return text
    letters = "".join(visible(text).split()).strip(QUOTES)
    return "".join(
        "-" if char == "−" or unicodedata.category(char) == "Pd" else char for char in letters
    )
