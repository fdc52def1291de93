"""Text files that people type, in the encodings of their editors."""

from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.text_files import guess_text, parse_toml, read_text, text_lines

TEXT = 'name = "Café Süd"\nsize = 4\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_each_encoding_and_line_end_gives_the_same_text(
    tmp_path: Path, encoding: str, line_end: str
) -> None:
    file = tmp_path / "typed.toml"
    file.write_bytes(TEXT.replace("\n", line_end).encode(encoding))
    assert read_text(file) == TEXT
    with file.open("rb") as raw, text_lines(raw, "typed.toml") as lines:
        assert list(lines) == TEXT.splitlines(keepends=True)


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (TEXT.encode("cp1252"), "line 1: a character is not in UTF-8"),
        (b"a = 1\n" * 6 + "ü".encode("cp1252"), "line 7: a character"),
        (TEXT.encode("utf-16")[:-1], "a character is not in UTF-8"),
        (b"PK\x03\x04rest", "is a workbook or another zip file"),
        (b"{\\rtf1 name}", "is a formatted document"),
        (b" " * ((16 << 20) + 1), "has more than"),
    ],
)
def test_what_is_no_text_is_refused_with_the_cause(
    tmp_path: Path, raw: bytes, message: str
) -> None:
    (tmp_path / "typed.toml").write_bytes(raw)
    with pytest.raises(LocalFault, match=message):
        read_text(tmp_path / "typed.toml")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", [TEXT, f"\ufeff{TEXT}", "", "\ufeff"])
def test_unicode_is_not_guessed_with_or_without_its_mark(encoding: str, text: str) -> None:
    assert guess_text(text.encode(encoding), "f") == (text.lstrip("\ufeff"), False, True)


def test_other_bytes_are_read_in_the_legacy_encoding() -> None:
    assert guess_text(TEXT.encode("cp1252"), "f") == (TEXT, True, True)
    assert guess_text("слева".encode("cp1251"), "f", "cp1251") == ("слева", True, True)


@pytest.mark.parametrize(
    "raw",
    [
        TEXT.encode("cp850"),
        b"\xef\xbb\xbf" + TEXT.encode("cp1252"),
        TEXT.encode("utf-16")[:-1],
        TEXT.encode("utf-16-le")[:-1],
    ],
)
def test_no_third_encoding_is_guessed_and_none_for_damaged_unicode(raw: bytes) -> None:
    assert not guess_text(raw, "f").is_valid


def test_a_byte_that_fits_no_encoding_spoils_only_its_own_character() -> None:
    assert guess_text(b"M\x81ller S\xfcd", "f").text == "M\ufffdller Süd"


def test_a_missing_file_and_a_folder_are_refused(tmp_path: Path) -> None:
    with pytest.raises(LocalFault, match="does not exist"):
        read_text(tmp_path / "nothing")
    with pytest.raises(LocalFault, match="cannot be read"):
        read_text(tmp_path)


@pytest.mark.parametrize(
    ("text", "mend"),
    [
        ("size = 4\nname = “North”", "straight quotation marks"),
        ("name =\N{NO-BREAK SPACE}4", "no-break space"),
        ("```toml\nsize = 4\n```", "begin with ```"),
        ('file = "C:\\data\\week.csv"', "/ instead of"),
        ("size = 2,000", "2_000 for thousands"),
        ("strategy = ball", "in quotation marks"),
        ("repaired = True", "true and false in lower case"),
        ("size = 4 nodes", "Correct that line"),
        ("sizes = [4,", "Correct that line"),
    ],
)
def test_common_mistakes_in_toml_are_named(text: str, mend: str) -> None:
    with pytest.raises(LocalFault, match=r"typed\.toml is not TOML") as caught:
        parse_toml(text, "typed.toml")
    assert mend in caught.value.mend


@pytest.mark.parametrize("value", ["[" * 5000, "9" * 5000], ids=["nested", "long"])
def test_a_value_past_the_limits_of_the_parser_is_refused(value: str) -> None:
    with pytest.raises(LocalFault, match=r"typed\.toml has a value that is too long"):
        parse_toml(f"size = {value}", "typed.toml")
