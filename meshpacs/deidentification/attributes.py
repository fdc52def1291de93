"""Builds a new data set of the attributes that a rule allows, at every depth.

An unknown attribute is never copied. A value is treated by the VR that the dictionary has for its
tag, whatever the file claims, and passes only if it can be brought into the form of that VR.

What the IOD requires although the profile removes it, such as an animal's Responsible Person, stays
empty. So do sequences without readable items. Codes, and names of structures, segments, beams and
layers, get an ending from the key and the original if a word has become `X`, so that different ones
stay different.
"""

import re
import struct
from collections.abc import Collection, Hashable
from functools import lru_cache

from pydicom.datadict import dictionary_has_tag, keyword_for_tag
from pydicom.uid import UID

from meshpacs.common.limits import CACHED_CLEANED_VALUES
from meshpacs.common.patient_id import PatientId
from meshpacs.dataset import encoding
from meshpacs.dataset.character_sets import charset
from meshpacs.dataset.irregular_values import VRS, separated, standard_form
from meshpacs.deidentification import rules, vocabulary
from meshpacs.deidentification.dates import DUMMY_DATE, OLDEST, PatientDates, capped
from meshpacs.deidentification.differences import is_explained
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
from meshpacs.deidentification.free_text import WordFilter, without_date
from meshpacs.deidentification.private import PARSED_TEXTS, VendorValues, parsed_start
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.deidentification.rules import Action
from meshpacs.deidentification.vendors.values import BINARY, has_identifier, resembles_identifier
from meshpacs.transcoding.element_writer import vr_of

STANDARD_ROOT = "1.2.840.10008."

NUMBERS = frozenset({"AT", "FD", "FL", "SL", "SS", "SV", "UL", "US", "UV", "OD", "OF", "OL", "OV"})

_NUMBER = rb" *[+-]?(?:\d{1,20}(?:\.\d{0,40})?|\.\d{1,40})(?:[eE][+-]?\d\d?)? *"
_REGULAR = {
    "DS": re.compile(rb"(?:%b(?:\\%b)*+)?" % (_NUMBER, _NUMBER)),
    "IS": re.compile(rb"(?: *[+-]?\d{1,20} *(?:\\ *[+-]?\d{1,20} *)*+)?"),
}
"""Matches the numbers that need no repair, as nearly all do."""

_PLAIN_CODE_STRINGS = re.compile(rb"(?!.*\d\d)[A-Z0-9_]{0,16}(?:\\[A-Z0-9_]{0,16})*+ ?")
"""Matches code strings that need no repair, and have too few digits for a date."""
_CODE_STRING = re.compile("[A-Z0-9_ ]{0,16}")
_OFFSET = re.compile(r"[+-]\d\d:?\d\d", re.ASCII)
_CODE_RUN = re.compile("[a-z]{5,}|[0-9]{8,}")
_SNOMED_ID = re.compile("[0-9]{3,15}[01]0[0-9]")
"""A concept's identifier ends with its partition, and a check digit."""

