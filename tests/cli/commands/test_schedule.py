"""`meshpacs schedule` changes the worklist, also while the node is off."""

import json
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from meshpacs.cli.commands import schedule
from meshpacs.cli.main import meshpacs
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import asdict, replace
from meshpacs.dicom.scp.worklist_entries import Entry, entry_of, read_entries, save_entry
from meshpacs.node.core.config import Config
from meshpacs.node.core.founding import found
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import pending_changes
from testbed.nodes import mesh
from tests.web.page.sample_patients import ANNA, file
from tests.web.page.test_scheduled import store_irregular_entry

EVA = Entry("Müller, Eva", "4711", modality="CT", description="Chest", accession="A1")


@pytest.fixture
def home(tmp_path):
    found(Home(tmp_path), Config("Nord"), "Verbund")
    return Home(tmp_path)


def test_an_entry_keeps_its_study_uid_unless_it_gets_another_patient(home):
    def run(*words):
        done = CliRunner().invoke(meshpacs, [*words, "--json", "--home", str(home.folder)])
        assert done.exit_code == 0, done.output
        return json.loads(done.stdout)

    def steps():
        return run("dicom", "worklist")["steps"]

    patient = "--name", "Müller, Eva", "--patient-id", "7", "--date", "31.1.2999"
    accession = run("schedule", "add", *patient, "--modality", "us", "--description", "Knee")[
        "accession"
    ]
    (first,) = steps()
    assert (first["patient_name"], first["date"]) == ("Müller^Eva", "29990131")
    run("schedule", "change", accession, "--time", "9:30")
    assert steps() == [first | {"time": "093000"}]
    run("schedule", "change", accession, "--patient-id", "8")
    assert steps()[0]["study_uid"] != first["study_uid"]
    run("schedule", "cancel", accession)
    assert steps() == []
    audited = [each.detail.split()[0] for each in pending_changes(home.folder)]
    assert audited == ["added", "changed", "changed", "cancelled"]


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"accession": "a1"}, "Another entry"),
        ({"patient_name": ""}, "name is empty"),
        ({"description": "a\\b"}, "forbids"),
        ({"modality": ""}, "modality is missing"),
        ({"modality": "X-ray"}, "several modalities: CR, DX"),
        ({"station": "x" * 17}, "not an AE title"),
        ({"station": "CT1,CT2"}, "one station"),
        ({"date": "2999-02-30"}, "is not a date"),
        ({"date": "2001-01-01"}, "days ago"),
        ({"time": "25:00"}, "is not a time"),
    ],
)
def test_an_entry_that_a_modality_could_not_use_is_refused(home, values, words):
    save_entry(home, EVA)
    with pytest.raises(LocalFault, match=words):
        save_entry(home, replace(EVA, **{"accession": ""} | values))
    assert len(read_entries(home)) == 1


def test_entries_of_long_ago_are_removed_when_one_is_added(home):
    save_entry(home, replace(EVA, date="29990131"))
    (old,) = read_entries(home)
    old.file.write_bytes(old.file.read_bytes().replace(b"29990131", b"20010131"))
    save_entry(home, replace(EVA, accession="A2"))
    assert [entry_of(step).accession for step in read_entries(home)] == ["A2"]


