"""Walks the forms of "Settings, Disk space"."""

import os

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
    file.write_bytes(instance(StudyDate="20200101", pixels=os.urandom(2**22)))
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
    north.run("config", "set", "copies.limits=0.1 Mbit/s")  # the study waits for minutes
    page.get_by_role("button", name="Delete 1 study here").click()
    expect(page.get_by_text("is first being copied")).to_be_visible()

    def cancel(tab):
        tab.goto("/settings/disk")
        return tab.get_by_role("button", name="Cancel the deletion")

    walk(page, "/settings/disk/cancel", cancel)
    expect(page.locator("#waiting-studies")).to_have_count(0)
    north.run("config", "set", "copies.limits=")  # the holder finishes the copy that it has begun
    preview_until("would be deleted here")
    walk(page, "/settings/disk", preview, second_tab=REFUSED)
    expect(page.get_by_text("1 study was deleted here")).to_be_visible()
    assert north.run("status", codes=(0, 1))["archive"]["studies"] == 0

    sizes = iter(("1", "0,5"))

    def keep_free(tab):
        tab.goto("/settings/disk")
        tab.get_by_label("Always keep free").fill(next(sizes))
        return tab.get_by_role("button", name="Save")

    walk(page, "/settings/disk/automatic", keep_free, second_tab=REFUSED)
    expect(page.get_by_label("Always keep free")).to_have_value("0.5")
