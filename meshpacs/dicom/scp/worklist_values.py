"""Makes the values of a worklist entry fit their VRs (PS3.5 6.2), which modalities rely on.

A value that can mean only one thing is rewritten, such as the weight 71,5. Any other invalid value
is left out and reported, but the patient stays scheduled. Names and identifiers are never changed.

Likewise, `female` becomes `F`, `MRI` becomes `MR`, and long descriptions are cut. A modality such
as `XRAY` stays, because it fits several codes.
"""

import re
import struct
from collections.abc import Iterator

from meshpacs.dataset.attributes import NUMBER, AttributeLookup, Record
from meshpacs.dataset.dates import PARSERS, parse_tm
from meshpacs.dataset.encoding import NUMBERS, UNDIVIDED
from meshpacs.query.typed_patient import SEXES
from meshpacs.typed.days import possible_days
from meshpacs.typed.modalities import ATTRIBUTES, codes_of
from meshpacs.typed.times import clock_time

LONGEST = {"AE": 16, "SH": 16, "LO": 64, "PN": 64, "UI": 64, "ST": 1024, "LT": 10_240}
"""Maximum characters of a value, or of each group of a name."""

PROSE = re.compile("Description|Comment|Reason|Meaning|History|Alerts|Allergies|Needs|State$")
"""Keywords of attributes whose text may be cut."""

FORMS = {
    "AS": "age, such as 034Y", "CS": "code of up to 16 letters and digits",
    "DA": "date, such as 20260131", "DT": "date and time, such as 20260131093000",
    "TM": "time, such as 0930", "AT": "tag",
}  # fmt: skip

_ISO = re.compile(r"(\d{4})-(\d\d)-(\d\d)(?:[T ]([\d:.]+)(Z|[+-]\d\d:?\d\d)?)?")


def fitted(record: Record, lexicon: AttributeLookup, faults: list[str]) -> Record:
    """A record with valid values. `faults` gets sentences that name attributes, never values."""
    result: Record = {}
    for tag, value in record.items():
        known = lexicon(tag)
        if known is None or known.vr == "SQ":
            result[tag] = tuple(fitted(i, lexicon, faults) for i in value if not isinstance(i, str))
            continue
        texts = [text for text in value if isinstance(text, str)]
        if known.vr not in UNDIVIDED:
            texts = [part for text in texts for part in text.split("\\")]
        if len(texts) > 1 and not known.many:
            if PROSE.search(known.keyword):
                texts = ["/".join(texts)]
            else:
                faults.append(f"{known.keyword} has several values, or a backslash.")
        result[tag] = tuple(_values(known.keyword, known.vr, texts, faults))
    return result


def _values(keyword: str, vr: str, texts: list[str], faults: list[str]) -> Iterator[str]:
    for text in texts:
        if not text or (vr == "DA" and not text.strip("0")):  # 00000000 stands for "unknown"
            continue
        if vr in LONGEST and PROSE.search(keyword) and vr not in ("PN", "UI"):
            yield text[: LONGEST[vr]].rstrip()
        elif vr in LONGEST or vr in ("UC", "UR", "UT"):
            groups = text.split("=") if vr == "PN" else [text]
            most = LONGEST.get(vr, len(text))
            if max(map(len, groups)) > most:
                faults.append(f"{keyword} has more than {most} characters.")
            elif vr == "UI" and not re.fullmatch(r"[0-9]+(\.[0-9]+)*", text):
                faults.append(f"{keyword} is not a UID.")
            elif vr == "AE" and not text.isascii():
                faults.append(f"{keyword} is not an AE title.")
            yield text
        elif found := formed(vr, _code(keyword, text, faults)):
            yield found
        else:
            faults.append(
                f"{keyword} is not a valid {FORMS.get(vr, 'number of its VR')}, and is left out."
            )


def _code(keyword: str, text: str, faults: list[str]) -> str:
    """The code for a word such as `female` or `MRI`; any other text stays."""
    if keyword != "Modality":
        return SEXES.get(text.lower(), text) if "Sex" in keyword else text
    code, *others = codes = codes_of(text)
    if others:
        faults.append(f"Modality can mean several codes: {', '.join(codes)}.")
    return text if others else code


def with_modality_codes(keys: Record) -> Record:
    """Replace modality names in a query's keys by their codes.

    A device that asks for `MRI` then still gets the entries that were written with it.
    """

    def changed(tag: int, item: str | Record) -> str | Record:
        if not isinstance(item, str):
            return with_modality_codes(item)
        return _code("Modality", item, []) if tag in ATTRIBUTES else item

    return {tag: tuple(changed(tag, item) for item in value) for tag, value in keys.items()}


def formed(vr: str, text: str) -> str:
    """Write a date, time, age, code or number in DICOM's form; empty if the text is invalid."""
    if vr in PARSERS:
        text = _moment(vr, text)
        return text if text.isascii() and PARSERS[vr](text) else ""
    if vr == "AS":
        age = re.fullmatch("([0-9]{1,3}) ?([DWMY])", text.upper())
        return f"{age[1]:0>3}{age[2]}" if age else ""
    if vr in ("CS", "AT"):
        form = "[A-Z0-9 _]{1,16}" if vr == "CS" else "[0-9A-F]{8}"
        return text.upper() if re.fullmatch(form, text.upper()) else ""
    return _number(vr, text.replace(",", "."))


def _moment(vr: str, text: str) -> str:
    if vr == "DA" and len(days := possible_days(text)) == 1:
        return f"{days[0]:%Y%m%d}"
    if vr == "TM" and not (text.isascii() and text.replace(".", "").isdecimal() and parse_tm(text)):
        return clock_time(text).replace(":", "")
    if vr == "DT" and (iso := _ISO.fullmatch(text)):
        return "".join(iso.groups("")).replace(":", "").replace("Z", "+0000")
    return text


def _number(vr: str, text: str) -> str:
    if not (text.isascii() and NUMBER.fullmatch(text)) or abs(number := float(text)) > 1e38:
        return ""
    if vr in ("DS", "FL", "FD"):
        return text if vr != "DS" or len(text) <= 16 else f"{number:.9g}"
    if not number.is_integer():
        return ""
    try:
        struct.pack(f"<{NUMBERS.get(vr, 'i')}", int(number))  # IS has the range of SL
    except struct.error:
        return ""
    return text if text.isdecimal() and len(text) <= 12 else str(int(number))
