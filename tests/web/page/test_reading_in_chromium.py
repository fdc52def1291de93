"""A doctor reads a day's studies in Chromium: nothing is overlooked, and no work is lost."""

import io
import time

import numpy as np
import pytest
from PIL import Image
from playwright.sync_api import expect
from pydicom import dcmread

from meshpacs.node.core.home import Home
from meshpacs.web.users import change_user
from tests.features.reports.test_reports import SIGNER
from tests.web.page.browser import PASSWORD
from tests.web.page.viewer_studies import Study, pixels, plane

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(600)]


@pytest.fixture
def doctor(clinics, open_page):
    """A function that opens a view for a user who may sign, and says yes to each question."""
    for each in clinics:
        change_user(Home(each.home).users_file, "staff", signs_as=SIGNER)

    def open_view(path, at=0):
        page = open_page(clinics[at], path, role="staff", refusals=True)
        page.on("dialog", lambda dialog: dialog.accept())
        return page

    return open_view


def measure(page):
    expect(page.locator("[data-part=state]")).to_be_hidden()
    box = page.locator(".picture").bounding_box()
    page.locator(".picture").press("d")
    page.mouse.move(x := box["x"] + box["width"] / 2, y := box["y"] + box["height"] / 2 + 30)
    page.mouse.down()
    page.mouse.move(x + 90, y, steps=3)
    page.mouse.up()


def test_five_studies_are_read_without_the_list_while_things_happen(clinics, doctor, tmp_path):
    north, today = clinics[0], time.strftime("%Y%m%d")
    studies = [Study(tmp_path, StudyDate=today, StudyTime=f"0{9 - n}00") for n in range(5)]
    for each in studies:
        each.stack("CT", range(3))
    Study(tmp_path, StudyDate=today).add("DX", **pixels(90))
    north.import_files(tmp_path)
    page = doctor("/studies")
    with page.expect_navigation():
        page.select_option("[name=modality]", "CT")
    page.locator(f"[id='reading-{studies[0].uid}']").click()
    other_tab = page.context.new_page()
    other_tab.goto(page.url.partition("/images/")[0] + "/studies")
    with other_tab.expect_navigation():
        other_tab.select_option("[name=modality]", "DX")
    other_tab.close()

    def write(study, text):
        page.wait_for_url(f"**/images/{study.uid}*")
        expect(page.locator("[data-part=state]")).to_be_hidden()
        page.locator("#report-text").fill(text)

    def add_series(study):
        study.stack("CT", range(2), 2, SeriesDescription="contrast")
        north.import_files(tmp_path)

    sign = page.get_by_role("button", name="Sign and next").click
    write(studies[0], "first")
    sign()
    write(studies[1], "second")
    add_series(studies[0])
    add_series(studies[1])
    expect(page.locator("[data-part=unread]")).to_contain_text("have arrived since")
    page.get_by_text("Draft saved").wait_for()
    page.reload()
    expect(page.locator("[data-part=unread]")).to_contain_text("have arrived since")
    sign()
    expect(page.locator("#report-problem")).to_contain_text("A series has new images")
    expect(page.locator("[data-part=place]")).to_contain_text("contrast")
    sign()

    write(studies[2], "third")
    other = "--name", "Beispiel, Max", "--patient-id", "5002", "--birth-date", "1980-05-05"
    north.run("correct", studies[2].uid, *other, "--yes")
    expect(page.locator("[data-part=who]")).to_contain_text("Beispiel")
    sign()

    write(studies[3], "fourth")
    page.keyboard.press("Escape")
    checks = []  # their answers would lock the view before the measurement is drawn
    page.route("**/session", lambda route, _request: checks.append(route))
    page.context.clear_cookies()
    measure(page)
    page.locator(".measured").get_by_text("mm").wait_for()
    while checks:
        checks.pop().continue_()
    page.unroute("**/session")
    page.get_by_label("Password").press_sequentially(PASSWORD + "\n")
    page.get_by_text("Draft saved").wait_for()
    sign()
    write(studies[4], "fifth")
    sign()

    page.wait_for_url(f"**/images/{studies[0].uid}*")
    expect(page.locator("#report-text")).to_be_focused()
    expect(page.locator("[data-part=place]")).to_contain_text("contrast")
    write(studies[0], "addendum")
    expect(page.locator(".series button:has(mark)")).to_contain_text("contrast")
    expect(page.locator("[data-part=unread]")).to_contain_text("does not cover: 2")
    letter = doctor(f"/images/{studies[0].uid}/reports/print")
    expect(letter.locator(".letter .notice")).to_contain_text("Further or replaced images")
    letter.close()
    sign()
    page.wait_for_url("**/studies?*")
    expect(page.locator("[name=modality]")).to_have_value("CT")
    for study in studies:
        expect(page.locator(f"[id='reading-{study.uid}']")).to_have_text("Reported")
    for study, texts in zip(
        studies, ("first addendum", "second", "third", "fourth", "fifth"), strict=True
    ):
        page.goto(f"/images/{study.uid}/reports/print")
        expect(page.locator(".report-words")).to_have_text(texts.split())
        expect(page.locator(".report-subject")).to_contain_text(
            "Beispiel" if texts == "third" else study.patient
        )
    page.goto(f"/images/{studies[3].uid}")
    page.locator(".picture").press("Home")
    page.locator(".measured").get_by_text("mm").click()
    expect(page.locator(".picture .measurements text")).to_contain_text("mm")


