"""Inspects or de-identifies one instance. This runs in a worker process.

The copy of an unchecked image loses a Burned In Annotation `NO` that the device has written, except
in enhanced images and parametric maps, whose IODs require the attribute.
"""

import hashlib

from pydicom.datadict import keyword_for_tag

from meshpacs import __version__
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.irregular_values import standard_form
from meshpacs.dataset.part10 import make_file_meta
from meshpacs.dataset.uids import DECODABLE_SYNTAXES, DEFLATED_SYNTAXES, EXPLICIT_LITTLE, VIDEOS
from meshpacs.deidentification.attributes import Cleaner
from meshpacs.deidentification.elements import (
    TAG,
    Attributes,
    code,
    read_attributes,
    sequence,
    texts,
)
from meshpacs.deidentification.faces import TRACER_MODALITIES, Part, named_part
from meshpacs.deidentification.jobs import Cleaning, Findings, Inspection, Series, Why
from meshpacs.deidentification.pixels import PIXEL_VRS, Pixels
from meshpacs.deidentification.pseudonyms import KEY_BYTES, Pseudonyms
from meshpacs.transcoding.transfer_syntax import CheckSize, can_render, decode, inflate, installed

STORAGE = "1.2.840.10008.5.1.4.1.1."

SLICES = frozenset({"2", "2.1", "2.2", "4", "4.1", "4.4", "20", "128", "128.1", "130"})
"""CT, MR, NM and PET, by the end of their SOP Class UIDs."""

GRIDS = frozenset({"30", "66.4", "66.7", "481.2"})
"""Parametric maps, segmentations and RT Dose: computed values, not pictures."""

ENHANCED = frozenset({"2.1", "4.1", "130", "30"})
"""Those of `SLICES` and `GRIDS` that must have Burned In Annotation. It stays the device's word."""

DESCRIPTIONS = ("BodyPartExamined", "StudyDescription", "SeriesDescription", "ProtocolName")

VOLUMES = SLICES | {"13.1.1", "13.1.2"}
"""Images from which a face can be rendered. The further two are 3D X-ray images."""

PHOTOGRAPH = "77.1.4"

METHODS = {
    "113100": "Basic Application Confidentiality Profile",
    "113103": "Clean Graphics Option",
    "113104": "Clean Structured Content Option",
    "113105": "Clean Descriptors Option",
    "113107": "Retain Longitudinal Temporal Information Modified Dates Option",
    "113108": "Retain Patient Characteristics Option",
    "113111": "Retain Safe Private Option",
}
"""The codes of the de-identification methods (PS3.16 CID 7050)."""

METHOD_CODES = [code(value, "DCM", meaning) for value, meaning in METHODS.items()]

CAN_DECODE = installed()
CAN_RENDER = can_render()


def inspect(data: bytes, job: Inspection, check: CheckSize) -> Findings:
    """Find the words and the picture of an instance, or the reason to leave it out.

    Raises:
        Refused: it cannot be read.
    """
    source, pixels, why = _read(data, job, check)
    patient = PatientId(source.text("PatientID"), source.text("IssuerOfPatientID"))
    cleaner = Cleaner(source, bytes(KEY_BYTES), patient, (), () if job.has_vocabulary else None)
    picture = None
    if why is None:
        cleaner.inspect(source)
        if pixels and pixels.has_lost_values:
            cleaner.lost.add(keyword_for_tag(pixels.tag))
        if pixels and CAN_RENDER and _kind(source) not in GRIDS:
            from meshpacs.deidentification.pictures import picture_of

            picture = picture_of(source, pixels)
    modality = source.text("Modality")[:16]
    part = Part.OTHER if pixels is None else _part(source)
    series = Series(
        study_uid=source.text("StudyInstanceUID"),
        series_uid=source.text("SeriesInstanceUID"),
        number=source.number("SeriesNumber"),
        modality=modality,
        description=cleaner.words.clean(source.text("SeriesDescription")[:64], "", None),
        model=" ".join(
            source.text(keyword)[:64] for keyword in ("Manufacturer", "ManufacturerModelName")
        ),
        columns=pixels.columns if pixels else 0,
        rows=pixels.rows if pixels else 0,
        may_have_text=pixels is not None and _may_have_text(source, pixels),
        may_show_face=part is not Part.OTHER,
        unknown_part=_descriptions_id(source) if part is Part.UNKNOWN else "",
        missing=cleaner.vendor.missing() if why is None else (),
        lost=tuple(sorted(cleaner.lost | cleaner.vendor.lost())),
    )
    uid = source.text("SOPInstanceUID")
    number = source.number("InstanceNumber")
    born = standard_form("DA", source.text("PatientBirthDate")) or ""
    person = source.text("PatientName")[:200], born
    return Findings(why, series, uid, number, patient, cleaner.words.found, picture, person)


