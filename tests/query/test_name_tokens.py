"""The tokens of a name find every name that it covers."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from meshpacs.query.name_tokens import asked_tokens, stored_tokens
from meshpacs.query.naming import birth_day, is_covered, whole_names
from meshpacs.query.query import NamedPatient

TOKEN_WORDS = st.sampled_from(
    [
        "Ali",
        "Eva",
        "Maria",
        "Huber",
        "van",
        "Thi",
        "Baby",
        "Male",
        "Müller",
        "Mueller",
        "A",
        "山",
        "田",
    ]
)
TOKEN_PARTS = st.lists(TOKEN_WORDS, max_size=3).map(" ".join)
TOKEN_NAMES = st.lists(TOKEN_PARTS, min_size=1, max_size=3).map("^".join)


@settings(max_examples=600)
@given(TOKEN_NAMES, TOKEN_WORDS, st.integers(0, 8))
@example("Ali^Ali", "Eva", 0)
@example("Huber^Baby", "Eva", 0)
@example("山田^太郎", "田", 0)
@example("Unknown^Unknown", "Eva", 0)
@example("van Huber^Eva Maria", "Ali", 3)
def test_each_covered_name_shares_a_token(stored, further, dropped):
    words = stored.replace("^", " ").split()
    shorter = words[:dropped] + words[dropped + 1 :]
    day = birth_day("19700214")
    for asked in (stored, f"{stored} {further}", " ".join(reversed(words)), " ".join(shorter)):
        if is_covered(stored, whole_names(asked)):
            assert stored_tokens(stored, day) & {*asked_tokens(NamedPatient(asked, "19700214"))}


@pytest.mark.parametrize("name", ["Huber", "Unknown^Unknown"])
def test_a_name_that_names_nobody_has_no_stored_token(name):
    assert not stored_tokens(name, birth_day("19700214"))
