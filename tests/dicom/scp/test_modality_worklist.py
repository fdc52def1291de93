"""Reading the worklist's folder."""

import errno
import fcntl
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NoReturn

import pytest
import structlog.testing
from pydicom.datadict import tag_for_keyword
from pydicom.dataset import Dataset, FileDataset, FileMetaDataset
from pydicom.uid import ExplicitVRBigEndian, ExplicitVRLittleEndian, ImplicitVRLittleEndian

from meshpacs.common.errors import Unavailable
from meshpacs.dicom.protocol.identifiers import SCHEDULED_STEPS
from meshpacs.dicom.scp import modality_worklist, worklist_files
from meshpacs.dicom.scp.modality_worklist import Worklist

NAME, PATIENT, MODALITY = 0x0010_0010, 0x0010_0020, 0x0008_0060
STEP_ID, MADE_UP = 0x0040_0009, (0x0020_000D, 0x0040_1001)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path


def entry(patient: str = "1", name: str = "Meier^Anna") -> Dataset:
    entry = Dataset()
    entry.SpecificCharacterSet = "ISO_IR 192"
    entry.PatientID, entry.PatientName = patient, name
    step = Dataset()
    step.Modality = "CT"
    entry.ScheduledProcedureStepSequence = [step]
    return entry


def write(file: Path, entry: Dataset, syntax: str = ExplicitVRLittleEndian) -> None:
    meta = FileMetaDataset()
    meta.TransferSyntaxUID = syntax
    big = syntax == ExplicitVRBigEndian
    whole = FileDataset(
        str(file), entry, file_meta=meta, preamble=bytes(128), is_little_endian=not big
    )
    whole.save_as(file, enforce_file_format=False)


def names(folder: Path, title: str = "MESHPACS") -> list[str]:
    return [s.record[NAME][0] for s in Worklist(folder, "ISO_IR 100").listing(title).steps]


def reason(folder: Path) -> str:
    """Why the only file is unusable."""
    worklist = Worklist(folder, "ISO_IR 100")
    (unusable,) = worklist.everything().unusable
    assert "some files cannot be used" in worklist.problems()[0].what
    return unusable.what


def test_data_sets_of_both_little_endians_are_read(folder: Path) -> None:
    write(folder / "1.wl", entry(name="Müller^Änne"))
    write(folder / "2.WL", entry(name="山田^太郎"), ImplicitVRLittleEndian)
    (folder / "3.txt").write_text("nothing for modalities")
    assert names(folder) == ["Müller^Änne", "山田^太郎"]


def test_steps_for_another_title_are_not_listed(folder: Path) -> None:
    for title in ("MESHPACS", "OTHER"):
        (folder / title).mkdir()
        write(folder / title / "1.wl", entry(name=title))
    assert names(folder, "OTHER") == ["OTHER"]
    assert names(folder, "ELSE") == []
    everything = Worklist(folder, "ISO_IR 100").everything()
    assert len(everything.steps) == 2


def test_a_missing_folder_is_an_empty_worklist(folder: Path) -> None:
    assert Worklist(folder / "none", "ISO_IR 100").problems() == ()
    assert Worklist(folder / "none", "ISO_IR 100").everything().steps == ()
    assert names(folder / "none") == []


def test_an_unusable_file_does_not_affect_the_others(
    folder: Path,
) -> None:
    write(folder / "1.wl", entry())
    (folder / "2.wl").write_bytes(b"no data set at all" * 20)
    found = Worklist(folder, "ISO_IR 100").listing("MESHPACS")
    assert len(found.steps) == 1
    assert [(u.file.name, u.what) for u in found.unusable] == [("2.wl", "It is not a DICOM file.")]


def test_an_unusable_file_is_listed_with_the_reason(folder: Path) -> None:
    file = folder / "1.wl"
    write(file, entry(), ExplicitVRBigEndian)
    assert "Little Endian" in reason(folder)
    write(file, Dataset())
    assert "(0040,0100)" in reason(folder)
    write(file, entry())
    file.write_bytes(file.read_bytes()[:-3])
    assert "longer than its container" in reason(folder)


