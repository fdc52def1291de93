"""Help shows the whole manual without the internet, and opens the guide for each view."""

import re
from urllib.parse import unquote, urljoin

import pytest

from meshpacs.common.manual import manual_pages, manual_pictures
from meshpacs.web.page.advice import advice_html
from meshpacs.web.page.guides import GUIDES
from meshpacs.web.page.help.articles import read_article
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser


@pytest.fixture
async def browser(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield Browser((await mesh.founder()).service, tmp_path / "web")


async def test_help_opens_the_guide_for_the_view(browser):
    await browser.sign_in()
    for view, guide in [("/settings", "administration"), ("/settings/gdt", "gdt")]:
        page = (await browser.get(view)).body.decode()
        assert re.search(r'class="help" href="/help/([\w-]+)', page)[1] == guide


async def test_a_guide_and_its_pictures_need_no_sign_in(browser):
    page = (await browser.get("/help/web-page")).body.decode()
    source = re.search(r'<img src="(.*?)"', page)[1]
    picture = await browser.get(urljoin("/help/web-page", source))
    assert picture.headers["content-type"] == "image/png"
    assert picture.body.startswith(b"\x89PNG")


async def test_the_name_of_a_former_page_shows_its_successor(browser):
    assert b"Troubleshooting" in (await browser.get("/help/special-cases")).body


async def test_no_file_outside_the_manual_is_served(browser):
    for path in ("pyproject.toml", "LICENSE", "pictures/..", "pictures/..%5C..%5CLICENSE"):
        assert (await browser.get(f"/help/{path}")).status == 404


@pytest.mark.expensive
def test_every_link_picture_and_guide_exists():
    pages = {name: read_article(file).html for name, file in manual_pages().items()}
    targets = {*pages, *(f"pictures/{name}" for name in manual_pictures())}
    links = set(GUIDES.values())
    for name, html in pages.items():
        targets |= {f"{name}#{anchor}" for anchor in re.findall(r' id="(.*?)"', html)}
        addresses = re.findall(r'(?:href="(?!https?:)|src=")(.*?)"', html)
        links |= {urljoin(name, unquote(each)) for each in addresses}
    assert links - targets == set()


def test_a_message_links_to_the_page_that_it_cites():
    html = advice_html("en", "See `meshpacs help disks`.", lambda path: f"/pacs{path}")
    assert '<a href="/pacs/help/disks"' in html


@pytest.mark.expensive
@pytest.mark.parametrize("words", ["2FA", "two-factor", "two+factor"])
async def test_the_second_factor_is_found_by_its_usual_names(browser, words):
    assert b"administration#require-a-second-factor" in (await browser.get(f"/help?q={words}")).body


@pytest.mark.expensive
async def test_a_search_leads_to_the_section_that_has_all_words(browser):
    page = (await browser.get("/help?q=Upload+imag")).body.decode()
    assert re.search(r'<li>\s*<a href="(.*?)"', page)[1] == "/help/viewer#upload-images"
    page = (await browser.get("/help?q=upload+%22%3E%3Cxyzzy%3E(")).body.decode()
    assert "0 results" in page
    assert "<xyzzy>" not in page
