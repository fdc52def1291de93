"""Decides which patient a request for emergency access names. Wildcards and prefixes never do."""

from collections.abc import Iterator, Sequence

from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
    Record,
    Value,
    first_text,
)
from meshpacs.dataset.person_names import TRANSLITERATED, are_same_name, spellings
from meshpacs.query.naming import (
    BIRTH_DATE,
    exact_values,
    is_covered,
    named_in,
    placeholder_in,
    whole_names,
)
from meshpacs.query.order import ACCESSION
from meshpacs.query.query import Query
from meshpacs.query.typed_names import has_digit, name_key
from meshpacs.query.typed_search import typed_words

IDENTIFYING = PATIENT_ID, PATIENT_NAME, ACCESSION, STUDY_INSTANCE_UID


def requests_for(queries: Sequence[Query]) -> list[Query]:
    """The requests for the queries of one search.

    A typed word without digits is searched both as a name and as an ID. Here it is only a name, or
    a family name alone would seem to identify a patient, and to find that nothing is restricted.
    """
    has_name_query = any(PATIENT_NAME in dict(query.keys) for query in queries)
    requests = []
    for query in queries:
        keys = dict(query.keys)
        if has_name_query and PATIENT_NAME not in keys and PATIENT_ID in keys:
            keys[PATIENT_ID] = tuple(text for text in keys[PATIENT_ID] if has_digit(str(text)))
            if not keys[PATIENT_ID]:
                continue
        requests.append(_request_for(replace(query, keys=tuple(keys.items()))))
    return list(filter(None, requests))


def _request_for(query: Query) -> Query | None:
    """The exact keys of a search that describe its patient; None if they identify nobody."""
    tags = *IDENTIFYING, ISSUER_OF_PATIENT_ID, BIRTH_DATE
    keys: dict[int, Value] = {tag: v for tag, v in query.keys if tag in tags}
    if query.named and PATIENT_NAME in keys:
        keys[PATIENT_NAME] = tuple(dict.fromkeys(_as_stored(query.named[0].name)))
    request = Query(Level.STUDY, tuple(sorted(keys.items())), named=query.named)
    return request if identifies(request, is_limited=False) else None


def _as_stored(typed: str) -> Iterator[str]:
    """The values that a typed name may have: each spelling, with its words in either order."""
    for spelling in sorted({*spellings(typed), TRANSLITERATED.sub("", typed.lower())}):
        yield spelling
        words = spelling.split()
        for at in range(1, len(words)):
            first = " ".join(words[:at])
            second = " ".join(words[at:])
            yield from (f"{first}^{second}", f"{second}^{first}")


def identifies(request: Query, *, is_limited: bool) -> bool:
    """Whether a request is exact enough to identify a patient or a study.

    `is_limited` says that its sender may not browse this clinic.
    """
    if request.level is not Level.STUDY:
        return False
    if is_limited:
        return bool(named_in(request) or requested_study(request))
    tags = set(IDENTIFYING) - ({PATIENT_NAME} if is_about_unidentified(request) else set())
    return any(exact_values(request, tag) for tag in tags)


def is_about_unidentified(query: Query) -> bool:
    """Whether the name in a search is a placeholder for an unidentified patient."""
    return placeholder_in(query) == "name"


def requested_study(request: Query) -> str:
    """The Study Instance UID of a request, if it has exactly one."""
    uids = exact_values(request, STUDY_INSTANCE_UID)
    return uids[0] if len(uids) == 1 else ""


def candidates_of(request: Query) -> Query:
    """A query for the studies that `is_meant` must check, including those with a similar name."""
    keys = dict(request.keys)
    if (names := exact_values(request, PATIENT_NAME)) and (words := typed_words(names[0])):
        keys[PATIENT_NAME] = (*names, *name_key(words))
    return Query(Level.STUDY, tuple(sorted(keys.items())))


def is_meant(request: Query, record: Record) -> bool:
    """Whether a candidate has the whole name of the request, if that has one."""
    stored = first_text(record, PATIENT_NAME)
    names = exact_values(request, PATIENT_NAME)
    return not names or any(
        are_same_name(name, stored) or is_covered(stored, whole_names(name)) for name in names
    )
