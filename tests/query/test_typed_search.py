"""What a person types finds the studies that she means."""

from datetime import date

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_SEARCH_CHARACTERS
from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.query.matching import Matcher
from meshpacs.query.query import Rules, beyond_limits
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
        "Muster 19700214", "14 Feb 1970", "Eva 14. Februar 1970", "Feb 14, 1970", "14.Feb 1970",
        "Eva Muster (*14. Feb. 1970)", "Muster 14 Feb 70", "Eva 1970", "1970 muster eva",
        "Muster 140270", "140270 eva",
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


@pytest.mark.parametrize(
    "text",
    ["471", "Muster 4712", "Eva Nevada", "14.02.1971", "uster", "Eva 1971", "1970", "140270",
     "Muster 150270"],
)  # fmt: skip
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


def _finds(text, record):
    search = read_search(text, (), TODAY)
    return any(Matcher(q, Rules()).matches(record) for q in search.queries) and search.has(record)


@pytest.mark.parametrize(
    ("typed", "stored"),
    [("MUSTERA", "MUSTERA"), ("mustera", "MusterA"), ("ab-12x", "aB-12x"), ("AB CD", "ab cd"),
     ("mustermann", "MUSTERMANN"), ("olga mustera", "MUSTERA"), ("mustera 1970", "MUSTERA"),
     ("mustera 14.2.1970", "MUSTERA"), ("müller", "MÜLLER"), ("k-88*", "K-88120"),
     ("Olga 1999", "1999")],
)  # fmt: skip
def test_an_id_is_found_without_digits_and_in_any_case(typed, stored):
    assert _finds(typed, _record("Nevada^Olga", stored, "19700214"))


@pytest.mark.parametrize(
    ("typed", "stored"),
    [("obrien", "O'Brien^Sean"), ("obrien", "O’BRIEN"), ("O'Brien", "OBRIEN"), ("brien", "O'Brien"),
     ("vanderberg", "van der Berg^Jan"), ("van der berg", "Vanderberg^Jan"),
     ("vanderb jan", "Vander Berg^Jan"), ("alhassan", "Al-Hassan"), ("mcdonald", "Mc Donald"),
     ("vonmueller", "von Müller"), ("Phantom 2024", "Phantom^2024"), ("x" * 70, "X" * 70)],
)  # fmt: skip
def test_a_name_is_found_with_or_without_its_spaces_and_apostrophes(typed, stored):
    assert _finds(typed, _record(stored, "1", ""))


def test_a_word_does_not_reach_from_the_family_name_into_the_given_name():
    assert not read_search("leanna", (), TODAY).has(_record("Le^Anna", "1", ""))


@pytest.mark.parametrize(
    ("text", "count", "by_id"),
    [("Muster", 2, 1), ("Eva Muster", 2, 1), ("Mu*", 1, 0), ("Eva Muster 3. März 1970", 1, 0),
     ("4711", 2, 1), ("Eva 1970", 4, 1), (" ".join(f"abcdef{n}" for n in range(25)), 3, 1),
     ("dedededede" * 6, 2, 1)],
)  # fmt: skip
def test_a_text_takes_few_small_queries_and_one_at_most_by_id(text, count, by_id):
    queries = read_search(text, (), TODAY).queries
    assert (len(queries), sum(PATIENT_ID in dict(q.keys) for q in queries)) == (count, by_id)
    assert not any(map(beyond_limits, queries))


def test_a_name_does_not_replace_the_filter_for_an_id():
    (query,) = read_search("Muster", [(PATIENT_ID, ("4711",))], TODAY).queries
    assert dict(query.keys)[PATIENT_ID] == ("4711",)
