"""The patient's own names never pass, in whatever form a sentence has them."""

import pytest

from meshpacs.deidentification.free_text import WordFilter


@pytest.mark.parametrize(
    ("name", "text", "left"),
    [
        ("Größer^Änne", "Frau Größers Blutung, Ännes Sturz", "Frau X Blutung, X Sturz"),
        ("Horvat^Ivan", "nalaz Horvata, Horvatova kći", "nalaz X, X kći"),
        ("Lee^Ann", "Lees knee, annular tear", "X knee, annular tear"),
    ],
)
def test_an_inflected_name_is_removed_and_other_words_stay(name, text, left):
    assert WordFilter([name], ()).clean(text, "", None) == left
