"""The text index finds what the files say now, and nothing else."""

import io
import random
import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pydicom
import pytest
from pydicom.dataset import Dataset

from meshpacs.archive.archive import Archive
from meshpacs.archive.versions.corrected_version import PatientCorrection
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_NAME, Level
from meshpacs.dataset.person_names import fold_text
from meshpacs.query.query import Order, Query, Snippet, TextIndexOff
from tests.costs import sampled
from tests.dataset.small_files import CT, instance, take


@pytest.fixture
def archive(tmp_path: Path) -> Iterator[Archive]:
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


def file_of(uid: str, *, report: str = "", private: str = "", **values: object) -> bytes:
    """The instance `2.25.STUDY.SERIES.NUMBER`, with a nested text and one of unknown VR."""
    data = Dataset()
    data.SpecificCharacterSet, data.SOPClassUID = "ISO_IR 192", CT
    data.SOPInstanceUID = f"2.25.{uid}"
    data.SeriesInstanceUID = data.SOPInstanceUID.rsplit(".", 1)[0]
    data.StudyInstanceUID = data.SOPInstanceUID.rsplit(".", 2)[0]
    data.update({"PatientID": "P" + uid.partition(".")[0], "PatientName": "Muster^Eva"} | values)
    if report:
        inner, outer = Dataset(), Dataset()
        inner.TextValue, outer.ContentSequence, data.ContentSequence = report, [inner], [outer]
    if private:
        data.private_block(9, "MADE UP", create=True).add_new(1, "LO", private)
    written = io.BytesIO()
    pydicom.dcmwrite(written, data, implicit_vr=True, enforce_file_format=True)
    return written.getvalue()


def found(archive: Archive, text: str) -> list[int]:
    return sorted(int(uid.rpartition(".")[2]) for uid in archive.text.studies(text))


def index_bytes(archive: Archive) -> bytes:
    return b"".join(path.read_bytes() for path in archive.folder.glob("text.sqlite*"))


def fill(archive: Archive) -> None:
    for file in (
        file_of("1.1.1", Modality="CT", SliceThickness="2.0", StudyDate="20200131",
                PatientAge="045Y", StudyTime="083015.5", StudyDescription="Schädel nativ"),
        file_of("1.2.1", Modality="SR", report="Pneumothorax of the left lung. 右気胸"),
        file_of("2.1.1", Modality="MR", SliceThickness="2.5", StudyDate="20241231",
                SliceLocation="-12.5", private="GE_Zebra 7\\12.5", ImageType=["LEFT", "LUNG"]),
    ):  # fmt: skip
        take(archive, file)
    archive.text.catch_up()


def test_any_value_is_found_by_words_phrases_fields_and_ranges(archive: Archive) -> None:
    fill(archive)
    wanted = {
        "SCHADEL": [1], "気胸": [1], "胸気": [], "left lung": [1, 2], '"left lung"': [1],
        "pneumo* Modality:CT": [1], "pneumo": [], "-pneumothorax": [2], "zebra OR nativ": [1, 2],
        "00091001:GE*": [2], "00091001:12..13": [2], "Modality:zebra": [],
        'TextValue:"left lu"*': [1], 'TextValue:"lung left"': [], "SliceThickness:2": [1],
        "SliceThickness:2,5": [2], "SliceThickness:..2": [1], "SliceLocation:-13..-12": [2],
        "SliceLocation:0..": [], "StudyDate:2020": [1], "StudyDate:2020-02..2024": [2],
        "20200131": [1], "StudyTime:08:00..08:30": [1], "PatientAge:40..49": [1], "2.25.2.1": [2],
        "SOPInstanceUID:2.25.1.*": [1], "25": [],
    }  # fmt: skip
    assert {text: found(archive, text) for text in wanted} == wanted
    for text, studies in wanted.items():
        snippets = [match.snippet for match in archive.text.search(text)]
        assert [*map(bool, snippets)] == [text[0] != "-"] * len(studies), text


