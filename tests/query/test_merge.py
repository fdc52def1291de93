"""Rows of several holders are merged into one result."""

from itertools import permutations

import pytest

from meshpacs.common.ids import Digest, NodeId, QueryId
from meshpacs.common.instances import InstanceEntry, StudyState, study_root
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level, Record, Value, attribute_by_keyword
from meshpacs.query.merge import Match, QueryResult, holders_in_order, merge, needs_holdings
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import (
    Absence,
    CompletenessReport,
    MemberAnswer,
    ReaderLimits,
    Row,
    Status,
)
from meshpacs.query.reported_images import Reopening
from tests.patient_pairs import each_pair, keywords

ANNA, BERT, CARL = (NodeId(letter * 32) for letter in (b"a", b"b", b"c"))

Rows = dict[NodeId, tuple[Row, ...]]
Holdings = dict[tuple[NodeId, str], tuple[InstanceEntry, ...]]


def tag(keyword: str) -> int:
    attribute = attribute_by_keyword(keyword)
    assert attribute is not None, keyword
    return attribute.tag


def record(**values: str) -> Record:
    return {tag(k): tuple(v.split("\\")) if v else () for k, v in values.items()}


def values(match: Match, *keywords: str) -> list[Value | None]:
    return [match.record.get(tag(keyword)) for keyword in keywords]


def entry(
    uid: str, *, series: str = "1.1", modality: str = "CT", root: bytes = b"r"
) -> InstanceEntry:
    return InstanceEntry(uid, f"9.{modality}", series, modality, "1.2.1", 10, Digest(root * 32))


def state(study: str, *entries: InstanceEntry) -> StudyState:
    return StudyState(study, study_root(entries), len(entries))


CT = (entry("1"), entry("2"))
SR = (entry("3", series="1.2", modality="SR"),)


def study(*entries: InstanceEntry, uid: str = "1.2", **more: str) -> Row:
    counts = record(
        StudyInstanceUID=uid,
        NumberOfStudyRelatedSeries=str(len({e.series_uid for e in entries})),
        NumberOfStudyRelatedInstances=str(len(entries)),
        ModalitiesInStudy="\\".join(sorted({e.modality for e in entries})),
        SOPClassesInStudy="\\".join(sorted({e.sop_class for e in entries})),
    )
    return Row(counts | record(**more), (state(uid, *entries),))


COUNTS = (
    "NumberOfStudyRelatedSeries",
    "NumberOfStudyRelatedInstances",
    "ModalitiesInStudy",
    "SOPClassesInStudy",
)


# ---------------------------------------------------------------- studies


def test_rows_of_a_single_holder_are_unchanged() -> None:
    row = study(*CT, PatientID="1")
    (match,) = merge(Level.STUDY, {ANNA: (row,)}, {})
    assert match == Match(row.record, (ANNA,))
    assert needs_holdings(Level.STUDY, {ANNA: (row,)}) == []


def test_a_patient_id_never_gets_the_issuer_of_another_number() -> None:
    here = study(*CT, *SR, PatientID="4711", IssuerOfPatientID="")
    there = study(*CT, PatientID="K-8", IssuerOfPatientID="SOUTH")
    holdings = {(ANNA, "1.2"): (*CT, *SR), (BERT, "1.2"): CT}
    (match,) = merge(Level.STUDY, {ANNA: (here,), BERT: (there,)}, holdings)
    assert values(match, "PatientID", "IssuerOfPatientID") == [("4711",), ()]
    copy = study(*CT, PatientID="4711", IssuerOfPatientID="NORTH")
    (match,) = merge(Level.STUDY, {ANNA: (here,), BERT: (there,), CARL: (copy,)}, holdings)
    assert values(match, "PatientID", "IssuerOfPatientID") == [("4711",), ("NORTH",)]


def test_a_study_with_equal_roots_keeps_its_counts() -> None:
    rows: Rows = {BERT: (study(*CT),), ANNA: (study(*CT),), CARL: ()}
    assert needs_holdings(Level.STUDY, rows) == []
    (match,) = merge(Level.STUDY, rows, {})
    assert match.holders == (ANNA, BERT)
    assert values(match, *COUNTS) == [("1",), ("2",), ("CT",), ("9.CT",)]
    assert not match.unresolved
    assert not match.differing


