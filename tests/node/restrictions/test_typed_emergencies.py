"""Which typed texts are exact enough for emergency access."""

from datetime import date

import pytest

from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.node.restrictions.emergency_queries import requests_for
from meshpacs.query.typed_search import read_search


def requests(text):
    return requests_for(read_search(text, (), date(2026, 1, 1)).queries)


@pytest.mark.parametrize("text", ["Muster", "Unknown", "Unknown Unknown"])
def test_a_family_name_or_a_placeholder_does_not_pass_for_an_id(text):
    assert not requests(text)


def test_only_words_with_digits_are_requested_as_ids():
    ids = {
        value
        for query in requests("Unknown 1970")
        for value in dict(query.keys).get(PATIENT_ID, ())
    }
    assert "1970" in ids
    assert "UNKNOWN" not in ids
