"""Users sort, filter and page the study list, and keep filters."""

import html
import json
import re

import pytest
import trio
from click.testing import CliRunner

from meshpacs.cli.commands.user import user
from meshpacs.common.disk import write_secret
from meshpacs.typed.modalities import MODALITIES
from meshpacs.web.page.texts import languages, texts_in
from meshpacs.web.users import UserRole, add_user
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import PASSWORD, Browser


@pytest.fixture
async def browser(tmp_path):
    files = {
        str(n): instance(
            f"1.{n}.1.1", study=f"1.{n}", series=f"1.{n}.1", PatientID=str(n), PatientName=name,
            StudyDate=f"2020010{n}", StudyTime="0810", Modality=modality, AccessionNumber="<i>A",
            StudyDescription=f"<i>{modality}", ReferringPhysicianName=f"<i> {name}",
        )
        for n, name, modality in ((1, "Berg", "OP"), (2, "Adler", "DX"), (3, "Zander", "OWN"))
    }  # fmt: skip
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", files)
        browser = Browser(nord.service, tmp_path, UserRole.VIEWER)
        await browser.sign_in()
        yield browser


async def send(browser, address, **form):
    reply = await browser.post(address, form)
    assert reply.status == 303
    assert re.fullmatch(r"/studies\?search=[\w-]+", reply.headers["location"])
    page = (await browser.get(reply.headers["location"])).body.decode()
    assert "<i>" not in page
    return page


def listed(page):
    return "".join(re.findall(r'id="open-1\.(\d)"', page))


def action(page, name):
    return re.search(rf'action="(/studies/{name}[^"]*)"', page)[1]


async def test_the_list_is_sorted_and_filtered(browser):
    page = (await browser.get("/studies")).body.decode()
    assert (listed(page), "08:10" in page, '<option value="OWN">' in page) == ("321", True, True)
    for form, studies in (
        ({"sort": "patient"}, "213"),
        ({"sort": "-description"}, "312"),
        ({"sort": "nonsense", "modality": "X-ray"}, "2"),
        ({"since": "2020-01-02", "period": "today"}, "32"),
        ({"since": "2020-01-02", "until": "2019-01-01"}, "21"),
        ({"description": "<i>own"}, "3"),
        ({"referrer": "adl"}, "2"),
    ):
        assert listed(await send(browser, "/studies", **form)) == studies
    assert (await browser.post("/studies", {"since": "2020-02-30"})).status == 400


async def test_pages_are_turned_forward_and_back(browser, monkeypatch):
    monkeypatch.setattr("meshpacs.web.page.studies.study_filters.PAGE_ROWS", 2)
    page = await send(browser, "/studies", where="here", sort="patient")
    after = html.unescape(re.search(r'name="after" value="([^"]*)"', page)[1])
    page = await send(browser, action(page, "page"), after=after)
    assert (listed(page), 'name="after"' in page) == ("3", False)
    assert listed(await send(browser, action(page, "page"), back="1")) == "21"
    assert (await browser.post(action(page, "page"), {"after": "x"})).status == 400


async def test_a_user_keeps_filters_but_no_patient(browser):
    page = await send(browser, "/studies", text="Berg", modality="OP")
    await send(browser, action(page, "filters"), keep="<i>Eyes")
    assert "Berg" not in browser.node.context.home.filters_file.read_text()
    await browser.sign_in()
    page = await send(browser, "/studies/filters", use="<i>Eyes")
    assert (listed(page), "&lt;i&gt;Eyes" in page) == ("1", True)
    page = await send(browser, action(page, "filters"), remove="<i>Eyes")
    assert ("Eyes is removed." in page, page.count("Eyes")) == (True, 1)
    assert (await browser.post(action(page, "filters"), {"keep": " "})).status == 400


async def test_a_forgotten_search_or_filter_is_an_error_and_lists_nothing(browser):
    for path in ("/studies", "/studies/found"):
        reply = await browser.get(f"{path}?search=gone")
        assert (reply.status, listed(reply.body.decode())) == (410, "")
    for name in ("page", "strangers", "filters", "emergency"):
        reply = await browser.post(f"/studies/{name}?search=gone", {"back": "1", "keep": "Eyes"})
        assert b"This search has expired." in reply.body
    assert (await browser.post("/studies/filters", {"use": "gone"})).status == 400


