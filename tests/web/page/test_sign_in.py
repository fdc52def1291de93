"""Who may see the page, and what a forged request cannot do."""

import pytest
import trio

from meshpacs.web.page.sign_in import START
from meshpacs.web.users import UserRole, change_user, remove_user
from tests.node.fake_node_service import FakeNodeService
from tests.web.page.browser import PASSWORD, Browser


@pytest.fixture
def browser(tmp_path):
    return Browser(FakeNodeService(), tmp_path)


async def test_after_signing_in_a_person_sees_the_requested_view(browser):
    asked = await browser.get("/password?x=1")
    assert asked.status == 303
    assert asked.headers["location"] == "/sign-in?next=/password%3Fx%3D1"
    assert b'name="password"' in (await browser.get(asked.headers["location"])).body
    signed_in = await browser.sign_in(next_path="/password?x=1")
    assert (signed_in.status, signed_in.headers["location"]) == (303, "/password?x=1")
    assert "httponly" in signed_in.headers["set-cookie"].lower()
    assert (await browser.get("/dicomweb/studies", sec_fetch_site="same-origin")).status == 200
    await browser.post("/sign-out")
    assert (await browser.get("/password")).headers["location"].startswith("/sign-in")


@pytest.mark.parametrize("path", ["https://x.example/", "//x.example/", "/\\x.example", "x", ""])
async def test_signing_in_leads_only_to_this_page(browser, path):
    assert (await browser.sign_in(next_path=path)).headers["location"] == START


async def test_a_wrong_password_is_refused_and_then_delayed(browser):
    statuses = [(await browser.sign_in("wrong")).status for _ in range(4)]
    assert statuses == [403, 403, 403, 429]
    assert (await browser.sign_in()).status == 429
    assert not browser.cookies


async def test_wrong_passwords_at_the_same_time_are_delayed_too(browser):
    statuses = []

    async def attempt():
        statuses.append((await browser.sign_in("wrong")).status)

    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(attempt)
    assert sorted(statuses) == [403] * 3 + [429] * 7


async def test_guessing_the_old_password_is_delayed_too(browser):
    await browser.sign_in()
    form = {"old": "wrong", "new": "another long one"}
    statuses = [(await browser.post("/password", form)).status for _ in range(4)]
    assert statuses == [403, 403, 403, 429]


@pytest.mark.parametrize(
    "headers",
    [{"sec_fetch_site": "cross-site"}, {"sec_fetch_site": "", "origin": "https://x.example"}],
)
async def test_a_form_of_another_site_changes_nothing(browser, headers):
    await browser.sign_in()
    assert (await browser.post("/sign-out", **headers)).status == 403
    stored = await browser.post("/dicomweb/studies", **headers)
    assert stored.status == 401
    assert (await browser.get("/dicomweb/studies")).status == 200


async def test_users_sign_in_behind_a_proxy_that_asks_for_a_password_of_its_own(browser):
    await browser.sign_in()
    assert (await browser.get("/password", authorization="Basic ZXZhOnByb3h5")).status == 200


async def test_a_session_ends_with_a_new_password_and_without_its_user(browser, tmp_path):
    await browser.sign_in()
    file = tmp_path / "users.json"
    change_user(file, "eva", role=UserRole.VIEWER)
    assert (await browser.get("/dicomweb/studies")).status == 200
    change_user(file, "eva", password="another long one")
    assert (await browser.get("/dicomweb/studies")).status == 401
    await browser.sign_in("another long one")
    remove_user(file, "eva")
    assert (await browser.get("/dicomweb/studies")).status == 401


async def test_the_page_speaks_the_language_of_the_browser_or_the_chosen_one(browser):
    assert b"Passwort" in (await browser.get("/sign-in", accept_language="de-AT,en;q=0.5")).body
    assert b"Password" in (await browser.get("/sign-in", accept_language="fr")).body
    chosen = await browser.post("/language", {"language": "de", "next": "/sign-in"})
    assert chosen.headers["location"] == "/sign-in"
    assert b"Passwort" in (await browser.get("/sign-in", accept_language="en")).body


async def test_a_person_changes_the_own_password_with_the_old_one(browser):
    await browser.sign_in()
    new = "another long one"
    assert (await browser.post("/password", {"old": "wrong", "new": new})).status == 403
    assert (await browser.post("/password", {"old": PASSWORD, "new": "short"})).status == 400
    form = {"old": PASSWORD, "new": new}
    assert b"differ" in (await browser.post("/password", form | {"repeated": "typo"})).body
    assert (await browser.post("/password", form)).status == 303
    assert b"Your password is changed" in (await browser.get("/password")).body
    assert (await browser.sign_in(new)).status == 303
