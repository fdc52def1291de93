"""The quick look in Chromium."""

import re
import shutil

import pydicom
import pytest
from playwright.sync_api import expect
from pydicom.data import get_testdata_file

pytestmark = [
    pytest.mark.slow,
    pytest.mark.live,
    pytest.mark.timeout(300),
    pytest.mark.filterwarnings("ignore::UserWarning"),  # pydicom warns of several of its files
]

STUDY, EARLIER = "1.2.826.0.1.10", "1.2.826.0.1.11"
FRAME_OF_REFERENCE = "1.2.826.0.1.12"

COMPRESSED = (
    "MR_small_jp2klossless.dcm",
    "emri_small_jpeg_ls_lossless.dcm",
    "SC_rgb_jpeg_dcmtk.dcm",
)
"""Files of pydicom for each decoder in WebAssembly."""

WITHOUT_END = """
const load = fetch;
fetch = async (address, options) => {
  const response = await load(address, options);
  if (!address.endsWith("/contents")) return response;
  const { readable, writable } = new TransformStream();
  response.body.pipeTo(writable, { preventClose: true });
  return new Response(readable);
};
"""
"""Lets the page wait for more about its studies."""


def write_stack(folder, study, heights):
    """A CT series with one image at each height."""
    data = pydicom.dcmread(get_testdata_file("CT_small.dcm"))
    data.StudyInstanceUID, data.SeriesInstanceUID = study, f"{study}.1"
    data.PatientName, data.PatientBirthDate = "Muster^<b>Eva</b>", "19700214"
    data.FrameOfReferenceUID, data.SeriesDescription = FRAME_OF_REFERENCE, "Axial"
    for number, height in enumerate(heights, 1):
        data.SOPInstanceUID = f"{study}.1.{number}"
        data.file_meta.MediaStorageSOPInstanceUID = data.SOPInstanceUID
        data.InstanceNumber, data.ImagePositionPatient = number, [0, 0, height]
        data.save_as(folder / f"{study}.{number}.dcm")


@pytest.fixture(scope="module")
def nodes(clinics, tmp_path_factory):
    """One clinic has a CT and a report, the other one an earlier CT of the same person."""
    here, there = (tmp_path_factory.mktemp("images") for _ in clinics)
    write_stack(here, STUDY, range(0, 50, 5))
    write_stack(there, EARLIER, range(0, 50, 10))
    for name in ("test-SR.dcm", *COMPRESSED):
        shutil.copy(get_testdata_file(name), here)
    for node, folder in zip(clinics, (here, there), strict=True):
        node.import_files(folder)
    return clinics


def test_images_of_another_clinic_are_scrolled_together_with_those_here(nodes, open_page):
    page = open_page(nodes[0], f"/images/{STUDY}?with={EARLIER}", role="viewer")
    now, earlier = page.get_by_label("Picture 1"), page.get_by_label("Picture 2")
    now.get_by_text("Image 5 of 10").wait_for()
    earlier.get_by_text("Image 3 of 5").wait_for()
    earlier.get_by_text("from Clinic 1", exact=True).wait_for()
    now.get_by_text("here", exact=True).wait_for()
    for picture in (now, earlier):
        assert picture.get_by_text("Muster, <b>Eva</b>").is_visible()
        assert picture.get_by_text("1970-02-14").is_visible()
        assert picture.get_by_text("Not for diagnosis").is_visible()
    page.get_by_role("button", name="Sync scroll", pressed=True).wait_for()
    now.focus()
    page.keyboard.press("End")
    earlier.get_by_text("Image 5 of 5").wait_for()
    page.keyboard.press("Home")
    earlier.get_by_text("Image 1 of 5").wait_for()
    assert "Muster" not in page.title() + page.url


@pytest.mark.release
def test_two_studies_are_linked_although_annotations_may_still_come(nodes, open_page):
    page = open_page(nodes[0], f"/images/{STUDY}?with={EARLIER}", role="viewer")
    page.add_init_script(WITHOUT_END)
    page.reload()
    page.get_by_role("button", name="Sync scroll", pressed=True).wait_for()


