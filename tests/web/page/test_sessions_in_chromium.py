"""In Chromium, a view whose session has ended is hidden, and loses nothing."""

import pyotp
import pytest
from playwright.sync_api import expect
from pydicom import dcmread
from pydicom.data import get_testdata_file

from tests.web.page.browser import PASSWORD

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(300)]


def sign_in(page, name):
    page.locator(".lock [name=name]").fill(name)
    page.locator(".lock [name=password]").press_sequentially(PASSWORD + "\n")


@pytest.fixture
def viewer(clinics, open_page):
    file = get_testdata_file("CT_small.dcm")
    clinics[0].import_files(file)
    page = open_page(clinics[0], f"/images/{dcmread(file).StudyInstanceUID}", "viewer")
    page.locator("[data-part=who]", has_text="CompressedSamples").wait_for()
    return page


def test_a_form_that_is_sent_too_late_is_saved_after_the_sign_in(clinics, open_page):
    page = open_page(clinics[0], "/scheduled/new", "staff", refusals=True)
    typed = {"family": "Müller", "given": "Eva", "patient_id": "4711", "time": "16:00"}
    for name, text in (typed | {"modality": "US", "description": "Abdomen"}).items():
        page.fill(f"[name={name}]", text)
    page.context.clear_cookies()
    with page.expect_response("**/scheduled/new") as sent:
        page.locator("[name=family]").evaluate("field => field.form.requestSubmit()")
    assert sent.value.status == 401
    page.locator("[name=family]").wait_for(state="hidden")
    sign_in(page, "staff")
    page.get_by_text("Müller").first.wait_for()


def test_the_viewer_is_hidden_until_its_user_returns_and_no_other_gets_it(viewer):
    viewer.context.clear_cookies()
    viewer.locator(".lock form").wait_for()
    viewer.keyboard.press("Escape")
    assert "CompressedSamples" not in viewer.inner_text("body")
    expect(viewer.locator(".picture canvas")).to_be_hidden()
    sign_in(viewer, "viewer")
    viewer.locator(".picture canvas").wait_for()
    viewer.context.clear_cookies()
    sign_in(viewer, "staff")
    viewer.wait_for_url("**/studies")


def test_only_work_in_the_viewer_prolongs_the_session(viewer):
    def is_check(request, *, idle):
        return request.url.endswith("/session") and ("x-background" in request.headers) == idle

    viewer.wait_for_event("request", lambda request: is_check(request, idle=True))
    with viewer.expect_request(lambda request: is_check(request, idle=False)):
        viewer.keyboard.press("i")


def test_an_administrator_demands_a_second_factor_sets_it_up_and_resets_it(clinics, open_page):
    page = open_page(clinics[1], "/settings/sessions")
    page.get_by_label("Require a second factor for all").check()
    page.get_by_role("button", name="Save").click()

    def set_up():
        page.get_by_label("Name", exact=True).and_(page.locator(".sign-in *")).fill("administrator")
        page.locator(".sign-in [name=password]").press_sequentially(PASSWORD + "\n")
        key = page.inner_text(".sign-in > code").replace(" ", "")
        page.locator("[name=code]").press_sequentially(pyotp.TOTP(key).now() + "\n")
        page.get_by_role("link", name="Users").click()
        return key

    first = set_up()
    row = page.get_by_role("row").filter(has_text="In use")
    row.locator("summary").click()
    row.get_by_label("Reset it").check()
    row.get_by_role("button", name="Save").click()
    assert set_up() != first
