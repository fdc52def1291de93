"""The values that `find` accepts for a key."""

from datetime import date

import numpy as np
import pytest

from meshpacs.client.keys import search_key
from meshpacs.errors import LocalFault


@pytest.mark.parametrize(
    ("keyword", "value", "text"),
    [
        ("PatientID", "4711.0", "4711.0"),
        ("PatientID", "nan", "nan"),
        ("PatientID", "", ""),
        ("PatientID", "*", "*"),
        ("PatientID", np.array([4711, 4712]), "4711\\4712"),
        ("PatientWeight", 70.5, "70.5"),
        ("SeriesNumber", [2, np.float32(3)], "2\\3.0"),
        ("StudyDate", date(2024, 1, 31), "20240131"),
        ("StudyDate", np.datetime64("2024-01-31"), "20240131"),
    ],
)
def test_texts_integers_dates_and_the_numbers_of_numeric_keys_pass(keyword, value, text):
    assert search_key(keyword, value) == f"{keyword}={text}"


@pytest.mark.parametrize(
    ("keyword", "value", "cause"),
    [
        ("PatientID", 4711.0, "4711.0 is a float"),
        ("AccessionNumber", np.array([1], dtype="float32"), "1.0 is a float"),
        ("StudyDate", 20240131.0, "is a float"),
        ("PatientID", [4711.0, float("nan")], "nan, which stands for an empty cell"),
        ("PatientID", ["4711", None], "empty cell"),
        ("PatientID", " ", "only spaces"),
        ("PatientName", ["Muster*", "\t"], "only spaces"),
        ("PatientWeight", float("nan"), "empty cell"),
        ("StudyDate", np.datetime64("NaT", "D"), "NaT, which stands for an empty cell"),
    ],
)
def test_empty_cells_and_floats_for_texts_are_refused(keyword, value, cause):
    with pytest.raises(LocalFault, match=cause):
        search_key(keyword, value)
