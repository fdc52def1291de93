"""Writing, signing and printing a report in Chromium, about a study of the other clinic."""

import zlib

import pytest
from playwright.sync_api import expect
from pydicom import dcmread
from pydicom.data import get_testdata_file

from meshpacs.node.core.home import Home
from meshpacs.web.users import change_user
from tests.features.reports.test_reports import SIGNER, TEXT
from tests.web.page.browser import PASSWORD

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(300)]


@pytest.fixture
def study(clinics, tmp_path, request):
    image, uid = (
        dcmread(get_testdata_file("CT_small.dcm")),
        f"1.{zlib.crc32(request.node.name.encode())}",
    )
    image.StudyInstanceUID, image.SeriesInstanceUID = uid, f"{uid}.1"
    image.SOPInstanceUID = image.file_meta.MediaStorageSOPInstanceUID = f"{uid}.1.1"
    image.PatientName, image.PatientBirthDate = "Muster^Anna", "19700101"
    image.StudyDescription = "CT thorax"
    image.save_as(tmp_path / uid)
    clinics[1].import_files(tmp_path / uid)
    change_user(Home(clinics[0].home).users_file, "staff", signs_as=SIGNER)
    return f"/images/{uid}"


def write(page, text):
    page.locator("#report-text").fill(text)
    page.get_by_text("Draft saved").wait_for()


def test_a_report_is_written_signed_and_printed(clinics, open_page, study):
    settings = open_page(clinics[0], "/settings/clinic")
    settings.get_by_label("Letterhead").fill("Radiology <North>\n1 Main Street, Northtown")
    settings.get_by_role("button", name="Save").click()
    settings.locator(".confirmation").wait_for()
    page = open_page(clinics[0], study, role="staff")
    page.on("dialog", lambda dialog: dialog.accept())
    expect(page.locator("[data-part=state]")).to_be_hidden()
    assert "report_panel" not in page.evaluate("JSON.stringify(performance.getEntries())")
    page.locator("#report-toggle").click()
    page.get_by_label("Your report").press_sequentially("id r")
    expect(page.locator("#report-text")).to_have_value("id r")
    expect(page.locator("[data-mode=distance]")).not_to_have_attribute("aria-pressed", "true")
    page.get_by_role("button", name="Add key image").click()
    write(page, TEXT)
    page.reload()
    expect(page.locator("#report-text")).to_have_value(TEXT)
    page.locator("#report-sign").dblclick()
    page.get_by_label("Your addendum").fill("No change.")
    page.locator("#report-sign").click()
    expect(page.locator(".signed-report h2")).to_have_text(["Report", "Addendum"])
    page.goto(f"{study}/reports/print")
    expect(page.locator("h1")).to_have_text("Radiology <North>")
    expect(page.locator(".report-subject")).to_contain_text("CT thorax")
    assert page.locator(".report-words").all_text_contents() == [TEXT, "No change."]
    expect(page.locator("figure .edge")).to_have_text(["R", "L", "A", "P"])

    owner = open_page(clinics[1], "/studies", role="staff")
    owner.locator(f"a.reported[href*='{study}']").click()
    expect(owner.locator(".signed-report").first).to_contain_text(SIGNER)
    expect(owner.locator("#report-text")).to_be_hidden()
    for action in ("draft", "sign"):
        ask = owner.request.post(
            f"{study}/reports/{action}", headers={"sec-fetch-site": "same-origin"}
        )
        assert "no right to report" in ask.text()


def test_two_tabs_and_an_ended_session_lose_no_text(clinics, open_page, study):
    first = open_page(clinics[0], study, role="staff")
    first.locator("#report-toggle").click()
    write(first, "begun")
    second = first.context.new_page()
    second.goto(f"{study}#report")
    expect(second.locator("#report-text")).to_have_value("begun")
    write(first, "left")
    first.close()
    second.locator("#report-text").focus()
    second.context.clear_cookies()
    second.locator("#report-text").evaluate(
        "text => { text.value = 'right'; text.dispatchEvent(new Event('input')) }"
    )
    second.get_by_label("Password").press_sequentially(PASSWORD + "\n")
    expect(second.locator("#report-others")).to_contain_text("left")
    second.reload()
    expect(second.locator("#report-text")).to_have_value("right")
    second.get_by_role("button", name="Edit this draft").click()
    expect(second.locator("#report-text")).to_have_value("left")


