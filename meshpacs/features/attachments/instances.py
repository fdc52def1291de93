"""Wraps a PDF document (PS3.3 A.45.1), a photo (A.32.4) or an SR document as a DICOM file."""

import unicodedata
from datetime import datetime
from typing import Any

from meshpacs.common.structs import Frozen, field
from meshpacs.dataset import encoding
from meshpacs.dataset.part10 import make_file_meta
from meshpacs.dataset.uids import ENCAPSULATED_PDF, EXPLICIT_LITTLE, new_uid
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import attributes, encoded, tag_of, text_in
from meshpacs.transcoding.documents import ENCAPSULATED_DOCUMENT
from meshpacs.transcoding.jobs import JPEG_BASELINE, PHOTO_SIZE
from meshpacs.transcoding.transfer_syntax import PIXEL_DATA

PHOTOGRAPHIC_IMAGE = "1.2.840.10008.5.1.4.1.1.77.1.4"

SERIES_NUMBER = 9000
"""Sorts attachments after the series of modalities."""

TITLE_BYTES = 64
"""Series Description has at most 64 characters. Some validators count bytes."""

PATIENT = ("PatientName", "PatientID", "PatientBirthDate", "PatientSex")
STUDY = (
    "StudyInstanceUID", "StudyDate", "StudyTime", "StudyID", "AccessionNumber",
    "ReferringPhysicianName",
)  # fmt: skip
"""`PATIENT` and `STUDY` attributes are in every instance, if necessary without a value."""


class Attachment(Frozen):
    """The title of a document or photo, and its place in a study."""

    title: str
    study: Json
    """The attributes of patient and study."""
    now: datetime
    more: Json = field(default_factory=dict)
    """Further attributes, which replace the usual ones."""


def plain(title: str) -> str:
    """A title as a DICOM value. File names on macOS have decomposed letters."""
    letters = unicodedata.normalize("NFC", title).replace("\\", "/")
    words = "".join(letter if letter.isprintable() else " " for letter in letters).split()
    return " ".join(words).encode()[:TITLE_BYTES].decode(errors="ignore").rstrip()


def new_study(of: Json, title: str, now: datetime) -> Json:
    """The attributes of a new study that has the same patient as the study `of`."""
    patient = {tag: of[tag] for tag in map(tag_of, (*PATIENT, "IssuerOfPatientID")) if tag in of}
    return patient | attributes(
        StudyInstanceUID=new_uid(),
        StudyDate=f"{now:%Y%m%d}",
        StudyTime=f"{now:%H%M%S}",
        StudyID="1",
        StudyDescription=title,
    )


def around_pdf(attachment: Attachment, size: int) -> tuple[bytes, bytes]:
    """The bytes of a file before and after its PDF document, which has this size."""
    document = _common(attachment, ENCAPSULATED_PDF, "DOC") | attributes(
        ConversionType="WSD",
        AcquisitionDateTime=[],
        BurnedInAnnotation="YES",
        DocumentTitle=attachment.title,
        ConceptNameCodeSequence=[],
    )
    rest = attributes(
        MIMETypeOfEncapsulatedDocument="application/pdf", EncapsulatedDocumentLength=size
    )
    head = _head({**document, **attachment.more}, EXPLICIT_LITTLE)
    element = encoding.element_header(ENCAPSULATED_DOCUMENT, size + size % 2, b"OB")
    return head + element, bytes(size % 2) + encoded(rest)


def structured_file(attachment: Attachment, sop_class: str) -> list[bytes]:
    """The pieces of a file with an SR document, whose content is `attachment.more`."""
    return [_head({**_common(attachment, sop_class, "SR"), **attachment.more}, EXPLICIT_LITTLE)]


def photo_file(attachment: Attachment, photo: bytes, *, compressed: bool) -> list[bytes]:
    """The pieces of a file with a photo, which is the result of the job `Photo`."""
    rows, columns = PHOTO_SIZE.unpack_from(photo)
    pixels = photo[PHOTO_SIZE.size :]
    document = _common(attachment, PHOTOGRAPHIC_IMAGE, "XC") | attributes(
        ImageType=["ORIGINAL", "PRIMARY"],
        Laterality=[],
        PatientOrientation=[],
        AcquisitionContextSequence=[],
        SamplesPerPixel=3,
        PhotometricInterpretation="YBR_FULL_422" if compressed else "RGB",
        PlanarConfiguration=0,
        Rows=rows,
        Columns=columns,
        BitsAllocated=8,
        BitsStored=8,
        HighBit=7,
        PixelRepresentation=0,
        LossyImageCompression="01" if compressed else "00",
    )
    if not compressed:
        content = encoding.write_element(PIXEL_DATA, "OB", pixels, explicit=True)
        return [_head(document, EXPLICIT_LITTLE), content]
    document |= attributes(LossyImageCompressionMethod="ISO_10918_1")
    return [
        _head(document, JPEG_BASELINE),
        encoding.element_header(PIXEL_DATA, encoding.UNDEFINED, b"OB")
        + encoding.element_header(encoding.ITEM, 0),  # no offsets
        encoding.write_element(encoding.ITEM, "OB", pixels, explicit=False),
        encoding.element_header(encoding.SEQUENCE_END, 0),
    ]


def _common(attachment: Attachment, sop_class: str, modality: str) -> dict[str, Any]:
    day = f"{attachment.now:%Y%m%d}"
    time = f"{attachment.now:%H%M%S}"
    own = attributes(
        SOPClassUID=sop_class,
        SOPInstanceUID=new_uid(),
        SeriesInstanceUID=new_uid(),
        Modality=modality,
        SeriesNumber=SERIES_NUMBER,
        SeriesDescription=attachment.title,
        SeriesDate=day,
        SeriesTime=time,
        InstanceNumber=1,
        ContentDate=day,
        ContentTime=time,
        Manufacturer="meshpacs",
    )
    empty = attributes(**{keyword: [] for keyword in (*PATIENT, *STUDY)})
    return {**empty, **attachment.study, **own}


def _head(document: Json, syntax: str) -> bytes:
    sop_class, sop_uid = (
        text_in(document, keyword) for keyword in ("SOPClassUID", "SOPInstanceUID")
    )
    return make_file_meta(sop_class, sop_uid, syntax) + encoded(document)
