"""An open list follows the mesh, and an action applies only to the studies that a user has ticked.

The page's clock stands still, and each test moves it to the next refresh.
"""

from itertools import count

import pytest
from playwright.sync_api import expect

from meshpacs.node.core.home import Home
from meshpacs.web.page.studies.studies import REFRESH_S
from meshpacs.web.users import change_user
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.stored_files import changed

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(300)]

NUMBERS = count(1)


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
        page.clock.install(time=0)
        page.clock.pause_at(3600)
        page.get_by_role("searchbox").fill(self.patient)
        with page.expect_navigation():
            page.keyboard.press("Enter")
        page.get_by_text("Both clinics have answered.").wait_for()
        page.wait_for_load_state("networkidle")
        return page

    def refresh(self):
        """Let the time of one refresh pass, and wait for the answer to begin."""
        with self.page.expect_response("**/studies/found*"):
            self.page.clock.run_for(REFRESH_S * 1000)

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


def test_selected_text_delays_the_list_for_half_a_minute_at_most(studies, open_page):
    studies.receive(1)
    page = studies.open(open_page)
    page.locator("#rows .patient").select_text()
    new = studies.receive(2)
    asked = []
    page.on("request", lambda request: asked.append(request.url))
    page.clock.run_for((30 - REFRESH_S) * 1000)
    assert page.evaluate("getSelection().toString()")
    studies.refresh()
    expect(studies.box(new)).to_be_visible()
    assert sum("/studies/found" in url for url in asked) == 1
