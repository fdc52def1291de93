"""`meshpacs import`, through the running node and without one."""

import io
import json
import os
import zipfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import NoReturn

import pydicom
import pytest

from meshpacs.admin_client import transport
from meshpacs.cli.commands import import_files
from meshpacs.cli.commands.import_files import import_paths
from meshpacs.cli.imported_decisions import ImportedDecisions
from meshpacs.cli.output import print_lines
from meshpacs.common.errors import LocalFault
from meshpacs.features.export.views import CheckedDecisions
from meshpacs.node.core.home import Home
from tests.cli.served_node import Served, create_home, run, served
from tests.dataset.small_files import instance
from tests.node.fake_node_service import FakeNodeService


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Served]:
    with served(tmp_path / "home", FakeNodeService()) as running:
        yield running


def test_import_names_refused_files_and_exits_1(node: Served, tmp_path: Path) -> None:
    result = node.run("import", str(tmp_path))
    assert result.return_value == 1
    assert "1 instance stored (1.0 kB), 1 refused." in result.stdout
    assert "b.dcm: It is truncated." in result.stdout
    assert node.mesh.asked == [("import", (tmp_path,))]


def test_the_json_document_lists_refused_files(node: Served, tmp_path: Path) -> None:
    document = json.loads(node.run("import", str(tmp_path), "--json").stdout)
    assert document["stored"] == 1
    assert document["troubled"] == [
        {"name": "b.dcm", "taken": "refused", "reason": "It is truncated."}
    ]


def test_only_the_first_twenty_files_are_listed(capsys: pytest.CaptureFixture[str]) -> None:
    summary = {"stored": 0, "bytes": 0, "unchanged": 1, "conflicts": 2, "refused": 3, "skipped": 4}
    not_stored = [{"name": f"{n}.dcm", "taken": "conflict", "reason": ""} for n in range(22)]
    print_lines(*import_files.import_lines(summary, not_stored))
    out = capsys.readouterr().out
    assert "1 already here, 2 in conflict, kept inactive, 3 refused, 4 skipped" in out
    assert " 0.dcm: kept inactive" in out
    assert "19.dcm: the same" in out
    assert "20.dcm" not in out
    assert "and 2 more" in out
    assert "restricted" not in out
    print_lines(*import_files.import_lines(summary | {"restricted": 1}, []))
    assert "1 restricted patient imported" in capsys.readouterr().out


def test_withheld_studies_are_named_with_the_remedy(capsys: pytest.CaptureFixture[str]) -> None:
    summary = dict.fromkeys(import_files.COUNTS, 0) | {"stored": 1, "withheld_studies": ["1.2.3"]}
    print_lines(*import_files.import_lines(summary, []))
    said = capsys.readouterr().out
    assert all(words in said for words in ("are withheld", "--keep", "1.2.3"))


def test_a_missing_path_is_refused_before_the_import_starts(node: Served) -> None:
    result = node.run("import", "nowhere")
    assert "nowhere" in str(result.exception)
    assert node.mesh.asked == []


def test_an_import_without_a_running_node_locks_the_home(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "START_S", 0.0)
    home = create_home(tmp_path / "home")
    source = Path(pydicom.__file__).parent / "data" / "test_files"
    files = [source / "CT_small.dcm", source / "MR_small.dcm", source / "README.txt"]
    arguments = ["--home", str(home.folder), "import", *map(str, files)]
    result = run(*arguments)
    assert "2 instances stored" in result.stdout
    assert "1 skipped" in result.stdout
    assert result.return_value == 0
    again = run(*arguments, "--json")
    assert json.loads(again.stdout)["unchanged"] == 2
    assert json.loads(again.stdout)["finished"] is True
    with home.lock():
        fault = run(*arguments).exception
    assert isinstance(fault, LocalFault)
    assert str(os.getpid()) in fault.what


