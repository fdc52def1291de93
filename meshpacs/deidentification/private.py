"""`VendorValues`: decides which private values of an instance stay, and notes the losses.

A listed value stays even if the original is in implicit VR, has it as UN, or has moved its block.
It is dropped if it cannot be read, has too many numbers, or is out of its bounds. Dates are
shifted.

Of dcm2niix's keys, a copy lacks `ShimSetting`, `TxRefAmp`, `ReceiveCoilName`,
`ReceiveCoilActiveElements`, `PrescanReuseString`, `ConsistencyInfo` and the text `WipMemBlock`,
which describe one scanner or visit, and GE's `AcquisitionDuration`, whose microseconds look like a
date.
"""

import re
import struct
import zlib
from collections.abc import Callable, Sequence
from functools import cached_property, lru_cache

from meshpacs.common import limits
from meshpacs.dataset.irregular_values import standard_form
from meshpacs.deidentification import rules
from meshpacs.deidentification.elements import TAG, Attributes, element, sequence
from meshpacs.deidentification.vendors import ge, siemens, values
from meshpacs.deidentification.vendors.lists import Rule, lists
from meshpacs.deidentification.vendors.values import Identifiers, Kept

FORMATS: dict[str, Callable[[bytes, Identifiers], Kept]] = {
    "csa": siemens.csa,
    "ascconv": siemens.ascconv,
    "ge_protocol": ge.protocol,
    "ge_user_data": ge.user_data,
    "ge_b_value": ge.b_value,
    "ge_factors": ge.factors,
}
"""Values with a structure of their own, by their form in the lists."""

PURPOSES = {
    "MR": ("geometry", "scale", "diffusion", "slice_timing", "phase_encoding", "readout"),
    "PT": ("suv",),
}
"""The purposes for which converters read private values, by modality.

Other modalities use the same tags for other things.
"""

UNKNOWN = "unknown"
"""Reported instead of a purpose if an instance has private values, but no listed creator."""

PARSED_TEXTS = rules.tags(
    "ImageComments DimensionIndexPrivateCreator FunctionalGroupPrivateCreator"
)
"""Standard attributes in which vendors write data for converters. See `parsed_start`."""

_COMPONENT = r" ?[+-]?[01](\.\d{1,6})?"
_COMMENT = re.compile(
    rf"b=(\d{{1,4}}|\d{{3}}00)\({_COMPONENT},{_COMPONENT},{_COMPONENT}\)"  # Canon's gradient
    r"|Unaliased MB\d\d?(/PE\d)?\b",  # multiband
    re.ASCII,
)
_TEXT_VRS = frozenset({"CS", "DS", "IS", "LO", "LT", "SH", "ST", "UT"})
_DATES = ("PatientBirthDate", "StudyDate", "SeriesDate")


class VendorValues:
    """Cleans the listed private attributes of one instance."""

    def __init__(self, instance: Attributes, own_values: Sequence[str]) -> None:
        self._instance = instance
        self._own_values = own_values
        self._dropped: set[Rule] = set()
        self._has_listed = False

    @cached_property
    def own(self) -> Identifiers:
        dates = (standard_form("DA", self._instance.text(keyword)) or "" for keyword in _DATES)
        return values.identifiers(self._own_values, dates)

    def clean(
        self,
        source: Attributes,
        clean_item: Callable[[Attributes, int], dict[int, bytes]],
        shift: Callable[[str], str],
    ) -> dict[int, bytes]:
        """The new private elements of a data set or item, with their creators."""
        new = {}
        creators = {}
        for tag, (creator, rule) in source.listed.items():
            self._has_listed = True
            value = source[tag]
            raw = bytes(value.raw)
            if value.items is not None:
                kept = Kept(sequence(tag, [clean_item(item, tag) for item in value.items]))
            elif not raw and not value.is_compressed:
                continue
            elif rule.form == "date" and (
                date := shift(standard_form("DT", source.text(tag)) or "")
            ):
                kept = Kept(element(tag, rule.vr, date.encode()))
            elif rule.form in {"date", "items", "unread"} or not (
                0 < len(raw) <= limits.MAX_VENDOR_HEADER_BYTES
            ):
                kept = Kept(None, frozenset([rule]))
            else:
                cached = _short if len(raw) <= values.LONGEST_TEXT else _long
                kept = cached(tag, rule, value.vr, raw, self.own)
            self._dropped |= kept.dropped
            if kept.raw:
                new[tag] = kept.raw
                creators[tag & 0xFFFF_0000 | tag >> 8 & 0xFF] = creator
        return new | {tag: element(tag, "LO", name.encode()) for tag, name in creators.items()}

    def missing(self) -> tuple[str, ...]:
        """The purposes for which converters will lack values, once the instance is cleaned."""
        purposes = PURPOSES.get(self._instance.text("Modality"), ())
        if purposes and self._instance.has_private and not self._has_listed:
            return () if any(self._instance.blocks.values()) else (UNKNOWN,)
        return tuple(
            purpose
            for purpose in purposes
            if any(purpose in rule.purposes for rule in self._dropped)
        )

    def lost(self) -> set[str]:
        """The names of the dropped values that `missing` does not account for."""
        purposes = PURPOSES.get(self._instance.text("Modality"), ())
        return {
            rule.name for rule in self._dropped if purposes and rule.purposes.isdisjoint(purposes)
        }


def parsed_start(tag: int, text: str) -> str:
    """The leading part of a `PARSED_TEXTS` value that is kept unchanged; it may be empty."""
    if tag == TAG["ImageComments"]:
        return found[0] if (found := _COMMENT.match(text)) else ""
    return text if any(text.upper() == creator for _, creator in lists().private) else ""


def _new_element(tag: int, rule: Rule, vr: str, raw: bytes, own: Identifiers) -> Kept:
    """Check a private value against its rule, and encode the part that may stay.

    The file's VR is used if it is a VR of numbers or terms; otherwise the rule's.
    """
    try:
        if rule.form in FORMATS:
            new, dropped = FORMATS[rule.form](raw, own)
            return Kept(new and element(tag, rule.vr, new), dropped)
        if vr not in _TEXT_VRS and vr not in values.BINARY:
            vr = rule.vr
        if vr in values.BINARY:
            values.check_binary(rule, vr, raw, own)
            return Kept(element(tag, vr, raw))
        texts = values.checked_texts(rule, raw.decode("latin_1").split("\\"), own)
        lost = frozenset([rule] if rule.purposes and "X" in texts else [])
        return Kept(element(tag, vr, "\\".join(texts).encode()), lost)
    except (ValueError, struct.error, zlib.error):
        return Kept(None, frozenset([rule]))


# Most values are the same in all instances of a series.
_short = lru_cache(maxsize=limits.CACHED_VENDOR_ENTRIES)(_new_element)
_long = lru_cache(maxsize=limits.CACHED_VENDOR_HEADERS)(_new_element)
