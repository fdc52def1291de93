"""`Case`: diagnosis, discussion and key image, stored as a Basic Text SR (PS3.3 A.35.1).

The SR is an instance of the pseudonymised study, so a release signs it and the text index finds it.
Private attributes have the key image's descriptor and thumbnail: a search decodes no pixels.
"""

import base64
from array import array
from datetime import UTC, datetime
from math import hypot
from operator import mul

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen
from meshpacs.dataset.part10 import make_file_meta
from meshpacs.dataset.uids import EXPLICIT_LITTLE, new_uid
from meshpacs.deidentification.elements import Attributes, read_attributes
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import attributes, encoded
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.transcoding.element_reader import ElementReader, Kind
from meshpacs.transcoding.jobs import DESCRIPTOR_BYTES, DESCRIPTOR_KIND, DESCRIPTOR_TYPE, Rendering

BASIC_TEXT_SR = "1.2.840.10008.5.1.4.1.1.88.11"

CREATOR = 0x00090010
DESCRIPTOR = 0x00091001
THUMBNAIL = 0x00091002
CREATOR_NAME = "meshpacs 1"
"""The private creator. The de-identifier removes it from originals, so only a case's SR has it."""

CONTENT = 0x0040A730
REFERENCED = 0x00081199

COPIED = (
    "PatientName", "PatientID", "PatientBirthDate", "PatientSex", "StudyInstanceUID", "StudyDate",
    "StudyTime", "StudyID", "AccessionNumber", "ReferringPhysicianName",
)  # fmt: skip
COPIED_IF_PRESENT = (
    "PatientAge", "StudyDescription", "PatientIdentityRemoved", "DeidentificationMethod",
    "LongitudinalTemporalInformationModified",
)  # fmt: skip

TIME = "%Y%m%d%H%M%S"


class Case(Frozen):
    """A teaching case: the texts and key image that a doctor has added to a study."""

    diagnosis: str
    discussion: str
    image: str
    """The SOP Instance UID of the key image."""
    frame: int
    published_s: int
    descriptor: bytes = b""
    thumbnail: bytes = b""
    """`descriptor` and `thumbnail` are empty if the clinic could not render images."""
    age: str = ""
    sex: str = ""


def case_file(case: Case, study: Attributes, key: InstanceEntry, *, has_frames: bool) -> bytes:
    """The SR of a case. `study` is a de-identified instance of it."""
    image = attributes(ReferencedSOPClassUID=key.sop_class, ReferencedSOPInstanceUID=key.sop_uid)
    frame = image | (attributes(ReferencedFrameNumber=case.frame) if has_frames else {})
    series = attributes(SeriesInstanceUID=key.series_uid, ReferencedSOPSequence=[image])
    copied = {keyword: study.text(keyword) for keyword in (*COPIED, *COPIED_IF_PRESENT)}
    copied = {keyword: value for keyword, value in copied.items() if value or keyword in COPIED}
    evidence = attributes(
        StudyInstanceUID=copied["StudyInstanceUID"], ReferencedSeriesSequence=[series]
    )
    content = [
        _item("IMAGE", "121180", "DCM", "Key Images", ReferencedSOPSequence=[frame]),
        _item("TEXT", "29308-4", "LN", "Diagnosis", TextValue=case.diagnosis),
    ]
    if discussion := case.discussion.replace("\n", "\r\n"):
        content.append(_item("TEXT", "121106", "DCM", "Comment", TextValue=discussion))
    uid = new_uid()
    time = datetime.fromtimestamp(case.published_s, UTC).strftime(TIME)
    document = attributes(
        **copied,
        SOPClassUID=BASIC_TEXT_SR, SOPInstanceUID=uid, SeriesInstanceUID=new_uid(), Modality="SR",
        SeriesNumber=9000, InstanceNumber=1, SeriesDescription="Teaching case",
        Manufacturer="meshpacs", ContentDate=time[:8], ContentTime=time[8:],
        ReferencedPerformedProcedureStepSequence=[], PerformedProcedureCodeSequence=[],
        CompletionFlag="COMPLETE", VerificationFlag="UNVERIFIED",
        CurrentRequestedProcedureEvidenceSequence=[evidence],
        ValueType="CONTAINER", ContinuityOfContent="SEPARATE", ContentSequence=content,
        ConceptNameCodeSequence=[_code("113004", "DCM", "For Teaching")],
    )  # fmt: skip
    document[f"{CREATOR:08X}"] = {"vr": "LO", "Value": [CREATOR_NAME]}
    for tag, value in ((DESCRIPTOR, case.descriptor), (THUMBNAIL, case.thumbnail)):
        document[f"{tag:08X}"] = {"vr": "OB", "InlineBinary": base64.b64encode(value).decode()}
    return make_file_meta(BASIC_TEXT_SR, uid, EXPLICIT_LITTLE) + encoded(document)