def test_a_match_names_its_series_and_attribute(archive: Archive) -> None:
    fill(archive)
    (match,) = archive.text.search("Modality:CT lung")
    assert (match.series_uid, match.attribute) == ("2.25.1.2", "TextValue")
    assert match.place == Snippet("TextValue", "Pneumothorax of the left ", "lung", ". 右気胸")
    assert archive.text.search("lung", withheld=["2.25.1", "2.25.2"]) == []
    assert archive.text.series("pneumothorax") == {"2.25.1.2"}
    assert archive.text.series("pneumothorax Modality:CT") == {"2.25.1.1", "2.25.1.2"}
    take(archive, file_of("3.1.1", report="before " * 99 + "needle" + " after" * 99))
    archive.text.catch_up()
    (match,) = archive.text.search("needle")
    assert re.fullmatch("…(before ){7}needle( after){8}…", match.snippet)


def test_a_text_combines_with_keys_orders_and_pages(archive: Archive) -> None:
    fill(archive)
    for query in (
        Query(Level.STUDY, text="zebra"),
        Query(Level.STUDY, ((0x0008_0020, ("20210101-",)),), text="lung"),
        Query(Level.STUDY, text="zebra", order=Order("date", descending=False)),
    ):
        (row,) = archive.search(query).rows
        assert row.studies[0].study_uid == "2.25.2"
        unsorted = replace(row, owned=None)  # only a sorted list has that field
        assert archive.search_page(query, ("", 0)).rows == (unsorted,)
        assert archive.search(query, ["2.25.2"]).rows == ()
    with pytest.raises(LocalFault, match="lists studies"):
        archive.search(Query(Level.PATIENT, text="zebra"))


def test_new_instances_are_pending_until_they_are_indexed(archive: Archive) -> None:
    fill(archive)
    take(archive, file_of("2.1.2", ImageComments="quokka"))
    take(archive, file_of("3.1.1"))
    assert (archive.text.pending(), archive.text.pending(["2.25.3"])) == (2, 1)
    assert (found(archive, "quokka"), found(archive, "zebra")) == ([], [2])
    assert archive.text.prepare_search() == 0
    assert found(archive, "quokka zebra") == [2]


REMOVALS: dict[str, Callable[[Archive], object]] = {
    "deleted": lambda a: a.remove_study("2.25.3", a.study_entries("2.25.3")),
    "erased": lambda a: a.hidden.hide("2.25.3", "name", lambda *_: True),
    "rejected": lambda a: a.hidden.hide("2.25.3", "name", lambda uid, _: uid.endswith(".2")),
    "corrected": lambda a: a.corrections.correct_patient(
        PatientCorrection("2.25.3", {PATIENT_NAME: "Right^Name"}, lambda _: True, "00")
    ),
}


@pytest.mark.parametrize("how", REMOVALS)
def test_a_removed_value_is_not_found_at_once_and_leaves_the_file(
    archive: Archive, how: str
) -> None:
    fill(archive)
    take(archive, file_of("3.1.1"))
    take(archive, file_of("3.1.2", PatientName="Xylophon", PatientBirthDate="19310417"))
    archive.text.catch_up()
    assert found(archive, "xylophon") == [3]
    assert b"ylophon" in index_bytes(archive)
    REMOVALS[how](archive)
    assert found(archive, "xylophon") == []
    take(archive, file_of("4.1.1"))  # may get the number of the removed row
    assert archive.search(Query(Level.STUDY, text="xylophon")).rows == ()
    archive.text.catch_up()
    assert found(archive, "xylophon") == []
    assert b"ylophon" not in index_bytes(archive)
    assert (b"19310417" in index_bytes(archive)) == (how == "corrected")
    assert found(archive, "P3") == ([3] if how in ("rejected", "corrected") else [])
    assert found(archive, "right") == ([3] if how == "corrected" else [])


def test_two_people_in_one_series_are_each_found_by_their_own_words(archive: Archive) -> None:
    take(archive, file_of("3.1.1"))
    take(archive, file_of("3.1.2", PatientName="Xylophon"))
    archive.text.catch_up()
    rows = archive.search(Query(Level.STUDY, text="xylophon")).rows
    assert [row.record[PATIENT_NAME] for row in rows] == [("Xylophon",)]


