"""Annotations become presentation states that show the images as before, annotated."""

import shutil
import subprocess
from datetime import UTC, datetime
from io import BytesIO

import pydicom
import pytest
from pydicom.data import get_testdata_file

from meshpacs.web.page.viewer.presentation_states import (
    Author,
    Mark,
    Window,
    as_file,
    presentation_states,
)
from tests.web.page.viewer_studies import item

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
    files = map(as_file, presentation_states(images, marks, Author("Dr. ^Meier=", "x", "y"), NOW))
    return [pydicom.dcmread(BytesIO(file)) for file in files]


def mark(shape="line", uid="1.2.3", frame=1, text=""):
    return Mark(uid, frame, shape, ENDS[:1] if shape == "text" else ENDS, text)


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


def test_an_ellipse_has_its_major_axis_first():
    marks = [Mark("1.2.3", 1, "ellipse", ((10, 20), corner)) for corner in ((50, 30), (20, 60))]
    (state,) = states([image()], *marks)
    wide, tall = (each.GraphicObjectSequence[0] for each in state.GraphicAnnotationSequence)
    assert wide.GraphicData == [10, 25, 50, 25, 30, 20, 30, 30]
    assert tall.GraphicData == [15, 20, 15, 60, 10, 40, 20, 40]


def test_each_marked_frame_has_the_window_that_the_user_had_chosen():
    marks = [
        Mark("1.2.3", frame, "line", ENDS, window=Window(1.0 * frame, 9.0)) for frame in (2, 5)
    ]
    (state,) = states([image("emri_small.dcm")], *marks)
    assert [
        (each.ReferencedImageSequence[0].ReferencedFrameNumber, each.WindowCenter)
        for each in state.SoftcopyVOILUTSequence
    ] == [(2, 2), (5, 5)]


def test_a_colour_image_gets_a_colour_state_in_srgb():
    cms, pillow = pytest.importorskip("PIL.ImageCms"), pytest.importorskip("PIL.Image")
    (state,) = states([image("SC_rgb.dcm", WindowCenter=1, WindowWidth=2)], mark())
    assert state.SOPClassUID.name == "Color Softcopy Presentation State Storage"
    assert not {"SoftcopyVOILUTSequence", "PresentationLUTShape"} & {*state.dir()}
    colours = pillow.frombytes("RGB", (2, 1), bytes([200, 30, 90, 15, 128, 250]))
    shown = cms.profileToProfile(colours, BytesIO(state.ICCProfile), cms.createProfile("sRGB"))
    assert [*shown.tobytes()] == pytest.approx([*colours.tobytes()], abs=1)


@pytest.mark.parametrize("name", ["CT_small.dcm", "emri_small.dcm", "SC_rgb.dcm"])
def test_dciodvfy_finds_no_error(name, tmp_path):
    program = shutil.which("dciodvfy")
    if program is None:
        pytest.skip("dicom3tools is not installed; scripts/setup --peers installs it")
    marks = [mark(shape) for shape in ("line", "ellipse", "point")]
    marks += [Mark("1.2.3", 1, "text", ENDS[:1], "3.1 mm²", Window(0.5, 0.25, "LINEAR_EXACT"))]
    (state,) = states([image(name, PatientName="Muster^Eva")], *marks)
    (file := tmp_path / "state.dcm").write_bytes(as_file(state))
    checked = subprocess.run([program, file], capture_output=True, text=True, check=False)
    assert "SoftcopyPresentationState" in checked.stderr
    assert "Error" not in checked.stderr, checked.stderr


@pytest.mark.parametrize(
    "name", ["CT_small.dcm", "MR_small.dcm", "emri_small.dcm", "mlut_18.dcm", "vlut_04.dcm"]
)
def test_dcmtk_finds_no_error(name, tmp_path):
    program = shutil.which("dcmpschk")
    if program is None:
        pytest.skip("DCMTK is not installed; scripts/setup --peers installs it")
    marks = [mark(shape) for shape in ("line", "arrow", "circle", "ellipse", "point")]
    named = image(name, PatientName="Muster^Eva")
    (state,) = states([named], *marks, mark("text", text="hier"))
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


def test_frames_with_another_rescale_get_a_state_of_their_own():
    groups = [
        item(PixelValueTransformationSequence=[item(RescaleSlope=slope, RescaleIntercept=0)])
        for slope in (2, 3, 2)
    ]
    frames = image("emri_small.dcm", PerFrameFunctionalGroupsSequence=groups)
    found = states([frames], *(mark(frame=frame) for frame in (1, 2, 3)))
    counts = [(state.RescaleSlope, len(state.GraphicAnnotationSequence)) for state in found]
    assert counts == [(2, 2), (3, 1)]