def test_an_import_uses_a_node_that_locks_the_home_meanwhile(
    node: Served, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = node.home.running_file.read_text()
    node.home.running_file.unlink()

    def locked(home: Home, *_: object) -> NoReturn:
        home.running_file.write_text(running)
        raise LocalFault("The home is in use.")

    monkeypatch.setattr("meshpacs.node.incoming.receiver.import_offline", locked)
    assert "1 instance stored" in node.run("import", str(tmp_path)).stdout


def test_an_import_without_a_running_node_reports_a_wrong_config_file(tmp_path: Path) -> None:
    home = create_home(tmp_path)
    home.config.write_text("nam = 1")
    fault = run("--home", str(tmp_path), "import", str(tmp_path)).exception
    assert isinstance(fault, LocalFault)
    assert "the key nam is not known" in fault.what


def test_an_import_that_finds_no_instance_exits_with_1(tmp_path: Path) -> None:
    home, folder = tmp_path / "home", tmp_path / "in"
    create_home(home)
    folder.mkdir()
    (folder / "notes.txt").write_text("no image")
    result = run("import", str(folder), "--home", str(home))
    assert (result.return_value, "Nothing was found" in result.stderr) == (1, True)
    (folder / "image").write_bytes(instance("1.2.3"))
    for _ in range(2):
        assert run("import", str(folder), "--home", str(home)).return_value == 0


def export_with_decisions(folder: Path) -> Path:
    folder.mkdir()
    (folder / "README.txt").write_text("Exported by meshpacs. See decisions.csv.")
    rows = "decision,patient_id,study_uid", "legal hold,,1.2", "opt-out,7,", "consent,8,"
    (folder / "decisions.csv").write_text("\n".join(rows))
    return folder


@pytest.mark.parametrize("other_person", ["", "Another person."])
def test_decisions_are_checked_first_and_only_holds_come_after_the_images(
    node: Served, tmp_path: Path, other_person: str
) -> None:
    async def check(rows, _issuer):
        absent = [[row.patient_id] for row in rows]
        return CheckedDecisions([other_person] * len(rows), [""] * len(rows), absent, {})

    async def take_over(rows, _issuer, *, is_named):
        node.mesh.asked.append((" ".join(row.decision for row in rows), is_named))
        return ["In use." * (row.decision == "consent") for row in rows]

    node.mesh.exported_decisions = SimpleNamespace(check=check, take_over=take_over)
    folder = export_with_decisions(tmp_path / "out")
    result = node.run("import", str(folder))
    if other_person:
        assert "line 2: Another person." in str(result.exception)
        assert node.mesh.asked == []
        return
    steps = [("opt-out consent", False), ("import", (folder,)), ("legal hold", False)]
    assert node.mesh.asked == steps
    assert "Imported: opt-out (1), legal hold (1)." in result.stdout
    assert "line 4: In use." in result.output
    assert result.stderr.partition("no study with these")[2].count("decisions.csv, line") == 1


@pytest.mark.parametrize(
    "content", [b"case,outcome\n1,normal\n", b"patient_id,decision\n7,admit\n", b"", b"PK\x03\x04"]
)
def test_another_programs_table_is_skipped_with_a_warning(
    node: Served, tmp_path: Path, content: bytes
) -> None:
    table, image = tmp_path / "triage-decisions.csv", tmp_path / "1.dcm"
    table.write_bytes(content)
    image.touch()
    result = node.run("import", str(image), str(table))
    assert node.mesh.asked == [("import", (image, table))]
    assert "is not a table of decisions" in result.stderr
    assert "triage-decisions.csv" in str(node.run("import", str(table)).exception)


@pytest.mark.parametrize(
    "content",
    [
        b"decision,patient_id\nrestricton,7\n",
        b"decision,patient_id\nrestricted,7\n",
        b"restriction,7\n",
        b"decision,patient\nopt-out,7\n",
        "desicion;Patient ID\r\nRestriction;7".encode("utf-16"),
        b'decision,patient_id\n"consent,7\n',
        b"decison,patient_id,issuer,implied_issuers",
        None,
    ],
)
def test_a_damaged_table_of_decisions_stops_the_import(
    node: Served, tmp_path: Path, content: bytes | None
) -> None:
    table, image = tmp_path / "my-decisions.csv", tmp_path / "1.dcm"
    if content is None:  # only its place tells what it was
        table = export_with_decisions(tmp_path / "out") / "decisions.csv"
    table.write_bytes(content or bytes(100))
    image.touch()
    assert "decisions.csv" in str(node.run("import", str(image), str(table)).exception)
    assert node.mesh.asked == []


def workbook(*cells):
    with zipfile.ZipFile(file := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as packed:
        texts = "".join(f"<si><t>{each}</t></si>" for each in cells)
        packed.writestr(zipfile.ZipInfo("xl/sharedStrings.xml"), texts)
    return file.getvalue()


def test_a_named_table_that_is_not_understood_gets_a_warning(node, tmp_path):
    (table := tmp_path / "blocked.csv").write_text("patient_id,name\n7,Link")
    (readme := tmp_path / "README.txt").write_text("A link to the viewer")
    result = node.run("import", str(table), str(readme), str(tmp_path))
    assert result.stderr.count("is not a table of decisions") == 1


@pytest.mark.parametrize(
    ("name", "content", "said"),
    [
        ("Decisions.xlsx", b"PK\x03\x04", "a workbook"),
        ("decisions.csv", b"decision,patient_id\nblocked,7\n", "line 2"),
        ("opt-outs.csv", b"PatientID;Decision\n7;opt-out\n1E+15;opt-out", "1E+15"),
        ("opt-outs", b"patient_id,decision\n1E+15,opt-out", "1E+15"),
        ("opt-outs.csv", b"decision,patient_id\nopted out,7", "line 2"),
        ("opt-outs.csv", b"type,patient_id\nopt-out,7", "decision"),
        ("sperren.csv", b"Entscheidung;Patienten-ID\nWiderspruch;7", "line 2"),
        ("opt-outs.xlsx", workbook("MRN", "decision", "7", "restriction"), "a workbook"),
        ("our-decisions.xlsx", workbook("MRN", "what", "7", "restricted"), "a workbook"),
        ("our decisions.txt", "decision\tpatient_id\nopt-out\t1E+15".encode("utf-16"), "1E+15"),
    ],
)
def test_a_named_table_is_applied_or_refused_before_the_images(node, tmp_path, name, content, said):
    (tmp_path / name).write_bytes(content)
    assert said in str(node.run("import", str(tmp_path / name), str(tmp_path)).exception)
    assert node.mesh.asked == []


@pytest.mark.parametrize(
    ("name", "rows", "said", "is_refused"),
    [
        ("our-decisions.csv", "restriction,7", "To apply it", True),
        ("opt-outs.csv", "opt-out,7", "To apply it", True),
        ("decisions.csv", "restricton,7", "To apply it", True),
        ("decisions-edited-1.csv", "restriction,7", "To apply it", False),
        ("triage-decisions.csv", "admit,7", "is not a table of decisions", False),
    ],
)
def test_no_image_is_imported_past_a_table_in_its_folder(
    tmp_path: Path, name: str, rows: str, said: str, is_refused: bool
) -> None:
    home, folder = create_home(tmp_path / "home"), tmp_path / "images"
    (folder / "deep").mkdir(parents=True)
    (folder / "image").write_bytes(instance("1.2.3"))
    for table in (folder / name, folder / "deep" / name):
        table.write_text(f"decision,patient_id\n{rows}")
    assert len([*ImportedDecisions(home, [folder], "").warnings()]) == 2
    result = run("--home", str(home.folder), "import", str(folder))
    assert " ".join(result.stderr.split()).count(said) == 2
    assert ("Nothing was imported" in str(result.exception)) == is_refused
    assert any((home.folder / "archive").rglob("*.dcm")) != is_refused


def test_a_workbook_stops_no_import_that_names_its_csv_file(tmp_path: Path) -> None:
    home, folder = create_home(tmp_path / "home"), tmp_path / "images"
    folder.mkdir()
    (folder / "list.xlsx").write_bytes(workbook("decision", "MRN", "opt-out", "7"))
    (folder / "list.csv").write_text("decision,MRN\nopt-out,7")
    assert not [*ImportedDecisions(home, [folder / "list.csv", folder], "").warnings()]


@pytest.mark.parametrize(
    ("name", "content", "said"),
    [
        ("list.xlsx", workbook("decision", "MRN", "opt-out", "7"), "save it as CSV"),
        ("list", b"decision,MRN\nopt-out,7", "To apply it, run"),
    ],
)
def test_any_table_deep_in_a_folder_counts_as_not_applied(tmp_path, name, content, said):
    home, folder = create_home(tmp_path / "home"), tmp_path / "images"
    (folder / "deep").mkdir(parents=True)
    (folder / "deep" / name).write_bytes(content)
    decisions = ImportedDecisions(home, [folder], "")
    import_paths(home, [folder], "", decisions.note_skipped)
    assert said in str(*decisions.warnings())
    assert not decisions.tally()["complete"]


def test_an_export_with_decisions_is_not_imported_without_a_running_node(tmp_path: Path) -> None:
    home, folder = create_home(tmp_path / "home"), export_with_decisions(tmp_path / "out")
    result = run("--home", str(home.folder), "import", str(folder))
    assert "Only a running node" in str(result.exception)
