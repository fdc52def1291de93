"""Walks the form of "Settings, Disk space"."""

import pytest
from playwright.sync_api import expect

from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user
from testbed.nodes import mesh
from tests.dataset.small_files import instance
from tests.web.page.browser import PASSWORD
from tests.web.page.walk.steps import MARKS, REFUSED, walk

pytestmark = MARKS


@pytest.fixture
def north(tmp_path):
    """One of three clinics, since a deleted study needs two others."""

    def prepare(nodes):
        add_user(Home(nodes[0].home).users_file, "administrator", UserRole.ADMINISTRATOR, PASSWORD)
        for node in nodes:
            node.run("config", "set", "copies.least=2", "copies.space_gib=1")

    with mesh(tmp_path, 3, prepare) as nodes:
        yield nodes[0]


def test_an_old_study_is_copied_and_then_deleted(north, open_page, tmp_path):
    file = tmp_path / "old.dcm"
    file.write_bytes(instance(StudyDate="20200101"))
    north.import_files(file)
    page = open_page(north, "/settings/disk", refusals=True)

    def preview(tab):
        tab.goto("/settings/disk")
        tab.get_by_label("Older than").fill("365")
        tab.get_by_role("button", name="Preview").click()
        tab.locator("#old-studies").wait_for()
        return tab.get_by_role("button", name="Delete 1 study here")

    def preview_until(text):
        while preview(page) and not page.get_by_text(text).count():
            page.wait_for_timeout(1000)

    preview_until("would first be copied")
    page.get_by_role("button", name="Copy 1 study first").click()
    expect(page.get_by_text("is first being copied")).to_be_visible()
    preview_until("would be deleted here")
    walk(page, "/settings/disk", preview, second_tab=REFUSED)
    expect(page.get_by_text("1 study was deleted here")).to_be_visible()
    assert north.run("status", codes=(0, 1))["archive"]["studies"] == 0
