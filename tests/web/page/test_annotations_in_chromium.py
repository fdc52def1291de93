"""The annotations of presentation states are drawn on the images of their study, in Chromium."""

import shutil

import pydicom
import pytest
from playwright.sync_api import expect
from pydicom.data import get_testdata_file

from tests.web.page.presentation_states import anchor, box, graphic, image, state_file, text
from tests.web.page.test_images_in_chromium import write_stack

pytestmark = [
    pytest.mark.slow,
    pytest.mark.live,
    pytest.mark.timeout(300),
    pytest.mark.filterwarnings("ignore::UserWarning"),  # pydicom warns of several of its files
]

STUDY = "1.2.826.0.1.20"


@pytest.fixture(scope="module")
def nodes(clinics, tmp_path_factory):
    """One clinic has a CT with annotations on its third image, the other some on its fourth."""
    here, there = (tmp_path_factory.mktemp("images") for _ in clinics)
    write_stack(here, STUDY, range(0, 25, 5))
    shutil.copy(here / f"{STUDY}.1.dcm", there)
    shown = pydicom.dcmread(here / f"{STUDY}.1.dcm", stop_before_pixels=True)
    line, written = graphic(points=(20, 20, 60, 30)), text("<b>here</b>", **anchor(40, 64))
    maker = {
        "ContentLabel": "FINDINGS",
        "ContentCreatorName": "Meier^<i>Jo</i>",
        "PresentationCreationDate": "20260304",
    }
    third, fourth = ([image(f"{STUDY}.1.{number}")] for number in (3, 4))
    (here / "1.dcm").write_bytes(state_file(1, shown, line, written, images=third, **maker))
    long = text("a text without a line break, as in a box that wraps it", **box(20, 20, 60, 60))
    circle = graphic("CIRCLE", (64, 64, 64, 80))
    (there / "2.dcm").write_bytes(state_file(2, shown, circle, long, images=fourth))
    for node, folder in zip(clinics, (here, there), strict=True):
        node.import_files(folder)
    return clinics


def test_annotations_are_drawn_on_their_image_with_their_maker_until_they_are_hidden(
    nodes, open_page
):
    page = open_page(nodes[0], f"/images/{STUDY}", role="viewer")
    picture, drawn = page.get_by_label("Picture 1"), page.locator(".annotations svg > *")
    picture.get_by_text("<b>here</b>").wait_for()
    expect(drawn).to_have_count(2)
    written = picture.get_by_text("Annotations: ").inner_text()
    parts = written.replace("\u2068", "").replace("\u2069", "").splitlines()[0]
    assert parts == "Annotations: FINDINGS · Meier, <i>Jo</i> · 2026-03-04"
    expect(page.get_by_role("navigation", name="Series").get_by_role("button")).to_have_count(1)
    toggle = page.get_by_role("button", name="Annotations", pressed=True)
    toggle.click()
    expect(drawn).to_have_count(0)
    expect(picture.get_by_text("FINDINGS")).to_have_count(0)
    page.get_by_role("button", name="Annotations", pressed=False).click()
    expect(drawn).to_have_count(2)
    picture.focus()
    page.keyboard.press("ArrowDown")
    expect(page.locator(".annotations circle")).to_have_count(1)  # from the other clinic
    expect(page.locator(".annotations tspan")).to_have_text(
        ["a text without a line break, as", "in a box that wraps it"]
    )


@pytest.mark.release
def test_annotations_on_some_frames_are_drawn_only_there(nodes, open_page, tmp_path):
    enhanced = pydicom.dcmread(get_testdata_file("emri_small.dcm"))
    frames = [image(enhanced.SOPInstanceUID, ReferencedFrameNumber=[2, 5])]
    ellipse = graphic("ELLIPSE", (10, 30, 50, 30, 30, 20, 30, 40))
    (tmp_path / "1.dcm").write_bytes(state_file(1, enhanced, ellipse, images=frames))
    shutil.copy(get_testdata_file("emri_small.dcm"), tmp_path)
    nodes[0].import_files(tmp_path)
    page = open_page(nodes[0], f"/images/{enhanced.StudyInstanceUID}", role="viewer")
    page.get_by_text("Image 5 of 10").wait_for()
    drawn = page.locator(".annotations circle")
    expect(drawn).to_have_count(1)
    for key, count in (("ArrowDown", 0), ("Home", 0), ("ArrowDown", 1)):
        page.keyboard.press(key)
        expect(drawn).to_have_count(count)
