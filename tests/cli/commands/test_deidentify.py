"""`meshpacs deidentify` lets a person review in a spreadsheet, and never mixes up its folders."""

import csv
import json
import os
import re

import pytest
from click.testing import CliRunner

from meshpacs.cli.commands.deidentify import deidentify
from meshpacs.deidentification.folders import Folders
from tests.deidentification.samples import ULTRASOUND, as_file, image, read


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "ct").write_bytes(as_file(image(SeriesDescription="=Hüfte 007 Wendelin")))
    (tmp_path / "in" / "us").write_bytes(as_file(image("1.9.2.1", **ULTRASOUND)))
    (tmp_path / "in" / "letter.txt").write_text("Dear colleague")
    return tmp_path


def run(*arguments):
    result = CliRunner().invoke(deidentify, [*arguments, "--json"], standalone_mode=False)
    return json.loads(result.stdout) if result.exception is None else str(result.exception)


def copies(folder):
    files = (read(path.read_bytes()) for path in folder.rglob("*") if path.is_file())
    return {each.Modality: each for each in files}


def edit(file, change):
    """Save a table as a German Excel does, which also takes 007 for a number."""
    with file.open(encoding="utf-8-sig", newline="") as table:
        rows = list(csv.DictReader(table))
    assert not any(cell.startswith("=") for row in rows for cell in row.values())
    with file.open("w", encoding="cp1252", newline="") as table:
        writer = csv.DictWriter(table, rows[0], delimiter=";")
        writer.writeheader()
        for row in rows:
            mangled = {"word": row["word"].lstrip("0")} if "word" in row else {}
            writer.writerow(row | change(row) | mangled)


@pytest.mark.expensive
def test_a_run_names_the_series_that_loses_private_values_in_any_instance(folder):
    for number, (element, value) in enumerate([(0x0C, b"50"), (0x0C, b"no"), (0x29, b"no")]):
        data = image(
            f"1.9.3.{number}", Modality="MR", SeriesDescription="DTI", BodyPartExamined="KNEE"
        )
        data.private_block(0x19, "SIEMENS MR HEADER", create=True).add_new(element, "LO", value)
        (folder / "in" / f"mr{number}").write_bytes(as_file(data))
    missing = {each["modality"]: each["missing"] for each in run("in", "out")["review"]["series"]}
    assert missing == {"MR": ["diffusion", "slice_timing"], "CT": [], "US": []}
    told = "Private values dropped: b-values and gradients, slice timing"
    assert f"MR DTI (1.9.3). {told}" in CliRunner().invoke(deidentify, ["in", "out"]).output
    assert told in (folder / "out.review" / "index.html").read_text("utf-8")


@pytest.mark.expensive
def test_the_copies_follow_the_tables_and_a_repeated_run_writes_only_changes(folder):
    done = run("in", "out", "--key", "key")
    left_out = {each["path"].rpartition("/")[2]: each["why"] for each in done["left_out"]}
    assert done["is_new_key"]
    assert left_out == {"us": "may_have_text", "letter.txt": "not_dicom"}
    assert copies(folder / "out")["CT"].SeriesDescription == "=Hüfte X X"

    words, series = folder / "out.review" / "words.csv", folder / "out.review" / "series.csv"
    edit(words, lambda row: {"keep": "" if row["word"] == "wendelin" else "Ja"})
    edit(series, lambda row: {"looked_at": "x", "masks": "0 0 8 1"} if row["waits"] else {})
    assert run("in", "out")["written"] == 2
    assert copies(folder / "out")["CT"].SeriesDescription == "=Hüfte 007 X"
    assert copies(folder / "out")["US"].PixelData[:18] == bytes(16) + b"\1\2"

    edit(series, lambda row: {"leave_out": "x"} if row["modality"] == "US" else {})
    done = run("in", "out")
    assert (done["written"], done["unchanged"], [*copies(folder / "out")]) == (0, 1, ["CT"])

    assert run("in", "out", "--untick", "hüfte")["written"] == 1
    assert copies(folder / "out")["CT"].SeriesDescription == "=X 007 X"

    assert not run("in", "again", "--key", "key")["is_new_key"]
    told = CliRunner().invoke(deidentify, ["in", "third", "--key", "kye"]).stderr
    assert "kye has a new key: these pseudonyms do not match earlier ones" in told
    assert copies(folder / "again")["CT"].PatientID == copies(folder / "out")["CT"].PatientID
    (folder / "other").write_text("ab" * 32)
    assert "another key" in run("in", "out", "--key", "other")
    edit(words, lambda row: {"keep": "perhaps"})
    assert "line 2: 'perhaps' is neither x nor empty" in run("in", "out")


@pytest.mark.expensive
def test_a_series_that_may_show_a_face_waits_and_one_tick_serves_its_modality(folder):
    heads = folder / "heads"
    heads.mkdir()
    for number, modality in enumerate(("CT", "CT", "MR")):
        data = image(f"1.9.{number}.1", Modality=modality, BodyPartExamined="HEAD")
        (heads / str(number)).write_bytes(as_file(data))

    def leaving(*options):
        run("heads", "out", *options)
        return sorted(read(path.read_bytes()).Modality for path in folder.glob("out/**/*.dcm"))

    told = CliRunner().invoke(deidentify, ["heads", "out"]).output
    assert "3 series may show one. To include them, add --allow-faces CT --allow-faces MR" in told
    table = folder / "out.review" / "series.csv"
    edit(table, lambda _: {"looked_at": "x"})
    assert leaving() == []
    marks = iter(("", "x"))
    edit(table, lambda row: {"allow_faces": next(marks)} if row["modality"] == "CT" else {})
    assert leaving() == ["CT", "CT"]
    assert leaving("--allow-faces", "mr") == ["CT", "CT", "MR"]
    edit(table, lambda row: {"allow_faces": ""} if row["modality"] == "CT" else {})
    assert leaving() == ["MR"]


