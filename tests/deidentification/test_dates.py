"""A copy tells neither the date shift, nor the birth date, nor an age above 90."""

import pytest

from meshpacs.deidentification.free_text import WordFilter
from tests.deidentification.samples import cleaned, image, item


def copy_of(born="19300405", **values):
    data = image(PatientBirthDate=born, StudyDate="20240115", **values)
    return cleaned(data, ticked=frozenset({"1930", "93f"}))


def code(value, meaning="Finding"):
    return [item(CodeValue=value, CodingSchemeDesignator="DCM", CodeMeaning=meaning)]


@pytest.mark.parametrize(
    ("keyword", "value", "left"),
    [
        ("ContextGroupVersion", "20020904", "19000101"),
        ("DateOfLastCalibration", "20231201", "19000101"),
        *(
            ("ContentDate", day, "19000101")
            for day in ("18991230", "19700101", "20000101", "20200101", "99991231")
        ),
        ("AcquisitionDateTime", "19000101093000", "19000101093000"),
        ("AcquisitionDateTime", "19300405093000", "19000101"),
        ("SeriesNumber", "19300405", None),
        ("ScanOptions", "B05041930", "BX"),
        ("ImageComments", "93F, *1930, 93, 45 mm", "X, *X, X, 45 mm"),
        ("SequenceName", "epfid2d1_93", "epfid2d1_93"),
    ],
)
def test_constants_are_not_shifted_and_the_birth_goes_wherever_it_stands(keyword, value, left):
    assert copy_of(**{keyword: value}).get(keyword) == left


@pytest.mark.parametrize(
    ("born", "stated", "age"),
    [("19700101", "", "054Y"), ("19700101", "000Y", "054Y"), ("19700101", "053Y", "053Y"),
     ("19300405", "", "090Y"), ("19000101", "", ""), ("20240115", "", "000D")],
)  # fmt: skip
def test_the_age_and_the_shifted_study_date_stay(born, stated, age):
    copy = copy_of(born, PatientAge=stated)
    assert (copy.PatientAge, copy.StudyDate) == (age, copy_of("").StudyDate)


def test_a_report_loses_birth_date_and_great_age_although_the_header_has_neither():
    def number(concept, value, unit):
        measured = item(
            NumericValue=value, FloatingPointValue=value, MeasurementUnitsCodeSequence=code(unit)
        )
        return item(ConceptNameCodeSequence=code(concept), MeasuredValueSequence=[measured])

    content = [
        item(ConceptNameCodeSequence=code("121031"), Date="19610203"),
        item(ConceptNameCodeSequence=code("1", "Alter"), TextValue="93"),
        number("121033", 93, "a"), number("1", 1120, "mo"), number("121033", 93, "d"),
        number("1", 93, "mm"),
    ]  # fmt: skip
    born, age, *numbers = copy_of("", ContentSequence=content).ContentSequence
    assert (born.Date, age.TextValue) == ("19000101", "90")
    values = [each.MeasuredValueSequence[0] for each in numbers]
    assert [each.NumericValue for each in values] == [90, 1080, 93, 93]
    assert [each.get("FloatingPointValue") for each in values] == [None, None, 93, 93]


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("93-year-old, 101 yo, aged 95, ninety-two", "X-year-old, X yo, aged X, X-X"),
        ("93-jährige, 97 J., Alter: 94", "X-jährige, X J., Alter: X"),
        ("90 years, 93 mm, image 95, 1.95 y", "90 years, 93 mm, image 95, 1.95 y"),
        ("geb. 4/30, DOB: 5 4 30, born in April 1930", "geb. X/X, DOB: X X X, born in X X"),
        ("3. März, 3rd of May, 03APR19, 3_4_2019", "X. X, X X X, X, X_X_X"),
    ],
)
def test_text_loses_anybodys_birth_date_and_great_age(text, left):
    assert WordFilter((), ()).clean(text, "", None) == left