@pytest.mark.parametrize(
    ("tree", "what"),
    [
        ("{", "It is not JSON"),
        ("[" * 100_000, "It is not JSON"),
        ("[1]", "It is not an object"),
        ('{"PatientsName": "x"}', "PatientsName is neither"),
        ('{"0010ZZ10": "x"}', "0010ZZ10 is neither"),
        ('{"-0100010": "x"}', "-0100010 is neither"),
        ('{"0010_010": "x"}', "0010_010 is neither"),
        ('{"PatientID": {"a": 1}}', "PatientID has a value"),
        ('{"PatientID": true}', "PatientID has a value"),
        ('{"ScheduledProcedureStepSequence": [{"Modality": [[]]}]}', "StepSequence.Modality has"),
        ('{"ScheduledProcedureStepSequence": "CT"}', "is not an object"),
        ('{"PatientID": "1"}', "(0040,0100)"),
        ('{"ScheduledProcedureStepSequence": []}', "(0040,0100)"),
        ('{"PatientBirthDate": "2026-01-30T23:00:00Z"}', "PatientBirthDate is not a valid date"),
        ('{"PatientBirthDate": "01/02/2026"}', "PatientBirthDate is not a valid date"),
        ('{"ContentSequence": [' * 12 + "{}" + "]}" * 12, "nested deeper"),
    ],
)
def test_unusable_json_is_listed_with_the_attribute(folder: Path, tree: str, what: str) -> None:
    (folder / "1.json").write_text(tree)
    assert what in reason(folder)


def test_json_may_have_tags_or_keywords_and_dicom_json_or_plain_values(folder: Path) -> None:
    tree = {
        "00100010": {"vr": "PN", "Value": [{"Alphabetic": "Yamada^Tarou", "Phonetic": "やまだ"}]},
        "PatientID": " 7 ",
        "PatientWeight": 70.5,
        "OtherPatientNames": ["A", None, "B"],
        "PatientComments": None,
        "00091001": "a maker's own",
        "ScheduledProcedureStepSequence": {"Modality": "CT"},
    }
    (folder / "1.json").write_text(json.dumps(tree))
    (step,) = Worklist(folder, "ISO_IR 100").everything().steps
    assert {tag: step.record[tag] for tag in step.record if tag not in MADE_UP} == {
        NAME: ("Yamada^Tarou==やまだ",),
        PATIENT: ("7",),
        0x0010_1030: ("70.5",),
        0x0010_1001: ("A", "B"),
        0x0010_4000: (),
        SCHEDULED_STEPS: ({MODALITY: ("CT",), STEP_ID: step.record[SCHEDULED_STEPS][0][STEP_ID]},),
    }


@pytest.mark.parametrize(
    ("day", "clock"),
    [
        ("2026-01-31", "09:30"),
        ("31.1.2026", "9:30"),
        ("2026/01/31", "0930"),
        ("20260131", "09:30:00"),
        ("2026-01-31T00:00:00", "09:30:00.0000000"),
        ("31.01.2026 00:00", "9:30:00"),
    ],
)
def test_dates_and_times_may_be_written_as_people_do(folder: Path, day: str, clock: str) -> None:
    step = {"ScheduledProcedureStepStartDate": day, "ScheduledProcedureStepStartTime": clock}
    (folder / "1.json").write_text(json.dumps({"ScheduledProcedureStepSequence": [step]}))
    (found,) = Worklist(folder, "ISO_IR 100").everything().steps
    item = found.record[SCHEDULED_STEPS][0]
    assert isinstance(item, dict)
    assert item[0x0040_0002] == ("20260131",)
    assert str(item[0x0040_0003][0]).ljust(6, "0") == "093000"


def test_text_is_written_as_devices_read_it(folder: Path) -> None:
    tree = {
        "PatientName": "Mu\N{COMBINING DIAERESIS}ller^Eva=\ufa19\0\0",
        "RequestedProcedureDescription": "CT\r\nchest ",
        "AdditionalPatientHistory": "first\r\nsecond\r\n",
        "ScheduledProcedureStepSequence": [{}],
    }
    (folder / "1.json").write_text(json.dumps(tree))
    (step,) = Worklist(folder, "ISO_IR 100").everything().steps
    texts = [step.record[tag] for tag in (NAME, 0x0032_1060, 0x0010_21B0)]
    assert texts == [("Müller^Eva=\ufa19",), ("CT chest",), ("first\r\nsecond",)]


