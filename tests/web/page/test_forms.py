"""The rules of all forms and live parts, and that no route, template or script goes round them."""

import ast
import inspect
import json
import re
import textwrap
from pathlib import Path

import pytest
import trio
import trio.testing
from starlette.responses import Response

from meshpacs.common.errors import LocalFault
from meshpacs.web.page.app import page_app
from meshpacs.web.page.forms import ChangedMeanwhile, Form, judged
from meshpacs.web.page.view_base import STATIC, Effect
from meshpacs.web.page.view_handler import ViewHandler
from meshpacs.web.sharing.app import Sharing
from meshpacs.web.submissions import KEEP_S, Submissions
from meshpacs.web.tokens import read_tokens
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

FOR_SCRIPTS = {
    "/scheduled/new/patient", "/upload/files", "/upload/directory", "/studies/fetch",
    "/studies/send", "/images/{study}/prepare", "/images/{study}/picture/{use}",
    "/images/{study}/marks", "/images/{study}/measurements", "/images/{study}/reports/draft",
    "/images/{study}/reports/sign", "/images/{study}/series/{series}/remove",
}  # fmt: skip
"""The POST routes to which no form is sent."""

OWN_WAYS = {"forms.js", "live.js", "session.js"}
"""The shared scripts, and the lock of a view, which also works in the full viewer without them."""


def sent(shown, **fields):
    return Form([*fields.items(), ("_shown", json.dumps(shown))])


def test_a_stale_form_changes_only_what_its_user_has_changed():
    form = sent({"time": "9:00", "urgent": "on"}, time="10:00", role="staff", blocked="on")
    present = {"time": "9:00", "urgent": "on", "role": "viewer", "hidden": "on"}
    assert form.merged(present) == {"time": "10:00", "role": "viewer", "hidden": "on"}


def test_only_a_third_value_is_a_conflict():
    form = sent({"time": "9:00", "note": "", "urgent": None}, time="10:00", note="a", urgent="on")
    assert form.merged({"time": "10:00", "urgent": "on"})["note"] == "a"
    with pytest.raises(ChangedMeanwhile) as conflict:
        form.merged({"time": "11:00"})
    assert conflict.value.present == {"time": "11:00"}


def test_a_decision_is_refused_unless_it_was_shown_the_present_state():
    digest = re.search('value="(.*?)"', judged({"a", "b"}))[1]
    sent({}, _judged=digest).check({"b", "a"})
    for form in (sent({}, _judged=digest), sent({})):
        with pytest.raises(LocalFault, match="has changed since it was shown"):
            form.check({"a"})


async def test_a_repeat_waits_for_the_outcome_and_an_error_is_not_kept():
    now = [0.0]
    submissions = Submissions(lambda: now[0])
    may_end = trio.Event()
    statuses = [400, 200, 201]
    outcomes = []

    async def act():
        await may_end.wait()
        return Response(status_code=statuses.pop(0))

    async def submit():
        outcomes.append((await submissions.once("key", act)).status_code)

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(submit)
        await trio.testing.wait_all_tasks_blocked()
        may_end.set()
    now[0] = KEEP_S
    assert (outcomes, submissions.outcome("key")) == ([400, 200, 200], None)


@pytest.fixture
async def browser(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        browser = Browser((await mesh.founder()).service, tmp_path / "web")
        await browser.sign_in()
        yield browser


async def test_a_secret_is_shown_once_and_only_in_its_session(browser):
    async def make():
        reply = await browser.post("/settings/tokens", {"name": "ris"}, x_form="1")
        return reply.json["location"]

    path = await make()
    own = browser.cookies
    browser.cookies = {}
    await browser.sign_in()
    assert "kept for ten minutes" in (await browser.get(path)).body.decode().partition("<main")[2]
    browser.cookies = own
    first, second = [(await browser.get(path)).body.decode().partition("<main")[2] for _ in "12"]
    assert ("<code>" in first, "<code>" in second, "only once" in second) == (True, False, True)
    assert await make() == path
    assert len(read_tokens(browser.node.context.home.tokens_file)) == 1


async def test_a_confirmation_is_shown_once_and_not_to_a_refresh(browser):
    await browser.post("/settings/sessions", {"web.idle_minutes": "20"})
    pages = [await browser.get("/settings/sessions", **h) for h in ({"x_background": "1"}, {}, {})]
    assert [b'class="confirmation' in page.body for page in pages] == [False, True, False]


def post_views(browser):
    apps = page_app(browser.node, browser.callers), Sharing(browser.node, browser.callers).app
    handlers = (route.app for app in apps for route in app.routes)
    views = (handler._view for handler in handlers if isinstance(handler, ViewHandler))
    return [view for view in views if view.method == "POST" and view.path not in FOR_SCRIPTS]


def compares(function, owner, seen):
    """Whether a function of the page, or one that it calls, uses `Form.merged` or `Form.check`."""
    if function in (Form.merged, Form.check):
        return True
    if function in seen or not getattr(function, "__module__", "").startswith("meshpacs.web"):
        return False
    seen.add(function)
    called = []
    for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function)))):
        if isinstance(node, ast.Name):
            called.append(function.__globals__.get(node.id))
        elif isinstance(node, ast.Attribute) and not isinstance(node.value, ast.Attribute):
            is_own = getattr(node.value, "id", "") == "self"
            called.append(getattr(owner if is_own else Form, node.attr, None))
    return any(compares(each, owner, seen) for each in filter(inspect.isfunction, called))


async def test_each_form_that_changes_something_merges_or_checks(browser):
    def is_safe(view):
        method = getattr(view.endpoint, "func", view.endpoint)
        return compares(method.__func__, type(method.__self__), set())

    changing = [view for view in post_views(browser) if view.effect is Effect.CHANGES]
    assert len(changing) > 30
    # A mark skips each study that has changed since it was ticked, and does not refuse all.
    assert [view.path for view in changing if not is_safe(view)] == ["/studies/marks"]


async def test_each_form_is_walked_in_a_browser(browser):
    walks = "".join(file.read_text() for file in Path(__file__).with_name("walk").glob("test_*.py"))
    assert [view.path for view in post_views(browser) if f'"{view.path}"' not in walks] == []


def test_no_script_sends_a_form_or_refreshes_a_view_in_its_own_way():
    for file in STATIC.glob("*.js"):
        own_way = re.search("setInterval|X-Background|new FormData", file.read_text("utf-8"))
        assert file.name in OWN_WAYS or not own_way, file.name
