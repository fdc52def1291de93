"""Reads modalities. Users say MRI and PET, but devices and images have the codes MR and PT.

A search for a name such as `XR` finds all its codes, and the name itself. `dicom find` sends only
the codes, unless the name is in double quotes. A worklist entry with an unknown code causes a
warning.
"""

import re

from meshpacs.common.errors import LocalFault
from meshpacs.typed.days import plain
from meshpacs.typed.lists import read_list

MODALITIES = (
    "ANN", "AR", "ASMT", "AU", "BDUS", "BI", "BMD", "CFM", "CR", "CT", "CTPROTOCOL", "DG", "DMS",
    "DOC", "DX", "ECG", "EEG", "EMG", "EOG", "EPS", "ES", "FID", "GM", "HC", "HD", "IO", "IOL",
    "IVOCT", "IVUS", "KER", "KO", "LEN", "LS", "M3D", "MG", "MR", "NM", "OAM", "OCT", "OP", "OPM",
    "OPT", "OPTBSV", "OPTENF", "OPV", "OSS", "OT", "PA", "PLAN", "POS", "PR", "PT", "PX", "REG",
    "RESP", "RF", "RG", "RTDOSE", "RTIMAGE", "RTINTENT", "RTPLAN", "RTRAD", "RTRECORD",
    "RTSEGANN", "RTSTRUCT", "RWV", "SEG", "SM", "SMR", "SR", "SRF", "STAIN", "TEXTUREMAP", "TG",
    "US", "VA", "XA", "XAPROTOCOL", "XC",
)  # fmt: skip
"""The defined terms of PS3.3 C.7.3.1.1.1."""

ATTRIBUTES = (0x0008_0060, 0x0008_0061)
"""Modality, and Modalities in Study."""

_NAMES = {
    ("MR",): "MRI MRT NMR KERNSPIN",
    ("PT",): "PET",
    ("CT",): "CAT",
    ("US",): "ULTRASOUND ULTRASCHALL SONO SONOGRAPHY SONOGRAPHIE SONOGRAFIE",
    ("MG",): "MAMMO MAMMOGRAM MAMMOGRAPHY MAMMOGRAPHIE MAMMOGRAFIE",
    ("NM",): "SPECT SCINTIGRAPHY SZINTIGRAPHIE SZINTIGRAFIE",
    ("BMD",): "DXA DEXA",
    ("ECG",): "EKG",
    ("CR", "DX", "RF", "XA"): "XRAY XR RX RÖNTGEN ROENTGEN",
    ("PT", "CT"): "PETCT",
    ("PT", "MR"): "PETMR PETMRI PETMRT",
    ("NM", "CT"): "SPECTCT",
}
_CODES = {name: codes for codes, names in _NAMES.items() for name in names.split()}


def codes_of(text: str) -> tuple[str, ...]:
    """The codes that a name can mean. Any other text stays, as the defined terms are extensible."""
    name = plain(text).upper()
    return _CODES.get(re.sub("[ /-]", "", name), (name,))


def searched_codes(text: str) -> tuple[str, ...]:
    """The codes to search for, given a typed list of modalities.

    The typed names are included too, because some devices write codes such as `XR`.
    """
    names = read_list(text, r",;\\")
    return tuple(dict.fromkeys(code for name in names for code in (*codes_of(name), name.upper())))


def read_modality(text: str) -> str:
    """Read the modality of one examination.

    Raises:
        LocalFault: it is no code, or can mean several.
    """
    code, *others = codes = codes_of(text)
    if others:
        raise LocalFault(
            "{text!r} can mean several modalities: {codes}.",
            "Write the one that the device asks for.",
        ).format(text=text, codes=", ".join(codes))
    if not re.fullmatch("[A-Z0-9_]{1,16}", code):
        raise LocalFault("The modality is missing or invalid.", "Write it like CT, MR or US.")
    return code


def unusual_modality(code: str) -> LocalFault | None:
    """The warning for a code that is not a defined term."""
    if code in MODALITIES:
        return None
    return LocalFault(
        "{code} is not a DICOM modality, so only a device that asks for {code} gets the entry.",
        "Write it like CT, MR or US, unless your device has this code.",
    ).format(code=code)
