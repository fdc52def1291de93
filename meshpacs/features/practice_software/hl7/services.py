"""Recognizes the orders and results that are for imaging, and tells their modality; no I/O.

The department in OBR-24 is weighed against the signs in the rest of the message. A lost imaging
order is worse than a superfluous entry, so a message with conflicting signs is left to staff.

Not for imaging are: a result with only numbers, and neither OBR-18 nor OBR-24; a document whose
TXA-2 is a type of table 0270 other than `DI`; and an appointment without a modality for a common
other service. Unless `hl7.modality` is set, that includes a consultation, check-up, follow-up or
therapy. If its device or room (AIG-3, AIL-3) names imaging, it waits for staff.
"""

import re
from collections.abc import Collection, Mapping
from enum import Enum, auto

from meshpacs.common.structs import Frozen, field
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import Message, Segment
from meshpacs.features.practice_software.hl7.department_store import Decision, Department
from meshpacs.typed.modalities import MODALITIES, codes_of

SECTIONS = {
    **dict.fromkeys(("CUS", "OUS", "RUS", "VUS"), "US"), **dict.fromkeys(("RAD", "IMG", "OTH"), ""),
    "NMS": "NM", "EC": "ECG", "EN": "EEG", "CTH": "XA", "XRC": "RF",
}  # fmt: skip
"""The modality for each code of OBR-24 (HL7 table 0074) that is not a usual modality name."""

DEVICE_CODES = "CBCT", "DF", "DR", "DS", "DSA", "DVT", "FL", "OPG"
"""Names of modalities that are in use, although DICOM has retired or never defined them."""

OTHER_SECTIONS = frozenset({
    "BG", "BLB", "CG", "CH", "CP", "GE", "HM", "ICU", "IMM", "LAB", "MB", "MCB", "MYC", "NRS",
    "OSL", "PAR", "PAT", "PF", "PHR", "PHY", "RC", "RT", "SP", "SR", "TX", "URN", "VR",
})  # fmt: skip
"""The rest of that table, without AU, OT and PT: IHE has DICOM's modalities in the field."""

OTHER_DOCUMENTS = "AR", "CD", "CN", "DS", "ED", "HP", "OP", "PC", "PH", "PN", "PR", "SP", "TS"
"""The types of documents in HL7 table 0270, other than diagnostic imaging."""

CARE_SECTIONS = "ICU", "NRS", "PF", "PHY", "RC", "RT"
"""The other sections that may have modalities. In a laboratory, `CT` and `MG` are tests."""

OTHER_SEGMENTS = frozenset({"ODS", "ODT", "SPM", "SAC", "BPO"})
"""Segments of diets, specimens and blood products."""

SUPPLY_SEGMENTS = frozenset({"RXO", "RXE", "RXA", "RQD"})
"""Segments of drugs and supplies. Beside an OBR they may name its contrast agent."""

SPECIMENS = ("BLD", "BLDA", "BLDV", "BLOOD", "CSF", "PLAS", "SER", "SERUM", "STL", "UR", "URINE")
"""The usual specimens of HL7 table 0070. Imaging orders have a body part or a side in OBR-15."""

GUESSED = ("BMD", "CR", "CT", "DX", "ECG", "MG", "MR", "NM", "OCT", "US", "XA")
"""Modalities that are recognized in a description. Others, such as OP and PA, are also words."""

_OTHER_SERVICE = re.compile(
    r"(cbc|(complete |full )?blood (count|culture|test)|(kleines |großes )?blutbild|urinalysis"
    r"|(basic |comprehensive )?metabolic panel|lipid panel|glucose|vaccination|impfung|surgery"
    r"|(physical|occupational) therapy|physiotherap\w+)\b",
    re.IGNORECASE,
)
_TEST_WORD = (
    r"\b(magnesi|[ck]reatinin|chlamydi|calcitonin|i\. ?[spu]\b"
    r"|(serum|plasma(?! cell)|urine?|urinstatus|vollblut|rbc|pcr|naat|dna|swab|abstrich)\b)"
)
_TEST_NAME = re.compile(
    rf"(?i:((MG|CR|CT)\W+((NG|GC|in|im|total|24 ?h)\W+)*)?{_TEST_WORD}"
    r"|(MG|CR)\W+(level|spiegel|clearance|blood)\b|MG ?2?\+|CT\W+(NG|GC)$)|(Mg|Cr)$"
)
"""Laboratory tests whose usual codes are `MG`, `CR` and `CT`. Not `CT abdomen, creatinine 1.1`."""
_IMAGING_HINT = re.compile(
    r"\b([AC]XR|KUB|CC?TA|CCT|CTPA|HRCT|MRA|MRCP|ERCP|T[EOT]E|RÖ|ROE|NUK|ECHO|"
    r"DSA|CBCT|DVT|OPG)\b|angio(\b|gra)|echo[ck]ard|doppler|duplex|sono|r(ö|oe)ntgen"
    r"|grafie|fluoros[ck]op|durchleucht|\bebenen\b|\bviews?\b",
    re.IGNORECASE,
)
"""Jargon that suggests imaging. It is enough to ask staff, but not for an entry."""
_VISIT = re.compile(
    r"\b(check-?up|follow-? ?up|consult\w*|(office|clinic|routine) visit|therapy|sprechstunde)\b",
    re.IGNORECASE,
)