_CODE = rules.tags("CodeValue LongCodeValue CodingSchemeDesignator")
_DEPENDS_ON_ITEM = _CODE | {TAG["CodeMeaning"]}
_STUDY_DATES = ("StudyDate", "SeriesDate", "AcquisitionDate", "ContentDate")
_FACTS = (*_STUDY_DATES, "PatientBirthDate", "PatientAge")
"""The attributes on which the cleaning of others depends, beside the patient's names and IDs."""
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
        own = list(source.own_values())
        self.vendor = VendorValues(source, own)
        self._pseudonyms = Pseudonyms(key)
        self.dates = PatientDates(
            self._pseudonyms.days_back(patient),
            source.text("PatientBirthDate"),
            next(filter(None, map(source.text, _STUDY_DATES)), ""),
            source.text("PatientAge"),
        )
        self._birth_digits = self.dates.birth_digits()
        self.words = WordFilter(own, ticked, unticked, self.dates.telling_numbers())
        self._is_signed = bool(source.number("PixelRepresentation"))
        self._charset = source.charset
        self._birth_bytes = re.compile("|".join(self._birth_digits).encode() or b"(?!)")
        self._is_inspecting = False
        self.lost: set[str] = set()
        """The keywords of the attributes that differ although no rule of the profile says so."""
        words = frozenset(ticked), unticked if unticked is None else frozenset(unticked)
        facts = (*map(source.text, _FACTS), self._is_signed, self._charset, *own)
        self._repeated = _cleaned_values((key, patient, words, facts))
        self.is_ascii = True
        """Whether all text so far is ASCII. Other text is written as UTF-8."""

    def inspect(self, source: Attributes) -> None:
        """Only find `words.found` and the losses, which is faster than cleaning."""
        # Each instance must report its own words and losses.
        shared = self._repeated
        self._repeated = {}
        self._is_inspecting = True
        self.clean(source)
        self._repeated = shared
        self._is_inspecting = False

    def clean(self, source: Attributes, parent: int = 0) -> dict[int, bytes]:
        """The new elements of a data set or item, in explicit VR little endian.

        During `inspect` none are returned.
        """
        new = self.vendor.clean(source, self.clean, self.dates.shifted) if source.listed else {}
        is_top_level = not parent
        encode = self._element if self._is_inspecting and is_top_level else self._repeated_element
        remove = Action.REMOVE  # each access to an enum is a call
        empty = Action.EMPTY
        required = rules.REQUIRED_IN.get(parent, frozenset())
        if is_top_level and any(tag in source for tag in rules.OF_ANIMALS):
            required = rules.REQUIRED_FOR_ANIMALS
        for tag, value in source.items():
            if tag >> 16 & 1:  # private: `self.vendor` has chosen among these
                continue
            action, vr = _action(tag)
            if tag in required:
                action = empty
            # An inspection skips UIDs, since they have no words to tick.
            if action is remove or (self._is_inspecting and value.vr == vr == "UI"):
                continue
            if action is empty:
                new[tag] = element(tag, vr, b"")
            elif value.items is not None:
                if tag in rules.IDENTIFYING_CODES:  # one dummy code, unless the sequence is empty
                    items = [code("X", "99X", "X")][: len(value.items)]
                else:
                    items = [self.clean(item, tag) for item in value.items]
                if not self._is_inspecting:
                    new[tag] = sequence(tag, items)
            elif encoded := encode(source, tag, value, action):
                new[tag] = encoded
        if self._is_inspecting:
            return {}
        if is_top_level and self.dates.age:
            new |= texts(PatientAge=capped(self.dates.age))
        if TAG["ConceptNameCodeSequence"] in source:
            self._hide_birth_and_great_age(source, new)
        return new

    def _is_plain(self, tag: int, value: Value) -> bool:
        """Whether a value is of numbers or code strings that are copied as they are."""
        if value.vr == "CS" and tag not in rules.TYPED_CODE_STRINGS:
            form: re.Pattern[bytes] | None = _PLAIN_CODE_STRINGS
        else:
            form = None if tag in rules.TYPED_NUMBERS else _REGULAR.get(value.vr)
        if form:
            return bool(form.fullmatch(value.raw)) and not self._birth_bytes.search(value.raw)
        return value.vr in NUMBERS and not value.is_compressed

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
        limits = ["0" if is_birth else _exceeded_age(item, is_age=is_age) for item in measured]
        if not any(limits):
            return
        cleaned = [self.clean(item, tag) for item in measured] if tag in new else [new]
        for elements, limit in zip(cleaned, limits, strict=True):
            if limit and TAG["NumericValue"] in elements:
                elements.update(texts(NumericValue=limit))
                for exact in _EXACT_NUMBERS:
                    elements.pop(exact, None)
        if tag in new:
            new[tag] = sequence(tag, cleaned)

    def _repeated_element(self, item: Attributes, tag: int, value: Value, action: Action) -> bytes:
        """Like `_element`, but a value that frames or instances repeat is cleaned once."""
        if tag in _DEPENDS_ON_ITEM or len(value.raw) > 128 or item.charset is not self._charset:
            return self._element(item, tag, value, action)
        key = tag, value.vr, bytes(value.raw)
        if (encoded := self._repeated.get(key)) is None:
            encoded = self._element(item, tag, value, action)
            # Such a value is not cached, since each instance must note that it needs UTF-8.
            needs_utf_8 = value.vr in TEXTS and not encoded[8:].isascii()
            if not needs_utf_8 and len(self._repeated) < CACHED_CLEANED_VALUES:
                self._repeated[key] = encoded
        return encoded

    def _element(self, source: Attributes, tag: int, value: Value, action: Action) -> bytes:
        """The new element, or nothing. A difference that no rule explains is noted."""
        is_kept = action is Action.CLEAN
        if is_kept and value.vr == vr_of(tag) and self._is_plain(tag, value):
            return b"" if self._is_inspecting else element(tag, value.vr, value.raw)
        new = b"" if value.is_compressed else self._cleaned(source, tag, value, action)
        if self._is_inspecting and is_kept and not is_explained(tag, value, source.charset, new):
            self.lost.add(_keyword(tag))
        if not new and vr_of(tag) == "SQ":  # its value has no items, but the IOD may require it
            return sequence(tag, [])
        return new

    def _cleaned(self, source: Attributes, tag: int, value: Value, action: Action) -> bytes:
        """The new element, or nothing if the value does not fit the dictionary's VR."""
        vr = vr_of(tag)
        if vr in TEXTS and value.vr in TEXTS:
            return self._text_element(source, tag, source.text(tag), action)
        if vr in _REGULAR and value.vr in encoding.NUMBERS:  # binary numbers in place of DS or IS
            return self._text_element(source, tag, _as_text(value), action)
        if action is Action.DUMMY:  # only texts have a dummy
            return b""
        signed_or_not = "SS" if self._is_signed else "US"
        if value.vr == "US or SS":
            return element(tag, signed_or_not, value.raw)
        if vr == "US or SS":
            vr = signed_or_not
        if tag in rules.BINARY or (value.vr in NUMBERS and vr in NUMBERS):
            return element(tag, value.vr, value.raw)
        if value.vr in _REGULAR and vr in BINARY:
            return self._in_binary(tag, vr, source.text(tag))
        return b""

    def _text_element(self, item: Attributes, tag: int, text: str, action: Action) -> bytes:
        """The new element of an attribute whose VR is a text, or nothing if it is a URL."""
        vr = vr_of(tag)
        # A UID gets a pseudonym instead of a dummy, so that references to it stay valid.
        gets_dummy = vr != "UI" and (action is Action.DUMMY or vr in {"PN", "AE"})
        if text and gets_dummy:
            text = "X^" if vr == "PN" else "X"
        elif vr == "UR" and tag != TAG["URNCodeValue"]:
            return b""
        elif text:
            parts = [text] if vr in encoding.UNDIVIDED else separated(vr, text.split("\\"))
            parts = [part.strip(encoding.PADDING) for part in parts]
            cleaned = [self._text(item, tag, vr, part) for part in self._without_birth(vr, parts)]
            if tag in rules.KEYS and cleaned != parts:
                cleaned = [self._key(vr, text, cleaned[0])]
            text = "\\".join(cleaned)
        self.is_ascii &= text.isascii()
        return element(tag, vr, text.encode(errors="replace"))

    def _without_birth(self, vr: str, values: list[str]) -> list[str]:
        """The values of a text or code string without the birth date, which may span several."""
        if self.dates.born is None or (vr != "CS" and vr not in encoding.CHARACTER_SET_VRS):
            return values
        text = without_date("\\".join(values), self.dates.born)
        return text.split("\\") if values[1:] else [text]

    def _in_binary(self, tag: int, vr: str, text: str) -> bytes:
        """The element of binary numbers that a device has written as text."""
        texts = (self._standard(tag, "DS", part) for part in separated("DS", text.split("\\")))
        try:
            numbers = [float(part) if vr[0] == "F" else int(part) for part in texts if text]
            return element(tag, vr, b"".join(struct.pack(BINARY[vr], number) for number in numbers))
        except (ValueError, OverflowError, struct.error):
            return b""

    def _key(self, vr: str, original: str, cleaned: str) -> str:
        """A cleaned code or name with an ending, so that different originals stay different."""
        ending = f"_{self._pseudonyms.ending(original)}"
        most = rules.MAX_CHARACTERS.get(vr, len(cleaned) + len(ending)) - len(ending)
        return cleaned.encode()[:most].decode(errors="ignore").rstrip() + ending

    def _standard(self, tag: int, vr: str, text: str) -> str:
        """A number, time or age in its standard form; empty if it may be an identifier instead."""
        form = standard_form(vr, text) or ""
        if form.partition(".")[0] in self._birth_digits:
            return ""
        # Regular numbers come here only if staff have typed them.
        is_repaired = vr in _REGULAR or (vr == "TM" and form != text)
        own = self.vendor.own
        is_large = tag in rules.LARGE
        if form and is_repaired and resembles_identifier(float(form), own, is_large=is_large):
            return ""
        if tag in rules.TYPED_NUMBERS and form != text:
            return re.sub(rf"(\.\d{{{rules.TYPED_DECIMALS}}})\d+", r"\1", form)
        return capped(form) if form and vr == "AS" else form

    def _text(self, source: Attributes, tag: int, vr: str, text: str) -> str:
        """Clean one of the values of an attribute."""
        if vr in {"DA", "DT"}:
            if tag in rules.CONSTANT_DATES:
                return DUMMY_DATE
            return self.dates.shifted(standard_form(vr, text) or text)
        if vr in VRS:
            return self._standard(tag, vr, text)
        if vr == "UI":
            return self._uid(text)
        if vr == "CS" or tag in _CODE:
            # These may pass without the word filter, which would remove a long run of digits.
            for digits in self._birth_digits:
                text = text.replace(digits, "X")
        if vr == "CS":
            return self._code_string(tag, text)
        if tag in PARSED_TEXTS and (start := parsed_start(tag, text)):
            return start + self.words.clean(text[len(start) :], _keyword(tag))
        if tag == TAG["TimezoneOffsetFromUTC"]:
            return text.replace(":", "") if _OFFSET.fullmatch(text) else ""
        is_of_public_code = (
            tag in _DEPENDS_ON_ITEM
            and source.text("CodingSchemeDesignator") in rules.PUBLIC_SCHEMES
        )
        if is_of_public_code:
            if tag == TAG["CodeMeaning"]:
                return self._code_meaning(source, text)
            if tag == TAG["CodingSchemeDesignator"] or self._may_be_public_code(source, text):
                return text
        cleaned = self.words.clean(text, _keyword(tag))
        if vr in encoding.CHARACTER_SET_VRS:
            return cleaned
        return cleaned.encode("ascii", "replace").decode()

    def _uid(self, uid: str) -> str:
        """The pseudonym of a UID. One that the standard defines stays."""
        is_standard = uid.startswith(STANDARD_ROOT) and _is_registered(uid)
        return uid if is_standard or not uid else self._pseudonyms.uid(uid)

    def _code_string(self, tag: int, text: str) -> str:
        """Keep a code string that looks like a defined term, and filter the words of any other."""
        is_well_formed = _CODE_STRING.fullmatch(text)
        is_term = is_well_formed or text.upper() in rules.TERMS
        if is_term and tag not in rules.TYPED_CODE_STRINGS:
            return text.upper()
        known = rules.TYPED_CODE_STRINGS.get(tag, ())
        if known is None and not is_well_formed:
            known = ()  # it is free text, so its words need a tick after all
        return re.sub("[^A-Za-z0-9 ]", "_", self.words.clean(text, _keyword(tag), known))

    def _may_be_public_code(self, item: Attributes, value: str) -> bool:
        """Whether a value has the form of a public scheme's code, and is none of the patient's."""
        runs = set(_CODE_RUN.findall(value.lower())) - rules.WORDS_OF_CODES
        is_snomed = item.text("CodingSchemeDesignator") == "SCT" and _SNOMED_ID.fullmatch(value)
        return bool(is_snomed or not runs) and not has_identifier(value, self.vendor.own)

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
    limit = int(OLDEST * in_a_year)
    value = measured.get(TAG["NumericValue"])
    text = _as_text(value) if value and value.vr in BINARY else measured.text("NumericValue")
    numbers = (standard_form("DS", part) for part in separated("DS", text.split("\\")))
    is_over = limit and any(number and float(number) > limit for number in numbers)
    return str(limit) if is_over else ""