def test_missing_identifiers_are_made_up_and_stay_the_same(folder: Path) -> None:
    def identifiers(**attributes: object) -> tuple[Any, ...]:
        tree = {"ScheduledProcedureStepSequence": [{"Modality": "CT"}, {"Modality": "MR"}]}
        (folder / "1.json").write_text(json.dumps(tree | attributes))
        steps = Worklist(folder, "ISO_IR 100").everything().steps
        assert len({step.record[tag] for step in steps for tag in MADE_UP}) == len(MADE_UP)
        return (
            *(steps[0].record[tag][0] for tag in MADE_UP),
            *(step.record[SCHEDULED_STEPS][0][STEP_ID][0] for step in steps),
        )

    first = identifiers(PatientID="7")
    assert first == identifiers(PatientID="7", PatientName="Corrected^Name")
    assert first[0] != identifiers(PatientID="8")[0]
    assert identifiers(AccessionNumber="A17")[1:] == ("A17", "A17.1", "A17.2")
    given = identifiers(StudyInstanceUID="1.2.3", RequestedProcedureID="P")
    assert given == ("1.2.3", "P", "P.1", "P.2")


def test_a_file_in_the_clinics_character_set_is_read(folder: Path) -> None:
    text = '{"PatientName": "Müller", "ScheduledProcedureStepSequence": [{}]}'
    (folder / "1.json").write_bytes(text.encode("latin_1"))
    (folder / "2.json").write_bytes(text.encode("utf_8_sig"))
    assert names(folder) == ["Müller"] * 2


def test_an_oversized_file_is_not_read(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worklist_files, "MAX_WORKLIST_FILE_BYTES", 10)
    write(folder / "1.wl", entry())
    assert "more than 10 bytes" in reason(folder)


def test_a_file_is_read_again_only_when_it_has_changed(folder: Path) -> None:
    write(folder / "1.wl", entry(name="Before"))
    worklist = Worklist(folder, "ISO_IR 100")
    (first,) = worklist.listing("MESHPACS").steps
    (again,) = worklist.listing("MESHPACS").steps
    assert again is first
    write(folder / "1.wl", entry(name="Afterwards"))
    (changed,) = worklist.listing("MESHPACS").steps
    assert changed.record[NAME] == ("Afterwards",)
    (folder / "1.wl").unlink()
    assert worklist.listing("MESHPACS").steps == ()