def test_a_draft_is_not_signed_past_a_late_clip_or_a_correction(clinics, doctor, tmp_path):
    north, study = clinics[0], Study(tmp_path, StudyDate=time.strftime("%Y%m%d"))

    def add_clip(number):
        uid = study.add("US", **pixels(np.full((2, 8, 8), number)))
        north.import_files(tmp_path / f"{uid}.dcm")

    add_clip(1)
    add_clip(2)
    page = doctor(f"/images/{study.uid}")
    page.locator("#report-toggle").click()
    page.locator("#report-text").fill("Normal")
    page.get_by_text("Draft saved").wait_for()
    page.goto("/studies")
    north.run("correct", study.uid, "--name", "Beispiel, Max", "--patient-id", "5003", "--yes")
    page.goto(f"/images/{study.uid}#report")
    page.locator("#report-sign").click()
    expect(page.locator("#report-problem")).to_contain_text("patient has changed")

    study.common |= {"PatientName": "Beispiel^Max", "PatientID": "5003"}
    add_clip(3)
    late = page.locator(".series button:has(mark)")
    expect(late).to_have_attribute("aria-pressed", "false")
    page.locator("#report-sign").click()
    expect(late).to_have_attribute("aria-pressed", "true")
    page.locator("#report-sign").click()
    expect(page.locator(".timeline .reading")).to_have_text("Reported")


def test_each_late_still_is_shown_before_a_report_covers_it(clinics, doctor, tmp_path):
    north, study = clinics[0], Study(tmp_path)

    def add_stills(*numbers):
        for number in numbers:
            study.add("US", **pixels(90), InstanceNumber=number)
        north.import_files(tmp_path)

    add_stills(1, 2, 3)
    page = doctor(f"/images/{study.uid}")
    page.locator("#report-toggle").click()
    page.locator("#report-text").fill("Normal")
    add_stills(4, 5)
    expect(page.locator("[data-part=place]")).to_contain_text("of 5")
    for number in (4, 5):
        page.locator("#report-sign").click()
        expect(page.locator("[data-part=place]")).to_contain_text(f"{number} of 5")
    page.locator("#report-sign").click()
    expect(page.locator(".signed-report")).to_have_count(1)


@pytest.mark.release
@pytest.mark.parametrize("at", [0, 1], ids=["owner", "copy"])
def test_an_open_viewer_shows_and_marks_a_replaced_image(clinics, doctor, tmp_path, at):
    north, study = clinics[0], Study(tmp_path)
    uid = study.add("CT", **pixels(40))
    north.import_files(tmp_path)
    page = doctor(f"/images/{study.uid}", at)
    grey = """document.querySelector(".picture canvas").getContext("2d")
        .getImageData(300, 300, 1, 1).data[0]"""
    page.locator("#report-toggle").click()
    page.locator("#report-text").fill("Normal")
    page.get_by_text("Draft saved").wait_for()
    page.wait_for_function(f"() => {grey} === 40")
    study.add("CT", **pixels(200), SOPInstanceUID=uid, InstanceNumber=1)
    north.import_files(tmp_path)
    north.run("conflicts", study.uid, "--use", "newer")
    page.wait_for_function(f"() => {grey} === 200")
    expect(page.locator(".series mark")).to_have_text("New")
    page.reload()  # the draft is older than the image
    expect(page.locator(".series mark")).to_have_text("New")
    page.locator("#report-sign").click()
    expect(page.locator(".signed-report")).to_have_count(1)
    expect(page.locator(".series mark")).to_have_count(0)


