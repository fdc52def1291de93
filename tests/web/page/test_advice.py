"""The page gives the node's problems and errors in the user's language."""

import ast
import errno
import os

import pytest

from meshpacs.common.errors import Unavailable
from meshpacs.common.phrases import counted, phrase
from meshpacs.node.core.checks import day_of
from meshpacs.web.page.advice import advice_html, advice_text, translations
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser
from tests.web.page.message_templates import (
    has_words,
    literals,
    messages,
    place,
    placeholders,
    templates,
    untranslatable,
)

FROM_THE_SYSTEM = {
    "Connection refused",
    "No route to host",
    "Network is unreachable",
    "Address already in use",
}


def test_each_placeholder_has_a_value():
    unfilled = [
        place(each)
        for message in messages()
        for text in message.texts
        for each in literals(text)
        if message.is_shown
        and isinstance(each, ast.Constant)
        and not placeholders(each.value) <= message.values.keys()
    ]
    assert unfilled == []


@pytest.mark.parametrize("language", ["en", "de"])
@pytest.mark.journey
def test_each_translation_has_a_template_and_uses_only_its_placeholders(language):
    stale = translations(language).keys() - templates().keys() - FROM_THE_SYSTEM
    assert list(filter(has_words, stale)) == []
    for template, translation in translations(language).items():
        assert placeholders(translation) <= placeholders(template), template


def test_messages_are_translated_with_their_parts_and_names_stay():
    some = counted(3, "study has", "studies have")
    assert (
        advice_text("de", phrase("{name}: {some}", name="unknown", some=some))
        == "unknown: 3 Studien haben"
    )
    fault = Unavailable("{address} cannot be reached: {cause}.", "Something `new`.")
    fault.format(address="St. Anna", cause=phrase(os.strerror(errno.ECONNREFUSED)))
    assert (
        advice_text("de", str(fault))
        == "St. Anna ist nicht erreichbar: Verbindung abgelehnt. Something new."
    )
    assert advice_text("de", day_of(1_799_409_600_000_000)).endswith(".01.2027")


async def test_errors_of_views_and_of_streams_are_in_the_users_language(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        browser = Browser((await mesh.founder()).service, tmp_path / "web")
        await browser.sign_in()
        view = await browser.get("/privacy/study/1.2", accept_language="de")
        stream = await browser.post("/studies/fetch", {"study": "1.2"}, accept_language="de")
    for reply in (view, stream):
        assert b"Keine Einrichtung" in reply.body
        assert b"`" not in reply.body


def test_advice_links_to_the_form_only_for_who_may_use_it():
    remedy = "Make backups: `meshpacs backup FOLDER`."
    linked = 'Make <a href="/pacs/settings/backup">backups</a>.'
    assert advice_html("en", remedy, lambda path: f"/pacs{path}") == linked
    assert advice_html("en", remedy) == "Make backups."


def test_names_stay_text_and_commands_are_shown_as_code():
    text = phrase(
        "The background worker {name} keeps failing. {cause}",
        name="<b>[x](/y){cause}",
        cause=phrase("Run `a <i>` [x](/y)"),
    )
    shown = advice_html("de", text, str)
    assert " &lt;b&gt;[x](/y){cause} " in shown.partition("<span")[0]
    assert shown.endswith('<span lang="en">Run </span><code>a &lt;i&gt;</code> [x](/y)')


def test_each_message_that_the_page_can_show_has_a_german_text():
    shown = [key for key, uses in templates().items() if any(each.is_shown for each in uses)]
    assert len(shown) > 1000
    assert [key for key in shown if key not in translations("de")] == []


def test_each_message_that_the_page_can_show_is_a_template():
    assert [place(node) for node, _ in untranslatable()] == []
