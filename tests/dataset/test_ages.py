"""The age at a study follows from the birth date."""

import pytest

from meshpacs.dataset.ages import age_at


@pytest.mark.parametrize(
    ("born", "age"),
    [
        ("19700115", "054Y"), ("1970.01.16", "053Y"), ("20220116", "023M"), ("20231231", "015D"),
        ("20240116", ""), ("19000101", ""), ("19700230", ""), ("", ""),
    ],
)  # fmt: skip
def test_an_age_is_in_completed_units_and_needs_a_real_birth_date(born, age):
    assert age_at(born, "20240115") == age
