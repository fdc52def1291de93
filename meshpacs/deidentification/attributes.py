"""Builds a new data set of the attributes that a rule allows, at every depth.

An unknown attribute is never copied. A value is treated by the VR that the dictionary has for its
tag, whatever the file claims, and passes only if it has the form of that VR.
"""

import re
from collections.abc import Collection
from functools import lru_cache

from pydicom.datadict import dictionary_has_tag, keyword_for_tag
from pydicom.uid import UID

from meshpacs.common.patient_id import PatientId
from meshpacs.dataset import encoding
from meshpacs.deidentification import rules, vocabulary
from meshpacs.deidentification.dates import AGE, DUMMY_DATE, OLDEST, PatientDates, capped
from meshpacs.deidentification.elements import (
    TAG,
    TEXTS,
    Attributes,
    Value,
    code,
    element,
    sequence,
    texts,
)
from meshpacs.deidentification.free_text import WordFilter
from meshpacs.deidentification.private import PARSED_TEXTS, VendorValues, parsed_start
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.deidentification.rules import Action
from meshpacs.transcoding.element_writer import vr_of

STANDARD_ROOT = "1.2.840.10008."

NUMBERS = frozenset({"AT", "FD", "FL", "SL", "SS", "SV", "UL", "US", "UV", "OD", "OF", "OL", "OV"})

FORMS = {
    "DS": re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?", re.ASCII),
    "IS": re.compile(r"[+-]?\d+(\.\d*)?", re.ASCII),
    "TM": re.compile(r"([01]\d|2[0-3])(:?[0-5]\d(:?[0-6]\d(\.\d{0,6})?)?)?", re.ASCII),
    "AS": AGE,
}
"""The valid form of each of these VRs.

A value stays if it has this form, and is emptied otherwise.
"""

_MAY_HAVE_WORDS = (TEXTS | {"SQ"}) - {*FORMS, "DA", "DT", "UI"}

_CODE_STRING = re.compile("[A-Z0-9_ ]{0,16}")
_OFFSET = re.compile(r"[+-]\d{4}", re.ASCII)

_CODE = rules.tags("CodeValue LongCodeValue CodingSchemeDesignator")
_DEPENDS_ON_ITEM = _CODE | {TAG["CodeMeaning"]}
_STUDY_DATES = ("StudyDate", "SeriesDate", "AcquisitionDate", "ContentDate")
_EXACT_NUMBERS = rules.tags("FloatingPointValue RationalNumeratorValue RationalDenominatorValue")
_BIRTH = re.compile(r"birth ?(date|day|year)|(date|year) of birth|\bdob\b|geburts(dat|tag|jahr)")
_AGE = re.compile(r"\b(age|(patienten|lebens)?alter)\b")


