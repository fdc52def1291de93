"""Builds a new data set of the attributes that a rule allows, at every depth.

Nothing is copied because it is unknown. A value is treated by the VR that the dictionary has for
its tag, whatever the file claims, and passes only if it has the form of that VR.
"""

import re
from collections.abc import Collection, Iterator
from functools import lru_cache
from typing import NamedTuple

from pydicom.datadict import dictionary_has_tag, keyword_dict, keyword_for_tag
from pydicom.uid import UID

from meshpacs.common.patient_id import PatientId
from meshpacs.dataset import encoding
from meshpacs.dataset.character_sets import Charset, charset
from meshpacs.dataset.header_scanner import ITEM_HEAD
from meshpacs.deidentification import rules, vocabulary
from meshpacs.deidentification.dates import AGE, DUMMY_DATE, OLDEST, PatientDates, capped
from meshpacs.deidentification.free_text import WordFilter
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.deidentification.rules import Action
from meshpacs.transcoding.element_reader import Element, ElementReader, Kind
from meshpacs.transcoding.element_writer import in_byte_order, vr_of

TAG = keyword_dict

STANDARD_ROOT = "1.2.840.10008."

TEXTS = encoding.DIVIDED | encoding.UNDIVIDED
NUMBERS = frozenset({"AT", "FD", "FL", "SL", "SS", "SV", "UL", "US", "UV", "OD", "OF", "OL", "OV"})

FORMS = {
    "DS": re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?", re.ASCII),
    "IS": re.compile(r"[+-]?\d+(\.\d*)?", re.ASCII),
    "TM": re.compile(r"([01]\d|2[0-3])(:?[0-5]\d(:?[0-6]\d(\.\d{0,6})?)?)?", re.ASCII),
    "AS": AGE,
}
"""Values that stay if they have this form, and are emptied otherwise."""

_CODE_STRING = re.compile("[A-Z0-9_ ]{0,16}")
_OFFSET = re.compile(r"[+-]\d{4}", re.ASCII)

_CODE = rules.tags("CodeValue LongCodeValue CodingSchemeDesignator")
_STUDY_DATES = ("StudyDate", "SeriesDate", "AcquisitionDate", "ContentDate")
_EXACT_NUMBERS = rules.tags("FloatingPointValue RationalNumeratorValue RationalDenominatorValue")
_BIRTH = re.compile(r"birth ?(date|day|year)|(date|year) of birth|\bdob\b|geburts(dat|tag|jahr)")
_AGE = re.compile(r"\b(age|(patienten|lebens)?alter)\b")


class Value(NamedTuple):
    """An attribute that was read."""

    vr: str
    raw: bytes | memoryview
    """The value's bytes, in little endian."""
    items: "list[Attributes] | None" = None
    is_compressed: bool = False


class Attributes(dict[int, Value]):
    """A data set or an item that was read."""

    charset: Charset

    def text(self, key: int | str) -> str:
        """The value of a tag or keyword as text; empty if it is absent."""
        value = self.get(TAG[key] if isinstance(key, str) else key)
        if value is None:
            return ""
        return self.charset.text(bytes(value.raw), name=value.vr == "PN").strip(encoding.PADDING)

    def number(self, keyword: str, default: int = 0) -> int:
        """The value of an attribute with the VR US or IS."""
        value = self.get(TAG[keyword])
        if value is not None and value.vr not in TEXTS and value.raw:
            return int.from_bytes(value.raw[:2], "little")
        text = self.text(keyword)
        return int(text) if re.fullmatch(r"[+-]?[0-9]{1,12}", text) else default

    def own_values(self) -> Iterator[str]:
        """The patient's names and IDs, and the names of a report's signers."""
        for tag, value in self.items():
            if tag in rules.OWN:
                text = self.text(tag)
                is_id = value.vr != "PN" or text == self.text("PatientID")
                has_prefix = is_id and re.search("[0-9]", text)  # as in LUNG-0815
                yield " ".join(re.findall(r"[^\W_]*\d[^\W_]*", text)) if has_prefix else text
            for item in value.items or ():
                yield from item.own_values()