def clean(data: bytes, job: Cleaning, check: CheckSize) -> bytes:
    """The de-identified file. The same job gives the same bytes.

    Raises:
        Refused: it cannot be read, or must be left out.
    """
    source, pixels, why = _read(data, job, check)
    if why is not None or (pixels and _may_have_text(source, pixels) and not job.is_checked):
        raise Refused(
            Reason.LEFT_OUT, "An instance has changed since it was reviewed.", "Review it again."
        )
    pseudonyms = Pseudonyms(job.key)
    cleaner = Cleaner(source, job.key, job.patient, job.ticked, job.unticked)
    pseudonym = pseudonyms.patient(job.patient)
    uids = {
        keyword: pseudonyms.uid(source.text(keyword))
        for keyword in ("StudyInstanceUID", "SeriesInstanceUID", "SOPInstanceUID")
    }
    new = cleaner.clean(source) | texts(
        PatientName=f"{pseudonym}^",
        PatientID=pseudonym,
        PatientIdentityRemoved="YES",
        DeidentificationMethod=f"meshpacs {__version__}, pseudonymised",
        LongitudinalTemporalInformationModified="MODIFIED",
        **uids,
    )
    if not cleaner.is_ascii:
        new |= texts(SpecificCharacterSet="ISO_IR 192")
    methods = METHOD_CODES
    if pixels:
        pixels.mask(job.masks)
        new[pixels.tag] = pixels.encoded()
        if pixels.interpretation == "YBR_FULL_422" and not pixels.is_paired:
            new |= texts(PhotometricInterpretation="YBR_FULL")
        if job.is_checked:
            methods = [*methods, code("113101", "DCM", "Clean Pixel Data Option")]
            new |= texts(BurnedInAnnotation="NO")
        elif source.text("BurnedInAnnotation") != "YES" and _kind(source) not in ENHANCED:
            new.pop(TAG["BurnedInAnnotation"], None)  # nobody has checked the device's claim
    tag = TAG["DeidentificationMethodCodeSequence"]
    new[tag] = sequence(tag, methods)
    meta = make_file_meta(source.text("SOPClassUID"), uids["SOPInstanceUID"], EXPLICIT_LITTLE)
    return b"".join((meta, *(new[tag] for tag in sorted(new))))


def _read(
    data: bytes, job: Inspection | Cleaning, check: CheckSize
) -> tuple[Attributes, Pixels | None, Why | None]:
    """Read and decode an instance. Decoding also drops metadata in the stream, such as EXIF."""
    if job.source in DEFLATED_SYNTAXES:
        data = inflate(data, job.source)
        check(len(data))
    source = read_attributes(data, job.source, job.codec)
    if why := _refusal(source, job.source):
        return source, None, why
    tag = next((tag for tag in PIXEL_VRS if tag in source), None)
    if tag is None:
        return source, None, None
    if source[tag].is_compressed and job.source in DECODABLE_SYNTAXES and not CAN_DECODE:
        return source, None, Why.NEEDS_PIXEL
    try:
        if source[tag].is_compressed:
            decoded = decode(data, job.source, EXPLICIT_LITTLE, check)
            source = read_attributes(decoded, EXPLICIT_LITTLE, job.codec)
        pixels = Pixels(source, tag)
    except Refused as refusal:
        return (
            source,
            None,
            Why.TOO_LARGE if refusal.reason is Reason.TOO_LARGE else Why.UNDECODABLE,
        )
    if pixels.bits == 1 and _kind(source) not in GRIDS:  # a scanned page
        return source, None, Why.DOCUMENT
    return source, pixels, None


def _kind(source: Attributes) -> str:
    return source.text("SOPClassUID").removeprefix(STORAGE)


def _refusal(source: Attributes, syntax: str) -> Why | None:
    kind = _kind(source)
    uids = ("SOPClassUID", "SOPInstanceUID", "SeriesInstanceUID", "StudyInstanceUID")
    if not all(map(source.text, uids)):
        return Why.UNREADABLE
    if kind.startswith("104.") or TAG["EncapsulatedDocument"] in source:
        return Why.DOCUMENT
    if kind == "66":
        return Why.RAW_DATA
    if syntax in VIDEOS or kind.startswith("9.4."):
        return Why.RECORDING
    parts = kind.split(".")
    if len(parts) > 5 or not all(part.isascii() and part.isdigit() for part in parts):
        return Why.UNKNOWN_CLASS
    return None


def _part(source: Attributes) -> Part:
    """What an image may show. Only a photograph, a volume or its rendering can show a face."""
    kind = _kind(source)
    modality = source.text("Modality")
    if modality == "XC" or kind == PHOTOGRAPH:
        return Part.HEAD
    is_rendering = kind.partition(".")[0] == "7" and modality in {"CT", "MR", *TRACER_MODALITIES}
    if not (kind in VOLUMES or is_rendering):
        return Part.OTHER
    if modality in TRACER_MODALITIES:
        return Part.HEAD
    return named_part(map(source.text, DESCRIPTIONS))


def _descriptions_id(source: Attributes) -> str:
    """A token that series with equal descriptions share. A series without any has its own."""
    described = [source.text(keyword) for keyword in DESCRIPTIONS]
    same = (
        source.text("Modality"),
        described if any(described) else source.text("SeriesInstanceUID"),
    )
    return "d" + hashlib.sha256(repr(same).encode()).hexdigest()[:16]


def _may_have_text(source: Attributes, pixels: Pixels) -> bool:
    """Whether an image may have burned-in text. Any image but a scanner's reconstruction may.

    Burned In Annotation counts only if it says YES: most images with text lack it.
    """
    if _kind(source) in GRIDS:
        return False
    first, second, *_ = f"{source.text('ImageType')}\\".split("\\")
    return not (
        _kind(source) in SLICES
        and (first == "ORIGINAL" or second == "PRIMARY")
        and pixels.samples == 1
        and pixels.bits > 8
        and source.text("BurnedInAnnotation") != "YES"
    )