@pytest.mark.expensive
def test_shows_no_face_releases_only_its_description_and_never_the_ct_of_a_pet(folder):
    (scans := folder / "scans").mkdir()
    series = ("1.7.1", "pd"), ("1.8.1", "pd"), ("1.8.2", "t1"), ("1.9.1", "pd"), ("1.9.2", "Thorax")
    for uid, text in series:
        (scans / uid).write_bytes(as_file(image(f"{uid}.1", SeriesDescription=text)))
    (scans / "pet").write_bytes(as_file(image("1.9.3.1", Modality="PT")))
    table = folder / "out.review" / "series.csv"

    def leaving():
        run("scans", "out")
        return len(list(folder.glob("out/**/*.dcm")))

    assert "the body part of 3 of them" in CliRunner().invoke(deidentify, ["scans", "out"]).output
    marks = iter(("x", "", "x"))
    edit(table, lambda row: {"shows_no_face": next(marks)} if row["description"] == "pd" else {})
    assert (leaving(), leaving()) == (2, 2)
    edit(table, lambda _: {"shows_no_face": ""})
    assert leaving() == 0


@pytest.mark.parametrize(
    ("arguments", "refusal"),
    [
        ("in in/out", "overlap"),
        ("in out --key out/key", "must not be in"),
        ("in out --review out/review", "must not be in"),
        ("in/ct out --key in/letter.txt", "has no key"),
        (f"in out --key {'ab' * 32}", "takes the name of a file"),
        ("in used", "has files that were not written"),
    ],
)
def test_nothing_identifying_gets_into_the_folder_of_the_copies(folder, arguments, refusal):
    (folder / "used" / "Meier").mkdir(parents=True)
    assert refusal in run(*arguments.split())
    assert not (folder / "out").exists()


@pytest.mark.expensive
def test_a_table_that_cannot_be_applied_stops_the_run_and_stays(folder, monkeypatch):
    run("in", "out")
    words, series = folder / "out.review" / "words.csv", folder / "out.review" / "series.csv"
    edit(series, lambda _: {"leave_out": "x"})
    edited = series.read_bytes()
    words.rename(folder / "moved")
    assert "words.csv is missing" in run("in", "out")
    (folder / "moved").rename(words)
    series.with_suffix(".xlsx").touch()
    os.utime(series, (1, 1))
    assert "series.xlsx is newer" in run("in", "out")
    series.with_suffix(".xlsx").unlink()
    for changed, refusal in (
        (edited.replace(b";US;", b';"US;'), "line 2: A quotation mark is not closed"),
        (edited.replace(b"\ns", b"\n", 1), "line 2: The row's id is missing or changed"),
        (re.sub(rb"\ns\w+", b"\ns" + b"0" * 12, edited), "line 2: The review has no series"),
        (edited + edited.replace(b";;x;", b";;;"), "line 5: An earlier row has this id"),
    ):
        series.write_bytes(changed)
        assert (refusal in run("in", "out"), series.read_bytes()) == (True, changed)

    inspect = Folders.inspect
    series.write_bytes(edited + b"\n")
    with monkeypatch.context() as patch:
        patch.setattr(
            Folders, "inspect", lambda self: (series.write_bytes(edited), inspect(self))[1]
        )
        assert "was saved during this run" in run("in", "out")
    assert run("in", "out")["set_aside"] == ["series-edited-1.csv"]
    assert (series.with_stem("series-edited-1").read_bytes(), copies(folder / "out")) == (
        edited,
        {},
    )
    assert run("in", "out")["set_aside"] == []


@pytest.mark.expensive
def test_the_table_of_pseudonyms_grows_with_the_copies_and_keeps_edits(folder):
    table = folder / "out.review" / "pseudonyms.csv"
    assert run("in", "out")["remarks"] == []
    pseudonym = copies(folder / "out")["CT"].PatientID
    row = f'"K-4711","","Größmann^Li","19610203","{pseudonym}"'
    assert row in table.read_text("utf-8")
    edit(table, lambda _: {"remarks": "smoker"})
    (folder / "in" / "us").unlink()
    (folder / "in" / "ct").write_bytes(as_file(image("1.8.1.1", PatientName="Bela^B")))
    done = run("in", "out")
    assert done["remarks"] == [{"pseudonym": pseudonym, "remarks": ["two_people_one_id"]}] * 2
    assert done["set_aside"] == ["pseudonyms-edited-1.csv"]
    assert row in table.read_text("utf-8")


@pytest.mark.expensive
def test_two_people_with_one_patient_id_get_no_common_pseudonym(folder):
    stranger = {"PatientName": "Bela^B", "PatientBirthDate": "19900101", "Modality": "MR"}
    (folder / "in" / "mr").write_bytes(as_file(image("1.8.1.1", **stranger)))
    left_out = [file["why"] for file in run("in", "out")["left_out"]]
    assert (left_out.count("shared_id"), copies(folder / "out")) == (2, {})
    (folder / "in" / "mr").write_bytes(as_file(image("1.8.1.1", PatientID="5", **stranger)))
    run("in", "out")
    assert len({copy.PatientID for copy in copies(folder / "out").values()}) == 2