def read_attributes(data: bytes | bytearray, syntax: str, default_codec: str) -> Attributes:
    """Read a data set that is not deflated. Private and unknown sequences are skipped.

    Raises:
        Refused: it is malformed.
    """
    reader = ElementReader(data, syntax)

    def read(elements: Iterator[Element], outer: Charset) -> Attributes:
        found = Attributes()
        found.charset = outer
        for element in elements:
            tag, raw = element.tag, element.value
            known = vr_of(tag)
            vr = known if element.vr in {b"", b"UN"} else element.vr.decode()
            if known == "SQ" and element.kind is not Kind.FRAGMENTS:
                if raw[:4] in (b"", ITEM_HEAD):
                    items = [read(item.elements, found.charset) for item in reader.items(element)]
                    found[tag] = Value("SQ", b"", items)
            elif element.kind is not Kind.VALUE:
                reader.skip(element)
                found[tag] = Value(vr, b"", is_compressed=True)
            else:
                is_wide = tag == TAG["PixelData"] and found.number("BitsAllocated") == 32
                unit = b"OL" if is_wide else element.vr
                found[tag] = Value(vr, in_byte_order(unit, raw, element.order, "<"))
                if tag == TAG["SpecificCharacterSet"]:
                    found.charset = charset(encoding.character_set_terms(bytes(raw)), default_codec)
        return found

    return read(reader.elements(), charset((), default_codec))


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
        self.is_ascii = True
        """Whether all text so far is ASCII. Other text is written as UTF-8."""

    def clean(self, source: Attributes, parent: int = 0) -> dict[int, bytes]:
        """The new elements of a data set or item, in explicit VR little endian."""
        new: dict[int, bytes] = {}
        for tag, value in source.items():
            if tag >> 16 & 1:
                new |= _safe_private(source, tag, value)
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
            elif encoded := self._element(source, tag, value, action):
                new[tag] = encoded
        if not parent and self.dates.age:
            new |= texts(PatientAge=capped(self.dates.age))
        if TAG["ConceptNameCodeSequence"] in source:
            self._hide_birth_and_great_age(source, new)
        return new

    def _hide_birth_and_great_age(self, item: Attributes, new: dict[int, bytes]) -> None:
        """Replace those `new` values of a content item that its concept name or unit rules out."""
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
        """The standard's meaning stays whole: `X matter` would name the patient White."""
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
    """`OLDEST` in the unit of a measurement, if that is a longer time; else empty."""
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
    """Whether a UID is the standard's. Some devices put dates or serials below its root."""
    return bool(re.fullmatch(r"(\.[0-9]{1,4}){1,10}", uid[len(STANDARD_ROOT) - 1 :])) and (
        len(uid) <= 34 or bool(UID(uid).keyword)
    )


def _safe_private(source: Attributes, tag: int, value: Value) -> dict[int, bytes]:
    """A private attribute with its creator, if it is on the list and is a number."""
    creator_tag = tag & 0xFFFF_0000 | tag >> 8 & 0xFF
    if tag & 0xFFFF < 0x1000 or creator_tag not in source:
        return {}
    creator = source.text(creator_tag)
    vr = rules.SAFE_PRIVATE.get((tag >> 16, creator), {}).get(tag & 0xFF)
    if vr is None or value.vr not in {vr, "UN"} or not value.raw:
        return {}
    if vr in FORMS and not all(
        FORMS[vr].fullmatch(n.strip()) for n in source.text(tag).split("\\")
    ):
        return {}
    return {
        creator_tag: element(creator_tag, "LO", creator.encode()),
        tag: element(tag, vr, value.raw),
    }


def element(tag: int, vr: str, raw: bytes | memoryview) -> bytes:
    """An encoded element. A value that is too long for its VR becomes UN (PS3.5 6.2.2)."""
    if len(raw) > encoding.MAX_SHORT_VALUE_BYTES and vr.encode() not in encoding.LONG_VRS:
        return encoding.write_element(tag, "UN", bytes(raw) + b" " * (len(raw) % 2), explicit=True)
    return encoding.write_element(tag, vr, bytes(raw), explicit=True)


def texts(**values: str) -> dict[int, bytes]:
    """Encoded elements, from their keywords and ASCII values."""
    return {
        TAG[keyword]: element(TAG[keyword], vr_of(TAG[keyword]), value.encode("ascii"))
        for keyword, value in values.items()
    }


def code(value: str, scheme: str, meaning: str) -> dict[int, bytes]:
    """The elements of an item of a code sequence."""
    return texts(CodeValue=value, CodingSchemeDesignator=scheme, CodeMeaning=meaning)


def sequence(tag: int, items: list[dict[int, bytes]]) -> bytes:
    """An encoded sequence."""
    encoded = (b"".join(item[each] for each in sorted(item)) for item in items)
    body = b"".join(encoding.element_header(encoding.ITEM, len(each)) + each for each in encoded)
    return encoding.element_header(tag, len(body), b"SQ") + body
