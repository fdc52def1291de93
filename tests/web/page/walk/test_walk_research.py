"""Walks the forms of requests, reviews, exports, cases and labels."""

import queue
import re
import threading
from functools import partial
from urllib.parse import urlsplit

import pytest
import trio
from playwright.sync_api import expect

from meshpacs.deidentification.review import Review
from meshpacs.features.research.teaching.publishing import Draft
from meshpacs.web.server import serve_http
from tests.deidentification.samples import ULTRASOUND, image
from tests.features.research.collections.lab import research, store
from tests.features.research.reviews.test_reviews import take_in
from tests.features.research.teaching.community import ROOT, diagnoses, prepare, striped
from tests.web.page.browser import PASSWORD, Browser
from tests.web.page.conftest import WAIT_MS
from tests.web.page.walk.steps import MARKS, REFUSED, walk

pytestmark = [*MARKS, pytest.mark.release]

PROGRESS = re.compile(r"[/?]progress")


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """The nodes, the addresses of their pages, and a function that runs a task in their thread."""
    folder, started, stop = tmp_path_factory.mktemp("research"), queue.Queue(), trio.Event()

    async def serve():
        async with research(folder, released=True) as found, trio.open_nursery() as nursery:
            await found.ask("more", ["North"])
            await found.south.service.collections.create("heart", ["North"], community=True)
            await found.north.service.collections.create("chest", ["South"], community=True)
            scans = [image(f"1.9.{n}.1", **ULTRASOUND, SeriesDescription="Wendelin") for n in "234"]
            await store(found.north, striped(5, "E", 0), striped(6, "F", 0), striped(7, "G", 0))
            await take_in(
                found.north, folder / "in", image("1.9.1.1", BodyPartExamined="HEAD"), *scans
            )
            apps = {
                n.name: Browser(n.service, folder / f"w{n.name}").app
                for n in (found.north, found.lab)
            }
            listen = "127.0.0.1:0"
            sites = {n: await nursery.start(serve_http, apps[n], listen, stop) for n in apps}
            token = trio.lowlevel.current_trio_token()
            started.put((found, sites, partial(trio.from_thread.run, trio_token=token), token))

    thread = threading.Thread(target=trio.run, args=(serve,), daemon=True)
    thread.start()
    *values, token = started.get(timeout=120)
    yield values
    trio.from_thread.run_sync(stop.set, trio_token=token)
    thread.join(30)


@pytest.fixture
def page(mesh, chromium, request):
    """North's administrator, or that of another node."""
    expect.set_options(timeout=WAIT_MS)
    site = mesh[1][getattr(request, "param", "North")]
    errors = []
    with chromium.new_context(base_url=f"http://{site}", locale="en") as context:
        context.on("weberror", lambda error: errors.append(error.error))
        context.request.post("/sign-in", form={"name": "eva", "password": PASSWORD})
        yield context.new_page()
    assert not errors


def button(path, name, **typed):
    def fill(tab):
        tab.goto(path)
        for field, text in typed.items():
            tab.locator(f"main [name={field}]").fill(text)
        found = tab.get_by_role("button", name=name, exact=True).first
        found.wait_for()
        return found

    return fill


def walk_to_progress(page, *arguments, **options):
    """Walk a form whose work leads on to another view when it ends, which must not interfere."""
    page.route(PROGRESS, lambda route: route.abort())
    walk(page, *arguments, **options)
    page.unroute(PROGRESS)


def download(page, route):
    """The name of the file that the browser gets from the form of a route."""
    form = page.locator(f"form[action$='{route.rpartition('}')[2] or urlsplit(page.url).path}']")
    with page.expect_download() as sent:
        form.get_by_role("button", name="Download").first.click()
    return sent.value.suggested_filename


def test_a_request_is_decided_once_and_as_it_was_shown(mesh, page):
    found, here = mesh[0], "/requests/more"
    walk(page, "/requests/{name}", button("/requests/heart", "Accept"), second_tab=REFUSED)
    assert found.at(found.north, "heart").state.decision == "accepted"
    walk_to_progress(page, "/requests/{name}", button(here, "Prepare"), second_tab=REFUSED)
    walk_to_progress(page, "/requests/{name}", button(here, "Prepare again"))
    release = button(here, "Release")
    walk_to_progress(page, "/requests/{name}", release, second_tab=REFUSED, asks=True)
    again = button(here, "Review all studies again")
    walk_to_progress(page, "/requests/{name}", again, second_tab=REFUSED)
    button(here, "Release")(page)
    expect(page.get_by_text("Release 1 has")).to_be_visible()
    withdraw = button(here, "Withdraw all", reason="No time")
    walk(page, "/requests/{name}", withdraw, second_tab=REFUSED, asks=True)
    assert found.at(found.north, "more").state.reason == "No time"
    page.goto("/requests/lungs")
    assert download(page, "/requests/{name}/pseudonyms").endswith(".csv")


def test_an_opt_out_is_ended_only_as_it_was_shown(page):
    def record(tab):
        tab.goto("/settings/privacy")
        form = tab.locator("form.inline-form[action$='/opt-out']")
        form.locator("[name=patient]").fill("ID77X")
        return form.get_by_role("button")

    walk(page, "/privacy/opt-out", record)
    walk(page, "/privacy/opt-out", button("/settings/privacy", "End opt-out"), second_tab=REFUSED)
    expect(page.get_by_text("ID77X")).to_have_count(0)