class Purpose(Enum):
    """What an order is for, as far as its message says."""

    IMAGING = auto()
    OTHER = auto()
    PRESUMED_OTHER = auto()
    """Its department is unknown, or staff say that it does no imaging. They may decide anew."""
    DOUBTFUL = auto()
    """The signs conflict, or are too weak for an entry."""


class _Signs(Frozen, kw_only=True):
    """The signs for and against imaging in an order or result, apart from its department."""

    has_study: bool
    """It has a segment for a Study Instance UID."""
    has_accession: bool
    has_known_number: bool
    has_modality: bool
    """The service's code or description begins with a modality."""
    has_described_modality: bool
    """The description does, which is less often chance."""
    has_imaging_word: bool
    has_imaging_hint: bool
    """The service or the department's name has such a word, or jargon such as `CXR`."""
    has_supplies: bool
    """It orders drugs or supplies, and has nothing in OBR-18."""
    is_other_service: bool
    is_laboratory_test: bool
    """What looks like a modality may be the code of a test."""
    described: str


class Triage(Frozen, kw_only=True):
    """Tells the purpose and the modality of the orders and results in one message."""

    accession_field: str = "OBR-18"
    default_modality: str = ""
    decided: Mapping[str, Department] = field(default_factory=dict)
    """The sender's departments about which staff have decided, by their codes."""
    known_numbers: Collection[str] = ()
    """The message's order numbers that a stored order or study has."""

    def is_unknown(self, code: str) -> bool:
        return not (code in self.decided or code in OTHER_SECTIONS or self._is_imaging(code))

    def _is_imaging(self, code: str) -> bool:
        return code == self.default_modality.upper() or is_imaging_section(code)

    def purpose_of(self, orc: Segment, part: Message) -> Purpose:
        """The purpose of an OBR with its segments, or of an ORC that has none."""
        code = fields.department_of(part.first("OBR"))
        signs = self._signs_in(orc, part)
        decision = self.decided[code].decision if code in self.decided else Decision.UNDECIDED
        if signs.has_study or decision is Decision.IMAGING:
            return Purpose.IMAGING
        if not code:
            return _without_department(signs)
        is_therapy = code in ("PT", "OT") and "therap" in signs.described.casefold()
        if code in CARE_SECTIONS or is_therapy:
            purpose = _in_care(signs)
        elif code in OTHER_SECTIONS:
            purpose = _in_laboratory(signs, decision)
        elif self._is_imaging(code) and decision is Decision.UNDECIDED:
            purpose = Purpose.IMAGING
        else:
            purpose = _in_unknown_department(signs)
        if purpose is Purpose.DOUBTFUL and decision is Decision.OTHER:
            return Purpose.PRESUMED_OTHER
        return purpose

    def is_other_result(self, part: Message) -> bool:
        """Whether a result or document is only counted, unless it names an order or study."""
        obr = part.first("OBR")
        txa = part.first("TXA")
        observed = part.all("OBX")
        if kind := txa.text(2).upper():
            if kind == "DI" or _names_imaging(f"{kind} {txa.text(2, 2)}"):
                return False
            if kind in OTHER_DOCUMENTS or not obr.text(24):
                return kind in OTHER_DOCUMENTS
        is_measured = bool(observed) and all(obx.text(2) in ("NM", "SN") for obx in observed)
        if is_measured and not (obr.text(18) or obr.text(24)):
            return True
        return self.purpose_of(part.first("ORC"), part) in (Purpose.OTHER, Purpose.PRESUMED_OTHER)

    def modality_of(self, obr: Segment, ipc: Segment) -> str:
        """The modality that IPC-5 or OBR-24 names, or else the service; empty if none does."""
        code = fields.at(ipc, 5).text.upper() or fields.department_of(obr)
        is_own_code = bool(ipc.text(5)) or code == self.default_modality.upper()
        is_named = _is_modality(code) or (is_own_code and code not in OTHER_SECTIONS)
        named = SECTIONS.get(code, code) if is_named else ""
        return named or modality_in(obr.text(4), obr.text(4, 2))

    def default_for(self, code: str) -> str:
        """The modality of a department's orders that name none; empty if there is none."""
        decided = self.decided.get(code)
        if decided and decided.modality:
            return decided.modality
        if code in (*OTHER_SECTIONS, self.default_modality.upper()) or _is_modality(code):
            return self.default_modality
        return modality_in(code) or self.default_modality

    def _signs_in(self, orc: Segment, part: Message) -> _Signs:
        obr = part.first("OBR")
        names = {segment.name for segment in part.segments}
        described = obr.text(4, 2) or obr.text(4)
        numbers, _ = fields.numbers_in(orc, obr, Segment("IPC"), self.accession_field)
        has_specimen = obr.text(15).upper() in SPECIMENS and not obr.text(18)
        is_in_words = described != obr.text(4) or " " in described
        has_described_modality = is_in_words and _begins_with_modality(described)
        has_test_word = re.search(_TEST_WORD, described, re.IGNORECASE)
        is_test = _TEST_NAME.match(described) or (
            (has_specimen or has_test_word) and not has_described_modality
        )
        has_jargon = _IMAGING_HINT.search(f"{obr.text(4)} {described} {obr.text(24)}")
        return _Signs(
            has_study=bool(names & {"ZDS", "IPC"})
            or any(map(fields.is_study_uid, part.all("OBX"))),
            has_accession=bool(numbers.accession or obr.text(18)),
            has_known_number=not order_numbers_in(orc, obr).isdisjoint(self.known_numbers),
            has_modality=_begins_with_modality(obr.text(4)) or _begins_with_modality(described),
            has_described_modality=has_described_modality,
            has_imaging_word=_names_imaging(described),
            has_imaging_hint=bool(has_jargon) or _names_imaging(described),
            has_supplies=bool(names & SUPPLY_SEGMENTS) and not obr.text(18),
            is_other_service=bool(
                names & OTHER_SEGMENTS or has_specimen or _OTHER_SERVICE.match(described)
            ),
            is_laboratory_test=bool(is_test),
            described=described,
        )


