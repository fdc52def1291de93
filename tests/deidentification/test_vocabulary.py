"""Known words need no tick, and take no identifier along."""

import sqlite3
from contextlib import closing

import pytest

from meshpacs.deidentification import store
from meshpacs.deidentification.free_text import WordFilter
from meshpacs.deidentification.views import Decisions
from tests.deidentification.samples import cleaned, image, inspected, item

KNOWN = [
    ("Manufacturer", "Philips Medical Systems"),
    ("Manufacturer", "CANON_MEC"),
    ("ManufacturerModelName", "MAGNETOM Vida"),
    ("ManufacturerModelName", "DISCOVERY MR750"),
    ("SoftwareVersions", "syngo MR XA30"),
    ("SoftwareVersions", "MR Software release:DV26.0_R01_1725.a"),
    ("SequenceName", "*ep_b1000#12"),
    ("SequenceName", "*tfl3d1_16ns"),
    ("PulseSequenceName", "epse2d1_128"),
    ("SeriesDescription", "cor T1 MARS hip"),
    ("SeriesDescription", "Thorax 1.0 Br40 3 venös"),
    ("StudyDescription", "MRT Schaedel und HWS nativ"),
    ("StudyDescription", "CT HEAD WITHOUT CONTRAST"),
    ("ROIName", "Lung_L"),
    ("ROIName", "PTV_5040"),
    ("TextValue", "T1 marrow signal. T2 decreased. L4-5 marked stenosis. 2 separate lesions."),
    ("TextValue", "Keine Fraktur der rechten Hüfte."),
]


@pytest.mark.parametrize(("keyword", "text"), KNOWN)
def test_a_known_value_stays_without_a_tick(keyword, text):
    words = WordFilter(["Vida^Philip"], ())
    assert (words.clean(text, keyword), words.found) == (text, {})


@pytest.mark.parametrize(
    "planted", ["Wendelin", "Smith", "Koch", "Mark", "Victor", "20190403", "AB1234", "K471", "1961"]
)
def test_an_identifier_beside_a_known_value_does_not_pass(planted):
    for keyword, text in KNOWN:
        for value in (f"{text} {planted}", f"{planted}_{text}", text + planted):
            assert planted not in WordFilter((), ()).clean(value, keyword)


@pytest.mark.parametrize(
    ("keyword", "text", "left"),
    [
        ("SeriesDescription", "Knee Dr Dixon", "Knee Dr X"),
        ("SeriesDescription", "Knee Mary Head", "Knee X X"),
        ("ImageComments", "Dixon Philips", "X X"),
        ("ManufacturerModelName", "Skyra Thorax", "Skyra X"),
    ],
)
def test_a_term_does_not_pass_as_somebodys_name(keyword, text, left):
    assert WordFilter(["Thorax^Eva"], ()).clean(text, keyword) == left


def test_the_standards_meaning_of_a_code_stays_whole_for_every_patient():
    codes = [
        item(CodeValue="69536005", CodingSchemeDesignator="SCT", CodeMeaning=meaning)
        for meaning in ("Head", "Eva Head")
    ]
    copy = cleaned(image(PatientName="Head^Eva", AnatomicRegionSequence=codes))
    assert [each.CodeMeaning for each in copy.AnatomicRegionSequence] == ["Head", "X X"]


@pytest.mark.parametrize(
    ("is_old", "decisions", "left"),
    [
        (False, [Decisions(not_ticked=("head",))], "Head axial"),
        (False, [Decisions(untick=("head",)), Decisions(not_ticked=("head",))], "X axial"),
        (False, [Decisions(untick=("head",)), Decisions(tick=("head",))], "Head axial"),
        (True, [Decisions(untick=("head",))], "X X"),
    ],
)
def test_a_person_and_a_review_of_0_3_0_overrule_the_vocabulary(is_old, decisions, left):
    data = image(SeriesDescription="Head axial")
    with closing(sqlite3.connect(":memory:")) as con:
        con.executescript(store.SCHEMA if is_old else "")
        store.create(con)
        con.executescript("DROP TABLE unticked" if is_old else "")
        con.execute("INSERT INTO scopes (scope) VALUES ('')")
        store.add(con, "", [(b"name", "stamp", inspected(data))])
        for each in decisions:
            store.decide(con, each)
        plan = store.plan(con, *store.all_series(con))
    assert cleaned(data, unticked=plan.unticked).SeriesDescription == left
