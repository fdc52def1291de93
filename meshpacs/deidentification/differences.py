"""Compares each attribute that is cleaned with its original, so that no loss goes unnoticed.

It knows nothing of how the copy was made. A difference is explained only by a rule of the profile:
numbers and times are equal; dates, ages, UIDs and texts change, but none vanishes; URLs and binary
values are removed.

What is usually reported: a value without a single meaning; an irregular number that has the digits
of the patient's birth date or ID, or is long enough to be either; a weight, size or amount of
contrast agent that looks like a date or an ID even in standard form, because staff type these; a
listed private value beyond its bounds; and `PixelData` with unused bits or trailing bytes set.
"""

from collections.abc import Sized

from pydicom.datadict import dictionary_VM

from meshpacs.dataset import encoding, irregular_values
from meshpacs.dataset.character_sets import Charset
from meshpacs.deidentification import rules
from meshpacs.deidentification.elements import TAG, Value
from meshpacs.transcoding.element_writer import vr_of

_REMOVED_VRS = frozenset({"OB", "OW", "UN", "UR"})
_KEPT_OF_THOSE = rules.BINARY | {TAG["URNCodeValue"]}

_EQUAL_VRS = frozenset({"DS", "IS", "TM", "US or SS", *encoding.NUMBERS})


def is_explained(tag: int, old: Value, charset: Charset, new: bytes) -> bool:
    """Whether the profile explains what has become of a value. `new` is its element, or empty."""
    vr = vr_of(tag)
    new_vr = new[4:6]
    raw = new[12 if new_vr in encoding.LONG_VRS else 8 :]
    if (vr in _REMOVED_VRS and tag not in _KEPT_OF_THOSE) or (raw and raw == old.raw):
        return True
    if old.is_compressed or old.vr not in encoding.KNOWN:
        return not (old.is_compressed or any(old.raw))
    is_one_text = vr in encoding.CHARACTER_SET_VRS and b"\\" not in bytes(old.raw)
    if is_one_text and old.vr == vr and raw.strip(b" \0\\"):
        # For a single text, it is enough that it has not become empty.
        return True
    before = _values(vr, old.vr, bytes(old.raw), charset)
    after = _values(vr, vr if new_vr == b"UN" else new_vr.decode(), raw, charset) if raw else []
    if vr == "DS" and b"," in bytes(old.raw) and not _has_enough(tag, after):
        return False  # the spacing `1,1` may be two values
    return before == after if vr in _EQUAL_VRS else len(before) <= len(after)


def _has_enough(tag: int, values: Sized) -> bool:
    """Whether an attribute has the least number of values that the dictionary gives it."""
    return len(values) >= int(dictionary_VM(tag).partition("-")[0])


def _values(vr: str, written_vr: str, raw: bytes, charset: Charset) -> list[str | float]:
    """The values that say something. Those that are not understood stay as they are written."""
    found = encoding.texts(written_vr, raw, "<", charset, most=len(raw), longest=len(raw))
    texts = irregular_values.separated(vr, map(str, found))
    read_as = vr if vr in irregular_values.VRS else "DS" if vr in _EQUAL_VRS else ""
    if not read_as:
        return list(filter(None, texts))
    forms = ((text, irregular_values.standard_form(read_as, text)) for text in texts)
    return [
        text if form is None else float(form) if read_as in ("DS", "IS") else form
        for text, form in forms
        if form != ""
    ]
