"""Names of character sets, as HL7 table 0211 has them and as people write them."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.typed.hl7_charsets import UTF_8, codec_of


@pytest.mark.parametrize(
    ("charset", "raw", "text"),
    [
        (UTF_8, b"M\xc3\xbcller", "Müller"),
        (" utf-8 ", b"M\xc3\xbcller", "Müller"),
        ("ISO_IR 192", b"M\xc3\xbcller", "Müller"),
        ("8859/2", b"\xa3ukasz", "Łukasz"),
        ("ISO-8859-15", b"\xa4", "€"),
        ("windows-1251", b"\xc8\xe2\xe0\xed", "Иван"),
        ("8859/1", b"\x8aimon", "Šimon"),  # only its superset on Windows has this letter
    ],
)
def test_a_character_set_is_known_by_each_of_its_names(charset: str, raw: bytes, text: str) -> None:
    assert raw.decode(codec_of(charset)) == text


@pytest.mark.parametrize("charset", ["", "8859/12", "UTF-16", "rot13"])
def test_an_unknown_character_set_is_refused_by_name(charset: str) -> None:
    with pytest.raises(LocalFault, match=repr(charset)):
        codec_of(charset)