async def test_damaged_filters_do_not_hide_the_list(browser):
    write_secret(browser.node.context.home.filters_file, b"{")
    page = await send(browser, "/studies", modality="OP")
    assert listed(page) == "1"
    refused = await browser.post(action(page, "filters"), {"keep": "Eyes"})
    assert "filters.json" in refused.body.decode()


async def test_no_query_for_the_next_page_names_a_restricted_study(browser, monkeypatch):
    monkeypatch.setattr("meshpacs.web.page.studies.study_filters.PAGE_ROWS", 2)
    await browser.node.restrictions.restrict("1")
    page, pages = await send(browser, "/studies", sort="patient"), []
    while True:
        found = await browser.get(html.unescape(re.search('data-more="(.*?)"', page)[1]))
        event = json.loads(found.body.splitlines()[-1])
        pages.append(listed(event["rows"]))
        if not (after := re.search(r'name="after" value="([^"]*)"', event["pager"])):
            break
        assert "berg" not in after[1]
        page = await send(browser, action(page, "page"), after=html.unescape(after[1]))
    assert pages == ["2", "13"]


async def test_a_command_keeps_the_same_filters(browser):
    home = browser.node.context.home
    add_user(home.users_file, "eva", UserRole.VIEWER, PASSWORD)

    def run(*words):
        return CliRunner().invoke(user, ["filter", *words, "--home", str(home.folder)])

    assert "modality=OP" in run("Eva", "Eyes", "modality=op", "where=here").output
    assert listed(await send(browser, "/studies/filters", use="Eyes")) == "1"
    for wrong in ("period=fortnight", "colour=red", "since=2020-02-30"):
        assert run("eva", "Eyes", wrong).exit_code != 0
    assert run("ben").exit_code != 0
    assert "has no saved filters" in run("eva", "Eyes", "--remove").output


async def test_all_text_searches_every_attribute_and_shows_why_a_study_matches(browser):
    page = await send(browser, "/studies", text="Modality:DX OR zand*", all_text="on", where="here")
    assert listed(page) == "32"
    assert "<b>ReferringPhysicianName</b> <bdi>&lt;i&gt; <mark>Zander</mark></bdi>" in page
    page = await send(browser, "/studies", text="StudyDescription:i", all_text="on", modality="OP")
    assert (listed(page), "&lt;<mark>i</mark>&gt;OP" in page) == ("1", True)
    page = await send(browser, "/studies", text='<i> "berg', all_text="on")
    assert (listed(page), "Close the quotes." in page) == ("", True)
    browser.node.context.archive.text.is_on = False
    page = await send(browser, "/studies", text="berg", all_text="on")
    assert "Nord has switched its text index off." in page


async def test_the_filter_begins_with_the_modalities_that_the_mesh_has(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", {"1": instance("1.1.1.1", study="1.1", Modality="US")})
        browser = Browser(nord.service, tmp_path, UserRole.VIEWER)
        await browser.sign_in()
        page = (await browser.get("/studies")).body.decode()
        await browser.get(html.unescape(re.search('data-more="([^"]+)"', page)[1]))
        page = (await browser.get("/studies", accept_language="de")).body.decode()
    assert ">US · Ultraschall<" in page.partition("</optgroup>")[0]


@pytest.mark.parametrize("language", languages())
def test_each_modality_has_a_name(language):
    assert (*texts_in(language).section("modality_names"),) == MODALITIES


async def test_a_search_ends_when_the_browser_has_left(browser, monkeypatch):
    searching, sent = trio.Event(), []

    async def search(*_):
        searching.set()
        await trio.sleep_forever()

    async def receive():
        await searching.wait()
        return {"type": "http.disconnect"}

    monkeypatch.setattr(browser.node.context.executor, "search", search)
    cookie = "; ".join(map("=".join, browser.cookies.items())).encode()
    scope = {"type": "http", "method": "GET", "path": "/studies", "query_string": b""}
    with trio.fail_after(30):
        await browser.app(scope | {"headers": [(b"cookie", cookie)]}, receive, sent.append)
    assert not sent
