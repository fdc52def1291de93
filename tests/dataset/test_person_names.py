"""Different spellings of a name fold to the same text."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshpacs.dataset.person_names import (
    NameKey,
    are_same_name,
    differ_in_writing,
    fold_groups,
    fold_name,
    fold_text,
    person_name,
    readable_names,
    umlaut_spellings,
)

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)


@pytest.mark.parametrize(
    ("text", "folded"),
    [
        ("Müller^Hans", "muller^hans"),
        (" Müller ^ Hans ^^^", "muller^hans"),
        ("SMITH  JONES^Ann\0", "smith jones^ann"),
        ("Straße", "strasse"),
        ("Ærø^Þór", "aero^thor"),
        ("İstanbul", "istanbul"),
        ("Yamada^Tarou=山田^太郎=やまだ^たろう", "yamada^tarou=山田^太郎=やまだ^たろう"),
        ("=山田==", "=山田"),
        ("ｶﾞﾝﾀﾞﾑ", "ガンダム"),
        ("a=b=c=d", "a=b=c"),
        ("Jean＝Paul≠", "jean paul"),
        ("^^=^", ""),
        ("", ""),
    ],
)
def test_a_name_is_folded(text: str, folded: str) -> None:
    assert fold_name(text) == folded


@pytest.mark.expensive
@settings(max_examples=500, deadline=None)
@given(texts)
def test_folding_again_changes_nothing(text: str) -> None:
    once = fold_name(text)
    assert fold_name(once) == once
    assert fold_text(fold_text(text)) == fold_text(text)


@settings(max_examples=300, deadline=None)
@given(texts)
def test_case_is_ignored(text: str) -> None:
    if text.isascii():
        assert fold_name(text.upper()) == fold_name(text.lower())


@settings(max_examples=300, deadline=None)
@given(texts)
def test_a_name_is_found_by_itself_and_by_its_folded_form(text: str) -> None:
    assert "*" in text or NameKey(text).matches(text)
    folded = fold_name(text)
    if not {"*", "?"} & set(folded):
        assert NameKey(folded).matches(text)


def test_groups_keep_their_positions() -> None:
    assert fold_groups("=山田") == ("", "山田")
    assert fold_groups("A=") == ("a",)
    assert fold_groups("==c") == ("", "", "c")


def test_a_name_is_readable_in_each_script_that_it_has():
    assert readable_names("Yamada^Tarou=山田^太郎=") == ("Yamada, Tarou", "山田, 太郎")
    assert readable_names("Muster^Eva^Maria^Dr.") == ("Muster, Dr. Eva Maria",)
    assert readable_names("^Eva") == ("Eva",)
    assert readable_names("^^=") == ()


@pytest.mark.parametrize(
    ("other", "same"),
    [
        ("MUELLER^JURGEN", False),
        ("Mueller^Jürgen^^", True),
        ("Mu\u0308ller^Juergen", True),
        ("Jürgen Müller-Roth", False),
        ("Müller^Jörg", False),
        ("Müller", False),
        ("", False),
    ],
)
def test_names_are_the_same_in_each_spelling_of_their_umlauts(other, same):
    assert are_same_name("Müller^Jürgen", other) is same


@pytest.mark.parametrize(
    ("value", "shown"),
    [("Yamada^Tarou=山田^太郎", "Yamada, Tarou"), ("^=山田^太郎", "山田, 太郎"), ("^^", "")],
)
def test_a_name_is_shown_by_its_first_group_that_is_not_empty(value: str, shown: str) -> None:
    assert person_name(value) == shown


@pytest.mark.parametrize(
    ("one", "other", "differ"),
    [
        ("Nguyễn^Hùng", "Nguyễn^Hưng", True),
        ("Nguyễn^Hùng", "Nguyễn^Hung", True),
        ("Nguyễn^Hùng", "NGUYEN^HUNG", False),
        ("Nguyễn^Hùng", "NGUYỄN^HU\u0300NG^^", False),
        ("Müller^René", "Mueller^René", False),
        ("Groß^Jürgen", "GROSS^JÜRGEN", False),
        ("Yılmaz^Çelik^Ali", "YILMAZ^ÇELİK^ALİ", False),
        ("D’Amico^Niccolò", "D'Amico^Niccolò", False),
        ("Wang^Wei=王^伟", "Wang^Wei=王^薇", True),
        ("Wang^Wei=王^伟", "Wang^Wei", False),
        ("Wang^Wei=王^伟", "王伟", False),
        ("Sato^Yu=佐藤^優=さとう^ゆう", "Satou^Yuu=佐藤^優=サトウ^ユウ", False),
    ],
)
def test_names_differ_in_ideographs_or_accents_only_if_both_have_some(one, other, differ):
    assert differ_in_writing(one, other) is differ_in_writing(other, one) is differ


def test_each_umlaut_is_searched_in_both_spellings() -> None:
    assert set(umlaut_spellings("Mueßö")) == {"muessoe", "muesso", "mussoe", "musso"}