def test_holders_of_a_part_are_named() -> None:
    holdings: Holdings = {(ANNA, "1.2"): CT, (BERT, "1.2"): (*CT, *SR)}
    rows: Rows = {ANNA: (study(*CT),), BERT: (study(*CT, *SR),)}
    assert merge(Level.STUDY, rows, holdings)[0].partial == (ANNA,)
    unknown = merge(Level.STUDY, rows, {})[0].partial
    assert sorted(unknown) == [ANNA, BERT], "the lists are not known"
    assert merge(Level.STUDY, rows | {ANNA: rows[BERT]}, {})[0].partial == ()


def test_a_study_with_different_parts_is_counted_from_their_union() -> None:
    late = (*CT, entry("5", series="1.3", modality="KO"))
    rows: Rows = {ANNA: (study(*late),), BERT: (study(*SR),), CARL: (study(*CT, *SR),)}
    assert needs_holdings(Level.STUDY, rows) == [("1.2", [ANNA, BERT, CARL])]
    holdings: Holdings = {(ANNA, "1.2"): late, (BERT, "1.2"): SR, (CARL, "1.2"): (*CT, *SR)}
    (match,) = merge(Level.STUDY, rows, holdings)
    assert match.holders == (ANNA, BERT, CARL)
    assert values(match, *COUNTS) == [
        ("3",),
        ("4",),
        ("CT", "KO", "SR"),
        ("9.CT", "9.KO", "9.SR"),
    ]
    assert not match.unresolved


def test_of_holders_with_equal_roots_the_list_of_one_is_enough() -> None:
    rows: Rows = {ANNA: (study(*CT),), BERT: (study(*CT),), CARL: (study(*SR),)}
    assert needs_holdings(Level.STUDY, rows) == [("1.2", [ANNA, CARL])]
    (match,) = merge(Level.STUDY, rows, {(BERT, "1.2"): CT, (CARL, "1.2"): SR})
    assert values(match, "NumberOfStudyRelatedInstances") == [("3",)]
    assert not match.unresolved


def test_without_the_lists_a_study_is_unresolved_and_has_minimum_counts() -> None:
    rows: Rows = {ANNA: (study(*CT),), BERT: (study(*SR),)}
    for holdings in ({}, {(ANNA, "1.2"): CT}):
        (match,) = merge(Level.STUDY, rows, holdings)
        assert match.unresolved
        assert values(match, *COUNTS) == [("1",), ("2",), ("CT", "SR"), ("9.CT", "9.SR")]


def test_only_requested_counts_are_returned() -> None:
    rows: Rows = {
        node: (Row(record(StudyInstanceUID="1.2"), (state("1.2", *entries),)),)
        for node, entries in ((ANNA, CT), (BERT, SR))
    }
    (match,) = merge(Level.STUDY, rows, {(ANNA, "1.2"): CT, (BERT, "1.2"): SR})
    assert match.record == record(StudyInstanceUID="1.2")


def test_two_contents_with_one_uid_are_reported_as_differing() -> None:
    other = (entry("1", root=b"q"), entry("2"))
    rows: Rows = {ANNA: (study(*CT),), BERT: (study(*other),)}
    (match,) = merge(Level.STUDY, rows, {(ANNA, "1.2"): CT, (BERT, "1.2"): other})
    assert match.differing
    assert values(match, "NumberOfStudyRelatedInstances") == [("2",)]


def test_of_different_values_that_of_the_holder_with_most_instances_is_shown() -> None:
    rows: Rows = {
        ANNA: (study(*SR, PatientName="Doe^J", StudyDate="", AccessionNumber="A"),),
        BERT: (study(*CT, PatientName="Doe^Jane", StudyDate="20240131", AccessionNumber=""),),
    }
    (match,) = merge(Level.STUDY, rows, {})
    assert match.differing
    assert values(match, "PatientName", "StudyDate", "AccessionNumber") == [
        ("Doe^Jane",),
        ("20240131",),
        ("A",),
    ]


