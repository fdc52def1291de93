"""An administrator reviews, releases and declines on the page, and records opt-outs."""

import pytest

from tests.features.research.collections.lab import TERMS, research
from tests.waiting import until
from tests.web.page.browser import Browser


@pytest.mark.journey
async def test_a_request_is_reviewed_released_and_a_patient_opts_out(tmp_path):
    async with research(tmp_path) as found:
        browser = Browser(found.north.service, tmp_path / "web")
        await browser.sign_in()

        async def page(path="/requests/lungs"):
            text = (await browser.get(path)).body.decode()
            assert "<zz>" not in text
            return text

        assert "/requests" not in await page("/studies")
        terms = TERMS | {"purpose": "<zz>", "query": 'pneumothorax -"<zz>"'}
        await found.lab.service.collections.create("lungs", ["North"], **terms)
        assert "/requests" in await page("/studies")
        assert "2 studies of 2 patients match" in await page("/requests")
        assert "in a name: pneumothorax" in await page()
        assert (await browser.post("/requests/lungs", {"action": "release"})).status == 400

        collection = found.at(found.north)
        await browser.post("/requests/lungs", {"action": "prepare"})
        await until(lambda: collection.state.work == "reviewing")
        assert "pseudonymised, not anonymous" in await page()
        await browser.post("/requests/lungs", {"action": "release"})
        await until(lambda: not collection.state.work)
        await found.settled(found.north)
        assert "Release 1 has 2 studies" in await page()

        form = {"patient": "ID77A^^^NORTH", "study": "1.2.826.0.1.1"}
        back = (await browser.post("/privacy/opt-out", form)).headers["location"]
        await found.settled(found.north)
        for path in (back, "/settings/privacy"):
            assert "Lab has received 1 study for lungs, and has confirmed" in await page(path)

        await browser.post("/requests/lungs", {"action": "decline", "reason": "<zz>"})
        assert "Declined: &lt;zz&gt;" in await page()
