"""The viewer's panes, labels, reports and measurements in Chromium, with real input events."""

import re
import shutil
from itertools import product

import numpy as np
import pytest
from playwright.sync_api import expect
from pydicom import dcmread

from tests.web.page.viewer_studies import (
    SAGITTAL,
    Study,
    code,
    item,
    pixels,
    plane,
    reference,
)

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(300)]

PHONE = {"viewport": {"width": 390, "height": 780}, "has_touch": True, "is_mobile": True}

COLOUR_AT = """(canvas, [x, y]) => {
  const side = Math.min(canvas.width, canvas.height - 108);
  const [left, top] = [canvas.width / 2 + x * side, (canvas.height + 40) / 2 + y * side];
  return [...canvas.getContext("2d").getImageData(left, top, 1, 1).data.slice(0, 3)];
}"""
"""The colour of a square image, at a part of its side from its middle."""


@pytest.fixture
def show(clinics, open_page, tmp_path):
    """A function that imports the written files, and opens a study."""

    def import_and_open(study, role="staff", **options):
        clinics[0].import_files(tmp_path)
        page = open_page(clinics[0], f"/images/{study.uid}", role=role, **options)
        page.get_by_text("This study").wait_for()  # the timeline has its height
        return page

    return import_and_open


def part(page, name):
    return page.locator(f".picture [data-part={name}]")


def series(page):
    return page.get_by_role("navigation", name="Series").get_by_role("button")


def colour(page, x=0.0, y=0.0):
    return page.locator(".picture canvas").first.evaluate(COLOUR_AT, [x, y])


def texts(*patterns):
    return [re.compile(each) for each in patterns]