def test_a_panel_follows_its_draft_and_a_stale_one_cannot_sign(clinics, open_page, study):
    first, second = (open_page(clinics[0], study, role="staff", refusals=True) for _ in range(2))
    first.on("dialog", lambda dialog: dialog.accept())
    first.locator("#report-toggle").click()
    write(first, "No bleeding.")
    second.locator("#report-toggle").click()
    expect(second.locator("#report-text")).to_have_value("No bleeding.")

    def sign_unaware(change):
        """The first panel learns of the change only after its *Sign*."""
        first.route("**/reports", lambda _: None)
        change()
        with first.expect_response("**/sign") as signing:
            first.locator("#report-sign").click()
        assert "Nothing was signed" in signing.value.text()
        first.unroute("**/reports")

    sign_unaware(lambda: write(second, "Bleeding."))
    expect(first.locator("#report-text")).to_have_value("Bleeding.")
    sign_unaware(lambda: (write(second, "Bleeding, left."), write(first, "Bleeding, right.")))
    expect(first.locator("#report-others")).to_contain_text("Bleeding, left.")
    first.get_by_role("button", name="Edit this draft").click()
    first.locator("#report-sign").click()
    expect(first.locator(".signed-report")).to_contain_text("Bleeding, left.")
    second.evaluate("dispatchEvent(new Event('focus'))")
    expect(second.locator("#report-problem")).to_contain_text("signed or discarded elsewhere")
    expect(second.locator("#report-text")).to_have_value("")


def test_words_typed_into_a_draft_that_was_signed_elsewhere_are_kept(clinics, open_page, study):
    first, second = (open_page(clinics[0], study, role="staff") for _ in range(2))
    first.on("dialog", lambda dialog: dialog.accept())
    first.locator("#report-toggle").click()
    write(first, "Normal.")
    second.locator("#report-toggle").click()
    expect(second.locator("#report-text")).to_have_value("Normal.")
    second.route("**/reports", lambda _: None)
    first.locator("#report-sign").click()
    expect(first.locator(".signed-report")).to_contain_text("Normal.")
    for text in ("Normal. But", "Normal. But old."):
        write(second, text)
        expect(second.locator("#report-problem")).to_contain_text("signed or discarded elsewhere")


def test_a_doctor_is_asked_before_her_text_becomes_an_addendum(clinics, open_page, study):
    page, asked = open_page(clinics[0], study, role="staff"), []
    page.on("dialog", lambda dialog: (asked.append(dialog.message), dialog.dismiss()))
    page.locator("#report-toggle").click()
    write(page, TEXT)
    change_user(Home(clinics[1].home).users_file, "administrator", signs_as="Dr. Roth")
    report = {"study_uid": study.rpartition("/")[2], "text": "Normal", "user": "administrator"}
    clinics[1].client().post("/v1/reports/sign", report)
    page.reload()
    page.locator("#report-sign").click()
    assert "already reported, by Dr. Roth. Add your text as an addendum" in asked[0]
    expect(page.locator(".signed-report")).to_have_count(1)


def test_the_panel_says_why_there_is_no_study(clinics, open_page):
    page = open_page(clinics[0], "/images/1.2.3", role="staff", refusals=True)
    expect(page.locator("[data-part=state]")).to_have_text("No clinic has this study.")
    page.locator("#report-toggle").click()
    expect(page.locator("#report-list")).to_have_text("No clinic has this study.")
    expect(page.locator(".live-notice")).to_have_count(0)


def test_an_open_viewer_follows_a_correction_and_an_erasure_elsewhere(clinics, open_page, study):
    page = open_page(clinics[0], study, role="staff", refusals=True)
    asked, uid = [], study.rpartition("/")[2]
    page.on("dialog", lambda dialog: (asked.append(dialog.message), dialog.accept()))
    expect(page.locator("[data-part=who]")).to_contain_text("Muster")
    page.locator("#report-toggle").click()
    write(page, TEXT)
    page.route("**/count", lambda route: route.fulfill(body="no JSON"))  # so it is not noticed
    other = "--name", "Beispiel, Max", "--patient-id", "5002", "--birth-date", "1980-05-05"
    clinics[1].run("correct", uid, *other, "--yes")
    page.locator("#report-sign").click()
    expect(page.locator("#report-problem")).to_contain_text("Nothing was signed")
    assert "Muster" in asked[0]
    expect(page.locator("[data-part=problem]")).to_contain_text("Beispiel")
    page.locator("#report-sign").click()
    expect(page.locator(".signed-report")).to_contain_text(SIGNER)
    assert "Beispiel" in asked[1]

    page.unroute("**/count")
    clinics[1].run("erase", uid, "--reason", "requested", "--yes")
    expect(page.locator("[data-part=state]")).to_contain_text("no longer available", timeout=30_000)
    expect(page.locator("body")).not_to_contain_text("Beispiel")
    expect(page.locator(".signed-report")).to_have_count(0)