def test_a_missing_value_is_no_difference() -> None:
    rows: Rows = {
        ANNA: (study(*CT, PatientName="Doe^J"),),
        BERT: (study(*CT, PatientName=""),),
        CARL: (study(*CT),),
    }
    (match,) = merge(Level.STUDY, rows, {})
    assert not match.differing
    rows = {ANNA: (Row({0x0099_0001: ("x",)} | study(*CT).record, (state("1.2", *CT),)),)}
    rows[BERT] = (Row({0x0099_0001: ("y",)} | study(*CT).record, (state("1.2", *CT),)),)
    (match,) = merge(Level.STUDY, rows, {})
    assert match.differing


@pytest.mark.parametrize(("one", "other", "expected"), [("3", "3", ("3",)), ("3", "4", None)])
def test_patient_counts_of_one_holder_are_not_given_for_the_mesh(
    one: str, other: str, expected: Value | None
) -> None:
    rows: Rows = {
        ANNA: (study(*CT, NumberOfPatientRelatedStudies=one),),
        BERT: (study(*CT, NumberOfPatientRelatedStudies=other),),
    }
    (match,) = merge(Level.STUDY, rows, {})
    assert values(match, "NumberOfPatientRelatedStudies") == [expected]
    assert not match.differing


def test_the_asker_lists_its_own_version_once() -> None:
    person = {"PatientName": "Muster^Anna", "PatientBirthDate": "19700214"}
    own = study(*CT, PatientID="7", **person)
    imported = study(*CT, PatientID="4711", **person)

    def listed(rows: Rows, asker: NodeId) -> list[object]:
        return [values(match, "PatientID") for match in merge(Level.STUDY, rows, {}, asker=asker)]

    assert listed({ANNA: (imported,), BERT: (own,)}, BERT) == [[("7",)]]
    assert listed({ANNA: (imported, own), BERT: (own,)}, BERT) == [[("7",)]]
    assert len(listed({ANNA: (imported, own), BERT: (own,)}, ANNA)) == 2
    stranger = study(*SR, PatientID="4711", PatientName="Brenz^Olga", PatientBirthDate="19810305")
    assert len(listed({ANNA: (stranger, own), BERT: (own,)}, BERT)) == 2


def test_a_repeated_study_of_one_holder_counts_once() -> None:
    rows: Rows = {ANNA: (study(*CT), study(*SR))}
    (match,) = merge(Level.STUDY, rows, {})
    assert values(match, "NumberOfStudyRelatedInstances") == [("2",)]


def test_two_patients_with_one_id_at_one_holder_are_not_merged() -> None:
    rows: Rows = {
        ANNA: tuple(
            Row(record(PatientID="12345678", PatientName=name), ())
            for name in ("Adler^A", "Brandt^B", "brandt^b")
        )
    }
    found = merge(Level.PATIENT, rows, {})
    assert [values(match, "PatientName") for match in found] == [[("Adler^A",)], [("Brandt^B",)]]


def test_each_patient_of_a_shared_study_counts_only_their_own_instances() -> None:
    rows = (
        study(*CT, *SR, PatientID="1", NumberOfStudyRelatedInstances="2"),
        study(*CT, *SR, PatientID="2", NumberOfStudyRelatedInstances="1"),
    )
    found = merge(Level.STUDY, {ANNA: rows, BERT: rows}, {})
    counts = [values(match, "PatientID", "NumberOfStudyRelatedInstances") for match in found]
    assert counts == [[("1",), ("2",)], [("2",), ("1",)]]


def test_two_patients_in_one_study_stay_apart_in_whatever_order_holders_send_them() -> None:
    first, second = (study(*CT, PatientID=number) for number in "12")
    found = merge(Level.STUDY, {ANNA: (first, second), BERT: (second, first), CARL: (second,)}, {})
    assert [(*values(match, "PatientID"), match.holders) for match in found] == [
        (("1",), (ANNA, BERT)),
        (("2",), (ANNA, BERT, CARL)),
    ]