class Cleaner:
    """Cleans the attributes of one instance."""

    def __init__(
        self,
        source: Attributes,
        key: bytes,
        patient: PatientId,
        ticked: Collection[str],
        unticked: Collection[str] | None = (),
    ) -> None:
        """`WordFilter` explains `ticked` and `unticked`."""
        self.vendor = VendorValues(source)
        self._pseudonyms = Pseudonyms(key)
        self.dates = PatientDates(
            self._pseudonyms.days_back(patient),
            source.text("PatientBirthDate"),
            next(filter(None, map(source.text, _STUDY_DATES)), ""),
            source.text("PatientAge"),
        )
        self._birth_digits = self.dates.birth_digits()
        self.words = WordFilter(source.own_values(), ticked, unticked, self.dates.telling_numbers())
        self._is_signed = bool(source.number("PixelRepresentation"))
        self._charset = source.charset
        self._only_words = False
        self._repeated: dict[tuple[int, str, bytes], bytes] = {}
        self.is_ascii = True
        """Whether all text so far is ASCII. Other text is written as UTF-8."""

    def inspect(self, source: Attributes) -> None:
        """Only find `words.found` and `vendor.missing`, which is faster than cleaning."""
        self._only_words = True
        self.clean(source)
        self._only_words = False

    def clean(self, source: Attributes, parent: int = 0) -> dict[int, bytes]:
        """The new elements of a data set or item, in explicit VR little endian."""
        new = self.vendor.clean(source, self.clean, self.dates.shifted) if source.listed else {}
        encode = self._element_of_item if parent else self._element
        for tag, value in source.items():
            if tag >> 16 & 1 or (self._only_words and vr_of(tag) not in _MAY_HAVE_WORDS):
                continue
            action = _action(tag)
            if tag in rules.EMPTY_IN_REQUEST and parent == TAG["ReferencedRequestSequence"]:
                action = Action.EMPTY
            if action is Action.REMOVE or value.is_compressed:
                continue
            if action is Action.EMPTY:
                new[tag] = element(tag, vr_of(tag), b"")
            elif value.items is not None:
                if tag in rules.IDENTIFYING_CODES:
                    items = [code("X", "99X", "X")][: len(value.items)]
                else:
                    items = [self.clean(item, tag) for item in value.items]
                new[tag] = sequence(tag, items)
            elif encoded := encode(source, tag, value, action):
                new[tag] = encoded
        if not parent and self.dates.age:
            new |= texts(PatientAge=capped(self.dates.age))
        if TAG["ConceptNameCodeSequence"] in source:
            self._hide_birth_and_great_age(source, new)
        return new

    def _hide_birth_and_great_age(self, item: Attributes, new: dict[int, bytes]) -> None:
        """Replace the `new` values of a content item that would reveal a birth date or a great age.

        They are recognized by the item's concept name or unit.
        """
        value, meaning = _code_in(item, "ConceptNameCodeSequence")
        is_birth = value in rules.BIRTH_CODES or bool(_BIRTH.search(meaning))
        is_age = value in rules.AGE_CODES or bool(_AGE.search(meaning))
        dummies = {"Date": DUMMY_DATE, "DateTime": DUMMY_DATE, "TextValue": "X"} if is_birth else {}
        if is_age and re.fullmatch(r"0?(9[1-9]|1[01]\d)([.,]\d+)? ?a?", item.text("TextValue")):
            dummies = {"TextValue": str(OLDEST)}
        new |= {tag: dummy for tag, dummy in texts(**dummies).items() if tag in new}
        tag = TAG["MeasuredValueSequence"]
        measured = (item[tag].items or []) if tag in new else [item]
        limits = ["0" if is_birth else _exceeded_age(each, is_age=is_age) for each in measured]
        if not any(limits):
            return
        cleaned = [self.clean(each, tag) for each in measured] if tag in new else [new]
        for elements, limit in zip(cleaned, limits, strict=True):
            if limit and TAG["NumericValue"] in elements:
                elements.update(texts(NumericValue=limit))
                for exact in _EXACT_NUMBERS:
                    elements.pop(exact, None)
        if tag in new:
            new[tag] = sequence(tag, cleaned)

    def _element_of_item(self, item: Attributes, tag: int, value: Value, action: Action) -> bytes:
        """Like `_element`, but a value that each frame repeats is cleaned once."""
        if tag in _DEPENDS_ON_ITEM or len(value.raw) > 128 or item.charset is not self._charset:
            return self._element(item, tag, value, action)
        key = tag, value.vr, bytes(value.raw)
        if (encoded := self._repeated.get(key)) is None:
            encoded = self._repeated[key] = self._element(item, tag, value, action)
        return encoded

    def _element(self, source: Attributes, tag: int, value: Value, action: Action) -> bytes:
        vr = vr_of(tag)
        if vr in TEXTS and value.vr in TEXTS:
            text = source.text(tag)
            if text and vr != "UI" and (action is Action.DUMMY or vr in {"PN", "AE"}):
                text = "X^" if vr == "PN" else "X"
            elif vr == "UR" and tag != TAG["URNCodeValue"]:
                return b""
            elif text:
                parts = [text] if vr in encoding.UNDIVIDED else text.split("\\")
                text = "\\".join(
                    self._text(source, tag, vr, part.strip(encoding.PADDING)) for part in parts
                )
            self.is_ascii &= text.isascii()
            return element(tag, vr, text.encode(errors="replace"))
        if action is Action.DUMMY:
            return b""
        if value.vr == "US or SS":
            return element(tag, "SS" if self._is_signed else "US", value.raw)
        if tag in rules.BINARY or (value.vr in NUMBERS and (vr in NUMBERS or vr == "US or SS")):
            return element(tag, value.vr, value.raw)
        return b""

    def _text(self, source: Attributes, tag: int, vr: str, text: str) -> str:
        """Clean one of the values of an attribute."""
        if vr in FORMS:
            if not FORMS[vr].fullmatch(text) or text.partition(".")[0] in self._birth_digits:
                return ""
            return capped(text) if vr == "AS" else text
        if vr in {"DA", "DT"}:
            if tag in rules.CONSTANT_DATES:
                return DUMMY_DATE
            return self.dates.shifted(
                text.replace(".", "").replace("-", "") if vr == "DA" else text
            )
        if vr == "UI":
            is_standard = text.startswith(STANDARD_ROOT) and _is_registered(text)
            return text if is_standard or not text else self._pseudonyms.uid(text)
        if vr == "CS" or tag in _CODE:
            for digits in self._birth_digits:
                text = text.replace(digits, "X")
        if vr == "CS":
            if tag not in rules.TYPED_CODE_STRINGS and _CODE_STRING.fullmatch(text):
                return text
            known = rules.TYPED_CODE_STRINGS.get(tag, ())
            if known is None and not _CODE_STRING.fullmatch(text):
                known = ()
            return re.sub("[^A-Za-z0-9 ]", "_", self.words.clean(text, keyword_for_tag(tag), known))
        if tag in PARSED_TEXTS and (start := parsed_start(tag, text)):
            return start + self.words.clean(text[len(start) :], keyword_for_tag(tag))
        if tag == TAG["TimezoneOffsetFromUTC"]:
            return text if _OFFSET.fullmatch(text) else ""
        is_code = tag in _CODE or tag == TAG["CodeMeaning"]
        if is_code and source.text("CodingSchemeDesignator") in rules.PUBLIC_SCHEMES:
            return text if tag in _CODE else self._code_meaning(source, text)
        cleaned = self.words.clean(text, keyword_for_tag(tag))
        return (
            cleaned
            if vr in encoding.CHARACTER_SET_VRS
            else cleaned.encode("ascii", "replace").decode()
        )

    def _code_meaning(self, item: Attributes, text: str) -> str:
        """Clean a Code Meaning, but keep it whole if it is the standard's meaning of the code.

        Otherwise `X matter` would reveal that the patient is called White.
        """
        cleaned = self.words.clean(text, "", None)
        is_whole = cleaned == text or vocabulary.is_code_meaning(
            item.text("CodingSchemeDesignator"), item.text("CodeValue"), text
        )
        return text if is_whole else cleaned