@pytest.mark.expensive
@pytest.mark.live
def test_the_patient_id_of_somebody_else_needs_anyway_and_an_erasure_names_entries(tmp_path):
    (image := tmp_path / "1.dcm").write_bytes(file("1.1", "4711", ANNA))
    add = "schedule", "add", "--patient-id", "4711", "--modality", "CT", "--description", "Head"
    with mesh(tmp_path, 1) as (node,):
        node.import_files(image)

        def run(*words):
            return CliRunner().invoke(meshpacs, [*words, "--home", str(node.home)])

        refused = run(*add, "--name", "Anders, Bela")
        assert refused.exit_code
        assert "Another patient in the archive" in f"{refused.output}{refused.exception}"
        assert not read_entries(Home(node.home))
        assert not run(*add, "--name", "Anders, Bela", "--anyway").exit_code
        assert not run(*add, "--name", "Muster, Anna", "--accession", "NEXT").exit_code
        assert run("schedule", "change", "NEXT", "--name", "Anders, Bela").exit_code
        mistyped = run("schedule", "change", "NEXT", "--birth-date", "1970-01-02")
        assert not mistyped.exit_code
        assert "has the birth date 1970-01-01" in mistyped.output
        assert "Changed:" in mistyped.output
        new = *add, "--patient-id", "5", "--name"
        assert "Another" not in run(*new, "Neu, Nora", "--accession", "N").output
        assert "Another" not in run("schedule", "change", "N", "--name", "Alt, Otto").output
        assert "Another patient in the worklist" in run(*new, "Neu, Nora").output
        erased = run("erase", "1.1", "--reason", "requested", "--yes")
    assert "The name stays in the worklist: NEXT." in erased.output


@pytest.mark.expensive
@pytest.mark.live
def test_a_referral_follows_an_entry_that_a_command_changes(tmp_path):
    (letter := tmp_path / "letter.pdf").write_bytes(b"%PDF-1.4\n%%EOF\n")
    with mesh(tmp_path, 1) as (node,):

        def run(*words):
            done = CliRunner().invoke(meshpacs, [*words, "--home", str(node.home)])
            assert done.exit_code == 0, done.exception
            return done.output

        save_entry(Home(node.home), EVA)
        run("attach", str(letter), "--scheduled", "A1")
        run("schedule", "change", "A1", "--patient-id", "8", "--name", "Anders, Bela", "--anyway")
        assert "Anders" in run("find", "PatientID=8")


def test_a_command_says_how_it_has_read_values_and_warns_of_an_unknown_modality(home):
    def add(*words):
        words = (
            "schedule",
            "add",
            "--name",
            "A, B",
            "--patient-id",
            "7",
            "--description",
            "x",
            *words,
        )
        return CliRunner().invoke(meshpacs, [*words, "--json", "--home", str(home.folder)])

    done = add("--modality", "MRI", "--time", "2:30pm", "--date", "2999-01-31")
    assert done.stderr.splitlines()[:2] == [
        "Read --modality 'MRI' as 'MR'.",
        "Read --time '2:30pm' as '14:30'.",
    ]
    assert [json.loads(done.stdout)[key] for key in ("modality", "time")] == ["MR", "143000"]
    assert "CTT is not a DICOM modality" in add("--modality", "ctt").stderr


def test_an_entry_keeps_the_id_of_its_step_with_another_accession_number(home):
    save_entry(home, EVA)
    save_entry(home, replace(EVA, accession="B2"), "A1")
    assert [step.scheduled.order.step_id for step in read_entries(home)] == ["A1.1"]


def test_the_list_shows_the_status_and_which_images_have_arrived(home, monkeypatch):
    step = {"listed": 5, "missing": 1, "removed": 2, "other_patient": 1}
    row = asdict(EVA) | {"state": "COMPLETED", "has_entry": False, "performed": [step]}
    answer = {"examinations": [row], "unusable": 0}
    monkeypatch.setattr(schedule, "Client", lambda _: SimpleNamespace(get=lambda *_, **__: answer))
    done = CliRunner().invoke(meshpacs, ["schedule", "list", "--home", str(home.folder)])
    assert "completed, no entry" in done.output
    assert "4 of 5 received, 2 removed since then, 1 under another patient" in done.output


def test_the_rules_for_typed_values_do_not_apply_to_stored_ones(home):
    stored = store_irregular_entry(home)

    def change(*words):
        words = "schedule", "change", stored.accession, *words, "--home", str(home.folder)
        return CliRunner().invoke(meshpacs, words).exit_code

    assert change("--time", "10:15") == change("--patient-id", "8") == 0
    assert change("--station", "CT1,CT3") != 0
    (step,) = read_entries(home)
    assert entry_of(step) == replace(stored, time="101500", patient_id="8")
