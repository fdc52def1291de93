"""An export lists the owner's decisions, and an import at another clinic obeys them."""

import shutil
import zipfile
from functools import partial

import msgspec
import pytest
import trio

from meshpacs.cli import imported_decisions
from meshpacs.cli.imported_decisions import ImportedDecisions
from meshpacs.common import limits
from meshpacs.common.decision_rows import Decision, Kind, find_tables, read_decisions
from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.features.export.routes import ROUTES
from meshpacs.node.core.home import Home
from meshpacs.node.core.view_json import to_json
from meshpacs.node.outgoing.gate import CollectionReader, LinkVisitor
from meshpacs.node.restrictions.unreleased import Wait
from tests.features.export.test_archive_export import export, image, reusing, take_in
from tests.node.whole_nodes import local_mesh


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as found:
        yield found


async def import_export(node, folder, issuer="", *, is_named=False):
    """Do what `meshpacs import` does; returns the kinds of the rows that were not taken over."""
    (file,) = find_tables([folder])
    rows, take_over = [*read_decisions(file).values()], node.service.exported_decisions.take_over
    rows.sort(key=lambda row: row.decision is Kind.HOLD)
    first = sum(row.decision is not Kind.HOLD for row in rows)
    reasons = await take_over(rows[:first], issuer, is_named=is_named)
    async with node.service.import_paths([folder], issuer=issuer) as importing:
        async for _ in importing:
            pass
    reasons += await take_over(rows[first:], issuer, is_named=is_named)
    return [row.decision for row, reason in zip(rows, reasons, strict=True) if reason]


async def withheld(node, to):
    found = await node.service.gate.withheld(to)
    return [number for number in range(1, 9) if f"1.2.3.{number}" in found]


@pytest.mark.expensive
@pytest.mark.parametrize("issuer", ["", "OLD"])
async def test_each_kind_of_decision_holds_after_an_import_elsewhere(mesh, tmp_path, issuer):
    nord, out = await mesh.founder(), tmp_path / "out"
    await take_in(nord, image(1, PatientID="007"), *map(image, range(2, 9)))
    old = nord.service
    await old.restrictions.restrict("007")
    await old.match_decisions.link(PatientId("007", ""), PatientId("P2", ""), "Eva", confirmed=True)
    await old.opt_outs.add([PatientId("P3", ""), PatientId("=no study", "")])
    await old.consents.give("P4", "2020-01-31")
    await old.consents.withdraw("P5")
    await old.holds.hold("1.2.3.6", "case 1,-2")
    old.recipients._unreleased.add("1.2.3.7")
    assert (await export(nord, out)).decisions == 9

    sued = await mesh.founder("Sued")
    new = sued.service
    for _ in range(2):
        assert await import_export(sued, out, issuer) == []
        assert await withheld(sued, LinkVisitor()) == [1, 2, 5, 7]
        assert await withheld(sued, CollectionReader()) == [1, 2, 3, 5, 7]
        assert new.consents.recorded.of(PatientId("P4", issuer)).date == "2020-01-31"
        assert [(e.study_uid, e.reason) for e in await new.holds.holds()] == [
            ("1.2.3.6", "case 1,-2")
        ]
        assert len(new.patients.links.all()) == 1
    assert "=no study" in {each.patient.number for each in new.opt_outs.entries()}
    assert {e.patient.number for e in new.restrictions.entries() if e.is_withdrawal} == {"P5"}

    await export(nord, tmp_path / "some", "PatientID=P3")
    assert [*(e.patient_id for e in read_decisions(tmp_path / "some/decisions.csv").values())] == [
        "P3"
    ]


