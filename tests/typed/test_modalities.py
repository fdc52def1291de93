"""Modalities are read as codes, also from the names that people use."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.typed.modalities import read_modality, searched_codes, unusual_modality


@pytest.mark.parametrize(
    ("text", "code"), [(" ct ", "CT"), ("MRI", "MR"), ("Pet", "PT"), ("vendor_1", "VENDOR_1")]
)
def test_the_modality_of_an_examination_is_one_code(text: str, code: str) -> None:
    assert read_modality(text) == code


def test_a_name_of_several_modalities_is_refused_with_their_codes() -> None:
    with pytest.raises(LocalFault, match="CR, DX, RF, XA"):
        read_modality("X-ray")


@pytest.mark.parametrize("text", ["", "C*", "A" * 17])
def test_a_modality_must_be_a_code_string(text: str) -> None:
    with pytest.raises(LocalFault):
        read_modality(text)


def test_a_search_asks_for_each_code_and_name_once() -> None:
    assert searched_codes("pet/ct, CT; mri") == ("PT", "CT", "PET/CT", "MR", "MRI")


def test_only_a_code_outside_the_defined_terms_gets_a_warning() -> None:
    assert unusual_modality("MR") is None
    assert "VENDOR_1" in str(unusual_modality("VENDOR_1"))