@pytest.mark.parametrize(
    ("patient", "images", "are_apart"),
    [
        ({"PatientName": "Brandt^Bea", "PatientID": "2"}, SR, True),
        ({"PatientName": "Brandt^Bea", "PatientBirthDate": "19770707"}, SR, True),
        pytest.param({"PatientName": "Brandt^Ann"}, SR, False, id="a married name"),
        pytest.param({"PatientName": "Adler^Bea"}, SR, True, id="a twin"),
        pytest.param({"PatientID": "2"}, SR, False, id="a clinic's own Patient ID"),
        pytest.param({"PatientName": "Brandt^Bea", "PatientID": "2"}, CT[:1], False, id="outdated"),
    ],
)
def test_two_people_with_one_study_uid_at_two_holders_stay_apart(patient, images, are_apart):
    ann = {"PatientName": "Adler^Ann", "PatientID": "1", "PatientBirthDate": "19600101"}
    hers, other = study(*CT, **ann), study(*images, **ann | patient)
    rows: Rows = {ANNA: (hers,), BERT: (other,), CARL: (hers,)}
    assert needs_holdings(Level.STUDY, rows) == [("1.2", [ANNA, BERT])]
    found = merge(Level.STUDY, rows, {(ANNA, "1.2"): CT, (BERT, "1.2"): images})
    assert {each.holders for each in found} == (
        {(ANNA, CARL), (BERT,)} if are_apart else {(ANNA, BERT, CARL)}
    )


@pytest.mark.parametrize("holdings", [{}, {(ANNA, "1.2"): CT}])
def test_two_people_stay_apart_if_a_list_of_instances_is_late(holdings):
    ann = study(*CT, PatientName="Adler^Ann", PatientID="1")
    bea = study(*SR, PatientName="Brandt^Bea", PatientID="2")
    found = merge(Level.STUDY, {ANNA: (ann,), BERT: (bea,)}, holdings)
    assert [each.holders for each in found] == [(ANNA,), (BERT,)]


def test_studies_of_single_holders_need_no_lists_and_come_in_the_wanted_order() -> None:
    rows: Rows = {
        ANNA: (study(*CT, uid="1.2", StudyDate="20240101"),),
        BERT: (study(*SR, uid="1.3", StudyDate="20240202"),),
    }
    assert needs_holdings(Level.STUDY, rows) == []
    shared = rows | {CARL: (study(*SR, uid="1.2"),)}
    assert needs_holdings(Level.STUDY, shared) == [("1.2", [ANNA, CARL])]
    found = merge(Level.STUDY, rows, {}, NEWEST_FIRST)
    assert [match.holders for match in found] == [(BERT,), (ANNA,)]


def test_a_member_stays_truncated_only_if_its_further_rows_are_missing() -> None:
    statuses = {ANNA: Status.TRUNCATED, BERT: Status.TRUNCATED, CARL: Status.BUSY}
    report = CompletenessReport(bytes(16), tuple(MemberAnswer(*e) for e in statuses.items()), 0)
    members = report.without_truncation(but={BERT}).members
    assert [each.status for each in members] == [Status.ANSWERED, Status.TRUNCATED, Status.BUSY]


def test_rows_without_a_uid_are_not_merged() -> None:
    rows: Rows = {ANNA: (study(uid=""), study(uid="")), BERT: (study(uid=""),)}
    assert len(merge(Level.STUDY, rows, {})) == 3


def test_items_instead_of_a_uid_are_accepted() -> None:
    odd = Row({tag("StudyInstanceUID"): ({1: ("x",)},)}, ())
    assert len(merge(Level.STUDY, {ANNA: (odd,), BERT: (odd,)}, {})) == 2


# ---------------------------------------------------------------- series and instances


def series(uid: str, count: str, *entries: InstanceEntry) -> Row:
    return Row(
        record(
            StudyInstanceUID="1.2",
            SeriesInstanceUID=uid,
            NumberOfSeriesRelatedInstances=count,
            NumberOfStudyRelatedInstances=str(len(entries)),
        ),
        (state("1.2", *entries),),
    )


def test_a_series_is_counted_from_the_union_of_its_studys_entries() -> None:
    more = (entry("2"), entry("4"))
    rows: Rows = {ANNA: (series("1.1", "2", *CT),), BERT: (series("1.1", "2", *more, *SR),)}
    assert needs_holdings(Level.SERIES, rows) == [("1.2", [ANNA, BERT])]
    (match,) = merge(
        Level.SERIES, rows, {(ANNA, "1.2"): CT, (BERT, "1.2"): tuple(sorted((*more, *SR)))}
    )
    assert values(
        match, "NumberOfSeriesRelatedInstances", "NumberOfStudyRelatedInstances"
    ) == [("3",), ("4",)]  # fmt: skip


