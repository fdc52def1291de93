"""How lists are read."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.typed.lists import read_list, read_words, write_list


@pytest.mark.parametrize(
    "text",
    ["smith,  jones, St. Mary's", "“smith,  jones”\r\nSt. Mary's;", "[smith,  jones,St. Mary's]"],
)
def test_a_known_or_quoted_name_keeps_its_comma(text):
    assert read_list(text, names=["Smith", "Smith, Jones"]) == ("smith,  jones", "St. Mary's")


def test_a_written_list_reads_the_same_again():
    entries = ("A,B", "C D", "E;")
    assert read_list(write_list(entries)) == entries


def test_the_brackets_of_addresses_are_no_list():
    assert read_words("[::1] [::2]") == ("[::1]", "[::2]")


def test_a_quote_that_is_not_closed_is_refused():
    with pytest.raises(LocalFault, match="unmatched quotation mark"):
        read_list('"North, South')
