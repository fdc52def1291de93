"""Staff share a study on the page."""

import json
import re

import pytest

from meshpacs.common.structs import replace
from meshpacs.web.app import web_app
from meshpacs.web.sharing.app import Sharing
from meshpacs.web.users import UserRole
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

PLACE = "https://images.example.org"


@pytest.fixture
async def node(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = mesh.new_node("Nord")
        node.found_mesh()
        text = node.home.config.read_text("utf-8")
        text = re.sub("(?m)^meeting_place = .*", f"meeting_place = {json.dumps(PLACE)}", text)
        node.home.config.write_text(text, "utf-8")
        await node.start()
        await node.take_in(tmp_path / "files", {"1": instance(1)})
        yield node.service


async def _signed_in(node, folder, role):
    browser = Browser(node, folder, role)
    browser.sharing = Sharing(node, browser.callers)
    browser.app = web_app(node, browser.callers, sharing=browser.sharing.app)
    await browser.sign_in()
    return browser


async def test_staff_make_a_link_see_it_listed_and_end_it(node, tmp_path):
    browser = await _signed_in(node, tmp_path, UserRole.STAFF)
    form = (await browser.get(f"/share/{STUDY}")).body.decode()
    assert "Muster, Anna" in form
    assert "Make a link" in form
    made = await browser.post(f"/share/{STUDY}", {"valid": "week", "code": "on", "marks": "on"})
    page = made.body.decode()
    assert re.search(f"{PLACE}/s#[0-9A-Za-z_-]{{32}}<", page)
    assert re.search("by telephone: <b>[0-9]{4}</b>", page)
    listed = (await browser.get(f"/share/{STUDY}")).body.decode()
    assert "can be opened until" in listed
    assert f"{PLACE}/s#" not in listed
    link = re.search('name="link" value="([^"]+)"', listed)
    assert link is not None
    (share,) = await browser.sharing.requests.all()
    assert (share["by"], share["marks"], share["uses"]) == ("eva", True, 0)
    ended = await browser.post(f"/share/{STUDY}/revoke", {"link": link[1]})
    assert ended.status == 303
    assert "was revoked" in (await browser.get(f"/share/{STUDY}")).body.decode()


async def test_a_used_link_can_be_revoked_as_its_visitor_still_has_access(node, tmp_path):
    browser = await _signed_in(node, tmp_path, UserRole.STAFF)
    await browser.post(f"/share/{STUDY}", {"valid": "day", "once": "on"})
    shares = browser.sharing.requests._shares
    await shares._replace(replace(shares.all()[0], opened_us=(1,)))
    page = (await browser.get(f"/share/{STUDY}")).body
    assert b"its limit of uses" in page
    assert b">Revoke<" in page


async def test_viewers_cannot_share(node, tmp_path):
    browser = await _signed_in(node, tmp_path, UserRole.VIEWER)
    assert (await browser.get(f"/share/{STUDY}")).status == 403
    assert (await browser.post(f"/share/{STUDY}", {"valid": "week"})).status == 403


async def test_who_opens_links_needs_no_password(node, tmp_path):
    browser = await _signed_in(node, tmp_path, UserRole.VIEWER)
    browser.cookies = {}
    assert (await browser.get("/s")).status == 200
    assert (await browser.get("/studies")).status == 303


async def test_the_page_says_what_is_missing_and_else_shares_in_the_clinics_network(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord, web_public_url="https://pacs.example.org")
        await nord.take_in(tmp_path / "files", {"1": instance(1)})
        browsers = []
        for each in (nord, sued):
            (tmp_path / f"web-{each.name}").mkdir()
            browsers.append(
                await _signed_in(each.service, tmp_path / f"web-{each.name}", UserRole.STAFF)
            )
        on_loopback, browser = browsers
        page = (await on_loopback.get(f"/share/{STUDY}")).body.decode()
        assert "allow access from other computers" in page
        assert "Make a link" not in page

        await sued.take_in(tmp_path / "own part", {"2": instance(2)})
        assert (await browser.get("/s")).status == 404  # until there is a link
        assert "in the clinic&#39;s network" in (await browser.get(f"/share/{STUDY}")).body.decode()
        made = await browser.post(f"/share/{STUDY}", {"valid": "day", "download": "on"})
        assert "https://pacs.example.org/s#" in made.body.decode()
        (share,) = await browser.sharing.requests.all()
        assert (share["local"], share["download"]) == (True, True)
        assert len(sued.context.archive.study_entries(STUDY)) == 2
        assert (await browser.get("/s")).status == 200