def test_series_and_instances_are_merged_by_uid_and_ordered_by_number() -> None:
    def image(uid: str, number: str) -> Row:
        return Row(
            record(StudyInstanceUID="1.2", SOPInstanceUID=uid, InstanceNumber=number),
            (state("1.2", *CT),),
        )

    rows: Rows = {
        ANNA: (image("9", "10"), image("8", "2"), image("7", "x" * 30)),
        BERT: (image("9", "10"),),
    }
    found = merge(Level.IMAGE, rows, {})
    assert [values(match, "SOPInstanceUID") for match in found] == [[("7",)], [("8",)], [("9",)]]
    assert [match.holders for match in found] == [(ANNA,), (ANNA,), (ANNA, BERT)]


# ---------------------------------------------------------------- patients


def patient(
    number: str, issuer: str, *states: StudyState, series_count: str = "", **more: str
) -> Row:
    known = record(
        PatientID=number,
        IssuerOfPatientID=issuer,
        NumberOfPatientRelatedStudies=str(len(states)),
        NumberOfPatientRelatedInstances=str(sum(s.count for s in states)),
        **more,
    )
    if series_count:
        known |= record(NumberOfPatientRelatedSeries=series_count)
    return Row(known, states)


OF_PATIENT = (
    "NumberOfPatientRelatedStudies",
    "NumberOfPatientRelatedSeries",
    "NumberOfPatientRelatedInstances",
)


def test_one_patient_id_of_two_issuers_is_two_patients() -> None:
    rows: Rows = {ANNA: (patient("1", "A"), patient("1", "B")), BERT: (patient("1", "A"),)}
    found = merge(Level.PATIENT, rows, {})
    assert [(values(m, "IssuerOfPatientID"), m.holders) for m in found] == [
        ([("A",)], (ANNA, BERT)),
        ([("B",)], (ANNA,)),
    ]


def test_a_patient_id_without_issuer_is_valid_at_one_holder_only() -> None:
    rows: Rows = {ANNA: (patient("1", ""),), BERT: (patient("1", " "),), CARL: (patient("1", "A"),)}
    assert len(merge(Level.PATIENT, rows, {})) == 3


def test_a_patient_without_id_is_not_merged() -> None:
    rows: Rows = {ANNA: (patient("", "A"), patient("", "A")), BERT: (patient("", "A"),)}
    assert len(merge(Level.PATIENT, rows, {})) == 3


def test_a_patients_studies_at_different_holders_add_up() -> None:
    rows: Rows = {
        ANNA: (patient("1", "A", state("1.2", *CT), series_count="1"),),
        BERT: (patient("1", "A", state("1.3", *CT, *SR), series_count="2"),),
        CARL: (patient("1", "A", state("1.3", *CT, *SR), series_count="2"),),
    }
    assert needs_holdings(Level.PATIENT, rows) == []
    (match,) = merge(Level.PATIENT, rows, {})
    assert values(match, *OF_PATIENT) == [("2",), ("3",), ("5",)]
    assert not match.unresolved


OVERLAPPING: Rows = {
    ANNA: (patient("1", "A", state("1.2", *CT), state("1.3", *SR), series_count="2"),),
    BERT: (patient("1", "A", state("1.3", *SR), series_count="1"),),
}


def test_series_of_overlapping_studies_are_counted_from_the_lists() -> None:
    assert needs_holdings(Level.PATIENT, OVERLAPPING) == [("1.2", [ANNA]), ("1.3", [ANNA])]
    (match,) = merge(
        Level.PATIENT, OVERLAPPING, {(ANNA, "1.2"): CT, (ANNA, "1.3"): SR}
    )  # fmt: skip
    assert values(match, *OF_PATIENT) == [("2",), ("2",), ("3",)]
    assert not match.unresolved


def test_without_the_lists_their_number_is_unresolved() -> None:
    (match,) = merge(Level.PATIENT, OVERLAPPING, {})
    assert match.unresolved
    assert values(match, *OF_PATIENT) == [("2",), ("2",), ("3",)]


def test_lists_are_only_fetched_if_series_are_requested() -> None:
    rows: Rows = {
        ANNA: (patient("1", "A", state("1.2", *CT), state("1.3", *SR)),),
        BERT: (patient("1", "A", state("1.3", *SR)),),
    }
    assert needs_holdings(Level.PATIENT, rows) == []
    (match,) = merge(Level.PATIENT, rows, {})
    assert not match.unresolved