def _code_in(item: Attributes, keyword: str) -> tuple[str, str]:
    """Value and meaning of the code in a sequence, in lower case."""
    codes = item.get(TAG[keyword])
    if codes is None or not codes.items:
        return "", ""
    return codes.items[0].text("CodeValue").lower(), codes.items[0].text("CodeMeaning").lower()


def _exceeded_age(measured: Attributes, *, is_age: bool) -> str:
    """If a measurement exceeds `OLDEST` years, return that limit in its unit; else empty."""
    unit, _ = _code_in(measured, "MeasurementUnitsCodeSequence")
    in_a_year = rules.UNITS_IN_A_YEAR.get(unit, int(is_age and unit not in {"h", "min", "%"}))
    limit, numbers = int(OLDEST * in_a_year), measured.text("NumericValue").split("\\")
    is_over = limit and any(FORMS["DS"].fullmatch(n.strip()) and float(n) > limit for n in numbers)
    return str(limit) if is_over else ""


@lru_cache(maxsize=16_384)
def _action(tag: int) -> Action:
    """The action for a tag. The dictionary lacks overlays and curves, whose groups repeat."""
    if not dictionary_has_tag(tag) or tag >> 16 < 8 or not tag & 0xFFFF:
        return Action.REMOVE
    return rules.table().get(tag, Action.CLEAN)


@lru_cache(maxsize=1024)
def _is_registered(uid: str) -> bool:
    """Whether the standard defines a UID.

    Some devices put dates or serial numbers below the standard's root.
    """
    return bool(re.fullmatch(r"(\.[0-9]{1,4}){1,10}", uid[len(STANDARD_ROOT) - 1 :])) and (
        len(uid) <= 34 or bool(UID(uid).keyword)
    )
