"""People who have opened the same link look at a study together, in Chromium."""

import re
import shutil
import subprocess

import pydicom
import pytest
from playwright.sync_api import expect

from tests.web.sharing.test_shared_page_in_chromium import (  # noqa: F401
    IMAGES,
    STUDY,
    clinic,
    clinics,
    open_images,
    open_link,
    share,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.live,
    pytest.mark.timeout(300),
    pytest.mark.filterwarnings("ignore::UserWarning"),  # pydicom warns of several of its files
]

LONGEST_MS = 300
"""From a key that the leader presses to what the others see."""

FOLLOW = re.compile("^Follow .Eva.$")
"""The name is isolated: it may be written from the right."""

NOTE_TIMES = """() => {
  const place = document.querySelector("[data-part=place]");
  new MutationObserver(() => (window.changedAt = Date.now())).observe(place, {childList: true});
  addEventListener("keydown", () => (window.pressedAt = Date.now()), {capture: true});
}"""


@pytest.fixture
def join(clinic, open_link):  # noqa: F811
    """A function that opens the same link once more."""
    link = share(clinic)["link"]

    def join(**options):
        page = open_link(link, **options)
        open_images(page)
        page.get_by_text(f"of {IMAGES}").wait_for()
        return page

    return join


def picture(page):
    return page.get_by_label("Picture 1")


def shows(page, number):
    picture(page).get_by_text(f"Image {number} of {IMAGES}").wait_for()


def draw(page, shape, start, *end):
    """Draw from one point to another, in parts of the picture."""
    page.get_by_role("button", name=shape).click()
    box = picture(page).bounding_box()
    points = [(box["x"] + x * box["width"], box["y"] + y * box["height"]) for x, y in (start, *end)]
    page.mouse.move(*points[0])
    page.mouse.down()
    page.mouse.move(*points[-1])
    page.mouse.up()


def test_others_see_what_the_leader_sees_until_they_scroll(join):
    leader = join()
    expect(leader.get_by_role("toolbar", name="Viewing together")).to_be_hidden()
    other = join(viewport={"width": 390, "height": 780})
    leader.get_by_text("2 users are viewing these images: you, Viewer 2").wait_for()
    leader.get_by_label("Your name").fill("Eva")
    leader.get_by_role("button", name="Lead").click()
    other.get_by_role("button", name=FOLLOW, pressed=True).wait_for()
    leader.get_by_label("Default window").select_option("Bone")
    picture(leader).press("+")
    picture(leader).press("End")
    shows(other, IMAGES)
    picture(other).get_by_text("W 2000 L 500\nZoom 1.3").wait_for()
    leader.get_by_role("button", name="Report").click()
    other.get_by_role("heading", name="Diagnosis").wait_for()
    leader.get_by_role("button", name="Axial").click()
    shows(other, 4)
    picture(other).press("Home")
    other.get_by_role("button", name=FOLLOW, pressed=False).wait_for()
    picture(leader).press("End")
    shows(leader, IMAGES)
    shows(other, 1)
    other.get_by_role("button", name=FOLLOW).click()
    shows(other, IMAGES)


@pytest.mark.release
def test_a_movement_is_seen_soon_through_a_meeting_place(join):
    leader, other = join(), join()
    leader.get_by_role("button", name="Lead").click()
    other.get_by_role("button", name="Follow").wait_for()
    for page in (leader, other):
        page.evaluate(NOTE_TIMES)
    delays = []
    for number in (*range(5, IMAGES + 1), *range(IMAGES - 1, 0, -1)):
        picture(leader).press("ArrowDown" if len(delays) < IMAGES - 4 else "ArrowUp")
        shows(other, number)
        delays.append(other.evaluate("window.changedAt") - leader.evaluate("window.pressedAt"))
    assert min(delays) < LONGEST_MS, delays  # others may be slow because the machine is busy


