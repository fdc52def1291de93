"""Annotations become presentation states that show the images as before, annotated."""

import shutil
import subprocess
from datetime import UTC, datetime
from io import BytesIO

import pydicom
import pytest
from pydicom.data import get_testdata_file

from meshpacs.common.errors import LocalFault
from meshpacs.web.sharing.presentation_states import Annotation, as_file, presentation_states

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

NOW = datetime(2026, 3, 4, 5, 6, 7, tzinfo=UTC)
ENDS = ((10.5, 20.0), (60.0, 30.25))


def image(name="CT_small.dcm", uid="1.2.3", **changes):
    data = pydicom.dcmread(get_testdata_file(name), stop_before_pixels=True)
    data.SOPInstanceUID = uid
    for keyword, value in changes.items():
        setattr(data, keyword, value)
    return data


def states(images, *marks):
    """What other programs read."""
    files = map(as_file, presentation_states(images, marks, "Dr. ^Meier=", NOW, "x", "y"))
    return [pydicom.dcmread(BytesIO(file)) for file in files]


def mark(shape="line", uid="1.2.3", frame=1, text=""):
    return Annotation(uid, frame, shape, ENDS[:1] if shape == "text" else ENDS, text)


def test_every_shape_is_kept_in_pixels_of_its_image():
    marks = [mark(shape) for shape in ("line", "arrow", "circle")]
    (state,) = states([image()], *marks, mark("text", text="here?\n"))
    line, arrow, circle, text = state.GraphicAnnotationSequence
    ends = [part for point in ENDS for part in point]
    for annotation, kind in ((line, "POLYLINE"), (arrow, "POLYLINE"), (circle, "CIRCLE")):
        (graphic,) = annotation.GraphicObjectSequence
        assert (graphic.GraphicType, graphic.GraphicAnnotationUnits) == (kind, "PIXEL")
        assert graphic.GraphicData[:4] == ends
        assert len(graphic.GraphicData) == 2 * graphic.NumberOfGraphicPoints
        assert annotation.ReferencedImageSequence[0].ReferencedSOPInstanceUID == "1.2.3"
    (written,) = text.TextObjectSequence
    assert (written.AnchorPoint, written.UnformattedTextValue) == ([10.5, 20.0], "here?")


def test_a_state_belongs_to_the_study_and_says_who_has_made_it():
    ct = image(PatientName="Müller^Eva", IssuerOfPatientID="NORD")
    (state,) = states([ct], mark())
    for keyword in ("PatientName", "PatientID", "IssuerOfPatientID", "StudyInstanceUID"):
        assert state[keyword].value == ct[keyword].value
    assert state.SeriesInstanceUID != ct.SeriesInstanceUID
    assert state.Laterality == ""
    assert state.ContentCreatorName == "Dr.  Meier"
    assert state.PresentationCreationDate + state.PresentationCreationTime == "20260304050607"


def test_images_look_as_without_the_state():
    ct = image(WindowCenter=[40, 300], WindowWidth=[400, 2000], RescaleSlope="0.0012210012210012")
    (state,) = states([ct], mark())
    (window,) = state.SoftcopyVOILUTSequence
    assert (window.WindowCenter, window.WindowWidth) == (40, 400)
    assert state.RescaleSlope == pytest.approx(0.001221001)
    assert (state.RescaleIntercept, state.RescaleType) == (ct.RescaleIntercept, "HU")
    assert state.PresentationLUTShape == "IDENTITY"
    (area,) = state.DisplayedAreaSelectionSequence
    assert area.DisplayedAreaBottomRightHandCorner == [ct.Columns, ct.Rows]
    assert area.PresentationPixelAspectRatio == [1, 1]


def test_images_with_other_grey_values_or_of_other_users_get_a_state_of_their_own():
    changes = [
        {}, {"PhotometricInterpretation": "MONOCHROME1"}, {"RescaleSlope": 2}, {"PatientID": "9"},
        {"PixelSpacing": [1, 2]},
    ]  # fmt: skip
    images = [image(uid=f"1.2.{number}", **each) for number, each in enumerate(changes)]
    found = states(images, *(mark(uid=each.SOPInstanceUID) for each in images))
    assert len(found) == 4
    assert len({state.SeriesInstanceUID for state in found}) == 1
    assert [state.PresentationLUTShape for state in found][:2] == ["IDENTITY", "INVERSE"]
    ratios = [area.PresentationPixelAspectRatio for area in found[0].DisplayedAreaSelectionSequence]
    assert ratios == [[1, 1], [500, 1000]]


def test_an_annotation_on_one_frame_names_it():
    (state,) = states([image("emri_small.dcm")], mark(frame=3))
    (annotation,) = state.GraphicAnnotationSequence
    assert annotation.ReferencedImageSequence[0].ReferencedFrameNumber == 3


def test_annotations_on_coloured_images_are_refused():
    with pytest.raises(LocalFault, match="colour images"):
        states([image("SC_rgb.dcm")], mark())


@pytest.mark.parametrize(
    "name", ["CT_small.dcm", "MR_small.dcm", "emri_small.dcm", "mlut_18.dcm", "vlut_04.dcm"]
)
def test_dcmtk_finds_no_error(name, tmp_path):
    program = shutil.which("dcmpschk")
    if program is None:
        pytest.skip("DCMTK is not installed; scripts/setup --peers installs it")
    marks = [mark(shape) for shape in ("line", "arrow", "circle")]
    named = image(name, PatientName="Muster^Eva")
    (state,) = presentation_states([named], [*marks, mark("text", text="hier")], "", NOW, "x", "y")
    (file := tmp_path / "state.dcm").write_bytes(as_file(state))
    checked = subprocess.run([program, file], capture_output=True, text=True, check=False)
    assert "Test passed" in checked.stderr, checked.stderr


@pytest.mark.parametrize("frame", [1, 3])
def test_a_frame_keeps_its_own_window(frame):
    def group(center):
        window, found = pydicom.Dataset(), pydicom.Dataset()
        window.WindowCenter, window.WindowWidth = center, 50
        found.FrameVOILUTSequence = [window]
        return found

    frames = image("emri_small.dcm", PerFrameFunctionalGroupsSequence=[*map(group, (10, 20, 30))])
    (state,) = states([frames], mark(frame=frame))
    (window,) = state.SoftcopyVOILUTSequence
    assert window.WindowCenter == 10 * frame
