"""Searching finds what matching every record finds; rows, patients and limits."""

from collections.abc import Iterator, Mapping
from functools import cache
from itertools import permutations
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from meshpacs.archive.archive import Archive
from meshpacs.archive.index.conditions import conditions_of
from meshpacs.archive.index.search import START, Position
from meshpacs.common.errors import Refused
from meshpacs.common.instances import StudyState, study_root
from meshpacs.common.limits import MAX_ROWS_PER_HOLDER
from meshpacs.dataset.attributes import (
    LEVELS,
    PATIENT_ID,
    PATIENT_NAME,
    UNIQUE_KEYS,
    Level,
    Record,
    Value,
    first_text,
)
from meshpacs.dataset.person_names import fold_name
from meshpacs.query.matching import matches, search_level
from meshpacs.query.query import Query, Row, Rules
from tests.dataset.small_files import corpus, instance, tag_of, take

ISSUER = 0x0010_0021
STUDY_UID = UNIQUE_KEYS[Level.STUDY]


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Archive]:
    """All real files, and a few with unusual values."""
    with Archive.open(tmp_path_factory.mktemp("real")) as archive:
        for path in corpus():
            try:
                take(archive, path.read_bytes())
            except Refused:
                continue
        odd: list[Mapping[str, str]] = [
            {"PatientName": "Müller^Ärne", "SpecificCharacterSet_": "ISO_IR 100"},
            {"PatientName": "GROSSMANN^J=\xdf^?", "StudyDate": "2004.01.19"},
            {"PatientName": "Doe^Jane\\Doe^Joan", "PatientID": "12\\34", "StudyDate": "no date"},
            {"PatientName": "Gro\xdfmann^J", "PatientID": "A*B?C", "AccessionNumber": "1\\2"},
            {"StudyDate": "20040119\\20050101", "PatientBirthDate": "19000101"},
        ]
        for i, texts in enumerate(odd):
            kept = {k: v for k, v in texts.items() if k[-1] != "_"}
            take(archive, instance(f"2.1.{i}", study=f"2.2.{i}", series=f"2.3.{i}", **kept))
        archive.index_terms()
        take(archive, instance("2.1.9", study="2.2.9", series="2.3.9", PatientName="Pending^P"))
        yield archive


@cache
def everything(archive: Archive, level: Level) -> list[Record]:
    return [row.record for row in archive.search(Query(level)).rows]


def found(archive: Archive, keys: Mapping[str, str], level: Level = Level.STUDY) -> list[Row]:
    wanted = tuple(sorted((tag_of(k), (v,) if v else ()) for k, v in keys.items()))
    return list(archive.search(Query(level, wanted)).rows)


# Compared with matching every record

TRICKS = ("{}", "{}*", "*{}", "*{}*", "?{}", "{}?", "*", "", "{}-", "-{}", "{}-{}", '""', "no")


@st.composite
def queries(draw: st.DrawFn, archive: Archive) -> Query:
    """A query for values that the archive has, changed in many ways."""
    level = draw(st.sampled_from(LEVELS))
    rules = draw(st.builds(Rules, *[st.booleans()] * 4))
    records = everything(archive, draw(st.sampled_from(LEVELS)) if rules.relational else level)
    keys: dict[int, Value] = {}
    favourites = [
        tag_of(k)
        for k in ("PatientName", "PatientID", "StudyDate", "AccessionNumber", "PatientBirthDate",
                  "StudyInstanceUID", "Modality", "ModalitiesInStudy", "SOPClassUID")
    ]  # fmt: skip
    for _ in range(draw(st.integers(1, 3))):
        record = draw(st.sampled_from(records))
        tag = draw(st.sampled_from(sorted(record)) | st.sampled_from(favourites))
        values = [v for v in record.get(tag, ()) if isinstance(v, str)] or ["20040119"]
        texts = []
        for _ in range(draw(st.integers(1, 2))):
            text = draw(st.sampled_from(values))
            start = draw(st.integers(0, len(text)))
            end = draw(st.integers(start, len(text)))
            if draw(st.booleans()):
                start, end = 0, len(text)
            bent = draw(st.sampled_from(TRICKS)).format(text[start:end], text[start:end])
            texts.append(draw(st.sampled_from([bent, bent.lower(), bent.swapcase(), bent + " "])))
        keys[tag] = tuple(texts)
    return Query(level, tuple(sorted(keys.items())), rules=rules)