@pytest.mark.expensive
async def test_a_folder_gives_no_consent_for_a_patient_of_the_importing_clinic(mesh, tmp_path):
    nord, out = await mesh.founder(readers_consent="opt-in"), tmp_path / "out"
    await take_in(nord, image(1), image(2))
    for patient_id in ("P1", "without a study"):
        await nord.service.consents.give(patient_id)
    await export(nord, out)
    sued = await mesh.founder("Sued")
    await take_in(sued, image(3, PatientID="P1"))
    assert await import_export(sued, out) == [Kind.CONSENT] * 2
    assert await sued.service.consents.all() == []
    assert await withheld(sued, LinkVisitor()) == [2], "it had no consent"
    assert await import_export(sued, out, is_named=True) == []


@pytest.mark.expensive
async def test_no_decision_reaches_another_person_with_the_same_patient_id(mesh, tmp_path):
    nord, out = await mesh.founder(readers_consent="opt-in"), tmp_path / "out"
    await take_in(nord, *map(image, range(1, 6)))
    old = nord.service
    await old.restrictions.restrict("P1")
    await old.opt_outs.add([PatientId("P2", "")])
    await old.consents.give("P3")
    await old.match_decisions.link(PatientId("P3", ""), PatientId("P4", ""), "Eva", confirmed=True)
    await export(nord, out)
    rows = [*read_decisions(out / "decisions.csv").values()]
    assert {row.patient_id for row in rows if row.decision is Kind.NO_CONSENT} == {"P1", "P2", "P5"}

    sued = await mesh.founder("Sued", readers_consent="opt-in")
    others = (image(10 + n, PatientID=f"P{n}", PatientName="Beispiel^Bernd") for n in range(1, 6))
    await take_in(sued, *others)
    new, decisions = sued.service, sued.service.exported_decisions
    assert all((await decisions.check(rows, "")).reasons)
    assert all(
        "a different name" in each for each in await decisions.take_over(rows, "", is_named=True)
    )
    assert (new.restrictions.entries(), new.opt_outs.entries()) == ((), ())
    assert (await new.consents.all(), new.patients.links.all()) == ([], ())

    assert not any((await decisions.check(rows, "OLD")).reasons)
    assert await import_export(sued, out, "OLD") == []
    assert await withheld(sued, LinkVisitor()) == [1, 2, 5]
    assert {*new.restrictions.studies(), *new.opt_outs.studies()} == {"1.2.3.1", "1.2.3.2"}
    assert {f"1.2.3.{10 + n}" for n in range(1, 6)} <= {*new.consents.recorded.lacking()}


@pytest.mark.expensive
async def test_a_rejected_match_is_exported_with_both_patients_and_ends_no_link(mesh, tmp_path):
    nord = await mesh.founder()
    await take_in(nord, image(1), image(2))
    patients = nord.service.patients
    await nord.service.match_decisions.decide("1.2.3.1", "1.2.3.2", "Eva", same=False)
    assert (await export(nord, tmp_path / "one", "PatientID=P1")).decisions == 0
    assert (await export(nord, tmp_path / "out")).decisions == 1
    await nord.service.match_decisions.decide("1.2.3.1", "1.2.3.2", "Eva", same=True)
    assert await import_export(nord, tmp_path / "out", is_named=True) == [Kind.REJECTION]
    assert len(patients.links.all()) == 1


@pytest.mark.expensive
async def test_a_study_with_an_undecided_patient_waits_for_a_decision_again(mesh, tmp_path):
    nord, sued = await mesh.founder(), await mesh.founder("Sued")
    await take_in(nord, image(1), image(2))
    nord.service.recipients._unreleased.add("1.2.3.1", Wait.DECISION)
    nord.service.recipients._unreleased.add("1.2.3.2")
    await export(nord, tmp_path / "out")
    assert await import_export(sued, tmp_path / "out") == []
    await sued.service.migration.release()
    assert await withheld(sued, LinkVisitor()) == [1]
    assert sued.service.migration.undecided() == ["1.2.3.1"]