@pytest.mark.release
def test_a_browser_on_another_host_gets_its_first_image_compressed(nodes, open_page):
    behind_proxy = {"X-Forwarded-For": "192.0.2.7"}
    page = open_page(nodes[0], "/studies", role="viewer", extra_http_headers=behind_proxy)
    with page.expect_response("**/frames/1") as first:
        page.goto(f"/images/{STUDY}")
    assert first.value.headers["content-encoding"] == "zstd"
    assert first.value.body() == pydicom.dcmread(get_testdata_file("CT_small.dcm")).PixelData
    expect(page.get_by_label("Picture 1").locator("[data-part=look]")).to_contain_text("W ")


@pytest.mark.release
def test_a_notch_of_the_wheel_moves_by_one_image(nodes, open_page):
    page = open_page(nodes[0], f"/images/{STUDY}", role="viewer")
    picture = page.get_by_label("Picture 1")
    picture.get_by_text("Image 5 of 10").wait_for()
    pixels, lines, pages = range(3)
    for deltas, mode, shown in (
        ([100], pixels, 6),
        ([120], pixels, 7),
        ([-3], lines, 6),
        ([-1], pages, 5),
        ([10] * 9, pixels, 7),  # a touchpad
        ([-40], pixels, 6),
    ):
        for delta in deltas:
            event = "new WheelEvent('wheel', { deltaY, deltaMode })"
            picture.evaluate(
                f"(to, [deltaY, deltaMode]) => to.dispatchEvent({event})", [delta, mode]
            )
        picture.get_by_text(f"Image {shown} of 10").wait_for()


@pytest.mark.release
def test_the_window_is_changed_by_dragging_and_reset_by_key(nodes, open_page):
    page = open_page(nodes[0], f"/images/{STUDY}", role="viewer")
    picture = page.get_by_label("Picture 1")
    expect(picture).to_be_focused()  # keys work at once
    page.get_by_label("Default window").select_option("Bone")
    picture.get_by_text("W 2000 L 500").wait_for()
    box = picture.bounding_box()
    page.mouse.move(box["x"] + 300, box["y"] + 300)
    page.mouse.down()
    page.mouse.move(box["x"] + 330, box["y"] + 300)
    page.mouse.up()
    picture.get_by_text("W 2200 L 500").wait_for()
    page.keyboard.press("0")
    picture.get_by_text("W 2200").wait_for(state="hidden")


@pytest.mark.release
def test_dragging_up_and_down_or_to_the_sides_scrolls(nodes, open_page):
    page = open_page(nodes[0], f"/images/{STUDY}", role="viewer")
    picture = page.get_by_label("Picture 1")
    picture.get_by_text("Image 5 of 10").wait_for()
    page.get_by_role("button", name="Scroll").click()
    box = picture.bounding_box()
    for x, y, image in ((0, 16, 7), (-16, 0, 9), (8, 0, 8)):
        page.mouse.move(box["x"] + 300, box["y"] + 300)
        page.mouse.down()
        page.mouse.move(box["x"] + 300 + x, box["y"] + 300 + y)
        page.mouse.up()
        picture.get_by_text(f"Image {image} of 10").wait_for()


@pytest.mark.release
def test_a_report_is_shown_as_text_and_marked_beside_images_of_another_person(nodes, open_page):
    report = pydicom.dcmread(get_testdata_file("test-SR.dcm")).StudyInstanceUID
    page = open_page(nodes[0], f"/images/{STUDY}?with={report}", role="viewer")
    page.get_by_role("heading", name="Diagnosis").wait_for()
    assert page.get_by_text("3 cm").first.is_visible()
    page.get_by_role("alert").get_by_text("different patients").wait_for()


def test_two_studies_are_marked_unless_they_are_known_to_be_of_one_person(nodes, open_page):
    page = open_page(nodes[0], f"/images/{STUDY}?with={EARLIER}", role="viewer")
    # The status of an error would be an error on the console, too, which fails each test here.
    page.route("**/timeline/*", lambda route: route.fulfill(status=300, json={}))
    page.reload()
    page.get_by_role("alert").get_by_text("different patients").wait_for()


