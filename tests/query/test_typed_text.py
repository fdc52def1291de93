"""Typed text queries are sent in the syntax of `text.py`."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from meshpacs.query.typed_text import clean_text, with_text


@pytest.mark.parametrize(
    ("typed", "sent"),
    [
        ("PatientAge:>60", "PatientAge:61.."),
        ("PatientAge: > 060Y", "PatientAge:61.."),
        ("lung PatientAge ≥ 60", "lung PatientAge:60.."),
        ("PatientAge:60+", "PatientAge:60.."),
        ("PatientAge<18", "PatientAge:..17.999999"),
        ("PatientAge:<6M", "PatientAge:..0.499999"),
        ("PatientAge:40–49, lung", "PatientAge:40..49 lung"),
        ("PatientAge:40....49", "PatientAge:40..49"),
        ("PatientAge:40…49", "PatientAge:40..49"),
        ("PatientAge:(<=9 or NOT >80) 5", "PatientAge:(..9 OR NOT 81..) 5"),
        ("SliceThickness:<2", "SliceThickness:..1.999999"),
        ("SliceThickness:=<1,5", "SliceThickness:..1,5"),
        ("SliceLocation:>−5", "SliceLocation:-4.999999.."),
        ("Rows:<512", "Rows:..511"),
        ("StudyDate:>2020", "StudyDate:2021.."),
        ("StudyDate:<2020-01", "StudyDate:..2019-12"),
        ("StudyDate:>28.2.2020", "StudyDate:2020-02-29.."),
        ("StudyDate:2018-2024", "StudyDate:2018..2024"),
        ("StudyDate:1.2.2020..", "StudyDate:2020-02-01.."),
        ("StudyTime:<8am", "StudyTime:..07:59:59"),
        ("StudyTime:8:00-14.30", "StudyTime:08:00..14:30"),
        ("StudyTime:2-6pm", "StudyTime:14:00..18:00"),
        ("Modality:CT, lung", "Modality:CT lung"),
        ("lung –fracture !cyst", "lung -fracture -cyst"),
        ("“left lung” ‘right lung’ Crohn’s", '"left lung" "right lung" Crohn’s'),
        ("liver or spleen | kidney and cyst", "liver OR spleen OR kidney AND cyst"),
        ("Modality=MRI", 'Modality:(MR OR "MRI")'),
        ("Modality != PET", '-Modality:(PT OR "PET")'),
        ("Modality:ct, MRT lung", 'Modality:(ct OR MR OR "MRT") lung'),
        ("Modality:ct, Rows:5", "Modality:ct Rows:5"),
        ("PatientSex:F,O", "PatientSex:(F OR O)"),
    ],
)
def test_what_members_would_misread_is_rewritten(typed, sent):
    assert clean_text(typed) == clean_text(sent) == sent


@pytest.mark.parametrize(
    "text",
    [
        '"left lung" pneumo* -fracture Modality:CT StudyDate:2020..',
        '"a or b > 5" Modality:"MRI" Rows:[512 TO *] 00091001:-5.. StudyDate:20*',
        "or table (or) StudyDescription:or b=1000 t2-tse - 12:30 a -> b, or",
    ],
)
def test_a_query_in_the_syntax_stays_as_it_is(text):
    assert clean_text(text) == text


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("secret >5", "character 8. A comparison needs an attribute"),
        ("secret not b", "character 8. Write NOT"),
        ("SliceThickness:<2mm", "without a unit"),
        ("SliceThickness:2mm", "without a unit"),
        ("Rows:>1e999", "without a unit"),
        ("Rows:>secret", "without a unit"),
        ("Modality:CT,Rows>5", "character 10. Separate conditions"),
        ("Modality:CT,Rows:64", "character 10. Separate conditions"),
        ("Modality:secret,not,CT", "character 10. Separate conditions"),
        ("PatientID:secret;Modality:MR", "character 11. Separate conditions"),
        ("Rows:64,128", "character 6. Write whole numbers"),
        ("Modality:secret,>5", "character 10. Separate conditions"),
        ("Modality:CT,PatientAge:secret", "character 10. Separate conditions"),
        ("PatientID:>5", "has text"),
        ("StudyDate:1/2/2020", "Write a date as"),
        ("StudyDate:>2021-02-31", "Write a date as"),
        ("StudyTime:<00:00", "Write a date as"),
        ("StudyTime:9-5", "Write a date as"),
        ("StudyTime:10pm-6", "Write a date as"),
        ("Rows<2 secret)", "character 14. This parenthesis"),
        ("a" * 1025, "more than 1024 characters"),
    ],
)
def test_what_can_mean_different_things_is_refused_at_its_typed_place(text, said):
    with pytest.raises(LocalFault, match=said) as raised:
        clean_text(text)
    assert "secret" not in str(raised.value)


PIECES = [
    *"()\"'-–<>=:, ", " ", " ", "or", "NOT", "lung", "5", "2020", "..", "MRI", "Rows", "Modality:",
    "PatientAge:", "StudyDate:",
]  # fmt: skip


@given(st.lists(st.sampled_from(PIECES), max_size=10).map("".join))
def test_the_node_leaves_alone_what_a_command_has_rewritten(typed):
    sent = "lung"
    with suppress(LocalFault):
        sent = clean_text(typed)
    assert clean_text(sent) == sent


def test_only_a_query_for_studies_gets_a_text():
    assert with_text(Query(Level.STUDY), "a or b").text == "a OR b"
    with pytest.raises(LocalFault, match="lists studies"):
        with_text(Query(Level.SERIES), "a")