@pytest.mark.parametrize(
    ("encoding", "read_as"), [("cp1252", "Jäger"), ("cp850", "J„ger"), ("mac_roman", "JŠger")]
)
def test_a_guessed_encoding_is_reported_with_a_name_as_it_was_read(tmp_path, encoding, read_as):
    file, home = tmp_path / "decisions.csv", Home(tmp_path / "home")
    table = "decision;PID;patient_name\nopt-out;P1;Jäger\n"
    file.write_text(table, encoding)
    (warning,) = ImportedDecisions(home, [file], "").warnings()
    assert f'is read as Windows-1252. If "{read_as}" is wrong' in str(warning)
    file.write_text(table, "utf-8")
    assert not [*ImportedDecisions(home, [file], "").warnings()]


def test_a_table_is_read_as_a_spreadsheet_saves_it_or_refused_with_its_line(tmp_path):
    file = tmp_path / "decisions.csv"
    file.write_text("Decision;Patient ID;Note\r\nOpt Out;'007;x\r\n", "utf-16")
    assert read_decisions(file) == {2: Decision(Kind.OPT_OUT, "007")}
    for row, cause in (
        ("veto,1", "not a known kind of decision"),
        ("legal hold,1", "study_uid"),
        ('link,"1', "quot"),
    ):
        file.write_text(f"decision,patient_id\nopt-out,2\n{row}\n")
        with pytest.raises(LocalFault, match=f"line 3.*{cause}"):
            read_decisions(file)


async def test_the_table_is_found_from_a_part_and_from_above_and_must_exist(mesh, tmp_path):
    nord, out = await mesh.founder(), tmp_path / "disk" / "out"
    out.parent.mkdir()
    await take_in(nord, image(1))
    await export(nord, out)
    for path in (out.parent, out, next(out.rglob("IM*"))):
        assert find_tables([path]) == [out / "decisions.csv"]
    (out / "decisions.csv").unlink()
    with pytest.raises(LocalFault, match="is missing"):
        find_tables([out])


async def restricted_export(mesh, out):
    nord = await mesh.founder()
    await take_in(nord, image(1), reusing(2, "007"))
    await nord.service.restrictions.restrict("007")
    await export(nord, out)
    return nord, out / "decisions.csv"


async def test_a_table_that_has_lost_a_row_or_leading_zeros_stops_the_import(mesh, tmp_path):
    nord, file = await restricted_export(mesh, out := tmp_path / "out")
    written = file.read_bytes()
    assert ImportedDecisions(nord.home, [out], "").tally()["expected"] == 1
    file.write_bytes(written.replace(b"'007", b"7"))
    with pytest.raises(LocalFault, match="line 2: The Patient ID is 7, but 007"):
        ImportedDecisions(nord.home, [out], "")
    file.write_bytes(written.splitlines()[0])
    with pytest.raises(LocalFault, match="it now has 0"):
        ImportedDecisions(nord.home, [out], "")
    assert ImportedDecisions(nord.home, [out, file], "").tally()["complete"]


async def test_decisions_in_a_zip_file_or_a_deep_folder_are_not_dropped(mesh, tmp_path):
    (deep := tmp_path / "a" / "b").mkdir(parents=True)
    nord, file = await restricted_export(mesh, deep / "out")
    shutil.make_archive(str(tmp_path / "packed"), "zip", deep)
    with pytest.raises(LocalFault, match="Unpack it"):
        find_tables([tmp_path / "packed.zip"])
    for path, reasons in ((tmp_path / "a", 1), (deep, 0)):
        decisions = ImportedDecisions(nord.home, [path], "")
        decisions.note_skipped(str(file))
        assert str(decisions.tally()).count("was not applied") == reasons


async def test_a_repeated_export_keeps_an_edited_table(mesh, tmp_path):
    nord, file = await restricted_export(mesh, out := tmp_path / "out")
    await nord.service.restrictions.restrict("P1")
    assert not (await export(nord, out)).edited_table
    file.write_bytes(edited := file.read_bytes() + b"opt-out,P9\r\n")
    assert (out / (await export(nord, out)).edited_table).read_bytes() == edited
    assert len(read_decisions(file)) == 2


