"""QIDO-RS: reads search requests, and writes their matches as DICOM JSON (PS3.18 10.6)."""

import re
from collections.abc import Iterable, Mapping

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_WEB_MATCHES, MAX_WEB_OFFSET
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import (
    Level,
    Record,
    attribute_by_keyword,
    attributes_to,
    first_text,
    levels_to,
)
from meshpacs.dataset.dicom_json import JsonAttribute, dicom_json
from meshpacs.node.search.sorted_page import Selector
from meshpacs.query.fuzzy_names import fuzzy_query
from meshpacs.query.matching import Predicate
from meshpacs.query.merge import QueryResult
from meshpacs.query.order import INSTANCE_NUMBER, SERIES_NUMBER, STUDY_DATE, STUDY_TIME
from meshpacs.query.parser import parse_keys, parse_query
from meshpacs.query.query import Query, Rules
from meshpacs.query.shortfalls import Reason
from meshpacs.web.dicomweb.http.responses import missing_members, quoted

OPTIONS = frozenset({
    "includefield", "limit", "offset", "fuzzymatching", "emptyvaluematching",
    "multiplevaluematching", "accept", "charset",
})  # fmt: skip
"""Query parameters that are not attributes."""


def _tags(*keywords: str) -> tuple[int, ...]:
    known = [attribute_by_keyword(keyword) for keyword in keywords]
    return tuple(attribute.tag for attribute in known if attribute is not None)


RETURNED: Mapping[Level, tuple[int, ...]] = {
    Level.STUDY: _tags(
        "StudyDate", "StudyTime", "AccessionNumber", "ModalitiesInStudy", "ReferringPhysicianName",
        "PatientName", "PatientID", "IssuerOfPatientID", "PatientBirthDate", "PatientSex",
        "StudyInstanceUID", "StudyID", "StudyDescription", "NumberOfStudyRelatedSeries",
        "NumberOfStudyRelatedInstances",
    ),
    Level.SERIES: _tags(
        "StudyInstanceUID", "Modality", "SeriesDescription", "SeriesInstanceUID", "SeriesNumber",
        "NumberOfSeriesRelatedInstances", "PerformedProcedureStepStartDate",
        "PerformedProcedureStepStartTime", "RequestAttributesSequence",
    ),
    Level.IMAGE: _tags(
        "StudyInstanceUID", "SeriesInstanceUID", "SOPClassUID", "SOPInstanceUID", "InstanceNumber",
        "Rows", "Columns", "BitsAllocated", "NumberOfFrames",
    ),
}  # fmt: skip
"""Attributes that a match always has: PS3.18 tables 10.6.3-3 to 10.6.3-5, the study's description,
and the issuer of its Patient ID. It also has those of upper levels whose UID is not in the address,
and Timezone Offset From UTC if that is known."""


class _NameSelector(Frozen):
    """The `Selector` for fuzzy names, which needs nothing but the record."""

    is_wanted: Predicate | None

    async def learn(self, records: Iterable[Record]) -> None:
        pass

    def has(self, record: Record) -> bool:
        return self.is_wanted is None or self.is_wanted(record)


class SearchRequest(Frozen):
    """One search."""

    query: Query
    returned: tuple[int, ...]
    """Tags that each match has, with or without a value."""
    limit: int
    offset: int
    selector: Selector
    """A further filter on the matches of `query`, for fuzzy names or by Patient ID."""


