"""All languages have the same texts."""

import re
import string
from importlib.resources import files

from meshpacs.common.quantities import size
from meshpacs.node.core.recent_events import SHOWN
from meshpacs.web.page.texts import languages, texts_in


def _fields(language):
    texts = texts_in(language)
    return {
        (section, name, form): {field for _, field, _, _ in string.Formatter().parse(text) if field}
        for section, entries in texts._texts.items()
        for name, entry in entries.items()
        for form, text in (entry if isinstance(entry, dict) else {"": entry}).items()
        if form != "one"
    }


def test_all_languages_have_the_same_texts_with_the_same_values():
    assert "de" in languages()
    for language in languages():
        assert _fields(language) == _fields("en")


def test_numbers_and_days_are_written_as_the_language_does():
    english, german = texts_in("en"), texts_in("de")
    assert (english.number(1184), german.number(1184)) == ("1,184", "1.184")
    assert (english.day("20261217"), german.day("2026.12.17")) == ("2026-12-17", "17.12.2026")
    assert english.day("about 1970") == "about 1970"
    assert english("layout.clinics", n=1) == "one clinic"


def test_an_age_has_the_unit_that_fits():
    ages = [texts_in("en").age(1, now_us=1 + n * 60_000_000) for n in (-5, 59, 60, 48 * 60)]
    assert ages == ["just now", "59 min ago", "1 h ago", "2 days ago"]


def test_each_event_that_is_shown_has_a_text():
    assert texts_in("en").section("events").keys() == SHOWN


def test_each_reason_why_an_image_is_not_shown_has_a_text():
    script = (files("meshpacs.web.page") / "static/images/decoding.js").read_text()
    reasons = set(re.findall(r'throw new Undecodable\("(\w+)"', script))
    assert "throw new Error" not in script
    assert reasons == {name for name in texts_in("en").section("images") if "pixels_" in name}


def test_each_text_that_a_template_names_exists():
    for file in (files("meshpacs.web.page") / "templates").iterdir():
        for section, name in re.findall(
            r"""\bt\(["'](\w+)\.(\w+)["'](?:[,)]| if)""", file.read_text("utf-8")
        ):
            assert name in texts_in("en").section(section), file.name


def test_the_page_writes_a_size_as_commands_do():
    counts = 400, 1500, 123_456_789
    assert [texts_in("en").size(count) for count in counts] == [size(count) for count in counts]
    assert [texts_in("de").size(count) for count in counts] == ["400 B", "1,5 kB", "123 MB"]
