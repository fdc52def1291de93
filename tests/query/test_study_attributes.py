"""Images are the best source of a study's attributes."""

from meshpacs.query.study_attributes import (
    Source,
    alternatives,
    first_values,
    precedence,
    source_of,
)
from tests.query.test_merge import record


def test_kind_then_originality_then_time_then_series_number_decide():
    day = {"StudyDate": "20240115", "StudyTime": "0900"}
    best_first = [
        ("2", "CT", day | {"SeriesNumber": "2"}),
        ("2", "CT", day | {"SeriesNumber": "10"}),
        ("2", "CT", day),
        ("77.1.4", "XC", {"StudyDate": "2024.01.16"}),
        ("2", "CT", {"StudyDate": "00000000"}),
        ("2", "CT", day | {"ImageType": "DERIVED\\SECONDARY"}),
        ("7.4", "CT", day),
        ("66.4", "SEG", day),
        ("7", "DOC", {}),
    ]
    keys = [
        precedence(source_of(f"1.2.840.10008.5.1.4.1.1.{end}", modality), record(**texts))
        for end, modality, texts in best_first
    ]
    assert keys == sorted(set(keys))


def test_later_sources_fill_gaps_but_give_no_time_to_another_day_and_no_patient():
    image = record(StudyDate="20240115", AccessionNumber="")
    result = record(StudyDate="20260101", StudyTime="0900", AccessionNumber="A1", PatientID="7")
    expected = record(StudyDate="20240115", StudyTime="", AccessionNumber="A1")
    assert first_values([image, result]) == expected


def test_a_time_makes_no_alternative_and_a_result_adds_only_its_accession_number():
    chosen = record(StudyDate="20240115", StudyTime="0900", AccessionNumber="A1")
    later = chosen | record(StudyTime="0901")
    other = record(StudyDate="20240116", StudyTime="1000", AccessionNumber="A2")
    result = record(StudyDate="20260101", AccessionNumber="R1")
    sources = [(precedence(Source.IMAGE, each), each) for each in (chosen, later, other)]
    sources.append((precedence(Source.RESULT, result), result))
    assert alternatives(sources, chosen) == [other, chosen | record(AccessionNumber="R1")]
