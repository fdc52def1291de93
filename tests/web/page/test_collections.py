"""The view Collections, the gallery and its labels."""

import re

import pytest

from meshpacs.features.research.datasets import series as gallery
from meshpacs.web.users import UserRole
from tests.features.research.collections.lab import TERMS, research
from tests.features.research.datasets.laboratory import released, segmentation, stow
from tests.web.page.browser import Browser
from tests.web.page.test_text_stays_text import HTML, Forms

pytestmark = pytest.mark.expensive

ROOT = "/collections/lungs"


async def page(browser, path):
    return (await browser.get(path)).body.decode()


async def shown(browser, query=""):
    return re.findall(r'data-series="(.*?)"', await page(browser, f"{ROOT}?{query}"))


async def test_a_researchers_node_opens_on_its_collections_with_each_clinics_state(tmp_path):
    async with research(tmp_path) as found:
        lab, clinic = (
            Browser(n.service, tmp_path / f"w{n.name}") for n in (found.lab, found.north)
        )
        assert (await lab.sign_in()).headers["location"] == "/collections"
        assert (await clinic.sign_in()).headers["location"] == "/studies"
        await found.ask()
        await found.release(found.north)
        await found.south.service.collections.act(found.at(found.south), "decline", HTML)
        await found.lab.service.collections.act(found.at(found.lab), "ask")
        text = await page(lab, "/collections")
        for said in ("Release 1 has 2 studies.", "All fetched.", "Has declined.", "&lt;zz&gt;"):
            assert said in text
        assert TERMS["permit"] in text
        assert {"/studies", "/scheduled", "/machines"}.isdisjoint(Forms("", text).links)
        assert "/collections" not in Forms("", await page(clinic, "/studies")).links


async def test_the_gallery_labels_filters_searches_and_pages(tmp_path, monkeypatch):
    async with research(tmp_path, released=True) as found:
        browser = Browser(found.lab.service, tmp_path / "web", UserRole.STAFF)
        await browser.sign_in()
        study, series = released(found, 1)
        await stow(browser, segmentation(study, series, SeriesDescription=f"liver {HTML}"))
        label = {"set": f"Side={HTML}", "series": series}
        assert (await browser.post(f"{ROOT}/labels?page=1", label)).status == 303
        assert await shown(browser, f"label=side={HTML}") == [series]
        assert len(await shown(browser, "label=-")) == 3
        assert await shown(browser, "text=liver") == ["1.2.826.0.1.9.1"]
        text = await page(browser, ROOT)
        assert ("pseudonymised" in text, text.count("<img")) == (True, 3)
        assert f"side={HTML}" in [fields.get("set") for _, fields in Forms(ROOT, text).forms]
        assert (await browser.get(f"{ROOT}?text=(")).status == 400
        again = await browser.post(f"{ROOT}/labels", label, accept="application/json")
        assert again.json == {series: {}}

        viewer = await page(browser, f"{ROOT}/images/{study}")
        assert not re.search(
            "timeline|/share/|/export/|/patients/|/dicomweb",
            viewer.partition("<main")[2].replace("data-dicomweb", ""),
        )

        everything = await shown(browser)
        monkeypatch.setattr(gallery, "PAGE_SERIES", 3)
        assert await shown(browser) + await shown(browser, "page=2") == everything
        monkeypatch.setattr(type(found.lab.service.transcoder), "renderable", frozenset())
        text = await page(browser, ROOT)
        assert ("<img" in text, "meshpacs[pixel]" in text) == (False, True)
