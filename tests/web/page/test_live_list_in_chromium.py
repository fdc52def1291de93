"""An open list follows the mesh, and an action applies only to the studies that a user has ticked.

The page's clock stands still, and each test moves it to the next refresh.
"""

from functools import partial
from itertools import count
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from meshpacs.node.core.home import Home
from meshpacs.web.page.studies.studies import REFRESH_S
from meshpacs.web.users import change_user
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.stored_files import changed
from tests.web.page.browser import PASSWORD

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(300)]

NUMBERS = count(1)

TICK_MS = 250
"""That of `live.js`."""


def stop_clock(page):
    """From the next view on, time passes only when the test says so."""
    page.clock.install(time=0)
    page.clock.pause_at(3600)


class OpenList:
    """A doctor's list with the studies of one patient, who is new in each test."""

    def __init__(self, clinic, folder):
        self.clinic = clinic
        self.folder = folder
        self.patient = f"P{next(NUMBERS)}X"
        self.page = None

    def receive(self, day):
        """Store a study of this day of a month, and return its UID."""
        number = next(NUMBERS)
        uid = f"1.2.826.0.7.{number}"
        file = instance(number, study=uid, study_date=f"202601{day:02}")
        (self.folder / uid).write_bytes(changed(file, PatientID=self.patient))
        self.clinic.import_files(self.folder / uid)
        return uid

    def erase(self, uid):
        self.clinic.run("erase", uid, "--reason", "wrong-patient", "--yes")

    def open(self, open_page):
        self.page = page = open_page(self.clinic, "/studies", role="staff")
        stop_clock(page)
        page.get_by_role("searchbox").fill(self.patient)
        with page.expect_navigation():
            page.keyboard.press("Enter")
        page.get_by_text("Both clinics have answered.").wait_for()
        page.wait_for_load_state("networkidle")
        return page

    def refresh(self):
        """Let the time of one refresh pass, and wait for the answer to begin."""
        with self.page.expect_response("**/studies/found*"):
            self.page.clock.run_for(REFRESH_S * 1000 + TICK_MS)

    def box(self, uid):
        return self.page.locator(f"[id='pick-{uid}']")

    def ticked(self):
        return [box.get_attribute("value") for box in self.page.locator("#rows :checked").all()]

    def point_at(self, uid):
        place = self.box(uid).bounding_box()
        self.page.mouse.move(place["x"] + 8, place["y"] + 8)

    def click(self):
        self.page.mouse.down()
        self.page.mouse.up()

    def mark(self):
        self.page.get_by_role("button", name="Needs no report").click()


@pytest.fixture
def studies(clinics, tmp_path):
    change_user(Home(clinics[0].home).users_file, "staff", signs_as="Dr. Eva Roth")
    return OpenList(clinics[0], tmp_path)


def test_a_list_with_ticks_refreshes_and_a_vanished_study_loses_its_tick(studies, open_page):
    stays, erased = studies.receive(1), studies.receive(2)
    page = studies.open(open_page)
    studies.box(stays).check()
    studies.box(erased).check()
    new = studies.receive(3)
    studies.erase(erased)
    studies.refresh()
    expect(studies.box(new)).to_be_visible()
    expect(studies.box(erased)).to_have_count(0)
    assert studies.ticked() == [stays]
    expect(page.get_by_text("A selected study is no longer in the list.")).to_be_visible()
    page.get_by_text("Report needed?").click()
    studies.mark()
    expect(page.get_by_role("status").first).to_have_text(
        "1 study was marked as needing no report."
    )


def test_buttons_keep_their_places_when_ticked_studies_vanish(studies, open_page):
    ticked = [studies.receive(1), studies.receive(2)]
    page = studies.open(open_page)
    for uid in ticked:
        studies.box(uid).check()
    fetch = page.locator(".selection").get_by_text("Fetch here")
    fetch.hover()
    place = fetch.bounding_box()
    for uid in ticked:
        studies.erase(uid)
        studies.refresh()
        expect(studies.box(uid)).to_have_count(0)
        assert fetch.bounding_box() == place
        expect(page.locator("[data-images]")).to_have_js_property("inert", value=True)
    expect(fetch).to_have_js_property("inert", value=True)
    page.mouse.move(0, 0)
    expect(fetch).to_be_hidden()


