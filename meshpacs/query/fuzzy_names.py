"""Fuzzy matching of person names (PS3.4 C.2.2.2.1, PS3.18 8.3.4.2), as in the page's search field.

Each word of a key must begin a part of the name, in any order, and Mueller finds Müller. Members
get wild cards, and the querying node selects the matches.
"""

from collections.abc import Sequence

from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Record, attribute_by_tag, levels_to
from meshpacs.dataset.person_names import NameKey
from meshpacs.query.matching import EMPTY, Predicate
from meshpacs.query.naming import named_by_keys
from meshpacs.query.query import Query, beyond_limits
from meshpacs.query.typed_names import is_in_name, name_key
from meshpacs.query.typed_search import typed_words


def fuzzy_query(query: Query) -> tuple[Query, Predicate]:
    """Return a wider query for the candidates, and a test that selects the fuzzy matches.

    All literal matches are among them.
    """
    keys = dict(query.keys)
    predicates = []
    for tag, value in query.keys:
        known = attribute_by_tag(tag)
        if known is None or known.vr != "PN" or known.level not in levels_to(query.level):
            continue
        texts = [text for text in value if isinstance(text, str)]
        words = [typed_words(text) for text in texts]
        needs_all = query.rules.multiple_value and known.many
        if texts and all(words) and EMPTY not in texts and not needs_all:
            keys[tag] = (*texts, *(pattern for its in words for pattern in name_key(its)))
            predicates.append(_predicate(tag, texts, words))
    wider = replace(query, keys=tuple(keys.items()), named=named_by_keys(query) or None)
    if beyond_limits(wider):
        return query, lambda _: True
    return wider, lambda record: all(predicate(record) for predicate in predicates)


def _predicate(tag: int, texts: Sequence[str], words: Sequence[Sequence[str]]) -> Predicate:
    literal = [NameKey(text) for text in texts]

    def matches(record: Record) -> bool:
        return any(
            any(key.matches(name) for key in literal)
            or any(all(is_in_name(word, name) for word in its) for its in words)
            for name in record.get(tag, ())
            if isinstance(name, str)
        )

    return matches