def _code(value: str, scheme: str, meaning: str) -> Json:
    return attributes(CodeValue=value, CodingSchemeDesignator=scheme, CodeMeaning=meaning)


def _item(kind: str, value: str, scheme: str, meaning: str, **content: object) -> Json:
    name = [_code(value, scheme, meaning)]
    return attributes(
        RelationshipType="CONTAINS", ValueType=kind, ConceptNameCodeSequence=name, **content
    )


def read_case(study: OpenStudy) -> tuple[Case, InstanceEntry] | None:
    """The case in a study, with its key image; None if it has none. For threads."""
    entries = study.entries()
    for entry in entries:
        if (entry.sop_class, entry.transfer_syntax) == (BASIC_TEXT_SR, EXPLICIT_LITTLE):
            data = study.reader(entry)(0, entry.size_bytes)
            if case := _parsed(data):
                return next(
                    ((case, entry) for entry in entries if entry.sop_uid == case.image), None
                )
    return None


def _private_values(data: bytes) -> dict[int, bytes]:
    """The case's own attributes, which the de-identifier's reader skips."""
    reader = ElementReader(data, EXPLICIT_LITTLE)
    found = {}
    for element in reader.elements():
        if element.kind is not Kind.VALUE:
            reader.skip(element)
        elif element.tag in (CREATOR, DESCRIPTOR, THUMBNAIL):
            found[element.tag] = bytes(element.value)
    return found


def _parsed(data: bytes) -> Case | None:
    try:
        report = read_attributes(data, EXPLICIT_LITTLE, "utf_8")
        private = _private_values(data)
        if private.get(CREATOR) != CREATOR_NAME.encode():
            return None
        picture, diagnosis, *discussion = report[CONTENT].items or []
        (image,) = picture[REFERENCED].items or []
        time = report.text("ContentDate") + report.text("ContentTime")
        return Case(
            diagnosis.text("TextValue"),
            "".join(item.text("TextValue") for item in discussion).replace("\r\n", "\n"),
            image.text("ReferencedSOPInstanceUID"), image.number("ReferencedFrameNumber", 1),
            int(datetime.strptime(time, TIME).replace(tzinfo=UTC).timestamp()),
            private[DESCRIPTOR], private[THUMBNAIL],
            report.text("PatientAge"), report.text("PatientSex"),
        )  # fmt: skip
    except (Refused, KeyError, ValueError):  # another clinic has written it
        return None


async def rendered(study: OpenStudy, entry: InstanceEntry, rendering: Rendering) -> bytes:
    """One frame as a picture or a descriptor. Raises `MeshError` if it cannot be rendered."""
    async with study.frames(entry) as frames:
        if not 0 < rendering.frames[0] <= frames.count:
            raise Refused(Reason.MALFORMED, "The image has no such frame.")
        return bytes((await frames.rendered(rendering))[0])


def describing(frame: int) -> Rendering:
    """The job that gives the descriptor of a frame."""
    return Rendering("", DESCRIPTOR_TYPE, (frame,), viewport=(256, 256), overlays=False)


def is_descriptor(value: bytes) -> bool:
    """Whether a value is a descriptor that this version compares, and not of a blank picture."""
    return len(value) == DESCRIPTOR_BYTES and value[:1] == DESCRIPTOR_KIND and any(value[1:])


def similarity(one: bytes, other: bytes) -> int:
    """The cosine similarity of two descriptors plus 1, in thousandths.

    The 1 is added because messages have no negative numbers.
    """
    first, second = array("b", one[1:]), array("b", other[1:])
    cosine = int(sum(map(mul, first, second))) / hypot(*first) / hypot(*second)
    return round(1000 * (1 + cosine))
