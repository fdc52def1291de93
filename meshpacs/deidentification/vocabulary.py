"""The words and values that need no tick. The folder `terms` has the lists, with their sources.

The list of words has none of Faker's names, nor of the 2,000 most common ones of the US census of
1990, apart from "the", "were" and "aus". Terms that are also names pass only as `ALSO_NAMES` says,
or in a known phrase such as "white matter". A known manufacturer, model or code meaning stays
whole, even for a patient called Philip; with any other word in it, it is filtered like other text.
"""

import hashlib
import re
import tomllib
from functools import cache, lru_cache
from pathlib import Path
from typing import Any

from meshpacs.dataset.words import split_words

FOLDER = Path(__file__).with_name("terms")

LABELS = frozenset(
    """StudyDescription SeriesDescription ProtocolName PerformedProcedureStepDescription ImageType
    FrameType RequestedProcedureDescription SequenceName PulseSequenceName ReceiveCoilName
    TransmitCoilName ConvolutionKernel ReconstructionMethod ROIName ROIObservationLabel SegmentLabel
    """.split()  # noqa: SIM905
)
"""Attributes that name an examination, a technique or a structure."""

WRITTEN_BY_DEVICES = frozenset({"SequenceName", "PulseSequenceName", "SoftwareVersions"})
"""Attributes whose numbers equal a patient's age or year of birth only by chance."""

ALSO_NAMES = frozenset(
    """brain head hand foot lung kidney cord bones lips lower kopf bauch leber magen couch cor nat
    post run dwi dixon bravo swan medic mars mavric trace pace press asir tomo kub lad cine ramla
    doppler sharp
    """.split()  # noqa: SIM905
)
"""Terms that are also names of people.

They pass only in a label whose other words are all known.
"""

_BEFORE_NAMES = frozenset({"dr", "md", "fr", "by", "for", "from", "fur", "bei"})

_QUANTITY = re.compile(
    r"""\d{1,3} (mm|cm|ml|ms|min|sec|kvp?|kev|mas|gy|mhz|ch|sl|dirs?|iso|deg)
    | b\d?\d[05]0 | b50 | (t|th|bwk)1[012] | [hbl]wk\d | 18f | f18 | 68ga | ga68 | 99mtc | tc99m""",
    re.VERBOSE,
)
"""Numbers with a unit, b-values, vertebrae and nuclides."""

_NUMBERED = re.compile(r"(?:[234]d|t[12])?([a-z]{3,})(?:[234]d|[1-8]?\d)?")
"""A term with a weighting, dimensions or a small number: `t2tse`, `tof3d`, `dir64`."""


def load() -> None:
    """Read the lists now, in a process that is about to lose its right to open files."""
    _words()
    _devices()
    _codes()


def is_short(word: str) -> bool:
    """Whether a word passes in any review, as it is too short to name anybody."""
    return len(word) <= 2 and word.isascii()


def known_words(keyword: str, text: str) -> frozenset[str]:
    """The folded words that need no tick in this value of an attribute."""
    words = frozenset(split_words(text))
    if is_device(keyword, text):
        return words
    known = set(filter(_is_term, words))
    for form in _forms(keyword):
        known.update(
            word for match in form.finditer(text.lower()) for word in split_words(match[0])
        )
    is_label = keyword in LABELS and words.isdisjoint(_BEFORE_NAMES)
    return words if is_label and words - known <= ALSO_NAMES else frozenset(known)


def is_device(keyword: str, text: str) -> bool:
    """Whether the whole value is a known manufacturer or model, in an attribute for these."""
    if "Manufacturer" not in keyword:
        return False
    manufacturers, company_words, models = _device_names()
    words = split_words(text)
    if "Model" in keyword:
        return "".join(words) in models
    while words and "".join(words) not in manufacturers and words[-1] in company_words:
        words.pop()
    return "".join(words) in manufacturers


def is_code_meaning(scheme: str, value: str, meaning: str) -> bool:
    """Whether PS3.16 gives the code this meaning. Only meanings with a common name are known."""
    return code_digest(scheme, value, meaning) in _codes()


def code_digest(scheme: str, value: str, meaning: str) -> str:
    """The digest that stands for a code in `codes.txt`.

    Importing pydicom's codes instead would slow each start.
    """
    code = f"{scheme} {value} {meaning.lower()}".encode(errors="replace")
    return hashlib.sha256(code).hexdigest()[:10]


@lru_cache(maxsize=8192)
def _is_term(word: str) -> bool:
    if is_short(word) or word in _words() or _QUANTITY.fullmatch(word):
        return True
    numbered = _NUMBERED.fullmatch(word)
    return numbered is not None and numbered[1] in _words()


@cache
def _words() -> frozenset[str]:
    return _read_list("words.txt")


@cache
def _devices() -> dict[str, Any]:
    return tomllib.loads((FOLDER / "devices.toml").read_text("utf-8"))


@cache
def _device_names() -> tuple[set[str], set[str], set[str]]:
    """Manufacturers, the words that may follow them, and models; without spaces or punctuation."""

    def joined(names: str, family: str = "") -> set[str]:
        return {"".join(split_words(family + name)) for name in names.split(",")}

    data = _devices()
    members = (joined(f",{names}", family) for family, names in data["families"].items())
    models = joined(data["models"]).union(*members)
    return joined(data["manufacturers"]), set(data["company_words"].split()), models


@cache
def _forms(keyword: str) -> list[re.Pattern[str]]:
    return [
        re.compile(rf"(?<![^\W_])(?:{'|'.join(form['patterns'])})(?![^\W_])", re.VERBOSE)
        for form in _devices()["forms"]
        if keyword in form["attributes"].split()
    ]


@cache
def _codes() -> frozenset[str]:
    return _read_list("codes.txt")


def _read_list(name: str) -> frozenset[str]:
    return frozenset(re.sub("#.*", "", (FOLDER / name).read_text("ascii")).split())