def test_marking_all_skips_a_study_that_came_after_the_tick(studies, open_page):
    first, _ = studies.receive(1), studies.receive(2)
    page = studies.open(open_page)
    studies.box(first).check()
    page.get_by_text("Report needed?").click()
    page.get_by_label("All our studies of this list").check()
    new = studies.receive(3)
    studies.refresh()
    expect(studies.box(new)).not_to_be_checked()
    studies.mark()
    expect(page.get_by_text("2 studies were marked as needing no report. 1 study")).to_be_visible()


def test_a_study_that_came_after_the_first_tick_can_be_marked(studies, open_page):
    first = studies.receive(2)
    page = studies.open(open_page)
    studies.box(first).check()
    new = studies.receive(1)
    studies.refresh()
    studies.box(new).press("Space")
    page.get_by_text("Report needed?").click()
    studies.mark()
    expect(page.get_by_text("2 studies were marked as needing no report.")).to_be_visible()


def test_a_click_does_not_tick_a_row_that_has_just_moved_under_the_pointer(studies, open_page):
    aimed_at = studies.receive(1)
    page = studies.open(open_page)
    studies.point_at(aimed_at)
    new = studies.receive(2)
    studies.refresh()
    expect(studies.box(new)).to_be_visible()
    studies.click()
    assert studies.ticked() == []
    page.clock.run_for(1000)
    studies.click()
    assert studies.ticked() == [new]


def test_the_row_under_the_pointer_stays_there_in_a_long_list(studies, open_page):
    aimed_at, ticked = studies.receive(10), studies.receive(20)
    for day in range(1, 9):
        studies.receive(day)
    page = studies.open(open_page)
    page.set_viewport_size({"width": 1280, "height": 520})
    studies.box(ticked).check()
    studies.point_at(aimed_at)
    between = studies.receive(15)
    studies.refresh()
    expect(studies.box(between)).to_be_visible()
    studies.click()
    assert studies.ticked() == [ticked, aimed_at]


def test_selected_text_and_the_focus_stay_while_the_list_refreshes(studies, open_page):
    first = studies.receive(1)
    page = studies.open(open_page)
    studies.box(first).focus()
    page.evaluate("getSelection().selectAllChildren(document.querySelector('#rows .what'))")
    selected = page.evaluate("getSelection().toString()")
    new = studies.receive(2)
    studies.refresh()
    expect(studies.box(new)).to_be_visible()
    expect(studies.box(first)).to_be_focused()
    assert page.evaluate("getSelection().toString()") == selected != ""


def test_a_forgotten_search_is_posted_once_and_never_widens(studies, open_page, tmp_path):
    first, other = studies.receive(1), OpenList(studies.clinic, tmp_path).receive(1)
    page = studies.open(partial(open_page, refusals=True))
    forgotten = page.url
    studies.box(first).check()
    page.get_by_role("searchbox").fill("")  # typed, but not searched
    page.context.clear_cookies()
    page.request.post("/sign-in", form={"name": "staff", "password": PASSWORD})
    posts = []
    page.on("request", lambda sent: sent.method == "POST" and posts.append(urlsplit(sent.url).path))
    for day in (2, 3):
        new = studies.receive(day)
        studies.refresh()
        expect(studies.box(new)).to_be_visible()
    expect(studies.box(other)).to_have_count(0)
    assert (posts, studies.ticked()) == (["/studies"], [first])
    page.get_by_text("Report needed?").click()
    studies.mark()
    expect(page.get_by_text("1 study was marked as needing no report.")).to_be_visible()
    page.goto(forgotten)
    expect(page.get_by_role("alert")).to_contain_text("This search has expired.")
    expect(page.locator("#rows .patient")).to_have_count(0)


@pytest.mark.release
def test_a_list_that_cannot_refresh_says_so_and_keeps_its_interval(studies, open_page):
    page = studies.open(open_page)
    asked = []
    page.route("**/found*", lambda route: (asked.append(route), route.fulfill(body="no JSON\n")))
    studies.refresh()
    page.wait_for_load_state("networkidle")
    for _ in range(REFRESH_S - 2):
        page.clock.run_for(1000)
    expect(page.locator(".live-notice")).to_contain_text("This node does not answer. Shown as of")
    assert len(asked) == 1
