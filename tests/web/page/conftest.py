"""The page in Chromium, at nodes that run as real processes.

A test marked `live` takes `clinics`, imports images there, and opens the page with `open_page`:

    def test_x(clinics, open_page):
        page = open_page(clinics[0], "/studies")
        page.get_by_role("searchbox").fill("Muster")

`page` is Playwright's. To see what it shows: `page.screenshot(path="/tmp/x.png")`.
"""

import shutil
from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from meshpacs.node.core.home import Home
from meshpacs.web.users import UserRole, add_user
from testbed.nodes import NodeProcess, mesh
from tests.web.page.browser import PASSWORD

WAIT_MS = 30_000
"""How long Playwright waits for what a test expects."""


@pytest.fixture(scope="module")
def clinics(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[NodeProcess]]:
    """Two linked nodes without images, for all tests of a file."""
    folder = tmp_path_factory.mktemp("clinics")
    for role in UserRole:
        add_user(folder / "users.json", role, role, PASSWORD)

    def add_users(nodes):
        for node in nodes:
            shutil.copy(folder / "users.json", Home(node.home).users_file)

    with mesh(folder, 2, add_users) as nodes:
        yield nodes


@pytest.fixture
def open_page(chromium: Browser) -> Iterator[Callable[..., Page]]:
    """A function that signs a person in and opens a view.

    `role` is also the person's name. `options` are those of Playwright's `new_context`, such as
    `viewport` and `color_scheme`. An error of a script or in the console fails the test, unless
    `refusals` allows error responses.
    """
    expect.set_options(timeout=WAIT_MS)
    errors: list[str] = []
    contexts = []

    def note_error(said) -> None:
        # A view asks for priors, late images and problems by itself, even as its session ends.
        url = said.location["url"]
        is_background = url.endswith(("/count", "/mesh/troubles")) or "/timeline/" in url
        if said.type == "error" and not (is_background and "401" in said.text):
            errors.append(f"{said.text} at {url}")

    def open_view(
        node: NodeProcess, path: str, role="administrator", refusals=False, **options
    ) -> Page:
        running = Home(node.home).running()
        assert running is not None
        context = chromium.new_context(
            base_url=f"http://{running['web']}", **({"locale": "en"} | options)
        )
        contexts.append(context)
        context.set_default_timeout(WAIT_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda e: (refusals and "status of" in e.text) or note_error(e))
        page.goto(f"/sign-in?next={path}")
        page.get_by_label("Name").fill(role)
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Sign in").click()
        page.wait_for_url(lambda address: "/sign-in" not in address)
        return page

    yield open_view
    for context in contexts:
        context.close()
    assert not errors