async def test_of_a_reused_uid_the_same_image_is_active_after_an_import(mesh, tmp_path):
    nord, out = await mesh.founder(), tmp_path / "out"
    await take_in(nord, *(image(3, n) for n in range(1, 15)), image(1), reusing(2, "B"))
    await export(nord, out)
    other = await mesh.member("Sued", nord)
    await import_export(other, out)
    assert [each.study_uid for each, _ in other.context.archive.versions.reused_uids()] == [
        "1.2.3.2"
    ]


@pytest.mark.parametrize("heading", ["PatientID", "patient-id", "Pat. ID", "MRN", "Patient No"])
def test_usual_spellings_of_a_heading_are_understood(tmp_path, heading):
    (file := tmp_path / "decisions.csv").write_text(f"Decision;{heading};DOB\nopt-out;7;19700101\n")
    assert read_decisions(file) == {2: Decision(Kind.OPT_OUT, "7", birth_date="19700101")}
    file.write_text(f"decision;{heading};patient_id\nopt-out;7;8\n")
    with pytest.raises(LocalFault, match="one column patient_id, and has 2"):
        read_decisions(file)


@pytest.mark.parametrize(
    "cell", ["1,23457E+11", "1E+15", "4711.0", "1,234,567", "Dec-34", "#####", "#NAME?"]
)
def test_a_patient_id_that_a_spreadsheet_has_mangled_is_refused(tmp_path, cell):
    (file := tmp_path / "decisions.csv").write_text(f"decision;patient_id\nrestriction;{cell}\n")
    with pytest.raises(LocalFault, match="line 2: A spreadsheet"):
        read_decisions(file)
    file.write_text(f"decision;patient_id\nrestriction;'{cell}\n")
    assert read_decisions(file)[2].patient_id == cell
    file.write_text(f'decisions;patient_id\nrestriction;="{cell}"\n')
    assert read_decisions(file)[2].patient_id == cell


async def import_table(node, folder, monkeypatch, *rows, images=()):
    """Import a table of one's own in requests of two rows. `images` are only checked."""
    (file := folder / "decisions.csv").write_text(
        "\n".join(["decision,patient_id,other_patient_id", *rows])
    )
    (route,) = (each for each in ROUTES if each.path == "/v1/import/decisions")

    def post(_self, _file, rows, *, check):
        rows = msgspec.convert(rows, tuple[Decision, ...])
        work = partial(route.handler, node.service, rows=rows, named=True, check=check)
        return to_json(trio.from_thread.run(work))

    monkeypatch.setattr(imported_decisions, "AT_ONCE", 2)
    monkeypatch.setattr(ImportedDecisions, "_post", post)
    decisions = ImportedDecisions(node.home, [file, *images], "")
    for step in (
        decisions.check,
        partial(decisions.send, holds=False),
        decisions.find_ids_without_studies,
    ):
        await trio.to_thread.run_sync(step)
    return decisions


async def test_a_table_is_checked_as_a_whole_before_any_row_applies(mesh, tmp_path, monkeypatch):
    nord = await mesh.founder()
    await take_in(nord, reusing(2, "007"))
    monkeypatch.setattr(limits, "MAX_RESTRICTED_PATIENTS", 3)
    rows = [f"restriction,{number}" for number in ("007", "A", "B", "A")]
    with pytest.raises(LocalFault, match="would add 4, and the limit is 3"):
        await import_table(nord, tmp_path, monkeypatch, *rows, "withdrawn consent,C")
    with pytest.raises(LocalFault, match=r"line 6: .* but 007 has"):
        await import_table(nord, tmp_path, monkeypatch, *rows, "opt-out,7")
    assert not nord.service.restrictions.entries()
    done = await import_table(nord, tmp_path, monkeypatch, *rows)
    assert len(nord.service.restrictions.entries()) == 3
    assert [each["patient_id"] for each in done.without_studies] == ["A", "B", "A"]