def read_search(
    level: Level, path: Mapping[int, str], parameters: Iterable[tuple[str, str]]
) -> SearchRequest:
    """Read a request for studies, series or instances; `path` has the UIDs of its address by tag.

    Raises:
        LocalFault: a parameter is wrong. A filter is never ignored: the answer would contain
            patients that nobody has asked for.
    """
    words = [f"{tag:08X}={uid}" for tag, uid in path.items()]
    fields: list[str] = []
    options: dict[str, str] = {}
    for name, value in parameters:
        if name.lower() == "includefield":
            fields += value.split(",")
        elif name.lower() in OPTIONS:
            options[name.lower()] = value.strip()
        else:
            words.append(f"{name}={value}")
    rules = Rules(
        empty_value=_is_true(options, "emptyvaluematching"),
        multiple_value=_is_true(options, "multiplevaluematching"),
    )
    query = parse_query(words, level, rules=rules)
    keys = dict(query.keys)
    for tag, uid in path.items():
        if set(keys[tag]) != {uid}:  # several UIDs would find more than the address names
            raise LocalFault(
                f"The address names {uid!r}, and a parameter another UID.",
                "Leave out the parameter.",
            )
    upper = {
        level,
        *(
            ancestor
            for ancestor in levels_to(level)
            if attributes.UNIQUE_KEYS[ancestor] not in path
        ),
    }
    returned = {tag for ancestor in upper for tag in RETURNED.get(ancestor, ())}
    returned |= {tag for tag, _ in query.keys}
    offered = {attribute.tag for attribute in attributes_to(level)}
    for field in fields:
        returned |= offered if field.strip().lower() == "all" else _field(field)
    returned &= offered
    offset = _number(options, "offset", 0)
    if offset > MAX_WEB_OFFSET:
        raise LocalFault(
            f"offset is {offset}, and {MAX_WEB_OFFSET} at most.",
            "Search in parts, such as StudyDate=20240101-20241231.",
        )
    order = {STUDY_DATE, STUDY_TIME, SERIES_NUMBER, INSTANCE_NUMBER} & offered
    query = replace(query, returns=tuple(sorted({*returned, *order, attributes.TIMEZONE_OFFSET})))
    selects = None
    if _is_true(options, "fuzzymatching"):
        query, selects = fuzzy_query(query)
    return SearchRequest(
        query,
        tuple(sorted(returned)),
        min(_number(options, "limit", MAX_WEB_MATCHES), MAX_WEB_MATCHES),
        offset,
        _NameSelector(selects),
    )


def _is_true(options: Mapping[str, str], name: str) -> bool:
    return options.get(name, "").lower() == "true"


def _field(name: str) -> set[int]:
    """The tag of an attribute to return, as a set; empty if the index lacks the attribute."""
    try:
        return {tag for tag, _ in parse_keys([name.strip()], Level.IMAGE)}
    except LocalFault:
        return set()


def _number(options: Mapping[str, str], name: str, default: int) -> int:
    text = options.get(name, "")
    if not text:
        return default
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise LocalFault(f"{name} is {text!r}.", "Use a whole number from 0.")
    return int(text)


# ---------------------------------------------------------------- answers


def write_match(
    request: SearchRequest, record: Record, availability: str, *, root: str
) -> dict[str, JsonAttribute]:
    """Write one match; `root` is the base URL of DICOMweb.

    A PatientID always comes with its issuer, if there is one: two clinics may give the same Patient
    ID to two patients, who must not be mistaken for one person.
    """
    returned = {tag: record.get(tag, ()) for tag in request.returned}
    if record.get(attributes.ISSUER_OF_PATIENT_ID):
        returned[attributes.ISSUER_OF_PATIENT_ID] = record[attributes.ISSUER_OF_PATIENT_ID]
    if attributes.TIMEZONE_OFFSET in record:
        returned[attributes.TIMEZONE_OFFSET] = record[attributes.TIMEZONE_OFFSET]
    document = dicom_json(returned)
    document["00080005"] = {"vr": "CS", "Value": ["ISO_IR 192"]}
    document["00080056"] = {"vr": "CS", "Value": [availability]}
    document["00081190"] = {"vr": "UR", "Value": [root + _path(request.query.level, record)]}
    return dict(sorted(document.items()))


_PATHS: Mapping[Level, tuple[tuple[str, int], ...]] = {
    level: tuple(
        (f"/{name}/", attributes.UNIQUE_KEYS[ancestor])
        for ancestor, name in zip(
            levels_to(level)[1:], ("studies", "series", "instances"), strict=False
        )
    )
    for level in (Level.STUDY, Level.SERIES, Level.IMAGE)
}


def _path(level: Level, record: Record) -> str:
    return "".join([name + quoted(first_text(record, tag)) for name, tag in _PATHS[level]])


_SHORTFALLS = {
    Reason.TRUNCATED: "More matches exist than are listed.",
    Reason.OTHER_NAME: "A study with this Patient ID differs in name from the order: see To do.",
    Reason.UNINDEXED: "Older studies are still being indexed, and may be missing.",
    Reason.UNCERTAIN: "Counts may be too low.",
    Reason.LOCKED: "Locked studies may match.",
    Reason.LOST: "Lost studies may match.",
}


def missing_answers(result: QueryResult) -> str:
    """The sentences that say why matches may be missing; empty if none can."""
    members = "" if result.report is None else missing_members(result.report, result.names)
    words = _SHORTFALLS | {Reason.MISSING: members, Reason.WITHHELD: members}
    return " ".join(dict.fromkeys(words[shortfall.reason] for shortfall in result.shortfalls))
