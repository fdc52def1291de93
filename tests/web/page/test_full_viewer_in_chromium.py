"""The OHIF viewer, as its makers have built it, in Chromium."""

from pathlib import Path

import pytest
from pydicom import dcmread
from pydicom.data import get_testdata_file

from meshpacs.cli.main import run as run_command
from meshpacs.node.core.home import Home
from meshpacs.web.users import change_user
from tests.web.page.browser import PASSWORD

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(600)]

PACKAGE = Path(__file__).parents[2] / "interop/node_modules/ohif-app-3.13.2.tgz"
"""`scripts/setup --peers` puts it there."""

STUDIES = (
    (0, "1.2.826.0.2.1", "Muster^Anna", "19700101", "Anna here"),
    (1, "1.2.826.0.2.2", "Muster^Anna", "19700101", "Anna there"),
    (1, "1.2.826.0.2.3", "Beispiel^Bela", "19550505", "Bela there"),
)
"""All have the same Patient ID and issuer. The first value is the clinic."""


@pytest.fixture
def node(clinics, open_page, tmp_path):
    """A clinic whose administrator has uploaded the viewer; the other one also has studies."""
    if not PACKAGE.exists():
        pytest.skip("the OHIF viewer is not here; scripts/setup --peers gets it")
    for clinic, uid, name, birth_date, description in STUDIES:
        image = dcmread(get_testdata_file("CT_small.dcm"))
        image.StudyInstanceUID, image.SeriesInstanceUID = uid, f"{uid}.1"
        image.SOPInstanceUID = image.file_meta.MediaStorageSOPInstanceUID = f"{uid}.1.1"
        image.PatientName, image.PatientID, image.PatientBirthDate = name, "4711", birth_date
        image.StudyDescription, image.IssuerOfPatientID = description, "REGION"
        image.save_as(tmp_path / uid)
        clinics[clinic].import_files(tmp_path / uid)
    if not Home(clinics[0].home).viewer.exists():
        page = open_page(clinics[0], "/settings/viewer")
        page.get_by_label("The package").set_input_files(PACKAGE)
        page.get_by_role("button", name="Upload").click()
        page.get_by_text("is in use").wait_for(timeout=300_000)
    return clinics[0]


@pytest.mark.release
def test_beside_an_opened_study_it_lists_only_those_of_this_person(node, open_page):
    page = open_page(node, "/studies", role="viewer")
    page.set_default_timeout(120_000)
    page.goto(f"/viewer/viewer?StudyInstanceUIDs={STUDIES[1][1]}")
    page.locator("[data-cy=study-browser-thumbnail] img").wait_for()
    page.get_by_text("Anna here").wait_for()
    assert not page.get_by_text("Bela there").count()


def test_it_hides_its_patients_while_nobody_is_signed_in(node, open_page):
    page = open_page(node, "/studies", role="viewer")
    page.set_default_timeout(120_000)
    page.goto(f"/viewer/viewer?StudyInstanceUIDs={STUDIES[0][1]}")
    page.locator("[data-cy=study-browser-thumbnail] img").first.wait_for()
    page.locator("[data-cy=viewport-overlay-bottom-left]").get_by_text("W:").wait_for()
    page.context.clear_cookies()
    page.get_by_text("Anna here").wait_for(state="hidden")
    page.get_by_label("Password").press_sequentially(PASSWORD + "\n")
    page.get_by_text("Anna here").wait_for()


@pytest.mark.release
def test_it_shows_a_signed_report(node, open_page, tmp_path):
    uid, file = STUDIES[0][1], tmp_path / "report.txt"
    file.write_text("Lunge unauffällig.\n<b>No</b> fracture.", "utf-8")
    change_user(Home(node.home).users_file, "staff", signs_as="Dr. Eva Muster")
    sign = ["report", "sign", uid, str(file), "--user", "staff", "--key-image", f"{uid}.1.1"]
    assert run_command(["--home", str(node.home), *sign]) == 0
    page = open_page(node, "/studies", role="viewer")
    page.set_default_timeout(60_000)
    page.goto(f"/viewer/viewer?StudyInstanceUIDs={uid}")
    page.locator("[data-cy=study-browser-thumbnail] img").wait_for()
    page.locator("[data-cy=study-browser-thumbnail-no-image]").dispatch_event("dblclick")
    for text in ("Lunge unauffällig.", "fracture.", "Eva Muster"):
        page.get_by_text(text).first.wait_for()