def _without_department(signs: _Signs) -> Purpose:
    """A practice that sends only its imaging orders often names no department."""
    if signs.has_modality:
        return Purpose.DOUBTFUL if signs.is_laboratory_test else Purpose.IMAGING
    if signs.has_imaging_word:
        return Purpose.IMAGING
    if signs.is_other_service:
        return Purpose.OTHER
    if signs.has_supplies:
        return Purpose.DOUBTFUL if signs.described else Purpose.OTHER
    return Purpose.IMAGING


def _in_care(signs: _Signs) -> Purpose:
    if signs.has_modality:
        return Purpose.DOUBTFUL if signs.is_laboratory_test else Purpose.IMAGING
    return Purpose.DOUBTFUL if signs.has_imaging_hint or signs.has_accession else Purpose.OTHER


def _in_laboratory(signs: _Signs, decision: Decision) -> Purpose:
    """Two signs outweigh the code: pathology may order a CT-guided biopsy, and `CH` mean chest."""
    has_both = signs.has_described_modality and signs.has_accession
    if has_both and not signs.is_laboratory_test and decision is Decision.UNDECIDED:
        return Purpose.IMAGING
    return Purpose.DOUBTFUL if signs.has_modality else Purpose.OTHER


def _in_unknown_department(signs: _Signs) -> Purpose:
    if signs.has_described_modality and not signs.is_laboratory_test:
        return Purpose.IMAGING
    weak = signs.has_modality, signs.has_imaging_hint, signs.has_accession, signs.has_known_number
    return Purpose.DOUBTFUL if any(weak) else Purpose.PRESUMED_OTHER


def order_numbers_in(*segments: Segment) -> set[str]:
    """The placer and filler order numbers in ORC and OBR segments."""
    return {fields.at(segment, n).text for segment in segments for n in (2, 3)} - {""}


def is_imaging_section(code: str) -> bool:
    """Whether a code of OBR-24 itself names imaging, as `CT`, `RUS`, `MR2` and `RADIOLOGY` do."""
    return _is_modality(code) or _begins_with_modality(code) or _names_imaging(code)


def _is_modality(code: str) -> bool:
    is_listed = code in SECTIONS or code in DEVICE_CODES or codes_of(code)[0] in MODALITIES
    return is_listed and code not in OTHER_SECTIONS


def _begins_with_modality(text: str) -> bool:
    """Unlike `modality_in`, this accepts a name for several modalities, such as `XR` or `X-ray`."""
    words = (re.split(separator, text)[0] for separator in (r"[\d\s_-]", r"\s"))
    return any(codes_of(word)[0] in GUESSED for word in words)


def modality_in(*texts: str) -> str:
    """The first modality with which one of these texts begins, as in `CT2` or `MRI knee`."""
    for text in texts:
        code, *others = codes_of(re.split(r"[\d\s_-]", text)[0])
        if code in GUESSED and not others:
            return code
    return ""


def purpose_of_appointment(described: str, *, resources: str, has_default: bool) -> Purpose:
    """The purpose of an appointment that names no modality. `resources` are its device and room.

    If `hl7.modality` gives a default, the practice examines patients during their visits.
    """
    is_visit = not has_default and _VISIT.search(described)
    if _names_imaging(described) or not (is_visit or _OTHER_SERVICE.match(described)):
        return Purpose.IMAGING
    return Purpose.DOUBTFUL if _names_imaging(resources) else Purpose.OTHER


def _names_imaging(text: str) -> bool:
    words = re.findall(r"[\w-]+", text)
    return bool(re.search("(?i)radiol|imaging|scan|graph", text)) or any(
        codes_of(word)[0] in (*GUESSED, "PT") for word in words
    )
