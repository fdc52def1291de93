"""A study is labelled with its owner, and never with a clinic that only holds a copy."""

import pytest

from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.stored_files import store
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive


async def _signed_in(clinic, folder):
    folder.mkdir()
    browser = Browser(clinic.service, folder)
    await browser.sign_in()
    return browser


async def _owners(browser):
    """The owners that the viewer is told."""
    events = (await browser.get(f"/images/{STUDY}/contents")).lines
    assert events[0]["event"] == "contents"
    return next((event["owners"] for event in events if "owners" in event), None)


async def _report_heading(browser):
    return (await browser.get(f"/images/{STUDY}/reports/prior")).json["html"].split("</summary>")[0]


async def test_a_prior_is_labelled_with_its_owner_or_with_nobody(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        holder = await mesh.founder("Holder")
        owner = await mesh.member("Owner", holder)
        reader = await mesh.member("Reader", holder)
        await store(owner, "CT1", instance(1))
        await holder.fetch(STUDY)
        at_owner = await _signed_in(owner, tmp_path / "at-owner")
        at_holder = await _signed_in(holder, tmp_path / "at-holder")
        at_reader = await _signed_in(reader, tmp_path / "at-reader")
        assert await _owners(at_owner) == {"names": ["Owner"], "is_ours": True}
        for browser in (at_holder, at_reader):
            assert await _owners(browser) == {"names": ["Owner"], "is_ours": False}
            assert "Owner" in await _report_heading(browser)

        await owner.stop()
        assert await _owners(at_holder) == {"names": ["Owner"], "is_ours": False}
        assert await _owners(at_reader) is None
        assert "Holder" not in await _report_heading(at_reader)