@pytest.mark.parametrize(
    ("real", "written"),
    [("2234567", "2.234.567"), ("01234", '"1,234"'), ("024.10", '"24,1"'), ("2026.00", "2026")],
)
async def test_an_id_that_a_spreadsheet_made_of_a_stored_one_is_refused(
    mesh, tmp_path, monkeypatch, real, written
):
    nord = await mesh.founder()
    await import_table(nord, tmp_path, monkeypatch, f"opt-out,{written}")
    await take_in(nord, reusing(2, real))
    with pytest.raises(LocalFault, match=f"but {real} has"):
        await import_table(nord, tmp_path, monkeypatch, f"restriction,{written}")


def test_long_ids_that_all_end_with_zeros_are_refused(tmp_path):
    rows = "decision,patient_id\nopt-out,123456789012345000\n"
    (file := tmp_path / "decisions.csv").write_text(rows)
    with pytest.raises(LocalFault, match=r"line 2.*123456789012345000"):
        read_decisions(file)
    file.write_text(rows + "opt-out,123456789012345001")
    assert len(read_decisions(file)) == 2


async def test_the_links_of_a_request_are_written_once(mesh):
    node = (await mesh.founder()).service
    rows = [Decision(Kind.LINK, f"A{n}", other_patient_id=f"B{n}") for n in (*range(50), 0)]
    rows.append(Decision(Kind.REJECTION, "B1", other_patient_id="A1"))
    reasons = await node.exported_decisions.take_over(rows, "", is_named=True)
    assert ({*reasons[:-1]}, reasons[-1][:31]) == ({""}, "Staff have decided the opposite")
    assert (len(node.patients.links.all()), node.patients.links.revision) == (50, 1)


async def test_zeros_that_only_the_new_images_reveal_stop_the_import(mesh, tmp_path, monkeypatch):
    nord, images = await mesh.founder(), [tmp_path / "cd.zip"]
    with zipfile.ZipFile(images[0], "w") as cd:
        cd.writestr("readme", "no image")
        for n, number in enumerate(("007", "08", "8", "9")):
            cd.writestr(str(n), reusing(n, number))
    with pytest.raises(LocalFault, match=r"line 2: .* but 007 has"):
        await import_table(nord, tmp_path, monkeypatch, "restriction,7", images=images)
    assert not nord.service.restrictions.entries()
    await import_table(
        nord, tmp_path, monkeypatch, "restriction,8", "restriction,09", images=images
    )
    assert len(nord.service.restrictions.entries()) == 2


async def test_names_and_birth_dates_are_read_as_in_a_search(mesh, tmp_path):
    nord = await mesh.founder()
    await take_in(nord, image(1, PatientName="Muster^Eva", PatientBirthDate="19700403"))

    async def reason(name, born):
        row = Decision(Kind.RESTRICTION, "P1", patient_name=name, birth_date=born)
        return (await nord.service.exported_decisions.check([row], "")).reasons[0]

    for born in ("03.04.1970", "3.4.70", "1970-04-03 00:00:00", "3 Apr 1970"):
        assert await reason("", born) == await reason("Weber, Eva", born) == ""
    for name in ("Eva Muster", "MUSTER, EVA"):
        assert await reason(name, "") == await reason(name, "3/4/1970") == ""
    assert "several days: 1970-03-04, 1970-04-03" in await reason("Weber, Eva", "3/4/1970")
    assert "is not a birth date" in await reason("Weber, Eva", "25661")
    for born in ("14.02.1995", "3/4/1995"):
        assert "different name and birth date" in await reason("Eva Muster", born)
    (file := tmp_path / "own.csv").write_text("decision;PID;DOB\nopt-out;P1;3/4/1970\n")
    (warning,) = ImportedDecisions(nord.home, [file], "").warnings()
    assert "line 2: The birth date '3/4/1970' can mean several days" in str(warning)
