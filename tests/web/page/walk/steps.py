"""Takes a form through a refusal, a double click, Back, reload, and a second tab.

Each file of this folder walks the forms of one subject. `test_forms.py` fails for a route without
a walk.
"""

import re
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

MARKS = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(600)]

REFUSED = "refused"
"""For `second_tab`: the same decision in a tab that was opened before is refused."""

_VALUES = "form => [...new FormData(form)].map(([name, value]) => [name, value.name ?? value])"
_OTHER_SITE = {"origin": "http://other.example", "sec-fetch-site": "cross-site"}


def walk(page, route, fill, *, second_tab=None, asks=False, confirms=True):
    """Send a form of `route` in all these ways; it acts once. The caller then checks the result.

    `page` is from `open_page(..., refusals=True)`. `fill(tab)` opens the view, fills the form, and
    returns its button. `second_tab` is `REFUSED`, or a function like `fill` that changes another
    field, which must be saved too; None only for a form that adds or reads. `asks`: the form asks
    first. `confirms`: False only for a form that reads.
    """
    stale = None
    if second_tab:
        tab = page.context.new_page()
        tab.route("**", _without_refreshes)
        tab.on("dialog", lambda dialog: dialog.accept())
        stale = (fill if second_tab is REFUSED else second_tab)(tab)
    button = fill(page)
    questions = []
    posts = []

    def agree(dialog):
        questions.append(dialog.type)
        dialog.accept()

    def note(request):
        if _is_post_to(route, request):
            posts.append(request)

    page.on("dialog", agree)
    page.on("request", note)
    _be_refused(page, route, button)
    posts.clear()
    _click_twice(page, route, button, confirms)
    assert len(posts) == 1
    assert ("confirm" in questions) == asks
    for step in (page.reload, page.go_back, page.go_forward):
        response = step()
        assert response is None or response.status < 500
    assert len(posts) == 1
    page.remove_listener("dialog", agree)
    page.remove_listener("request", note)
    if stale:
        _send_stale(route, stale, is_refused=second_tab is REFUSED)


def _without_refreshes(route):
    """Keep a tab as it was, like one in the background."""
    is_refresh = "x-background" in route.request.headers and "/session" not in route.request.url
    route.abort() if is_refresh else route.continue_()


def _is_post_to(route, request):
    path = urlsplit(request.url).path
    return request.method == "POST" and re.fullmatch(re.sub(r"{.*?}", "[^/]+", route), path)


def _form_of(button):
    return button.evaluate_handle("button => button.form").as_element()


def _be_refused(page, route, button):
    """The node refuses each form that seems to come from another site."""

    def from_other_site(sent):
        if not _is_post_to(route, sent.request):
            return sent.fallback()
        return sent.fulfill(response=sent.fetch(headers=sent.request.headers | _OTHER_SITE))

    form = _form_of(button)
    typed = form.evaluate(_VALUES)
    page.route("**", from_other_site)
    button.click()
    assert "another site" in form.wait_for_selector(".form-message[role=alert]").inner_text()
    page.unroute("**", from_other_site)
    assert form.evaluate(_VALUES) == typed


def _click_twice(page, route, button, confirms):
    """The request also reaches the node twice, as if its first answer had been lost."""
    answers = []

    def twice(sent):
        if not _is_post_to(route, sent.request):
            return sent.fallback()
        answers.extend([sent.fetch(), sent.fetch()])
        return sent.fulfill(response=answers[1])

    page.evaluate("window.isBeforeSubmit = true")
    page.route("**", twice)
    with page.expect_response(lambda response: _is_post_to(route, response.request)):
        button.evaluate("button => { button.click(); button.click(); }")
    assert answers[0].ok, answers[0].text()
    answer = answers[0].json()
    assert answers[1].json() == answer
    if "location" in answer:
        page.wait_for_function("() => !window.isBeforeSubmit")
        page.wait_for_load_state()
    page.unroute("**", twice)
    if confirms and "page" not in answer and "/result/" not in page.url:
        expect(page.locator(".confirmation, .form-message[role=status]")).to_be_visible()


def _send_stale(route, button, *, is_refused):
    tab = button.page
    form = _form_of(button)
    with tab.expect_response(lambda response: _is_post_to(route, response.request)) as sent:
        button.click()
    assert sent.value.status == (400 if is_refused else 200)
    if is_refused:
        form.wait_for_selector(".form-message[role=alert]")
    tab.close()