@pytest.mark.release
def test_videos_and_images_of_one_series_are_scrolled(nodes, open_page, tmp_path):
    study = "1.2.826.0.1.13"
    write_stack(tmp_path, study, (0, 5, 10))  # at one height, they would open as three volumes
    video = pydicom.dcmread(tmp_path / f"{study}.2.dcm")
    video.file_meta.TransferSyntaxUID = "1.2.840.10008.1.2.4.102"
    video.NumberOfFrames = 40
    video.PixelData = pydicom.encaps.encapsulate([b"no video"])
    video["PixelData"].VR = "OB"
    video.save_as(tmp_path / f"{study}.2.dcm")
    nodes[0].import_files(tmp_path)
    page = open_page(nodes[0], f"/images/{study}", role="viewer")
    page.locator("[data-video]").wait_for()
    page.get_by_label("Picture 1").focus()
    page.keyboard.press("End")
    page.get_by_text("Image 3 of 3").wait_for()
    page.keyboard.press("ArrowUp")
    page.locator("[data-video]").wait_for()
    page.keyboard.press("ArrowUp")
    page.get_by_text("Image 1 of 3").wait_for()


@pytest.mark.release
def test_compressed_images_are_decoded_in_the_browser(nodes, open_page):
    page = open_page(nodes[0], f"/images/{STUDY}", role="viewer")
    for name in COMPRESSED:
        study = pydicom.dcmread(get_testdata_file(name), stop_before_pixels=True).StudyInstanceUID
        page.goto(f"/images/{study}")
        page.get_by_text("Image ", exact=False).first.wait_for()
        # It says "Loading…", or what is wrong.
        page.get_by_label("Picture 1").get_by_role("status").wait_for(state="hidden")


def test_a_distance_is_the_same_by_mouse_and_keys_and_follows_the_image(nodes, open_page):
    page = open_page(nodes[0], f"/images/{STUDY}", role="staff")
    picture, results = page.get_by_label("Picture 1"), page.locator("[data-part=results]")
    picture.get_by_text(re.compile("^W ")).wait_for()
    page.get_by_text("This study").wait_for()  # the timeline has its height
    data = pydicom.dcmread(get_testdata_file("CT_small.dcm"))
    box = picture.bounding_box()
    side = box["height"] - 74 - 34  # of the image, between the labels
    x, y = box["x"] + box["width"] / 2, box["y"] + 74 + side / 2
    page.get_by_role("button", name="Measure", exact=True).click()
    page.get_by_role("button", name="Distance").click()
    page.mouse.move(x - 60, y - 100)
    page.mouse.down()
    page.mouse.move(x + 140, y - 100)
    page.mouse.up()
    for key in ("Enter", *["ArrowDown"] * 20, "Enter"):
        page.keyboard.press(key)
    wanted = 200 / side * data.Rows * data.PixelSpacing[0]
    found = [float(each.removesuffix(" mm")) for each in results.text_content().split("; ")]
    assert found == pytest.approx([wanted, wanted], rel=0.01)
    page.keyboard.press("Delete")
    page.keyboard.press("r")
    page.keyboard.press("h")
    picture.get_by_text("Flipped").wait_for()
    assert picture.locator("[data-part=left]").text_content() == "A"
    line = picture.locator(".measurements polyline").bounding_box()
    assert (line["x"], line["y"]) == pytest.approx((x - 100, y - 60), abs=4)
    page.keyboard.press("p")
    pixel = side / data.Rows
    page.mouse.click(x - 29.5 * pixel, y - 9.5 * pixel)  # rows and columns have changed places
    expect(results).to_contain_text(f"; {data.pixel_array[34, 54] + data.RescaleIntercept:.0f} HU")
    page.get_by_role("button", name="Actions").click()
    with page.expect_download() as download:
        page.get_by_role("button", name="Save picture").click()
    assert download.value.suggested_filename == "2004-01-19 CT 5.jpg"
    page.get_by_role("button", name="View", exact=True).click()
    page.get_by_role("button", name="DICOM attributes").click()
    page.get_by_role("searchbox").fill("PatientName")
    expect(page.get_by_role("dialog").get_by_role("cell")).to_have_text(
        ["(0010,0010)", "Patient's Name", "PN", "Muster^<b>Eva</b>"]
    )
