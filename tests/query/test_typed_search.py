"""What a person types finds the studies that she means."""

from datetime import date

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_SEARCH_CHARACTERS
from meshpacs.query.matching import Matcher
from meshpacs.query.query import Rules
from meshpacs.query.typed_search import birth_dates, read_search

TODAY = date(2026, 12, 23)


def _record(name, number, born, accession=""):
    return {
        0x0010_0010: (name,),
        0x0010_0020: (number,),
        0x0010_0030: (born,),
        0x0008_0050: (accession,),
        0x0008_0020: ("20261217",),
    }


EVA = _record("Muster^Eva Maria", "4711", "19700214", "A-2093")
OTHERS = [
    _record("Nevada^Olga", "14711", "19700215"),
    _record("Müller-Lüdenscheid^Éva", "K-88120", "19200214"),
    _record("Yamada^Tarou=山田^太郎", "J 18", "20010805"),
    _record("Unknown 17", "", ""),
    _record("😀^Test", "", "1951.06.09"),
]
ALL = [EVA, *OTHERS]


def _found(text, filters=()):
    search = read_search(text, filters, TODAY)
    matchers = [Matcher(query, Rules()) for query in search.queries]
    return [r for r in ALL if any(m.matches(r) for m in matchers) and search.has(r)]


@pytest.mark.parametrize(
    "text",
    [
        "Muster", "muster, eva", "Eva Muster", "MUSTER^EVA", "mus ev", "Mu*ter", "4711", "４７１１",
        "a-2093", "Muster 4711", "14.2.1970", "14. 2. 1970", "1970-02-14", "14/02/1970",
        "2/14/1970", "14.02.70", "14021970", "19700214", "muster 14.02.1970", "4711 14.02.70",
        "Muster 19700214",
    ],
)  # fmt: skip
def test_a_patient_is_found_by_whatever_a_person_knows(text):
    assert _found(text) == [EVA]


@pytest.mark.parametrize(
    ("text", "number"),
    [("ludenscheid", 1), ("Müller-Lüden", 1), ("k-88120", 1), ("14.02.20", 1), ("J 18", 2),
     ("山田", 2), ("tarou yamada", 2), ("Unknown 17", 3), ("😀", 4), ("9.6.1951", 4)],
)  # fmt: skip
def test_names_and_numbers_may_have_any_form(text, number):
    assert _found(text) == [OTHERS[number]]


@pytest.mark.parametrize("text", ["471", "Muster 4712", "Eva Nevada", "14.02.1971", "uster"])
def test_no_other_patient_is_found(text):
    assert _found(text) == []


@pytest.mark.parametrize("text", ["", "  ", "*", "- ? ,"])
def test_without_a_text_all_studies_match_that_fit_the_filters(text):
    assert _found(text) == ALL
    assert _found(text, [(0x0008_0020, ("20261218-",))]) == []


@pytest.mark.parametrize("text", ["31.02.1970", "1.1.2099", "99999999", "12.1970", "4711"])
def test_only_possible_days_are_birth_dates(text):
    assert birth_dates(text, TODAY) == ()


def test_a_long_text_is_refused():
    with pytest.raises(LocalFault, match="characters"):
        read_search("x" * (MAX_SEARCH_CHARACTERS + 1), (), TODAY)


@pytest.mark.parametrize("typed", ["Kühnbauer", "KUEHNBAUER", "kuehnb joerg", "Jörg"])
@pytest.mark.parametrize("stored", ["Kühnbauer^Jörg", "KUEHNBAUER^JOERG"])
def test_umlauts_are_found_in_both_spellings(typed, stored):
    search, record = read_search(typed, (), TODAY), _record(stored, "1", "")
    assert Matcher(search.queries[0], Rules()).matches(record)
    assert search.has(record)


@pytest.mark.parametrize(
    ("description", "referrer", "found"),
    [("thorax ct", "", True), ("THORAX mr", "", False), ("", "jan mueller", True),
     ("", "müller eva", False)],
)  # fmt: skip
def test_each_word_must_be_in_the_description_or_the_referrer(description, referrer, found):
    record = EVA | {0x0008_1030: ("CT Thorax",), 0x0008_0090: ("Müller^Jan",)}
    search = read_search("", (), TODAY, description=description, referrer=referrer)
    assert Matcher(search.queries[0], Rules()).matches(record)
    assert search.has(record) is found
