"""Mesh and the viewer follow the node around the focus, and say when they cannot."""

import os
import re
import signal

import pytest
from playwright.sync_api import expect

from meshpacs.node.core.home import Home
from meshpacs.web.users import change_user
from testbed.nodes import wait_peer
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.web.page.test_live_list_in_chromium import TICK_MS, stop_clock

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(300)]


def pass_time_until(page, locator, most_s):
    """Move the page's clock until an element is there."""
    for _ in range(most_s * 1000 // TICK_MS):
        page.clock.run_for(TICK_MS)
        if locator.count():
            return
    pytest.fail(f"Not within {most_s} s: {locator}")


def refresh(page, address, interval_s):
    with page.expect_response(address) as answer:
        page.clock.run_for(interval_s * 1000 + TICK_MS)
    answer.value.finished()


@pytest.mark.release
def test_the_report_panel_says_that_it_loads_and_follows_around_a_draft(
    clinics, open_page, tmp_path
):
    north = clinics[0]
    (tmp_path / "1").write_bytes(instance(1))
    (tmp_path / "report").write_text("No finding.")
    north.import_files(tmp_path / "1")
    for user in ("staff", "administrator"):
        change_user(Home(north.home).users_file, user, signs_as=f"Dr. {user}")
    page = open_page(north, f"/images/{STUDY}", "staff")
    page.clock.install()
    page.reload()
    held = []
    page.route("**/reports", lambda route: held.append(route), times=1)  # noqa: PLW0108
    with page.expect_request("**/reports"):
        page.locator("#report-toggle").click()
    expect(page.locator("#report-list")).to_have_text("Loading…")
    held[0].continue_()
    expect(page.locator("#report-text")).to_be_focused()
    page.keyboard.type("begun")
    north.run("report", "sign", STUDY, str(tmp_path / "report"), "--user", "administrator")
    refresh(page, "**/reports", 20)
    expect(page.locator("#report-list")).to_contain_text("No finding.")
    expect(page.locator("#report-text")).to_be_focused()
    expect(page.locator("#report-text")).to_have_value("begun")


def test_mesh_follows_around_an_edited_form_and_says_when_its_node_is_silent(clinics, open_page):
    north, south = clinics
    page = open_page(north, "/mesh", refusals=True)
    stop_clock(page)
    page.reload()
    page.get_by_text("Invite a clinic").click()
    role = page.locator("[name=role]")
    role.select_option("relay")
    role.focus()
    summary, notice = page.locator(".mesh-summary"), page.locator(".live-notice")
    expect(summary).to_contain_text("Both clinics are online")
    south.down()
    wait_peer(north, lambda _: "Both clinics are" not in page.request.get("/mesh").text())
    refresh(page, "**/mesh/state*", 10)
    expect(summary).not_to_contain_text("Both clinics are online")

    def says_so_and_recovers(mend):
        pass_time_until(page, page.locator("main [data-stale]"), 30)
        expect(notice).to_have_text(re.compile(r"This node does not answer. Shown as of \d\d:\d\d"))
        mend()
        while notice.count():
            page.clock.run_for(TICK_MS)
        expect(role).to_be_focused()
        expect(role).to_have_value("relay")

    os.kill(north.pid, signal.SIGSTOP)
    try:
        says_so_and_recovers(lambda: os.kill(north.pid, signal.SIGCONT))
    finally:
        os.kill(north.pid, signal.SIGCONT)
    page.route("**", lambda route: route.fulfill(body="", status=502))  # a proxy, without its node
    says_so_and_recovers(lambda: page.unroute("**"))
