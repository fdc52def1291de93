"""Indexes and sorted pages return what the matcher does, and keep no trace of a removed patient."""

import shutil
import sqlite3
from contextlib import closing
from unittest import mock

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import header_of
from meshpacs.archive.index.substrings import few_candidates
from meshpacs.archive.index.writer import add_row
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level, tag_of
from meshpacs.query.matching import matches
from meshpacs.query.order import AGE, AGE_AND_NUMBER, COLUMNS, folding_matcher, position_of
from meshpacs.query.query import Order, Query, Rules
from meshpacs.upgrades.indexes import complete_index
from tests.dataset.small_files import instance, take
from tests.upgrades.old_homes import INDEX_OF_0_2_0

VALUES = {
    "PatientName": (
        "Müller^Jörg", "MUELLER^JOERG", "Mu\u0308ller^Anna", "Großmann^J", "Søren^Æbel", "",
        "Yamada^Tarou=山田^太郎=やまだ^たろう", "=ｼﾞｬﾝ＝ﾎﾟｰﾙ", "Иванов^Пётр", "Οδυσσεύς", "김^민준",
        "Doe^Jane\\Roe^Joan", "Doe^Jane", "van der  Berg^Ida", "Long" * 60,
    ),
    "StudyDescription": (
        "Schädel", "SCHÄDEL nativ", "Fuß links", "か\u3099ん検診",
        "CT Thorax Abdomen Becken mit KM", "CT Thorax Abdomen nativ", "a*b?c", "Knie\\Hand", "",
    ),
    "ReferringPhysicianName": ("Lührs^Okka", "Behn", ""),
    "PatientID": ("P1", "P10", "p1", "Ä7", "12\\34", ""),
    "AccessionNumber": ("A9", "A10", "1\\2", ""),
    "StudyID": ("1", "10", " 7 ", "7\0", "Ä7", "1\\2", "山" * 16, "x" * 31, " ", ""),
    "StudyDate": ("20240105", "20240105", "2024.01.06", "20200101\\20250101", "none", ""),
    "StudyTime": ("1015", "101500.5", "09:00", ""),
    "Modality": ("CT", "MR"),
}  # fmt: skip

STUDIES = 150


def add_studies(archive, numbers):
    def work(tx: IndexTransaction):
        for n in numbers:
            texts = {key: some[n * n % 97 % len(some)] for key, some in VALUES.items()}
            texts["PatientName"] = VALUES["PatientName"][n % len(VALUES["PatientName"])]
            uids = {f"{kind}InstanceUID": f"1.{n}" for kind in ("Study", "Series", "SOP")}
            values = (texts | uids | {"SOPClassUID": "1.2"}).items()
            record = {tag_of(key): tuple(text.split("\\")) for key, text in values if text}
            add_row(tx, header_of(record), 1, own=True, came_from="")

    archive._storage.index.write(work)


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    """An archive whose last studies are not indexed yet."""
    with Archive.open(tmp_path_factory.mktemp("archive"), sync=lambda _: None) as opened:
        take(opened, instance("9.1", study="9.2", series="9.3"))
        add_studies(opened, range(STUDIES - 5))
        assert opened.index_terms() == STUDIES - 4
        add_studies(opened, range(STUDIES - 5, STUDIES))
        yield opened


@st.composite
def keys(draw):
    found = {}
    for keyword in draw(st.sets(st.sampled_from([*VALUES][:6]), max_size=2)):
        texts = []
        for value in draw(st.lists(st.sampled_from(VALUES[keyword]), min_size=1, max_size=2)):
            text = draw(st.sampled_from(value.split("\\")))
            start = draw(st.just(0) | st.integers(0, len(text)))
            end = draw(st.just(len(text)) | st.integers(start, len(text)))
            form = draw(st.sampled_from(["{}", "{}*", "*{}*", "*{}", "?{}*", "*{}？*", "=*{}*"]))
            texts.append(draw(st.sampled_from([str, str.upper]))(form.format(text[start:end])))
        found[tag_of(keyword)] = tuple(texts)
    if dates := draw(st.sampled_from(["", "", "20240106-", "-20240105", "20241231-20250102"])):
        found[tag_of("StudyDate")] = (dates,)
    return tuple(sorted(found.items()))


def records(archive, query):
    return [row.record for row in archive.search(query).rows]


@pytest.mark.expensive
@settings(max_examples=300, deadline=None)
@given(keys=keys(), level=st.sampled_from([Level.PATIENT, Level.STUDY, Level.IMAGE]))
def test_a_search_by_index_finds_what_the_matcher_does(archive, keys, level):
    query = Query(level, keys)
    expected = [each for each in records(archive, Query(level)) if matches(query, each, Rules())]
    assert records(archive, query) == expected