@pytest.mark.release
@pytest.mark.parametrize("slices", [60, 300])
def test_each_slice_is_reached_one_by_one_by_any_input(show, tmp_path, slices):
    study = Study(tmp_path)
    study.stack("CT", range(slices))
    page = show(study, has_touch=True)
    picture, device = page.get_by_label("Picture 1"), page.context.new_cdp_session(page)
    picture.get_by_text(f"Image {slices // 2} of {slices}").wait_for()
    page.get_by_role("button", name="Scroll", exact=True).click()
    picture.hover()
    box = picture.bounding_box()
    page.evaluate(
        """async () => {
          const { viewer } = await import(document.querySelector("[src$='images/main.js']").src);
          const { active } = viewer, go = active.go.bind(active);
          window.seen = [];
          active.go = (index) => (go(index), seen.push(active.index));
        }"""
    )

    def touch(kind, *heights):
        points = [{"x": box["x"] + 99, "y": box["y"] + 9 + y} for y in heights]
        device.send("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})

    def swipe(step):
        if step % 40 == 0:
            touch("touchStart", 0)
        touch("touchMove", 8 * (step % 40 + 1))
        if step % 40 == 39 or step == slices - 2:
            touch("touchEnd")

    def touchpad(_):
        for small in (13, 27):
            page.mouse.wheel(0, small)

    for move in (
        lambda step: page.mouse.wheel(0, (100, 120)[step % 2]),
        lambda _: page.keyboard.press("ArrowDown"),
        touchpad,
        swipe,
    ):
        picture.press("Home")
        page.evaluate("window.seen = []")
        for step in range(slices - 1):
            move(step)
        picture.get_by_text(f"Image {slices} of {slices}").wait_for()
        assert page.evaluate("seen") == [*range(1, slices)]
    page.get_by_role("slider").click(position={"x": 12, "y": 2})
    picture.get_by_text(f"Image 1 of {slices}").wait_for()


def test_missing_slices_are_named_and_late_ones_appear_in_their_place(show, clinics, tmp_path):
    study, late = Study(tmp_path), tmp_path.with_name(f"{tmp_path.name}-late")
    uids = study.stack("CT", range(0, 50, 5), SliceThickness=4)
    late.mkdir()
    for uid in uids[2:4]:
        shutil.move(tmp_path / f"{uid}.dcm", late)
    page = show(study)
    expect(part(page, "missing")).to_have_text("Slices missing: 2, after image 2")
    page.keyboard.press("End")
    expect(part(page, "slice")).to_have_text("Location 45 mm Thickness 4 mm")
    clinics[1].import_files(late)
    page.get_by_text("Image 10 of 10").wait_for()
    expect(part(page, "missing")).to_be_empty()


@pytest.mark.release
def test_echoes_are_stacks_that_scroll_together_and_cut_another_plane(show, tmp_path):
    study = Study(tmp_path)
    for z, echo in product((2, 6, 10), (20, 80)):
        study.add("MR", EchoTime=echo, **plane(z), **pixels(echo))
    for x in (3, 8):
        study.add("MR", 2, **plane([x, 0, 15], SAGITTAL), **pixels(9))
    page = show(study)
    expect(series(page)).to_have_text(texts(r"TE 20 ms \(3\)", r"TE 80 ms \(3\)", r"\(2\)"))
    page.get_by_role("button", name="Four panes").click()
    expect(part(page, "place")).to_have_text(texts("TE 20", "TE 80", "1 of 2", "^$"))
    line = page.get_by_label("Picture 3").locator(".reference-lines .of-active")
    before = line.get_attribute("points")
    page.get_by_label("Picture 1").press("ArrowDown")
    expect(part(page, "slice").nth(1)).to_have_text("Location 10 mm")
    expect(line).not_to_have_attribute("points", before)
    series(page).nth(1).drag_to(page.get_by_label("Picture 4"))
    series(page).nth(2).press("1")
    expect(part(page, "place")).to_have_text(texts("1 of 2", "TE 80", "1 of 2", "TE 80"))
    series(page).nth(0).click()
    expect(page.get_by_label("Picture 1")).to_be_focused()
    page.get_by_label("Picture 3").hover()
    page.mouse.wheel(0, 100)
    expect(page.get_by_label("Picture 3")).to_be_focused()


@pytest.mark.release
def test_mammograms_hang_in_their_usual_places_and_orientation(show, tmp_path):
    study = Study(tmp_path)
    for side, view, turned in (("L", "MLO", "AF"), ("R", "CC", "AL"), ("R", "MLO", "PF")):
        values = {"ImageLaterality": side, "ViewPosition": view, "PatientOrientation": [*turned]}
        study.add("MG", **values, **pixels(90))
    view = {"ViewCodeSequence": code("R-10242", ""), "PatientOrientation": ["P", "R"]}
    flipped = study.add("MG", 2, ImageLaterality="L", **view, **pixels(90))
    images = [item(ReferencedImageSequence=[reference(flipped)])]
    study.add("PR", 3, ImageHorizontalFlip="Y", ReferencedSeriesSequence=images)
    page = show(study, **PHONE)
    page.get_by_text("Presentation state").wait_for(state="attached")
    expect(part(page, "side")).to_have_text(["R CC", "L CC", "R MLO", "L MLO"])
    expect(part(page, "right")).to_have_text(["P", "A", "P", "A"])
    expect(part(page, "look").first).to_contain_text("Flipped")


def test_radiographs_open_side_by_side_and_a_prior_in_the_same_view(show, tmp_path):
    study = Study(tmp_path)
    prior = Study(tmp_path, study.patient, StudyDate="20200101", LossyImageCompression="01")
    for each, view in product((study, prior), ("LL", "PA")):
        each.add("DX", ViewPosition=view, **pixels(90))
    page = show(study)
    expect(part(page, "side")).to_have_text(["PA", "LL"])
    page.get_by_role("link", name="2020-01-01").click()
    expect(part(page, "look")).to_have_text(texts("^W", "^Lossy"))
    expect(part(page, "side")).to_have_text(["PA", "PA"])
    for key in ("p", "Enter"):
        page.get_by_label("Picture 2").press(key)
    page.get_by_role("link", name="2020-01-01").click()
    expect(part(page, "side")).to_have_text(["PA", "LL"])
    expect(page.locator("[data-tool=keep]")).to_be_disabled()
    page.get_by_role("link", name="This study").press("1")
    expect(part(page, "side")).to_have_text(texts("PA|LL", "LL"))


def test_opening_a_prior_keeps_slice_and_window_and_warns_of_another_patient(show, tmp_path):
    study = Study(tmp_path)
    prior = Study(tmp_path, study.patient, StudyDate="20200101")
    namesake = Study(tmp_path, study.patient, StudyDate="20190101", PatientID="other")
    for each in (study, prior, namesake):
        each.stack("CT", range(9))
    page = show(study)
    page.get_by_label("Default window").select_option("Bone")
    page.get_by_label("Picture 1").press("End")
    page.get_by_role("link", name="2020-01-01").click()
    expect(part(page, "place")).to_have_text(["Image 9 of 9"] * 2)
    expect(part(page, "look")).to_have_text(["W 2000 L 500"] * 2)
    page.get_by_label("Default window").select_option("Lung")
    expect(part(page, "look")).to_have_text(["W 1500 L -600"] * 2)
    page.get_by_role("link", name="2019-01-01").press("3")
    page.get_by_role("alert").get_by_text("may belong to a different patient").wait_for()
    assert page.url.endswith(f"?with={prior.uid}&with={namesake.uid}")
    page.get_by_role("link", name="This study").click()
    expect(part(page, "place")).to_have_text(["Image 9 of 9"])


@pytest.mark.release
def test_sync_scroll_outlasts_a_reload(show, tmp_path):
    study = Study(tmp_path)
    prior = Study(tmp_path, study.patient, StudyDate="20200101")
    for each in (study, prior):
        each.stack("CT", range(9))
    page = show(study)
    page.get_by_role("link", name="2020-01-01").click()
    expect(part(page, "place")).to_have_text(["Image 5 of 9"] * 2)
    page.get_by_label("Picture 2").press("ArrowDown")
    page.get_by_role("button", name="Sync scroll", pressed=False).click()
    page.reload()
    page.get_by_role("button", name="Sync scroll", pressed=True).wait_for()
    page.get_by_label("Picture 1").press("Home")
    expect(part(page, "place")).to_have_text(["Image 1 of 9", "Image 2 of 9"])


@pytest.mark.release
def test_a_thumbnail_has_the_shape_of_its_pixels(show, tmp_path):
    study = Study(tmp_path)
    study.add("DX", PixelSpacing=[1, 2], **pixels(200))
    thumbnail = series(show(study)).locator("canvas")
    expect(thumbnail).to_have_attribute("width", "176")
    is_drawn = "(canvas, y) => canvas.getContext('2d').getImageData(2, y, 1, 1).data[3] > 0"
    assert [thumbnail.evaluate(is_drawn, y) for y in (40, 48)] == [False, True]


def test_only_an_earlier_study_of_the_same_patient_has_the_badge_prior(show, tmp_path):
    study = Study(tmp_path)
    prior = Study(tmp_path, study.patient, StudyDate="20200101")
    namesake = Study(tmp_path, study.patient, StudyDate="20190101", PatientID="other")
    for each in (study, prior, namesake):
        each.stack("CT", range(2))
    page = show(study)
    page.goto(f"{page.url}?with={prior.uid}&with={namesake.uid}")
    expect(part(page, "prior")).to_have_text(["", "Prior", "Comparison", ""])


@pytest.mark.release
def test_a_report_says_its_state_and_signer_and_that_a_late_one_replaces_it(
    show, clinics, tmp_path
):
    study = Study(tmp_path)
    draft = study.report(1, "Draft.", PreliminaryFlag="PRELIMINARY", CompletionFlag="PARTIAL")
    page = show(study)
    state = page.locator(".report-state")
    expect(state).to_have_text("Preliminary · Partial")
    signer = item(VerifyingObserverName="Muster^<i>Jo", VerificationDateTime="202603041000")
    earlier = item(ReferencedSeriesSequence=[item(ReferencedSOPSequence=[reference(draft)])])
    study.report(
        2, "Final.", VerificationFlag="VERIFIED", VerifyingObserverSequence=[signer],
        PredecessorDocumentsSequence=[earlier],
    )  # fmt: skip
    clinics[0].import_files(tmp_path)
    page.get_by_text("Replaced by a later report: 2026-03-04 02:30").wait_for()
    series(page).nth(1).click()
    expect(state).to_have_text("VerifiedSigned by \u2068<i>Jo Muster\u2069, 2026-03-04 10:00")


@pytest.mark.release
def test_an_addendum_that_0_4_0_has_signed_does_not_replace_its_report(show, tmp_path):
    study = Study(tmp_path)
    findings = reference(study.report(1, "Nodule."))
    earlier = item(ReferencedSeriesSequence=[item(ReferencedSOPSequence=[findings])])
    study.report(
        2, "Later.", PredecessorDocumentsSequence=[earlier], ManufacturerModelName="meshpacs editor"
    )
    expect(show(study).locator(".report-state")).to_contain_text("Has an addendum")


@pytest.mark.release
def test_a_corrected_pdf_replaces_a_text_but_one_that_came_with_it_does_not(show, tmp_path):
    study = Study(tmp_path)
    findings = reference(study.report(1, "Nodule.", CompletionFlag="COMPLETE"))
    earlier = item(ReferencedSeriesSequence=[item(ReferencedSOPSequence=[findings])])
    for number, title in (2, "Report"), (3, "Corrected report"):
        study.report(
            number, "", Modality="DOC", SOPClassUID="1.2.840.10008.5.1.4.1.1.104.1",
            SeriesDescription=title, PredecessorDocumentsSequence=[earlier],
        )  # fmt: skip
    state = show(study).locator(".report-state")
    expect(state).to_have_text("Replaced by a later report: 2026-03-04 03:30")


def test_the_reports_of_two_people_in_one_series_are_each_below_their_name(show, clinics, tmp_path):
    study = Study(tmp_path)
    study.report(1, "Of Eva.")
    page = show(study)
    study.report(1, "Of Otto.", PatientName="Muster^Otto", PatientID="otto")
    clinics[0].import_files(tmp_path)
    for n, name in enumerate(("Eva", "Otto")):
        series(page).nth(n).click()
        expect(part(page, "who")).to_contain_text(name)
        expect(page.locator(".report li")).to_have_text([f"Finding Of {name}."])


@pytest.mark.release
def test_cine_goes_past_an_image_that_cannot_be_shown(show, tmp_path):
    study = Study(tmp_path)
    uids = study.stack("CT", range(40))
    page = show(study)
    unknown = "application/octet-stream; transfer-syntax=1.2.3"
    page.route(f"**/{uids[2]}/frames/1", lambda route: route.fulfill(content_type=unknown))
    page.reload()
    expect(part(page, "missing")).to_have_text("Cannot be shown: image 3")
    page.keyboard.press("Home")
    expect(part(page, "slice")).to_have_text("Location 0 mm")
    page.keyboard.press(" ")
    page.get_by_text(re.compile(r"Image [123]\d of 40")).wait_for()


def test_missing_pixels_and_an_undrawn_overlay_are_explained(show, tmp_path):
    study = Study(tmp_path)
    study.add("MR", Rows=1, Columns=1, SpectroscopyData=bytes(8))
    page = show(study, refusals=True)
    expect(part(page, "state")).to_contain_text("This object has no picture.")
    marked = Study(tmp_path)
    uid = marked.add("CT", **pixels(100) | {"BitsStored": 12, "HighBit": 11})
    (path,) = (path for path in tmp_path.iterdir() if dcmread(path).SOPInstanceUID == uid)
    data = dcmread(path)
    for element, value in ((0x10, 16), (0x11, 16), (0x100, 16), (0x102, 12)):
        data.add_new((0x6000, element), "US", value)
    data.save_as(path)
    page = show(marked, refusals=True)
    expect(part(page, "missing")).to_contain_text("An overlay of this image is not shown.")
    page.route("**/frames/1", lambda route: route.fulfill(status=404, json={"what": "Gone."}))
    page.reload()
    expect(part(page, "state")).to_have_text("Gone.")


@pytest.mark.release
def test_key_images_are_marked_and_open_beside_their_note(show, tmp_path):
    study = Study(tmp_path)
    uids = study.stack("CT", range(9))
    study.key_images(2, [uids[7], "1.2.3"])
    study.key_images(3, uids, ("113030", "Manifest"))
    page = show(study)
    series(page).nth(1).click()
    page.get_by_text("not in this study").wait_for()
    page.get_by_role("button", name="Image 8 of 9").click()
    expect(part(page, "key").nth(1)).to_have_text("★ Key image: For Referring Provider")
    page.keyboard.press("ArrowUp")
    expect(part(page, "key").nth(1)).to_be_empty()


@pytest.mark.release
def test_a_shutter_and_a_supplemental_palette_are_applied(show, tmp_path):
    study, halves = Study(tmp_path), np.tile(np.repeat([100, 201], 32), (64, 1))
    palette = {"PixelPresentation": "COLOR"}
    for name, level in (("Red", 0xFFFF), ("Green", 0), ("Blue", 0)):
        palette[f"{name}PaletteColorLookupTableDescriptor"] = [2, 200, 16]
        palette[f"{name}PaletteColorLookupTableData"] = np.array([0, level], "<u2").tobytes()
    circle = {"CenterOfCircularShutter": [32, 32], "RadiusOfCircularShutter": 20}
    study.add("MR", ShutterShape="CIRCULAR", **circle, **palette, **pixels(halves))
    page = show(study)
    expect(part(page, "look")).to_contain_text("W ")
    found = [colour(page, x) for x in (-0.4, -0.2, 0.2, 0.4)]
    assert found == [[0, 0, 0], [100, 100, 100], [255, 0, 0], [0, 0, 0]]


@pytest.mark.release
def test_window_rotation_and_shutter_of_a_presentation_state_apply_until_hidden(show, tmp_path):
    study = Study(tmp_path)
    uid = study.add("CT", RescaleIntercept=-100, RescaleSlope=1, **plane(0), **pixels(150))
    edges = {"LeftVertical": 1, "RightVertical": 8, "UpperHorizontal": 1, "LowerHorizontal": 16}
    study.add(
        "PR", 2, ImageRotation=90, ImageHorizontalFlip="Y", ShutterShape="RECTANGULAR",
        ReferencedSeriesSequence=[item(ReferencedImageSequence=[reference(uid)])],
        SoftcopyVOILUTSequence=[item(WindowCenter=110, WindowWidth=20)],
        **{f"Shutter{name}Edge": value for name, value in edges.items()},
    )  # fmt: skip
    page = show(study)
    expect(part(page, "look")).to_contain_text("W 20 L 10")  # it has no modality LUT
    for key in ("p", "Enter"):
        page.keyboard.press(key)
    page.get_by_role("button", name="Pixel value").first.click()
    page.get_by_role("button", name="Save measurements").click()
    page.get_by_text("Annotations: \u2068staff").wait_for()
    assert [part(page, side).text_content() for side in ("top", "left")] == ["R", "A"]
    assert (colour(page, y=-0.3), colour(page, y=0.3)) == ([255] * 3, [0] * 3)
    page.get_by_role("button", name="Annotations").click()
    expect(part(page, "look")).to_have_text("W 256 L 128")


@pytest.mark.release
def test_an_ellipse_is_saved_and_appears_at_another_clinic(show, clinics, open_page, tmp_path):
    study = Study(tmp_path)
    study.add("CT", RescaleIntercept=-1000, RescaleSlope=2, **plane(0), **pixels(520))
    page = show(study)
    expect(part(page, "look")).to_contain_text("W ")
    for key in ("4", "e", "Enter", *["ArrowDown", "ArrowRight"] * 9, "Enter"):
        page.keyboard.press(key)
    label = part(page, "results").text_content().split(" · ")
    assert label[:2] == ["Mean 40.0 HU", "SD 0 HU"]
    page.get_by_role("button", name="Ellipse").first.click()
    page.get_by_role("button", name="Save measurements").click()
    page.get_by_text("The measurements are stored").wait_for()
    expect(page.locator(".measurements ellipse")).to_have_count(0)
    other = open_page(clinics[1], f"/images/{study.uid}", role="viewer")
    for each in (page, other):
        each.get_by_text("Annotations: \u2068staff").wait_for()
        expect(each.locator(".annotations tspan")).to_have_text(label)
        expect(part(each, "look")).to_have_text("W 2000 L 500")
    expect(other.locator("[data-tool=keep]")).to_have_count(0)


@pytest.mark.release
def test_the_panes_or_the_collected_pictures_are_printed_together(show, tmp_path):
    study = Study(tmp_path)
    study.stack("CT", range(9))
    study.report(2, "No fracture.")
    page = show(study)
    page.evaluate("window.print = () => {}")

    def act(name):
        page.get_by_role("button", name="Actions").click()
        page.get_by_role("button", name=name, exact=True).click()

    for count in range(1, 7):
        page.get_by_label("Picture 1").press("ArrowUp")
        expect(page.locator(".waiting")).to_have_count(0)
        act("Collect for printing")
        page.get_by_text(f"collected for printing: {count}").wait_for()
    act("Print collected pictures (6)")
    expect(page.locator(".printed img")).to_have_count(6)
    assert len(re.findall(rb"/Type /Page\b", page.pdf(format="A4"))) == 1
    page.get_by_role("button", name="Two panes").click()
    page.get_by_text("No fracture.").wait_for()
    act("Print")
    expect(page.locator(".printed img, .printed .report")).to_have_count(2)