def test_a_patients_differing_studies_are_resolved_too() -> None:
    rows: Rows = {
        ANNA: (patient("1", "A", state("1.2", *CT)),),
        BERT: (patient("1", "A", state("1.2", *SR)),),
    }
    assert needs_holdings(Level.PATIENT, rows) == [("1.2", [ANNA, BERT])]
    (match,) = merge(Level.PATIENT, rows, {(ANNA, "1.2"): CT, (BERT, "1.2"): SR})
    assert values(match, "NumberOfPatientRelatedInstances") == [("3",)]
    (match,) = merge(Level.PATIENT, rows, {})
    assert match.unresolved
    assert values(match, "NumberOfPatientRelatedInstances") == [("2",)]


# ---------------------------------------------------------------- order


def test_the_result_is_sorted_and_independent_of_the_order_of_answers() -> None:
    names = {ANNA: ("Zoë", "20240101"), BERT: ("adams", "20240301"), CARL: ("Adams", "20230101")}
    rows = {
        node: (study(*CT, uid=str(n), PatientName=name, StudyDate=day),)
        for n, (node, (name, day)) in enumerate(names.items())
    }
    lists = [
        merge(Level.STUDY, {node: rows[node] for node in order}, {}) for order in permutations(rows)
    ]
    assert all(found == lists[0] for found in lists)
    assert [values(m, "PatientName", "StudyDate") for m in lists[0]] == [
        [("Adams",), ("20230101",)],
        [("adams",), ("20240301",)],
        [("Zoë",), ("20240101",)],
    ]


# ---------------------------------------------------------------- completeness


def result_of(answer: MemberAnswer, limits: ReaderLimits | None = None) -> QueryResult:
    report = CompletenessReport(QueryId(bytes(16)), (answer,), 0, limits=limits)
    return QueryResult((), report, truncated=False, unresolved=0)


def test_a_local_result_is_complete_unless_it_is_truncated_unresolved_or_unindexed() -> None:
    local = QueryResult((), None, truncated=False, unresolved=0)
    assert (local.complete, local.shortfalls, local.withholding) == (True, (), ())
    assert not QueryResult((), None, truncated=True, unresolved=0).complete
    assert not QueryResult((), None, truncated=False, unresolved=1).complete
    indexing = replace(local, own=MemberAnswer(ANNA, Status.ANSWERED, unindexed=1))
    assert (indexing.complete, indexing.unindexed) == (False, 1)


def test_only_a_failed_answer_says_how_long_an_archive_has_hung() -> None:
    assert MemberAnswer(ANNA, Status.FAILED, skew_us=5).hung_us == 5
    assert MemberAnswer(ANNA, Status.SKEWED, skew_us=5).hung_us == 0


@pytest.mark.parametrize("covered", [False, True])
def test_an_absent_member_leaves_a_result_incomplete_even_if_it_is_covered(covered: bool) -> None:
    answer = MemberAnswer(ANNA, Status.UNREACHABLE, absence=Absence("", covered=covered))
    result = result_of(answer)
    assert (result.complete, result.covered, answer.is_missing) == (False, covered, not covered)


@pytest.mark.parametrize("unindexed", [0, 1])
def test_a_result_is_incomplete_while_a_member_is_indexing(unindexed: int) -> None:
    result = result_of(MemberAnswer(ANNA, Status.ANSWERED, unindexed=unindexed))
    assert result.complete == (not unindexed)


@pytest.mark.parametrize(("is_named", "owners"), [(True, (CARL,)), (False, (CARL, BERT))])
def test_naming_the_patient_lifts_a_limit_on_browsing_but_not_a_block(
    is_named: bool, owners: tuple[NodeId, ...]
) -> None:
    limits = ReaderLimits(named_only=(BERT,), blocked_by=(CARL,), is_named=is_named)
    result = result_of(MemberAnswer(ANNA, Status.ANSWERED), limits)
    assert (result.withholding, result.complete) == (owners, False)


IMAGES = entry("1"), entry("2")
REPORT = entry("3", series="1.2", modality="SR")


