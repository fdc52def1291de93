"""The gallery in Chromium."""

import queue
import threading

import pytest
import trio
from playwright.sync_api import expect

from meshpacs.web.server import serve_http
from tests.features.research.collections.lab import research
from tests.web.page.browser import PASSWORD, Browser

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(180)]


@pytest.fixture
def laboratory(tmp_path):
    """The address of a laboratory's page. Its nodes run in a thread."""
    started, stop = queue.Queue(), trio.Event()

    async def serve():
        async with research(tmp_path, released=True) as found, trio.open_nursery() as nursery:
            app = Browser(found.lab.service, tmp_path / "web").app
            address = await nursery.start(serve_http, app, "127.0.0.1:0", stop)
            started.put((address, trio.lowlevel.current_trio_token()))

    thread = threading.Thread(target=trio.run, args=(serve,), daemon=True)
    thread.start()
    address, token = started.get(timeout=120)
    yield f"http://{address}"
    trio.from_thread.run_sync(stop.set, trio_token=token)
    thread.join(30)


def test_keys_label_one_series_after_the_other_and_enter_opens_it(laboratory, chromium):
    with chromium.new_context(base_url=laboratory, locale="en") as context:
        context.request.post("/sign-in", form={"name": "eva", "password": PASSWORD})
        page = context.new_page()
        page.goto("/collections/lungs?keys=side=left,side=right")
        for key in ("ArrowRight", "1", "Shift+Digit1", "2", "Shift+Digit1", "Shift+Digit1"):
            page.keyboard.press(key)
        page.keyboard.press("ArrowLeft")
        page.wait_for_load_state("networkidle")
        expect(page.locator(".tiles li p")).to_have_text(["side=left", "side=right", ""])
        page.keyboard.press("Enter")
        expect(page.locator("[data-part=who]")).to_contain_text("Pseudonymised", timeout=30_000)
        page.get_by_role("button", name="Back").click()
        expect(page.locator(".tiles li p").first).to_have_text("side=left", timeout=30_000)
