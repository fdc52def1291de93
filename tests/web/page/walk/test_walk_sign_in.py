"""Walks the forms of the sign-in and of the set-up."""

import queue
import socket
import threading
from types import SimpleNamespace

import pyotp
import pytest
import trio
from playwright.sync_api import expect

from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.home import Home
from meshpacs.web.page.setup.setup import Setup, Step, next_step
from meshpacs.web.server import serve_http
from meshpacs.web.users import change_user, known_user, password_is_right
from tests.web.page.browser import PASSWORD
from tests.web.page.conftest import WAIT_MS
from tests.web.page.walk.steps import MARKS, walk

pytestmark = [*MARKS, pytest.mark.release]

NEW = "another long sentence"


def form(path, button, **typed):
    def fill(tab):
        if path:
            tab.goto(path)
        for name, text in typed.items():
            field = tab.locator(f"main [name={name}]")
            field.check() if text is True else field.fill(text)
        return tab.get_by_role("button", name=button, exact=True)

    return fill


def click_twice(route, button):
    with button.page.expect_response(f"**{route}") as sent:
        button.evaluate("button => { button.click(); button.click(); }")
    assert sent.value.ok


def be_refused(page, fill, words):
    fill(page).click()
    expect(page.locator("form [role=alert]")).to_contain_text(words)


def test_a_user_changes_the_password_signs_out_and_in(clinics, open_page):
    page = open_page(clinics[0], "/password", "viewer", refusals=True)
    for old, new, repeated, words in [
        ("wrong", NEW, NEW, "current password is wrong"),
        (PASSWORD, NEW, "a typing error", "differ"),
        (PASSWORD, "1234567890", "1234567890", "password"),
    ]:
        be_refused(page, form("", "Change password", old=old, new=new, repeated=repeated), words)
        expect(page.locator("[name=new]")).to_have_value(new)
    # Not by `walk`: the answer replaces the cookie, so that a repeat with the old one is refused.
    click_twice("/password", form("", "Change password", old=PASSWORD, new=NEW, repeated=NEW)(page))
    expect(page.locator(".confirmation")).to_contain_text("Your password is changed")
    for step in (page.reload, page.go_back, page.go_forward):
        assert step().ok
    assert password_is_right(known_user(Home(clinics[0].home).users_file, "viewer"), NEW)

    def sign_out(tab):
        tab.get_by_label("Signed in as viewer").click()
        return tab.get_by_role("button", name="Sign out")

    walk(page, "/sign-out", sign_out, confirms=False)
    be_refused(page, form("/sign-in", "Sign in", name="viewer", password=PASSWORD), "is wrong")
    walk(page, "/sign-in", form("", "Sign in", password=NEW), confirms=False)
    walk(page, "/language", form("/password", "Deutsch"), confirms=False)
    expect(page.get_by_role("heading")).to_have_text("Passwort ändern")


def test_a_wrong_code_keeps_its_form_and_a_double_click_signs_in(clinics, open_page):
    """`walk` cannot take this form: a code counts once, so a repeat gets another answer."""
    page = open_page(clinics[0], "/password", "staff", refusals=True)
    page.goto("about:blank")
    change_user(Home(clinics[0].home).users_file, "staff", second_factor=True)
    form("/sign-in", "Sign in", name="staff", password=PASSWORD)(page).click()
    app = pyotp.TOTP(page.inner_text(".sign-in > code").replace(" ", ""))
    be_refused(page, form("", "Sign in", code="x"), "The code is wrong")
    click_twice("/sign-in/code", form("", "Sign in", code=app.now())(page))
    page.wait_for_url("**/studies")
    for step in (page.reload, page.go_back, page.go_forward):
        assert step().ok


@pytest.fixture
def setup(tmp_path, chromium):
    """A set-up in a thread, and its browser."""
    (tmp_path / "home").mkdir()
    home, started, stop = Home(tmp_path / "home"), queue.Queue(), trio.Event()
    views = Setup(home, {"web": 8118, "mesh": 7119, "http": 7120, "dicom": 11113})

    async def serve():
        async with trio.open_nursery() as nursery:
            address = await nursery.start(serve_http, views.app(), "127.0.0.1:0", stop)
            started.put((address, trio.lowlevel.current_trio_token()))

    thread = threading.Thread(target=trio.run, args=(serve,), daemon=True)
    thread.start()
    address, token = started.get(timeout=60)
    expect.set_options(timeout=WAIT_MS)
    with chromium.new_context(base_url=f"http://{address}", locale="en") as context:
        page = context.new_page()
        page.goto(f"/setup?key={views.key}")
        yield SimpleNamespace(page=page, home=home, views=views)
    trio.from_thread.run_sync(stop.set, trio_token=token)
    thread.join(30)


def test_each_step_of_the_setup_acts_once_and_keeps_its_text(setup):
    page = setup.page
    page.get_by_label("One organisation").check()
    page.get_by_label("Join a mesh").check()
    be_refused(page, form("", "Continue", name="North", invite="Dear Eva,"), "not an invite")
    page.locator("[name=mesh][value=found]").check()
    walk(page, "/setup", form("", "Continue"), confirms=False)
    walk(page, "/setup", form("/setup", "Continue", written=True), confirms=False)
    user = {"name": "eva", "password": PASSWORD, "repeated": NEW}
    be_refused(page, form("/setup", "Start the node", **user), "differ")
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        change_settings(setup.home.config, {"dicom.listen": (taken,)})
        be_refused(page, form("", "Start the node", repeated=PASSWORD), "port in use")
        click_twice("/setup", form("", "Start the node", free_ports=True)(page))
        expect(page.locator("progress")).to_be_visible()
    assert next_step(setup.home) is Step.DONE


def test_a_restore_shows_its_progress_and_then_its_end(setup):
    page, restore = setup.page, setup.views.restore
    begin = form("/setup/restore", "Restore", folder="disk")
    walk(page, "/setup/restore", begin, confirms=False)
    page.locator("progress").evaluate("bar => { bar.tabIndex = 0; bar.focus(); }")
    restore.progress = 3, 7
    expect(page.locator("progress")).to_have_attribute("value", "3")
    restore.progress = None
    expect(page.locator("[name=folder]")).to_have_value("disk")