def test_an_export_is_reviewed_downloaded_and_discarded(page):
    page.goto("/export/1.9")
    assert download(page, "/export/{study}").endswith(".zip")

    def deidentify(tab):
        tab.goto("/export/1.9")
        return tab.locator("[name=deidentify]")

    def decision(selector, path=None):
        def fill(tab):
            tab.goto(path or review)
            tab.locator(selector).first.wait_for()
            return tab.locator(selector).first

        return fill

    def mask(left):
        def fill(tab):
            tab.goto(series)
            for field, number in zip(tab.locator("[name=box]").all(), (left, 0, 1, 1), strict=True):
                field.fill(str(number))
            return tab.locator("[data-mask] > button")

        return fill

    walk_to_progress(page, "/export/{study}", deidentify)
    review = page.url
    for name in ("allow_faces", "withhold_faces", "leave_out", "take_back", "looked_at"):
        walk(page, "/reviews/{name}", decision(f"button[name={name}]"), second_tab=REFUSED)
    walk(page, "/reviews/{name}", decision("form.review-pager button"), second_tab=REFUSED)
    stale = decision("button[data-plain]")(page.context.new_page())
    series = page.locator(".review-tiles a").first.get_attribute("href")
    walk(page, "/reviews/{name}", mask(0), second_tab=mask(2))
    walk(page, "/reviews/{name}", decision("[name=remove]", series))
    expect(page.locator("[name=remove]")).to_have_attribute("value", "2 0 1 1")
    stale.click()
    expect(stale.page.get_by_role("alert")).to_contain_text("has changed since it was shown")

    page.goto(review)
    page.route("**/reviews/*", lambda route: route.abort(), times=1)
    page.locator("[value=wendelin][name=tick]").check()
    expect(page.get_by_role("alert")).to_contain_text("does not answer")
    page.get_by_role("button", name="Save the ticks").click()
    expect(page.locator(".form-message")).to_have_text("Saved.")
    page.reload()
    expect(page.locator("[value=wendelin][name=tick]")).to_be_checked()
    assert download(page, "/export/review/{name}").endswith(".zip")
    assert download(page, "/reviews/{name}/pseudonyms").endswith(".csv")
    walk(page, "/export/review/{name}", decision("[name=discard]"), second_tab=REFUSED, asks=True)


def test_a_case_keeps_the_changes_of_two_tabs(mesh, page):
    found, _, run = mesh
    name = run(prepare, found.north, 5)
    edit = partial(button, f"/publish?study={ROOT}.5&community=chest", "Continue to the review")
    walk_to_progress(page, "/publish", edit(diagnosis="Bulla"), second_tab=edit(discussion="Thin"))
    walk(page, "/publish/{name}", button(f"/publish/{name}", "Publish"), second_tab=REFUSED)
    expect(page.locator("article")).to_contain_text(re.compile("Bulla.*Thin", re.DOTALL))
    withdraw = button(page.url, "Withdraw")
    walk(page, "/cases/{name}/{study}/withdraw", withdraw, second_tab=REFUSED, asks=True)
    assert run(diagnoses, found.north) == []
    discard = button(f"/publish/{run(prepare, found.north, 6)}", "Discard the review")
    walk(page, "/publish/{name}", discard, second_tab=REFUSED, asks=True)


@pytest.mark.parametrize("page", ["Lab"], indirect=True)
def test_a_label_replaces_a_colleagues_only_after_it_was_shown(page):
    def label(tile, text):
        def fill(tab):
            tab.goto("/collections/lungs?keys=side=left,side=right")
            tab.locator("[name=series]").nth(tile).check()
            return tab.get_by_role("button", name=text)

        return fill

    same, other = (label(0, text)(page.context.new_page()) for text in ("left", "right"))
    walk(page, "/collections/{name}/labels", label(0, "left"), second_tab=label(1, "right"))
    same.click()
    expect(same.page.locator(".tiles li p").first).to_have_text("side=left")
    other.click()
    expect(other.page.get_by_role("alert")).to_contain_text("somebody else has changed")
    expect(other.page.locator(".tiles li p").first).to_have_text("side=left")
    other.click()
    expect(other.page.locator(".form-message")).to_have_text("Saved.")
    page.goto("/collections/lungs")
    expect(page.locator(".tiles li p")).to_have_text(["side=right", "side=right", ""])


@pytest.mark.parametrize("view", ["request", "case"])
def test_a_preparation_shows_its_progress_and_then_the_review(mesh, page, monkeypatch, view):
    found, _, run = mesh
    may_end = trio.Event()
    find_text = Review.find_text

    async def wait_and_find(review):
        await may_end.wait()
        await find_text(review)

    async def begin():
        service = found.north.service
        if view == "case":
            return f"/publish/{await service.publishing.prepare(Draft('chest', f'{ROOT}.7', 'X'))}"
        await service.collections.act(found.at(found.north), "prepare_all")
        return "/requests/lungs"

    async def end():
        may_end.set()

    monkeypatch.setattr(Review, "find_text", wait_and_find)
    page.goto(run(begin))
    page.locator("progress").evaluate("bar => { bar.tabIndex = 0; bar.focus(); bar.max = 99; }")
    expect(page.locator("progress")).not_to_have_attribute("max", "99")
    run(end)
    expect(page.locator("#review-series")).to_be_visible()