def test_typing_stays_in_the_report_until_escape(clinics, doctor, tmp_path):
    study = Study(tmp_path)
    study.stack("CT", range(3))
    clinics[0].import_files(tmp_path)
    page = doctor(f"/images/{study.uid}")
    page.locator("#report-toggle").click()
    page.locator("#report-text").fill("In")
    for place, words in (
        (".picture", " the"),
        (".series button", " left"),
        ("[data-mode=pan]", " lung"),
    ):
        page.locator(place).click()
        page.keyboard.type(words)
    page.locator(".picture").click()
    page.keyboard.press("End")
    expect(page.locator("[data-part=place]")).to_contain_text("3 of 3")
    expect(page.locator(".picture")).not_to_contain_text("Flipped")
    page.keyboard.press("Escape")
    expect(page.locator("#report-keys")).to_contain_text("keys control the image")
    page.keyboard.press("h")
    expect(page.locator(".picture")).to_contain_text("Flipped")
    expect(page.locator("#report-text")).to_have_value("In the left lung")
    page.locator("#report-text").press("End")
    page.context.clear_cookies()
    page.evaluate("void fetch(location.href)")
    page.get_by_label("Password").press_sequentially(PASSWORD + "\n")
    expect(page.locator("dialog.lock")).to_have_count(0)
    page.keyboard.type(" only")
    expect(page.locator("#report-text")).to_have_value("In the left lung only")