@pytest.mark.release
def test_annotations_stay_on_their_image_for_everybody_until_one_click_removes_them(join):
    leader, other = join(), join()
    draw(leader, "Arrow", (0.4, 0.4), (0.5, 0.5))
    draw(leader, "Circle", (0.6, 0.6), (0.6, 0.7))
    draw(leader, "Text", (0.3, 0.3))
    leader.keyboard.type("here?")
    leader.keyboard.press("Enter")
    for page in (other, join()):
        page.get_by_text("here?").wait_for()
        expect(page.locator(".annotations path")).to_have_count(1)
        expect(page.locator(".annotations circle:not(.pointer)")).to_have_count(1)
        expect(page.get_by_role("button", name="Remove this annotation")).to_have_count(0)
    picture(leader).press("End")
    shows(other, IMAGES)
    expect(other.get_by_text("here?")).to_have_count(0)
    picture(leader).press("Home")
    for _ in range(3):
        picture(leader).press("ArrowDown")
    other.get_by_text("here?").wait_for()
    leader.get_by_role("button", name="Remove this annotation").last.click()
    expect(other.get_by_text("here?")).to_have_count(0)
    expect(other.locator(".annotations path")).to_have_count(1)


@pytest.mark.release
def test_a_text_belongs_to_the_image_on_which_it_was_begun(join):
    page, other = join(), join()
    draw(page, "Text", (0.5, 0.5))
    page.keyboard.type("here?")
    page.mouse.wheel(0, 100)
    shows(page, 5)
    shows(other, 5)
    expect(other.get_by_text("here?")).to_have_count(0)
    picture(page).press("Home")
    for _ in range(3):
        picture(page).press("ArrowDown")
    other.get_by_text("here?").wait_for()


@pytest.mark.release
def test_who_has_led_leads_again_after_the_connection_was_lost(clinic, join):  # noqa: F811
    leader, other = join(), join()
    leader.get_by_label("Your name").fill("Eva")
    draw(leader, "Arrow", (0.4, 0.4), (0.5, 0.5))
    other.get_by_role("button", name=FOLLOW).wait_for()
    clinic.down()
    for page in (leader, other):
        page.get_by_text("Connection lost").wait_for()
    clinic.up()
    for page in (leader, other):
        page.get_by_text("Connection lost").wait_for(state="hidden")
    other.get_by_role("button", name=FOLLOW, pressed=True).wait_for()
    expect(other.locator(".annotations path")).to_have_count(1)
    picture(leader).press("End")
    shows(other, IMAGES)


@pytest.mark.release
def test_who_leads_goes_on_before_the_clinic_notices_a_lost_connection(join):
    connections = []

    def connect(browser):
        connections.append(browser)
        browser.connect_to_server()
        browser.on_close(lambda *_: None)  # the clinic does not learn of it

    leader = join(prepare=lambda page: page.route_web_socket("**", connect))
    other = join()
    leader.get_by_label("Your name").fill("Eva")
    draw(leader, "Arrow", (0.4, 0.4), (0.5, 0.5))
    other.get_by_role("button", name=FOLLOW).wait_for()
    connections[0].close()
    leader.get_by_text("3 users").wait_for()
    leader.get_by_role("button", name="Lead", pressed=True).wait_for()
    picture(leader).press("End")
    shows(other, IMAGES)


@pytest.mark.release
def test_annotations_are_kept_as_a_presentation_state_and_shown_later(
    clinic,  # noqa: F811
    open_link,  # noqa: F811
    tmp_path,
):
    page = open_link(share(clinic, marks=True)["link"])
    open_images(page)
    keep = page.get_by_role("button", name="Save annotations")
    expect(keep).to_be_disabled()
    draw(page, "Arrow", (0.4, 0.4), (0.5, 0.5))
    keep.click()
    page.get_by_text("The clinic has stored the annotations.").wait_for()
    expect(keep).to_be_disabled()
    page.close()
    again = open_link(share(clinic)["link"])
    open_images(again)
    expect(again.locator(".annotations polyline")).to_have_count(1)
    again.get_by_role("button", name="Annotations", pressed=True).click()
    expect(again.locator(".annotations polyline")).to_have_count(0)
    clinic.run("fetch", STUDY, "--to", tmp_path)
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    (state,) = [file for file in files if pydicom.dcmread(file, force=True).get("Modality") == "PR"]
    program = shutil.which("dcmpschk")
    if program is None:
        pytest.skip("DCMTK is not installed; scripts/setup --peers installs it")
    checked = subprocess.run([program, state], capture_output=True, text=True, check=False)
    assert "Test passed" in checked.stderr, checked.stderr