@pytest.mark.parametrize(
    ("signed", "other", "reading"),
    [
        ({"reported": True, "covered": 2}, IMAGES, (True, False, 1)),
        ({"reported": True, "covered": 2}, (*IMAGES, entry("4")), (False, True, 1)),
        ({"reported": True}, (*IMAGES, entry("4")), (True, False, 1)),
        ({"covered": 1}, IMAGES, (False, True, 1)),
        ({}, IMAGES, (False, False, 1)),
    ],
)
def test_a_study_is_reported_if_its_report_covers_the_images_of_all_holders(signed, other, reading):
    found = record(StudyInstanceUID="1")
    rows = {
        ANNA: (Row(found, (state("1", *IMAGES, REPORT),), additions=1, **signed),),
        BERT: (Row(found, (state("1", *other),)),),
    }
    (match,) = merge(Level.STUDY, rows, {(ANNA, "1"): (*IMAGES, REPORT), (BERT, "1"): other})
    assert (match.reported, match.has_late_images, match.additions) == reading


def test_an_owner_with_all_images_decides_although_it_lacks_a_measurement():
    found, held = record(StudyInstanceUID="1"), (*IMAGES, entry("4", series="1.3"), REPORT)
    other = (*IMAGES, entry("5", series="1.4", modality="PR"))
    said = {"reported": True, "covered": 2, "owned": True, "needs_report": False}
    rows = {
        ANNA: (Row(found, (state("1", *held),), additions=1, **said),),
        BERT: (Row(found, (state("1", *other),), additions=1),),
    }
    (match,) = merge(Level.STUDY, rows, {(ANNA, "1"): held, (BERT, "1"): other})
    assert (match.reported, match.has_late_images, match.needs_report) == (True, False, False)


@pytest.mark.parametrize(
    ("cause", "other", "reading"),
    [
        (Reopening.IMAGE, None, (False, True)),
        (Reopening.ORDER, None, (False, False)),
        (Reopening.IMAGE, {"additions": 2}, (False, True)),
        (Reopening.QUESTION, {"additions": 1}, (False, False)),
        (Reopening.IMAGE, {"additions": 2, "owned": True}, (True, False)),
    ],
)
def test_an_owners_reopening_counts_unless_a_co_owner_has_more_documents(cause, other, reading):
    found, held = record(StudyInstanceUID="1"), (*IMAGES, REPORT)
    rows = {ANNA: (Row(found, (state("1", *held),), additions=1, owned=True, reopened=cause),)}
    if other:
        rows[BERT] = (Row(found, (state("1", *held),), reported=True, **other),)
    (match,) = merge(Level.STUDY, rows, {(ANNA, "1"): held, (BERT, "1"): held})
    assert (match.reported, match.has_late_images) == reading


@pytest.mark.parametrize("cause", [Reopening.IMAGE, None])
def test_an_instance_is_late_if_its_owner_says_so(cause):
    found = record(StudyInstanceUID="1", SeriesInstanceUID="1.1", SOPInstanceUID="1.1.1")
    row = Row(found, (state("1", *IMAGES),))
    rows = {ANNA: (row,), BERT: (Row(found, row.studies, reopened=cause),)}
    (match,) = merge(Level.IMAGE, rows, {})
    assert match.has_late_images == bool(cause)


@each_pair
def test_holders_without_a_common_instance_show_two_people_apart(pair):
    rows, holdings = {}, {}
    for node, patient, image in ((ANNA, pair.one, entry("1")), (BERT, pair.other, entry("2"))):
        rows[node] = (Row(record(StudyInstanceUID="1", **keywords(patient)), (state("1", image),)),)
        holdings[node, "1"] = (image,)
    assert len(merge(Level.STUDY, rows, holdings)) == (2 if pair.are_strangers else 1)


@pytest.mark.parametrize(("one", "other"), [(ANNA, BERT), (BERT, ANNA)])
@pytest.mark.parametrize(
    ("modality", "date", "has_lists"),
    [("SR", "20230101", True), ("CT", "20260101", True), ("SR", "20260101", False)],
)
def test_a_holder_of_only_a_larger_result_gives_no_date(one, other, modality, date, has_lists):
    result = tuple(entry(f"9.{n}", series="1.9", modality=modality) for n in range(5))
    rows = {
        one: (study(*CT, StudyDate="20240115", StudyTime="", StudyDescription="Chest"),),
        other: (study(*result, StudyDate=date, StudyTime="0900", StudyDescription="AI"),),
    }
    holdings = {(one, "1.2"): CT, (other, "1.2"): result} if has_lists else {}
    (match,) = merge(Level.STUDY, rows, holdings)
    shown = values(match, "StudyDate", "StudyTime", "StudyDescription")
    assert shown == [("20240115",), (), ("Chest",)]


