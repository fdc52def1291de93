"""A known patient returns: reception schedules her, and the doctor sees every prior."""

import pytest
from playwright.sync_api import expect

from tests.web.page.viewer_studies import Study, item, pixels

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(120)]

LAPTOP = {"width": 1366, "height": 768}
PHONE = {"width": 390, "height": 844}


@pytest.fixture(scope="module")
def study(clinics, tmp_path_factory):
    """The address of a study with ten old priors here, and a recent possible one elsewhere."""
    here = tmp_path_factory.mktemp("here")
    there = tmp_path_factory.mktemp("there")
    patient = {"PatientName": "Beispiel^Ida", "PatientBirthDate": "19550505"}
    today = Study(here, "4711", **patient)
    marker = item(TextObjectSequence=[item(UnformattedTextValue="R standing")])
    today.add("DX", GraphicAnnotationSequence=[marker], **pixels(50))
    for year in range(2010, 2020):
        Study(here, "4711", StudyDate=f"{year}0101", StudyDescription="Knee", **patient).stack(
            "CT", [1]
        )
    Study(there, "S-8", StudyDate="20260201", StudyDescription="Head", **patient).stack("CT", [1])
    clinics[0].import_files(here)
    clinics[1].import_files(there)
    return f"/images/{today.uid}"


@pytest.mark.parametrize("viewport", [LAPTOP, PHONE])
def test_each_prior_is_in_sight_or_counted(clinics, open_page, study, viewport):
    page = open_page(clinics[0], study, viewport=viewport)
    count = page.locator(".timeline .more")
    cards = page.locator(".timeline li:visible")
    expect(count).to_be_visible()
    expect(count).to_have_text(f"+{12 - cards.count()} more")
    for part in (count, *cards.all()):
        expect(part).to_be_in_viewport(ratio=0.99)
    count.click()
    expect(cards).to_have_count(12)


def test_a_recent_possible_prior_stays_in_sight_and_is_decided_once_open(clinics, open_page, study):
    page = open_page(clinics[0], study, viewport=LAPTOP)
    page.locator("#report-toggle").click()
    page.get_by_text("No report yet").wait_for()
    expect(page.get_by_text("possible prior")).to_be_in_viewport(ratio=0.99)
    confirm = page.get_by_role("button", name="Same patient")
    expect(confirm).to_have_count(0)
    page.get_by_text("possible prior").click()
    expect(confirm).to_be_in_viewport(ratio=0.99)


def test_a_small_phone_lists_priors_by_date_and_has_room_for_two_panes(clinics, open_page, study):
    page = open_page(clinics[0], study, viewport={"width": 375, "height": 667})
    page.locator(".timeline .more").click()
    possible = page.get_by_text("possible prior")
    assert possible.bounding_box()["y"] < page.get_by_text("2018-01-01").bounding_box()["y"]
    possible.click()
    page.get_by_role("button", name="Same patient").wait_for()
    page.locator("#report-toggle").click()
    page.get_by_text("No report yet").wait_for()
    expect(page.locator("#report-panel")).to_be_in_viewport(ratio=0.99)
    expect(page.locator(".picture")).to_have_count(2)
    assert all(pane.bounding_box()["height"] >= 150 for pane in page.locator(".picture").all())


def test_a_priors_report_is_in_the_panel_until_it_is_closed_or_erased(clinics, open_page, tmp_path):
    today = Study(tmp_path)
    today.stack("CT", [1])
    prior = Study(tmp_path, today.patient, StudyDate="20250102")
    prior.stack("CT", [1])
    prior.report(2, "Nodule of 14 mm.", CompletionFlag="COMPLETE", VerificationFlag="VERIFIED")
    clinics[1].import_files(tmp_path)
    page = open_page(clinics[0], f"/images/{today.uid}", refusals=True)
    page.locator("#report-toggle").click()
    card = page.locator(f".timeline [data-uid='{prior.uid}']")
    reports = page.locator("#report-priors")
    card.click()
    expect(reports.locator("summary")).to_have_text("Prior report 2025-01-02 · CT · Clinic 1")
    expect(reports.get_by_text("Nodule")).to_be_hidden()
    card.click()
    expect(reports).to_be_empty()
    card.click()
    reports.locator("summary").click()
    expect(reports.get_by_text("Nodule")).to_be_visible()
    clinics[1].run("erase", prior.uid, "--reason", "requested", "--yes")
    expect(reports).to_be_empty()


def test_the_report_panel_stays_open_after_a_decision(clinics, open_page, tmp_path_factory):
    patient = {"PatientName": "Probe^Ute", "PatientBirthDate": "19610101"}
    for clinic, patient_id in ((clinics[1], "S-9"), (clinics[0], "N-9")):
        folder = tmp_path_factory.mktemp("decided")
        newest = Study(folder, patient_id, **patient)
        newest.stack("CT", [1])
        clinic.import_files(folder)
    page = open_page(clinics[0], f"/images/{newest.uid}")
    page.locator("#report-toggle").click()
    page.get_by_text("possible prior").click()
    with page.expect_event("load"):
        page.get_by_role("button", name="Same patient").click()
    expect(page.locator("#report-panel")).to_be_visible()


def test_a_marker_in_the_images_own_annotations_is_shown(clinics, open_page, study):
    expect(open_page(clinics[0], study).get_by_text("R standing")).to_be_visible()


@pytest.mark.usefixtures("study")
def test_a_patient_id_fills_in_the_form_and_never_mixes_two_people(clinics, open_page):
    page = open_page(clinics[0], "/scheduled/new", role="staff")
    patient_id = page.get_by_label("Patient ID")
    born = page.locator("[name=birth_date]")
    patient_id.fill("4711")
    patient_id.blur()
    expect(born).to_have_value("1955-05-05")
    patient_id.fill("4712")
    expect(born).to_have_value("")
    page.get_by_label("Family name").fill("Anders")
    patient_id.fill("4711")
    patient_id.blur()
    page.get_by_text("In the archive: Beispiel, Ida").wait_for()
    expect(born).to_have_value("")


@pytest.mark.usefixtures("study")
def test_a_mistyped_patient_id_leaves_nothing_behind_after_a_warning(clinics, open_page):
    page = open_page(clinics[0], "/scheduled/new", role="staff", refusals=True)
    patient_id = page.locator("[name=patient_id]")
    born = page.locator("[name=birth_date]")
    patient_id.fill("4711")
    patient_id.blur()
    expect(born).to_have_value("1955-05-05")
    for name, value in {"family": "Anders", "modality": "CT", "description": "Head"}.items():
        page.locator(f"input[name={name}]").fill(value)
    anyway = page.locator("[name=anyway]")
    expect(anyway).to_be_hidden()
    page.get_by_role("button", name="Save").click()
    anyway.check()
    expect(born).to_have_value("1955-05-05")
    patient_id.fill("4712")
    expect(born).to_have_value("")
    expect(anyway).not_to_be_checked()
    expect(page.get_by_label("Family name")).to_have_value("Anders")


@pytest.mark.usefixtures("study")
def test_a_phone_has_one_row_of_menu_and_the_list_in_its_upper_third(clinics, open_page):
    page = open_page(clinics[0], "/settings", viewport=PHONE)
    expect(page.locator("header [aria-current]")).to_be_in_viewport(ratio=0.9)
    page.goto("/studies")
    assert len({link.bounding_box()["y"] for link in page.locator("header nav a").all()}) == 1
    assert page.locator("#rows").bounding_box()["y"] < PHONE["height"] / 3