@pytest.mark.expensive
@settings(
    max_examples=400, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(data=st.data())
def test_search_finds_what_matching_every_record_finds(real: Archive, data: st.DataObject) -> None:
    query = data.draw(queries(real))
    judged = search_level(query, query.rules)
    expected = [r for r in everything(real, judged) if matches(query, r, query.rules)]
    rows = real.search(query).rows
    if judged is query.level:
        # Rows carry the keys asked for; the rest of the level comes with empty `returns`.
        assert [row.record for row in rows] == expected
    else:
        # Several series or instances of one entity may match: it is found once.
        wanted = {entity(query.level, record): None for record in expected}
        seen = [entity(query.level, row.record) for row in rows]
        assert sorted(key[:-1] for key in wanted) == sorted(key[:-1] for key in seen)


@pytest.mark.expensive
@settings(
    max_examples=200, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(data=st.data())
def test_pages_have_the_rows_of_a_search_in_the_order_of_their_keys(
    real: Archive, data: st.DataObject
) -> None:
    query = data.draw(queries(real))
    rows: list[Row] = []
    after: Position | None = START
    with mock.patch("meshpacs.archive.index.search.ROWS_PER_PAGE", data.draw(st.integers(1, 9))):
        while after is not None:
            page = real.search_page(query, after)
            rows, after = [*rows, *page.rows], page.end
    assert sorted(map(str, rows)) == sorted(map(str, real.search(query).rows))
    if query.level is not Level.PATIENT:
        keys = [first_text(row.record, UNIQUE_KEYS[query.level]) for row in rows]
        assert keys == sorted(keys)


def entity(level: Level, record: Record) -> tuple[Value, ...]:
    """What identifies a row; the last value is not in a patient's row."""
    if level is not Level.PATIENT:
        return record[UNIQUE_KEYS[level]], record.get(PATIENT_ID, ()), ()
    number = record.get(PATIENT_ID, ())
    name = tuple(fold_name(str(text)) for text in record.get(PATIENT_NAME, ())[:1])
    return number, record.get(ISSUER, ()), name, () if number else record.get(STUDY_UID, ())


@pytest.mark.parametrize("level", LEVELS)
def test_universal_keys_make_no_conditions(level: Level) -> None:
    keys: tuple[tuple[int, Value], ...] = (
        (tag_of("StudyDate"), ()), (PATIENT_NAME, ("*",)), (PATIENT_ID, ("**",)),
        (STUDY_UID, ("",)),
    )  # fmt: skip
    assert conditions_of(Query(level, keys), level) == []


def test_wild_cards_without_text_make_no_conditions() -> None:
    keys: tuple[tuple[int, Value], ...] = ((PATIENT_NAME, ("?*?",)), (PATIENT_ID, ("?",)))
    assert conditions_of(Query(Level.STUDY, keys), Level.STUDY) == []


# Rows


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path) as opened:
        yield opened


def put(
    archive: Archive, number: int, study: str = "1.1", series: str = "1.1.1", **texts: str
) -> None:
    sop = f"9.{number}"
    take(archive, instance(sop, study=study, series=series, InstanceNumber=str(number), **texts))


def test_counts_and_modalities_of_a_study_are_those_of_its_instances(archive: Archive) -> None:
    put(archive, 1, PatientID="P")
    put(archive, 2, series="1.1.2", Modality="SR", PatientID="P")
    put(archive, 3, series="1.1.2", Modality="SR", PatientID="P", SOPClassUID="1.2.9")
    put(archive, 4, study="1.2", series="1.2.1", Modality="", PatientID="P")
    (row,) = found(archive, {"StudyInstanceUID": "1.1"})
    said = {
        keyword: row.record[tag_of(keyword)]
        for keyword in (
            "ModalitiesInStudy", "SOPClassesInStudy", "NumberOfStudyRelatedSeries",
            "NumberOfStudyRelatedInstances", "NumberOfPatientRelatedStudies",
            "NumberOfPatientRelatedSeries", "NumberOfPatientRelatedInstances",
        )
    }  # fmt: skip
    assert said == {
        "ModalitiesInStudy": ("CT", "SR"),
        "SOPClassesInStudy": ("1.2.840.10008.5.1.4.1.1.2", "1.2.9"),
        "NumberOfStudyRelatedSeries": ("2",),
        "NumberOfStudyRelatedInstances": ("3",),
        "NumberOfPatientRelatedStudies": ("2",),
        "NumberOfPatientRelatedSeries": ("3",),
        "NumberOfPatientRelatedInstances": ("4",),
    }
    (bare,) = found(archive, {"StudyInstanceUID": "1.2"})
    assert bare.record[tag_of("ModalitiesInStudy")] == ()
    reports = found(archive, {"Modality": "SR"}, Level.SERIES)
    assert [row.record[tag_of("Modality")] for row in reports] == [("SR",)]
    (patient,) = found(archive, {"NumberOfPatientRelatedInstances": "4"}, Level.PATIENT)
    assert [state.study_uid for state in patient.studies] == ["1.1", "1.2"]


def test_a_row_has_the_requested_attributes_and_the_unique_keys(archive: Archive) -> None:
    put(archive, 1, PatientID="P", IssuerOfPatientID="CLINIC", PatientName="A^B", StudyID="7")
    query = Query(
        Level.SERIES,
        ((PATIENT_NAME, ("A*",)),),
        returns=(tag_of("StudyID"), tag_of("SeriesNumber"), tag_of("InstanceNumber")),
    )
    (row,) = archive.search(query).rows
    assert row.record == {
        PATIENT_NAME: ("A^B",),
        PATIENT_ID: ("P",),
        ISSUER: ("CLINIC",),
        tag_of("StudyID"): ("7",),
        STUDY_UID: ("1.1",),
        UNIQUE_KEYS[Level.SERIES]: ("1.1.1",),
    }
    (state,) = row.studies
    assert (state.study_uid, state.count) == ("1.1", 1)
    assert state.root == study_root(archive.study_entries("1.1"))


def state(archive: Archive, study: str) -> StudyState:
    (row,) = found(archive, {"StudyInstanceUID": study})
    (only,) = row.studies
    return only


def test_a_studys_state_is_cached_until_the_study_changes(archive: Archive) -> None:
    put(archive, 1)
    first = state(archive, "1.1")
    put(archive, 2, study="1.2", series="1.2.1")
    assert state(archive, "1.1") is first
    put(archive, 3)
    second = state(archive, "1.1")
    assert (first.count, second.count) == (1, 2)
    assert first.root != second.root


def test_the_cache_of_study_states_is_limited(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.archive.index.reader.STATES_KEPT", 2)
    archive = request.getfixturevalue("archive")
    for i in range(4):
        put(archive, i, study=f"1.{i}", series=f"1.{i}.1")
    assert len(found(archive, {"PatientName": ""})) == 4
    assert len(archive._states._states) == 2


def test_a_search_stops_at_the_limit_and_reports_it(archive: Archive) -> None:
    for i in range(5):
        put(archive, i, study=f"1.{i}", series=f"1.{i}.1")
    for limit, rows, truncated in ((4, 4, True), (5, 5, False), (0, 0, True), (-1, 0, True)):
        answer = archive.search(Query(Level.STUDY, limit=limit))
        assert (len(answer.rows), answer.truncated) == (rows, truncated)
    first = archive.search(Query(Level.STUDY, limit=3)).rows
    assert first == archive.search(Query(Level.STUDY, limit=MAX_ROWS_PER_HOLDER * 9)).rows[:3]


def test_a_relational_key_finds_each_study_once(archive: Archive) -> None:
    put(archive, 1)
    put(archive, 2)
    put(archive, 3, series="1.1.2", Modality="SR")
    keys: tuple[tuple[int, Value], ...] = ((tag_of("InstanceNumber"), ("1", "2")),)
    for level in (Level.PATIENT, Level.STUDY, Level.SERIES):
        rows = archive.search(Query(level, keys, rules=Rules(relational=True))).rows
        assert len(rows) == 1
        assert tag_of("InstanceNumber") not in rows[0].record


# Patients


def names(rows: list[Row]) -> list[Value | None]:
    return [row.record.get(PATIENT_NAME) for row in rows]


def test_one_patient_id_of_two_issuers_is_two_patients(archive: Archive) -> None:
    put(archive, 1, study="1.1", PatientID="1", IssuerOfPatientID="X", PatientName="A")
    put(archive, 2, study="1.2", PatientID="1", IssuerOfPatientID="Y", PatientName="A")
    assert len(found(archive, {"PatientID": "1"}, Level.PATIENT)) == 2


def test_a_patient_id_without_issuer_gets_the_default_issuer_if_received_directly(
    tmp_path: Path,
) -> None:
    with Archive.open(tmp_path, issuer="HERE") as archive:
        put(archive, 1, study="1.1", PatientID="1", PatientName="A")
        put(archive, 2, study="1.2", PatientID="1", PatientName="B", IssuerOfPatientID="X")
        put(archive, 3, study="1.3", PatientName="C")
        other = instance("1.9", study="1.4", series="1.4.1", PatientID="1", PatientName="D")
        take(archive, other, own=False)
        for level in (Level.PATIENT, Level.STUDY, Level.SERIES, Level.IMAGE):
            rows = found(archive, {"PatientName": "*"}, level)
            issuers = {row.record[PATIENT_NAME]: row.record.get(ISSUER, ()) for row in rows}
            assert issuers == {("A",): ("HERE",), ("B",): ("X",), ("C",): (), ("D",): ()}
            keys = {"PatientID": "1", "IssuerOfPatientID": "HERE"}
            assert names(found(archive, keys, level)) == [("A",)]
        take(archive, other)  # the same instance, received directly
        keys = {"PatientID": "1", "IssuerOfPatientID": "HERE"}
        assert names(found(archive, keys, Level.PATIENT)) == [("A",), ("D",)]


def test_two_names_with_one_patient_id_are_two_patients(archive: Archive) -> None:
    put(archive, 1, study="1.1", PatientID="12345678", PatientName="Adler^Anna")
    put(archive, 2, study="1.2", PatientID="12345678", PatientName="Brandt^Bert")
    put(archive, 3, study="1.3", PatientID="12345678", PatientName="ADLER^ANNA^")
    rows = found(archive, {"PatientID": "12345678"}, Level.PATIENT)
    assert names(rows) == [("Adler^Anna",), ("Brandt^Bert",)]
    assert [len(row.studies) for row in rows] == [2, 1]
    assert names(found(archive, {"PatientName": "brandt*"}, Level.PATIENT)) == [("Brandt^Bert",)]


def test_a_study_with_two_patient_ids_has_two_rows_and_one_state(archive: Archive) -> None:
    put(archive, 1, PatientID="A")
    put(archive, 2, PatientID="B")
    rows = found(archive, {"StudyInstanceUID": "1.1"})
    assert [row.record[PATIENT_ID] for row in rows] == [("A",), ("B",)]
    assert [row.record[tag_of("NumberOfStudyRelatedInstances")] for row in rows] == [("1",)] * 2
    assert rows[0].studies == rows[1].studies
    assert rows[0].studies[0].count == 2
    assert archive.counts().studies == 1


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_an_instance_that_lacks_attributes_of_its_study_does_not_hide_it(
    archive: Archive, order: tuple[int, ...]
) -> None:
    whole = {
        "PatientID": "P1",
        "IssuerOfPatientID": "HOSPITAL",
        "PatientName": "Doe^Jane",
        "AccessionNumber": "A17",
        "StudyDate": "20240131",
        "PatientBirthDate": "19700101",
    }
    instances: list[dict[str, str]] = [{}, {"PatientID": "P1", "PatientName": "Doe^Jane"}, whole]
    for n in order:
        take(archive, instance(f"1.{n}", study="2.1", series=f"3.{n}", **instances[n]))
    for level in (Level.PATIENT, Level.STUDY, Level.SERIES):
        offered = {k: v for k, v in whole.items() if level is not Level.PATIENT or k[0] in "PI"}
        for keyword, value in offered.items():
            assert len(found(archive, {keyword: value}, level)) == (3 if level == "SERIES" else 1)
    (row,) = found(archive, {"StudyInstanceUID": "2.1"})
    assert row.record[tag_of("NumberOfStudyRelatedInstances")] == ("3",)
    assert archive.counts().patients == 1


def test_a_study_with_two_spellings_of_a_name_is_one_row(archive: Archive) -> None:
    put(archive, 1, PatientID="A", PatientName="Jon")
    put(archive, 2, PatientID="A", PatientName="John")
    (row,) = found(archive, {"StudyInstanceUID": "1.1"})
    assert row.record[PATIENT_NAME] == ("Jon",)
    assert row.record[tag_of("NumberOfStudyRelatedInstances")] == ("2",)


def test_studies_without_a_patient_id_have_a_patient_each(archive: Archive) -> None:
    put(archive, 1, study="1.1", PatientName="A")
    put(archive, 2, study="1.2", PatientName="A")
    assert len(found(archive, {"PatientName": "a"}, Level.PATIENT)) == 2


def test_the_time_zone_of_a_query_excludes_nothing(archive: Archive) -> None:
    take(archive, instance())
    for level in LEVELS:
        assert len(found(archive, {"TimezoneOffsetFromUTC": "+0100"}, level)) == 1


def test_names_are_found_in_any_case_accent_and_script(real: Archive) -> None:
    for key in ("yamada*", "山田*", "やまだ*", "Buc^jerome", "люк*"):
        assert found(real, {"PatientName": key}), key


# Manifests and boot numbers


def test_the_latest_manifest_of_each_origin_is_stored(archive: Archive) -> None:
    assert archive.manifests.keep("1.1", b"a", 2, b"two")
    assert not archive.manifests.keep("1.1", b"a", 2, b"other")
    assert not archive.manifests.keep("1.1", b"a", 1, b"one")
    assert archive.manifests.keep("1.1", b"b", 1, b"b one")
    assert archive.manifests.keep("1.1", b"a", 3, b"three")
    assert archive.manifests.of("1.1") == {b"a": (3, b"three"), b"b": (1, b"b one")}
    assert archive.manifests.of("1.2") == {}


def test_the_last_boot_number_of_a_member_is_stored(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        for boot in (5, 7, 6):
            archive.keep_boot(b"n", boot)
    with Archive.open(tmp_path) as archive:
        assert archive.boots() == {b"n": 6}


@pytest.mark.parametrize("keyword", ["Modality", "SeriesDescription", "StudyDescription"])
def test_records_without_the_text_of_a_key_are_not_unpacked(real: Archive, keyword: str) -> None:
    with mock.patch("meshpacs.archive.index.search.unpack") as unpack:
        assert found(real, {keyword: "NO*SUCH TEXT"}, Level.SERIES) == []
    unpack.assert_not_called()


def test_a_fetched_patient_id_gets_the_issuer_of_the_member_where_it_was_received(
    tmp_path: Path,
) -> None:
    issuers = {b"sued": "SUED", b"west": "WEST"}
    with Archive.open(tmp_path, issuer="HERE", issuers=lambda: issuers) as archive:
        for number, origins in enumerate(([b"sued"], [b"sued", b"west"], [b"old"], [])):
            study = f"1.{number}"
            file = instance(f"{study}.1", study=study, PatientID="7", PatientName="A")
            take(archive, file, own=False)
            for origin in origins:
                archive.manifests.keep(study, origin, 1, b"")
        rows = archive.search(Query(Level.STUDY)).rows
        found = [row.record.get(ISSUER, ()) for row in rows]
        assert found == [("SUED",), (), (), ()]
        issuers.clear()
        assert not archive.search(Query(Level.STUDY)).rows[0].record.get(ISSUER)