def remove(archive: Archive, number: int) -> None:
    """Remove a study from archive and index, without a scrub."""
    archive.remove_study(f"2.25.{number}", archive.study_entries(f"2.25.{number}"))
    archive.text.step()


def add_empty_levels(archive: Archive, *, below: int = 0, above: int = 0) -> None:
    """Give FTS5 the levels that it gets by itself only with some versions of SQLite."""
    with closing(sqlite3.connect(archive.text.path)) as con, con:
        (old,) = con.execute("SELECT block FROM tokens_data WHERE id = 10").fetchone()
        high, low = divmod(old[4] + below + above, 128)
        head = old[:4] + bytes([128 | high, low]) + old[5:7]
        new = head + bytes(2 * below) + old[7:] + bytes(2 * above)
        con.execute("UPDATE tokens_data SET block = ? WHERE id = 10", (new,))


@pytest.mark.parametrize("by_earlier_release", [False, True])
def test_a_word_that_optimize_keeps_leaves_the_file(
    archive: Archive, by_earlier_release: bool
) -> None:
    fill(archive)
    remove(archive, 2)
    add_empty_levels(archive, above=3)
    if by_earlier_release:  # which took the file for scrubbed
        with closing(sqlite3.connect(archive.text.path)) as con:
            con.executescript("DELETE FROM unscrubbed")
    assert b"ebra" in index_bytes(archive)
    archive.close()
    with Archive.open(archive.folder) as again:
        again.text.catch_up()
        assert b"ebra" not in index_bytes(again)
        assert found(again, '"left lung" Modality:CT') == [1]
        assert not again.text.scrub()


def test_the_index_survives_its_thousandth_scrub(archive: Archive) -> None:
    fill(archive)
    add_empty_levels(archive, below=1998)
    for number in range(3, 6):
        take(archive, file_of(f"{number}.1.1"))
        archive.text.step()
        remove(archive, number)
        assert archive.text.scrub()
        assert found(archive, "muster") == [1, 2]


def test_a_start_finds_what_has_changed_since_the_file_was_written(archive: Archive) -> None:
    fill(archive)
    archive.remove_study("2.25.2", archive.study_entries("2.25.2"))
    take(archive, file_of("3.1.1"))
    archive.close()
    with Archive.open(archive.folder) as again:
        assert (found(again, "lung"), again.text.pending()) == ([1], 1)
        again.text.catch_up()
        assert found(again, "muster") == [1, 3]
        assert b"zebra" not in index_bytes(again)


@pytest.mark.parametrize("fault", ["version", "garbage", "missing", "document"])
def test_an_unusable_file_is_made_anew(archive: Archive, fault: str) -> None:
    fill(archive)
    with closing(sqlite3.connect(archive.text.path, isolation_level=None)) as con:
        con.execute("UPDATE documents SET packed = x'00'")
        if fault == "version":
            con.execute("PRAGMA user_version = 7")
    if fault == "garbage":
        archive.text.path.write_bytes(b"garbage" * 999)
    if fault == "missing":
        archive.text.path.unlink()
    if fault in ("missing", "document"):
        with pytest.raises(Unavailable, match="being rebuilt"):
            archive.search(Query(Level.STUDY, text="zebra"))
        assert not archive._storage.index.is_damaged
    archive.close()
    with Archive.open(archive.folder) as again:
        assert again.text.pending() == 2
        again.text.catch_up()
        assert again.text.search("zebra")[0].attribute == "00091001"
        assert again.text.path.stat().st_mode & 0o077 == 0


def test_an_index_that_is_off_has_no_file_and_says_so(archive: Archive) -> None:
    archive.text.is_on = False
    with pytest.raises(TextIndexOff):
        archive.text.studies("a")
    assert not archive.text.path.exists()


