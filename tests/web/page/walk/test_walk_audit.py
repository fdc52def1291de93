"""Walks the filter of the audit log."""

import pytest
from playwright.sync_api import expect

from tests.web.page.walk.steps import MARKS, walk

pytestmark = [*MARKS, pytest.mark.release]


def test_the_filter_outlasts_back_and_reload(clinics, open_page):
    def fill(tab):
        tab.goto("/settings/audit")
        tab.locator("[name=event]").select_option(label="Emergency access")
        return tab.get_by_role("button", name="Filter")

    page = open_page(clinics[0], "/settings", refusals=True)
    walk(page, "/settings/audit", fill, confirms=False)
    expect(page.get_by_text("no such entry")).to_be_visible()