@pytest.mark.expensive
@settings(max_examples=200, deadline=None)
@given(
    keys=keys(),
    order=st.builds(
        Order, st.sampled_from([AGE, AGE, *COLUMNS]), st.booleans(), count=st.integers(3, 40)
    ),
    few=st.sampled_from([0, 20, 500]),
)
@example(
    keys=((tag_of("StudyDescription"), ("Hand",)),), order=Order("date", False, count=3), few=0
)
def test_sorted_pages_list_each_match_once_in_order(archive, keys, order, few):
    query, listed = Query(Level.STUDY, keys), []
    has = folding_matcher(query) if order.column != AGE else lambda r: matches(query, r, Rules())
    expected = [position_of(r, order) for r in records(archive, Query(Level.STUDY)) if has(r)]
    with (
        mock.patch("meshpacs.archive.index.search.FEW", few),
        mock.patch("meshpacs.archive.index.substrings.FEW", few),
    ):
        while True:
            after = listed[-1] if listed else None
            page = archive.search(replace(query, order=replace(order, after=after)))
            listed += [position_of(row.record, order) for row in page.rows]
            if not page.truncated:
                break
    assert listed == sorted(expected, reverse=order.descending)


@pytest.mark.parametrize("key", ["1", "1*", "2", "7", "*7", "Ä7", "山" * 16, "x" * 31])
def test_a_study_id_is_found_in_any_form(archive, key):
    query = Query(Level.STUDY, ((tag_of("StudyID"), (key,)),))
    expected = [r for r in records(archive, Query(Level.STUDY)) if matches(query, r, Rules())]
    assert records(archive, query) == expected != []


def test_a_study_id_is_looked_up_and_not_scanned_for(archive):
    query, statements = Query(Level.STUDY, ((tag_of("StudyID"), ("10",)),)), []
    with archive._storage.index.reader() as con:
        con.set_trace_callback(statements.append)
        _, (candidates,) = few_candidates(con, query, Level.STUDY, 10)
        con.set_trace_callback(None)
        plan = str(con.execute(f"EXPLAIN QUERY PLAN {statements[-1]}").fetchall())
    assert "studies_study_id (<expr>=?)" in plan
    assert "SCAN studies" not in plan
    assert candidates.count(",") < STUDIES / 2


@pytest.mark.parametrize("count", [499, 512])
def test_a_key_may_have_many_values(archive, count):
    assert records(archive, Query(Level.STUDY, ((tag_of("StudyID"), (*map(str, range(count)),)),)))


@pytest.mark.parametrize("few", [0, 500])
@pytest.mark.parametrize("level", [Level.SERIES, Level.IMAGE])
def test_sorted_pages_within_studies_list_each_match_once_in_order(archive, level, few):
    keys = (tag_of("SOPClassUID"), ("1.2",)), (tag_of("Modality"), ("MR",))
    query, order, listed = Query(level, keys), Order(AGE_AND_NUMBER, False, count=9), []
    with mock.patch("meshpacs.archive.index.search.FEW", few):
        while page := records(archive, replace(query, order=order)):
            listed += [position_of(each, order) for each in page]
            order = replace(order, after=listed[-1])
    assert listed == sorted(position_of(each, order) for each in records(archive, query)) != []


def names(archive, key):
    query = Query(Level.STUDY, ((tag_of("PatientName"), (key,)),))
    return [each[tag_of("PatientName")][0] for each in records(archive, query)]


def test_a_name_leaves_the_index_with_its_last_study(tmp_path):
    with Archive.open(tmp_path) as archive:
        for n, name in enumerate(("Zyxwell^Quorra", "Zyxwell^Quorra", "Roe^Jane")):
            take(archive, instance(f"1.{n}", study=f"2.{n}", series=f"3.{n}", PatientName=name))
        archive.index_terms()
        archive.remove_study("2.0", archive.study_entries("2.0"))
        assert names(archive, "*xwell*") == ["Zyxwell^Quorra"]
        archive.remove_study("2.1", archive.study_entries("2.1"))
        archive.scrub_index()
        content = b"".join(each.read_bytes() for each in tmp_path.glob(f"{INDEX_FILE}*")).lower()
    assert (b"jane" in content, b"xwel" in content, b"uorra" in content) == (True, False, False)


def test_a_removed_name_is_overwritten_after_a_kill(tmp_path):
    home, killed = tmp_path / "home", tmp_path / "killed"
    with Archive.open(home) as archive:
        take(archive, instance("1.1", study="2.1", series="3.1", PatientName="Zyxwell^Quorra"))
        archive.remove_study("2.1", archive.study_entries("2.1"))
        shutil.copytree(home, killed)
    with Archive.open(killed) as archive:
        archive.scrub_index()
        assert not any(b"Zyxwell" in each.read_bytes() for each in killed.glob(f"{INDEX_FILE}*"))


def test_a_study_that_gets_its_name_later_is_found_at_once(tmp_path):
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1", study="2.1", series="3.1", PatientID="7", PatientName=""))
        archive.index_terms()
        take(archive, instance("1.2", study="2.1", series="3.1", PatientID="7", PatientName="Roe"))
        assert names(archive, "ro*") == ["Roe"]


def test_an_index_of_an_older_release_answers_before_and_after_it_is_completed(tmp_path):
    with Archive.open(tmp_path) as archive:
        take(archive, instance("1.1", study="2.1", series="3.1", PatientName="Roe^Jane"))
    with closing(sqlite3.connect(tmp_path / INDEX_FILE)) as con:
        con.executescript(INDEX_OF_0_2_0)
    complete_index(tmp_path / INDEX_FILE)
    for pending in (1, 0):
        with Archive.open(tmp_path) as archive:
            assert names(archive, "*jan*") == ["Roe^Jane"]
            assert archive.index_terms() == pending
