"""Tests of words.py."""

import pytest

from meshpacs.dataset.words import split_words, word_spans


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("t2_TSE 1.5mm, O'Neil^Ann", "t2 tse 1 5mm o neil ann"),
        ("Schädel Straße ŁÓDŹ Scha\u0308del", "schadel strasse lodz schadel"),
        ("右気胸CT ｶﾞﾝ", "右 気 胸 ct ガ ン"),
        ("ＣＴ ½ Oʼneil", "ct 1 2 o neil"),
        ("हिन्दी ปอด", "हिन्दी ป อ ด"),
        (" \u0301-–", ""),
    ],
)
def test_words_are_folded_runs_of_letters_or_single_characters(text: str, words: str) -> None:
    assert split_words(text) == words.split()
    assert [word for _, _, word in word_spans(text)] == words.split()
    assert split_words(words) == words.split()


def test_spans_are_places_in_the_original_text() -> None:
    assert [*word_spans("Fuß, re.")] == [(0, 3, "fuss"), (5, 7, "re")]
    assert [*word_spans("A b")] == [(0, 1, "a"), (2, 3, "b")]