def test_a_frequent_word_has_ten_patients_and_is_no_name(archive: Archive) -> None:
    for n in range(10):
        words = "thorax mueller" + " rare" * (n > 0)
        take(archive, file_of(f"{n}.1.1", StudyDescription=words))
        take(archive, file_of(f"2{n}.1.1", PatientID="one", StudyDescription="own"))
    take(archive, file_of("99.1.1", OperatorsName="Müller"))
    archive.text.catch_up()
    assert archive.text.frequent(["thorax", "mueller", "rare", "own", "eva", '"']) == {"thorax"}


def test_each_number_and_time_of_a_long_series_is_found(archive: Archive) -> None:
    for n in range(10, 30):
        take(archive, file_of(f"1.1.{n}", XRayTubeCurrent=str(10 * n), ContentTime=f"10{n}00"))
    archive.text.catch_up()
    for text in ("XRayTubeCurrent:200", "XRayTubeCurrent:195..205", "ContentTime:102000"):
        assert len(archive.text.studies(text)) == 1
    assert not archive.text.studies("XRayTubeCurrent:201..209")


def test_binary_values_are_left_out_and_long_lists_keep_their_ends(archive: Archive) -> None:
    numbers = "\\".join(map(str, range(1000, 2000))).encode() + b" "
    more = {0x0009_1001: ("UN", b"\1\0hidden"), 0x3006_0050: ("DS", numbers)}
    take(archive, instance(more=more))
    archive.text.catch_up()
    texts = ("hidden", "ContourData:1000", "ContourData:1500", "ContourData:1999..")
    assert [bool(archive.text.studies(text)) for text in texts] == [False, True, False, True]


WORDS = ("Lunge", "lung", "links", "Schädel", "Straße", "Łódź", "bone", "ЛЕГКОЕ", "cyst", "node")
FIELDS = {"": None, "SeriesDescription:": 0x0008_103E, "TextValue:": 0x0040_A160}

Scan = Callable[[list[pydicom.DataElement]], bool]


def random_query(dice: random.Random, depth: int = 0) -> tuple[str, Scan]:
    """A text, and the same as a plain scan of a study's elements."""
    kind = dice.randrange(0 if depth < 2 else 3, 7)
    if kind < 3:
        (a, first), (b, second) = random_query(dice, depth + 1), random_query(dice, depth + 1)
        return (
            (f"({a} {b})", lambda e: first(e) and second(e)),
            (f"({a} OR {b})", lambda e: first(e) or second(e)),
            (f"({a} -{b})", lambda e: first(e) and not second(e)),
        )[kind]
    if kind == 3:
        low, high = sorted(dice.randrange(-40, 40) / 4 for _ in "ab")
        return f"SliceLocation:{low}..{high}", lambda elements: any(
            e.keyword == "SliceLocation" and low <= e.value <= high for e in elements
        )
    field, phrase = dice.choice([*FIELDS]), " ".join(dice.choices(WORDS, k=dice.randint(1, 2)))
    phrase, star = (phrase[:-1], "*") if kind == 4 else (phrase, "")
    wanted = f" {fold_text(phrase)}" + " " * (not star)
    return f'{field}"{phrase}"{star}', lambda elements: any(
        FIELDS[field] in (None, e.tag) and wanted in f" {fold_text(e.value)} "
        for e in elements
        if isinstance(e.value, str)
    )


@pytest.mark.expensive
@pytest.mark.parametrize("seed", sampled([1, 2], every=4))
def test_results_equal_those_of_a_plain_scan(archive: Archive, seed: int) -> None:
    dice, studies = random.Random(seed), dict[int, list[pydicom.DataElement]]()
    for number in range(60):
        study = dice.randrange(20)
        one, two = (" ".join(dice.choices(WORDS, k=dice.randrange(4))) for _ in "ab")
        file = file_of(
            f"{study}.{dice.randrange(3)}.{number}",
            SeriesDescription=one, report=two, SliceLocation=dice.randrange(-40, 40) / 4,
        )  # fmt: skip
        take(archive, file)
        studies.setdefault(study, []).extend(pydicom.dcmread(io.BytesIO(file)).iterall())
        if number % 20 == 19:
            archive.text.catch_up()
    for _ in range(150):
        text, scan = random_query(dice)
        assert found(archive, text) == sorted(n for n in studies if scan(studies[n])), text
