"""Tells the modality of an order, and recognizes orders and results that are not for imaging.

Only clear evidence makes a message one that is not for imaging, since it then has no effect.
"""

import re
from enum import Enum, auto

from meshpacs.features.practice_software.hl7.codec import Message
from meshpacs.typed.modalities import codes_of

SECTIONS = {
    **dict.fromkeys(("CUS", "OUS", "RUS", "VUS"), "US"), **dict.fromkeys(("RAD", "IMG", "OTH"), ""),
    "NMS": "NM", "EC": "ECG", "EN": "EEG", "CTH": "XA", "XRC": "RF",
}  # fmt: skip
"""The modality for each code of OBR-24 (HL7 table 0074) that is not a usual modality name."""

OTHER_SECTIONS = frozenset({
    "BG", "BLB", "CG", "CH", "CP", "GE", "HM", "ICU", "IMM", "LAB", "MB", "MCB", "MYC", "NRS",
    "OSL", "PAR", "PAT", "PF", "PHR", "PHY", "RC", "RT", "SP", "SR", "TX", "URN", "VR",
})  # fmt: skip
"""The rest of that table, without AU, OT and PT: IHE has DICOM's modalities in the field."""

OTHER_DOCUMENTS = "AR", "CD", "CN", "DS", "ED", "HP", "OP", "PC", "PH", "PN", "PR", "SP", "TS"
"""The types of documents in HL7 table 0270, other than diagnostic imaging."""

CARE_SECTIONS = "ICU", "NRS", "PHY", "RT"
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
_VISIT = re.compile(
    r"\b(check-?up|follow-? ?up|consult\w*|(office|clinic|routine) visit|therapy|sprechstunde)\b",
    re.IGNORECASE,
)


class Purpose(Enum):
    """What an order is for, as far as its message says."""

    IMAGING = auto()
    OTHER = auto()
    DOUBTFUL = auto()
    """The message has signs of both."""


def modality_of(section: str) -> str:
    """The modality for a code of OBR-24 or IPC-5; empty if that names none."""
    return "" if section.upper() in OTHER_SECTIONS else SECTIONS.get(section.upper(), section)


def modality_in(*texts: str) -> str:
    """The first modality with which one of these texts begins, as in `CT2` or `MRI knee`."""
    for each in texts:
        code, *others = codes_of(re.split(r"[\d\s_-]", each)[0])
        if code in GUESSED and not others:
            return code
    return ""


def purpose_of(part: Message) -> Purpose:
    """The purpose of an ORC or OBR, with its segments."""
    obr, names = part.first("OBR"), {each.name for each in part.segments}
    section, described = obr.text(24).upper(), obr.text(4, 2) or obr.text(4)
    accession = obr.text(18)
    if names & {"ZDS", "IPC"} or modality_in(obr.text(4), described):
        return Purpose.IMAGING
    if (section in CARE_SECTIONS and _names_imaging(described)) or (section == "RT" and accession):
        return Purpose.DOUBTFUL
    if section in OTHER_SECTIONS or (section in ("PT", "OT") and "therap" in described.casefold()):
        return Purpose.OTHER
    if section or _names_imaging(described):
        return Purpose.IMAGING
    has_specimen = obr.text(15).upper() in SPECIMENS and not accession
    if names & OTHER_SEGMENTS or has_specimen or _OTHER_SERVICE.match(described):
        return Purpose.OTHER
    if names & SUPPLY_SEGMENTS and not accession:
        return Purpose.DOUBTFUL if described else Purpose.OTHER
    return Purpose.IMAGING


def is_other_result(part: Message) -> bool:
    """Whether a result or a document is clearly about something else than imaging."""
    if kind := part.first("TXA").text(2).upper():
        return kind in OTHER_DOCUMENTS and not _names_imaging(part.first("TXA").text(2, 2))
    observed, obr = part.all("OBX"), part.first("OBR")
    is_measured = bool(observed) and all(each.text(2) in ("NM", "SN") for each in observed)
    return purpose_of(part) is Purpose.OTHER or (is_measured and not (obr.text(18) or obr.text(24)))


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
        codes_of(each)[0] in (*GUESSED, "PT") for each in words
    )