def _as_text(numbers: Value) -> str:
    """Binary numbers as the values of DS or IS."""
    size = len(numbers.raw)
    texts = encoding.texts(numbers.vr, bytes(numbers.raw), "<", charset((), "ascii"), most=size)
    return "\\".join(map(str, texts))


@lru_cache(maxsize=2)
def _cleaned_values(_circumstances: Hashable) -> dict[tuple[int, str, bytes], bytes]:
    """The new element for each tag, VR and value, shared by instances that are cleaned alike."""
    return {}


_keyword = lru_cache(maxsize=4096)(keyword_for_tag)


@lru_cache(maxsize=16_384)
def _action(tag: int) -> tuple[Action, str]:
    """A tag's action and VR. The dictionary lacks overlays and curves, whose groups repeat."""
    if not dictionary_has_tag(tag) or tag >> 16 < 8 or not tag & 0xFFFF:
        return Action.REMOVE, ""
    return rules.table().get(tag, Action.CLEAN), vr_of(tag)


@lru_cache(maxsize=1024)
def _is_registered(uid: str) -> bool:
    """Whether the standard defines a UID.

    Some devices put dates or serial numbers below the standard's root.
    """
    has_short_parts = re.fullmatch(r"(\.[0-9]{1,4}){1,10}", uid[len(STANDARD_ROOT) - 1 :])
    return bool(has_short_parts) and (len(uid) <= 34 or bool(UID(uid).keyword))