def test_a_key_image_keeps_its_look_wherever_its_report_is_shown(clinics, doctor, tmp_path):
    study, values = Study(tmp_path, ReferringPhysicianName="Weber^Jan"), np.full((64, 64), 100)
    values[:4] = 2000
    study.add("CT", **plane(0), **pixels(values, (40, 400)), RescaleSlope=1, RescaleIntercept=-700)
    clinics[1].import_files(tmp_path)
    page = doctor(f"/images/{study.uid}")
    page.get_by_label("Default window").select_option("Lung")
    for key in "h++":
        page.locator(".picture").press(key)
    page.locator("#report-toggle").click()
    page.get_by_role("button", name="Add key image").click()
    page.locator("#report-text").fill("A nodule.")
    page.keyboard.press("Escape")
    measure(page)
    length = page.locator(".picture .measurements text").text_content()
    page.locator("#report-sign").click()
    expect(page.locator(".signed-report")).to_have_count(1)

    owner = doctor(f"/images/{study.uid}", at=1)
    owner.locator("#report-toggle").click()
    owner.get_by_role("button", name="Key image 1").click()
    expect(owner.locator("[data-part=look]")).to_contain_text("Flipped\nW 1500  L -600\nZoom")
    expect(owner.locator(".picture .annotations text")).to_have_text(length)

    def check(figure):
        expect(figure.locator("text")).to_have_text([length, "L", "R", "A", "P", ""])
        expect(figure.locator(".edge").first).to_be_visible()
        expect(figure.locator("figcaption")).to_contain_text("Flipped")
        with Image.open(io.BytesIO(figure.locator("canvas").screenshot())) as seen:
            assert abs(seen.getpixel((seen.width // 3, seen.height * 2 // 5))[0] - 128) < 3

    check(owner.locator("#report-list figure"))
    owner.get_by_role("button", name="SR · Report").click()
    check(owner.locator(".picture figure"))
    owner.goto(f"/images/{study.uid}/reports/print")
    check(owner.locator("figure"))
    expect(owner.locator(".report-subject")).to_contain_text("Referred by")
    clinics[1].run("export", str(tmp_path / "stick"), study.uid)
    with owner.context.browser.new_page(offline=True) as patient:
        patient.goto((tmp_path / "stick/index.html").as_uri())
        check(patient.locator("figure"))
        expect(patient.locator(".notice")).to_have_count(0)


def test_the_viewer_keeps_no_form_or_link_of_a_reports_html(clinics, doctor, tmp_path):
    study = Study(tmp_path)
    study.report(1, "Nodule.")
    clinics[0].import_files(tmp_path)
    (uid,) = (dcmread(each).SOPInstanceUID for each in tmp_path.rglob("*") if each.is_file())
    answer = {"reports": [{"uid": uid, "html": '<p id="a"><a href="/">A</a></p><form>B</form>'}]}
    page = doctor("/studies")
    page.route("**/reports", lambda route: route.fulfill(json=answer))
    page.goto(f"/images/{study.uid}")
    assert page.locator(".report").inner_html() == "<p>A</p>B"


@pytest.mark.release
def test_a_question_stands_beside_its_images_with_the_doctors_name(clinics, doctor, tmp_path):
    study = Study(tmp_path)
    study.add("DX", **pixels(90))
    clinics[0].import_files(tmp_path)
    asking = doctor(f"/questions/new/{study.uid}")
    asking.locator("[name=to]").check()
    asking.locator("[name=text]").fill("<b>A fracture?")
    asking.locator("#question .main").click()
    page = doctor("/questions", at=1)
    expect(asking.locator("[data-state=delivered]")).to_be_visible()
    page.goto(f"/images/{study.uid}")
    expect(page.locator(".asked")).to_contain_text(SIGNER)
    expect(page.locator(".asked .written")).to_have_text("<b>A fracture?")


@pytest.mark.release
@pytest.mark.parametrize("locale", ["en", "de"])
def test_the_images_get_the_screen(clinics, doctor, tmp_path, locale):
    study = Study(tmp_path)
    study.stack("CT", range(3))
    clinics[0].import_files(tmp_path)
    page = doctor("/studies")
    with page.expect_navigation():
        page.locator(f"footer [value={locale}]").click()
    page.goto(f"/images/{study.uid}")
    page.locator(".timeline [data-uid]").wait_for()
    page.locator("button[data-panes='2']").click()
    expect(page.locator("header")).to_have_css("color-scheme", "dark")
    for width, height, share in [(1366, 768, 1 / 6), (390, 844, 1 / 5)]:
        page.set_viewport_size({"width": width, "height": height})
        assert page.locator(".pictures").bounding_box()["y"] <= height * share


@pytest.mark.release
def test_a_kept_measurement_is_listed_in_the_language_of_the_page(clinics, doctor, tmp_path):
    study = Study(tmp_path)
    study.stack("CT", range(9))
    clinics[0].import_files(tmp_path)
    page = doctor(f"/images/{study.uid}")
    expect(page.locator("[data-part=state]")).to_be_hidden()
    page.locator(".picture").press("End")
    expect(page.locator(".picture.waiting")).to_have_count(0)
    with page.expect_response(lambda response: response.request.method == "POST"):
        measure(page)
    english = page.locator(".measured b").inner_text()
    page.goto("/studies")
    page.get_by_role("button", name="Deutsch").click()
    expect(page.locator("html")).to_have_attribute("lang", "de")
    page.goto(f"/images/{study.uid}")
    expect(page.locator(".measured b")).to_have_text(english.replace(".", ","))


@pytest.mark.release
def test_the_audit_log_names_a_signature_and_its_study(clinics, doctor, open_page, tmp_path):
    study = Study(tmp_path, StudyDescription="<i>Knee")
    study.stack("CT", range(1))
    clinics[0].import_files(tmp_path)
    page = doctor(f"/images/{study.uid}")
    expect(page.locator("[data-part=state]")).to_be_hidden()
    page.locator("#report-toggle").click()
    page.locator("#report-text").fill("Normal")
    page.locator("#report-sign").click()
    page.locator(".signed-report").wait_for()
    log = open_page(clinics[0], "/settings/audit")
    expect(log.locator("tr", has_text="Report signed").first).to_contain_text("<i>Knee")


@pytest.mark.release
def test_a_doctor_marks_selected_studies_in_a_list_of_ten_rows(clinics, doctor, tmp_path):
    for _ in range(10):
        Study(tmp_path, StudyDate=time.strftime("%Y%m%d")).add("MG", **pixels(90))
    clinics[0].import_files(tmp_path)
    page = doctor("/studies")
    page.set_viewport_size({"width": 1366, "height": 768})
    with page.expect_navigation():
        page.select_option("[name=modality]", "MG")
    expect(page.locator("#rows tr").nth(9)).to_be_in_viewport(ratio=1)
    for row in (0, 1):
        page.locator(".pick input").nth(row).check()
    page.get_by_text("Report needed?").click()
    page.get_by_role("button", name="Needs no report").click()
    expect(page.get_by_text("2 studies were marked as needing no report.")).to_be_visible()
    expect(page.locator(".reading.unread")).to_have_count(8)