def test_a_lock_that_is_never_released_only_delays_reading(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(modality_worklist, "LOCK_S", 0.0)
    write(folder / "1.wl", entry())
    with (folder / "lockfile").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert names(folder) == ["Meier^Anna"]
    assert names(folder) == ["Meier^Anna"]


def test_a_file_that_vanishes_during_the_listing_is_ignored(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("1", "2", "3"):
        write(folder / f"{name}.wl", entry(name=name))
    look = Path.iterdir

    def iterdir(path: Path) -> list[Path]:
        found = list(look(path))
        (folder / "2.wl").unlink(missing_ok=True)
        return found

    monkeypatch.setattr(Path, "iterdir", iterdir)
    assert names(folder) == ["1", "3"]


def test_an_unreadable_folder_is_an_error(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(folder / "1.wl", entry())

    def hangs(_: Path) -> NoReturn:
        raise OSError(errno.ESTALE, "Stale file handle")

    monkeypatch.setattr(Path, "iterdir", hangs)
    worklist = Worklist(folder, "ISO_IR 100")
    with pytest.raises(Unavailable, match="Stale file handle"):
        worklist.listing("MESHPACS")
    with pytest.raises(Unavailable, match="Stale file handle"):
        worklist.everything()
    assert "Stale file handle" in worklist.problems()[0].what


def test_an_inaccessible_file_is_unusable(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(folder / "1.wl", entry())

    def denied(_: Path, **_how: object) -> NoReturn:
        raise PermissionError(errno.EACCES, "Permission denied")

    for look in ("stat", "is_dir", "read_bytes"):
        monkeypatch.setattr(Path, look, denied)
    assert reason(folder) == "It cannot be read: Permission denied."


def test_unusable_files_count_towards_the_limit(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(modality_worklist, "MAX_WORKLIST_STEPS", 3)
    for number in range(4):
        (folder / f"{number}.json").write_text("{")
    with pytest.raises(Unavailable, match="more than 3"):
        Worklist(folder, "ISO_IR 100").listing("MESHPACS")


def test_two_threads_may_read_a_changing_folder(folder: Path) -> None:
    worklist = Worklist(folder, "ISO_IR 100")
    write(folder / "1.wl", entry())
    worklist.listing("MESHPACS")
    (folder / "1.wl").unlink()
    gone = worklist._cache

    class Shared(dict[Path, Any]):
        """Another thread removes the entries during the iteration."""

        def __iter__(self) -> Iterator[Path]:
            for file in list(super().__iter__()):
                yield file
                super().pop(file, None)

    worklist._cache = Shared(gone)
    assert worklist.listing("MESHPACS").steps == ()


def test_file_names_are_not_logged(folder: Path) -> None:
    (folder / "Meier^Anna.json").write_text("{")
    (folder / "Meier^Berta.wl").symlink_to(folder / "none")
    with structlog.testing.capture_logs() as logs:
        Worklist(folder, "ISO_IR 100").listing("MESHPACS")
    assert logs
    assert "Meier" not in repr(logs)


def test_a_lock_of_fcntl_is_waited_for(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with (folder / "lockfile").open("wb") as lock:

        def finish_writing(_seconds: float) -> None:
            write(folder / "1.wl", entry())
            fcntl.lockf(lock, fcntl.LOCK_UN)

        fcntl.lockf(lock, fcntl.LOCK_EX)
        monkeypatch.setattr(modality_worklist.time, "sleep", finish_writing)
        assert names(folder) == ["Meier^Anna"]


def test_a_wrong_entry_does_not_affect_the_others_of_its_file(folder: Path) -> None:
    steps = {"ScheduledProcedureStepSequence": [{"Modality": "CT"}]}
    entries = [steps | {"PatientName": "A"}, steps | {"remarks": "taxi"}, 7, {"PatientName": "C"}]
    (folder / "1.json").write_text(json.dumps([*entries, steps | {"PatientName": "D"}]))
    assert names(folder) == ["A", "D"]
    faults = Worklist(folder, "ISO_IR 100").everything().unusable
    assert [each.what[:8] for each in faults] == ["Entry 2:", "Entry 3:", "Entry 4:"]


@pytest.mark.parametrize(
    ("keyword", "written", "sent", "fault"),
    [
        ("PatientWeight", "71,5", ("71.5",), ""),
        ("PatientSize", 1.7000000000000002, ("1.7",), ""),
        ("PatientWeight", "70 kg", (), "is not a valid number"),
        ("PatientSex", "w", ("F",), ""),
        ("PatientSex", "männlich", (), "is not a valid code"),
        ("PatientAge", "34y", ("034Y",), ""),
        ("PatientAge", "34", (), "is not a valid age"),
        ("PregnancyStatus", 4.0, ("4",), ""),
        ("PregnancyStatus", 70_000, (), "is not a valid number"),
        ("SeriesNumber", "1,5", (), "is not a valid number"),
        ("AcquisitionDateTime", "2026-01-31T09:30:00+01:00", ("20260131093000+0100",), ""),
        ("RequestedProcedureDescription", "a\\" + "b" * 70, ("a/" + "b" * 62,), ""),
        ("AccessionNumber", "7" * 17, ("7" * 17,), "has more than 16 characters"),
        ("PatientID", "7\\8", ("7", "8"), "has several values"),
        ("StudyInstanceUID", "1.2.x", ("1.2.x",), "is not a UID"),
    ],
)
def test_values_fit_their_vr_or_are_reported(folder: Path, keyword, written, sent, fault) -> None:
    tree = {keyword: written, "ScheduledProcedureStepSequence": [{"Modality": "ct"}]}
    (folder / "1.json").write_text(json.dumps(tree))
    found = Worklist(folder, "ISO_IR 100").everything()
    (step,) = found.steps
    assert (step.record[tag_for_keyword(keyword)], step.item[MODALITY]) == (sent, ("CT",))
    assert [f"{keyword} {fault}" in each.what for each in found.unusable] == [True] * bool(fault)