def test_a_holder_of_all_instances_decides_against_an_earlier_date_in_a_part():
    rows = {ANNA: (study(CT[0], StudyDate="19000101"),), BERT: (study(*CT, StudyDate="20240115"),)}
    (match,) = merge(Level.STUDY, rows, {(ANNA, "1.2"): CT[:1], (BERT, "1.2"): CT})
    assert values(match, "StudyDate") == [("20240115",)]


@pytest.mark.parametrize(
    ("owned", "need", "more", "merged"),
    [
        (None, None, (), False),
        (None, True, (), False),
        (None, None, (entry("9"),), None),
        (True, None, (), None),
        (True, True, (), True),
    ],
)
def test_only_all_owners_of_a_whole_study_waive_its_report(owned, need, more, merged) -> None:
    first, second = study(*CT), study(*CT, *more)
    rows = {
        ANNA: (Row(first.record, first.studies, owned=True, needs_report=False),),
        BERT: (Row(second.record, second.studies, owned=owned, needs_report=need),),
    }
    (match,) = merge(Level.STUDY, rows, {(ANNA, "1.2"): CT, (BERT, "1.2"): (*CT, *more)})
    assert match.needs_report is merged


@pytest.mark.parametrize(("listed", "first"), [(None, ANNA), ("7", ANNA), ("4711", BERT)])
def test_a_list_and_a_fetch_prefer_the_same_owners_version(listed, first):
    person = {"PatientName": "Muster^Anna", "PatientBirthDate": "19700214"}
    rows = {
        ANNA: (study(*CT, PatientID="7", **person),),
        BERT: (study(*CT, PatientID="4711", **person),),
        CARL: (),
    }
    (match,) = merge(Level.STUDY, rows, {}, None, CARL, lambda _: listed)
    assert match.record[tag("PatientID")] == rows[first][0].record[tag("PatientID")]
    assert holders_in_order(rows, lambda _: listed)[0] == first
    (other,) = match.versions
    assert {other[tag("PatientID")], match.record[tag("PatientID")]} == {("7",), ("4711",)}


@pytest.mark.parametrize(("name", "shown"), [("Muster^Anna", "4711"), ("Brenz^Olga", "7")])
def test_a_series_that_only_the_other_owner_has_is_listed_with_the_askers_patient(name, shown):
    def series(uid, number, name):
        keys = record(StudyInstanceUID="1.2", SeriesInstanceUID=uid)
        patient = record(PatientID=number, PatientName=name, PatientBirthDate="19700214")
        return Row(keys | patient, (state("1.2", *CT),))

    rows = {
        ANNA: (series("1.1", "4711", "Muster^Anna"),),
        BERT: (series("1.1", "7", name), series("1.3", "7", name)),
    }
    matches = merge(Level.SERIES, rows, {}, None, ANNA)
    (late,) = (m for m in matches if values(m, "SeriesInstanceUID") == [("1.3",)])
    assert values(late, "PatientID") == [(shown,)]


@pytest.mark.parametrize(
    ("listed", "fetched", "shown"), [("4711", (), "4711"), ("7", (), "7"), ("7", ("1.1",), "4711")]
)
def test_a_third_clinic_lists_all_series_with_one_patient(listed, fetched, shown):
    def series(number, *uids):
        patient = record(PatientID=number, PatientName="Muster^Anna", PatientBirthDate="19700214")
        keys = (record(StudyInstanceUID="1.2", SeriesInstanceUID=uid) for uid in uids)
        return tuple(Row(each | patient, (state("1.2", *CT),)) for each in keys)

    rows = {
        ANNA: series("4711", "1.0", "1.1", "1.2"),
        BERT: series("7", "1.0", "1.1", "1.3"),
        CARL: series("4711", *fetched),
    }
    matches = merge(Level.SERIES, rows, {}, None, CARL, lambda _: listed)
    assert [values(match, "PatientID") for match in matches] == [[(shown,)]] * 4
