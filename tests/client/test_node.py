"""The Python client and the manual's recipes, against whole nodes."""

import re
import shutil
import subprocess
import sys
from contextlib import contextmanager
from datetime import date
from functools import partial
from io import BytesIO
from pathlib import Path

import numpy as np
import pydicom
import pytest
import trio

import meshpacs
from meshpacs.admin_client import run_as_service, transport
from meshpacs.client import StoreReport
from meshpacs.client import node as client_node
from meshpacs.common.patient_id import PatientId
from meshpacs.errors import IncompleteWarning, LocalFault, SharedIdWarning, Unavailable
from meshpacs.operation.health.views import PeerState
from tests.admin_client.test_run_as_service import serve_commands, unix_only
from tests.cli.served_node import create_home, run
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.replication.test_absences import stop_cleanly, three_clinics
from tests.node.whole_nodes import local_mesh, study, wait_for_state
from tests.waiting import until

ROOT = Path(__file__).parents[2]
SAMPLES = Path(pydicom.__file__).parent / "data/test_files/dicomdirtests"
STUDY = "1.2.826.0.1.1"


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


async def call(function, *arguments, **keywords):
    return await trio.to_thread.run_sync(partial(function, *arguments, **keywords))


async def client_of(node):
    await serve_commands(node, node.nursery)
    return await call(meshpacs.connect, node.home.folder)


async def command(node, *words):
    result = await call(run, "--home", str(node.home.folder), *words)
    assert result.exception is None
    return result.stdout


def dataset(number, **attributes):
    made = pydicom.dcmread(BytesIO(study(number)))
    made.update(attributes)
    return made


@pytest.mark.journey
async def test_the_recipes_run_without_a_warning_while_copies_cover_the_owner(
    mesh, tmp_path, monkeypatch, capsys
):
    north, east, south = await three_clinics(mesh)
    owner = await client_of(south)
    await call(owner.store, [SAMPLES / "98892001", SAMPLES / "98892003"])
    await stop_cleanly(south, north, east)
    await wait_for_state(north, "South", PeerState.UNREACHABLE)
    node = await client_of(north)
    found = await call(node.find, ModalitiesInStudy="CT")
    assert (found.answered, found.unheard, found.gaps) == (("East", "North"), ("South",), ())
    assert found[0].holders == ("East",)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MESHPACS_HOME", str(north.home.folder))
    for page in ("README.md", "docs/python.md"):
        for code in re.findall(r"```python\n(.*?)```", (ROOT / page).read_text("utf-8"), re.DOTALL):
            await call(exec, code, {})

    assert len(list(tmp_path.glob("priors/*/*.dcm"))) == 17
    assert "East (online): " in capsys.readouterr().out
    (result,) = await call(node.find, level="series", Modality="SR")
    assert north.context.archive.marks(found[0].StudyInstanceUID).added == {
        result.SeriesInstanceUID
    }


@pytest.mark.journey
async def test_an_absent_clinic_without_copies_causes_a_warning_at_the_callers_line(mesh, tmp_path):
    north = await mesh.founder("North")
    south = await mesh.member("South", north)
    await south.take_in(tmp_path / "in", {"1": study(1), "2": study(2)})
    await north.fetch(STUDY)
    await south.stop()
    await wait_for_state(north, "South", PeerState.UNREACHABLE)
    node = await client_of(north)

    def script():
        return node.find(), node.priors(STUDY), list(node.fetch(STUDY))

    with pytest.warns(IncompleteWarning, match="South") as warned:
        found, priors, images = await call(script)
    assert [warning.filename for warning in warned] == [__file__] * 3
    assert "not complete" in repr(found)
    assert (priors.answered, priors.unheard) == (("North",), ("South",))
    assert len(images) == 1


async def test_matches_have_typed_values_and_make_a_table(mesh):
    node = await client_of(await mesh.founder("North"))
    code = pydicom.Dataset()
    code.CodeValue = "HEAD"
    await call(
        node.store, [dataset(1, StudyDate="20240131", ProcedureCodeSequence=[code]), dataset(2)]
    )
    found = await call(
        node.find,
        StudyDate=date(2024, 1, 31),
        ModalitiesInStudy=["CT", "MR"],
        ProcedureCodeSequence="",
        ttl=1,
    )
    assert found[0].ProcedureCodeSequence[0].CodeValue == "HEAD"
    (row,) = found.rows()
    assert (row["NumberOfStudyRelatedInstances"], row["holders"]) == (1, ("North",))
    assert re.search(r"20240131 +CT .*North\n1 match. Answered: North.$", repr(found))
    assert await call(node.find, PatientID="nobody") == []
    assert repr(found[:1]) == repr(found)
    assert len(await call(node.find, StudyDate=[date(2024, 1, 30), date(2024, 1, 31)])) == 1


async def test_fetching_a_match_reads_only_its_series_or_image(mesh, monkeypatch):
    node = await client_of(await mesh.founder())
    await call(node.store, SAMPLES / "98892001")
    sent = []
    study_files = client_node.study_files

    @contextmanager
    def recorded_files(*arguments, **part):
        with study_files(*arguments, **part) as files:
            yield (sent.append(name) or (name, content) for name, content in files)

    def count(match):
        return len(list(node.fetch(match)))

    monkeypatch.setattr(client_node, "study_files", recorded_files)
    for level, expected in [("study", [7]), ("series", [2, 5]), ("image", [1] * 7)]:
        sent.clear()
        found = await call(node.find, level=level)
        assert sorted([await call(count, match) for match in found]) == expected
        assert len(sent) == 7
    found[0].SOPInstanceUID = "1.2.3"
    with pytest.raises(Unavailable, match="no longer available"):
        await call(count, found[0])


EVA = {"PatientName": "Muster^Eva", "PatientBirthDate": "19700214"}
KARL = {"PatientName": "Beispiel^Karl", "PatientBirthDate": "19400101"}


def names(found):
    return [str(match.PatientName) for match in found]


async def test_a_patient_id_means_our_patient_and_warns_if_it_is_still_shared(mesh):
    north = await mesh.founder(issuer="N")
    node = await client_of(north)
    stranger = dataset(2, **KARL, IssuerOfPatientID="S")
    await call(node.store, [dataset(1, **EVA), stranger, dataset(3, **EVA, IssuerOfPatientID="E")])
    for options in ({}, {"level": "patient"}, {"level": "image"}, {"limit": 5}):
        assert names(await call(node.find, PatientID="7", **options)) == ["Muster^Eva"] * 2
    found = await call(node.find, PatientID="7", IssuerOfPatientID="S")
    assert re.search(r"IssuerOfPatientID.*\nBeispiel\^Karl +7 +S ", repr(found))
    assert len(await call(node.find)) == 3

    def script(keys):
        return node.find(**keys)

    for numbers in ("7", ["7", "8"]):
        with pytest.warns(SharedIdWarning, match="The Patient ID 7 belongs to more") as warned:
            found = await call(script, {"PatientID": numbers, "IssuerOfPatientID": "?*"})
        assert (len(found), found.gaps, warned[0].filename) == (3, (), __file__)
    assert names(await call(node.find, PatientID="7", IssuerOfPatientID="")) == ["Muster^Eva"] * 2


async def test_each_id_of_a_list_means_our_patient_if_we_have_one(mesh):
    north = await mesh.founder(issuer="N")
    node = await client_of(north)
    ours = [dataset(number, **EVA, PatientID=str(number), Modality="CT") for number in (1, 2, 3)]
    theirs = [
        dataset(10 + number, **KARL, PatientID=str(number), IssuerOfPatientID="S", Modality="MR")
        for number in (3, 4)
    ]
    await call(node.store, ours + theirs)
    found = await call(node.find, PatientID=["1", "2", "3", "4"], ModalitiesInStudy="MR")
    assert [match.PatientID for match in found] == ["4"]
    assert "Left out: 1 other person" in await command(north, "find", "PatientID=3\\4")


async def test_the_command_lists_a_stranger_only_on_request(mesh):
    north = await mesh.founder(issuer="N")
    node = await client_of(north)
    await call(node.store, [dataset(1, **EVA), dataset(2, **KARL, IssuerOfPatientID="S")])
    for word in ("PatientID=7", "7"):
        assert "Beispiel" not in await command(north, "find", word)
        printed = await command(north, "find", word, "--with-strangers")
        assert all(part in printed for part in ("Muster", "Beispiel", "7 belongs to more"))
    assert "belongs" not in await command(north, "find", "PatientID=7", "IssuerOfPatientID=N")


async def test_a_former_id_finds_its_patient_only_until_another_one_has_it(mesh):
    north = await mesh.founder(issuer="N")
    node = await client_of(north)
    await call(node.store, dataset(1, **KARL, PatientID="8"))
    changed = {"7": [PatientId("8", "N")]}
    north.service.id_searches._changed_to = lambda old: changed.get(old, ())
    assert names(await call(node.find, PatientID="7")) == ["Beispiel^Karl"]
    await call(node.store, dataset(3, PatientName="Zeh^Uta", PatientID="9"))
    assert names(await call(node.find, PatientID=["7", "9"])) == ["Beispiel^Karl", "Zeh^Uta"]
    await call(node.store, dataset(2, **EVA))
    assert names(await call(node.find, PatientID="7")) == ["Muster^Eva"]
    assert names(await call(node.find, PatientID=["7", "9"])) == ["Muster^Eva", "Zeh^Uta"]


async def test_an_empty_result_has_the_hint_of_the_command(mesh):
    node = await client_of(await mesh.founder())
    await call(node.store, dataset(1, **EVA))
    found = await call(node.find, PatientName="Muster")
    assert repr(found).endswith("Try PatientName='Muster*'.")
    assert found.gaps == ()
    assert (await call(node.find, PatientName="Muster^Eva")).hint == ""


async def test_the_hint_finds_a_name_in_either_order(mesh):
    node = await client_of(await mesh.founder())
    await call(node.store, [dataset(1, **EVA), dataset(2, PatientName="van der Berg^Anna")])
    for name in ("Eva Muster", "Muster Eva", "Anna van der Berg", "van der Berg"):
        patterns = re.findall(r"'(.*?)'", (await call(node.find, PatientName=name)).hint)
        assert sum([len(await call(node.find, PatientName=one)) for one in patterns]) == 1, name


async def test_a_clinics_name_as_issuer_gets_a_hint_with_its_issuer(mesh):
    north = await mesh.founder("North", issuer="N-1")
    await mesh.member("South", north, issuer="S-2")
    await until(lambda: "S-2" in north.context.issuers().values())
    node = await client_of(north)
    for name, issuer in [("South", "S-2"), ("north", "N-1")]:
        found = await call(node.find, IssuerOfPatientID=name)
        assert found.hint.endswith(f"Try IssuerOfPatientID='{issuer}'.")
        printed = await command(north, "find", f"IssuerOfPatientID={name}")
        assert f"IssuerOfPatientID={issuer}" in printed
    assert (await call(node.find, IssuerOfPatientID="S-2")).hint == ""


async def test_a_limit_warns_only_if_it_has_cut_the_result(mesh):
    north = await mesh.founder("North")
    node = await client_of(north)
    await call((await client_of(await mesh.member("South", north))).store, dataset(3))
    await call(node.store, [dataset(1), dataset(2)])
    for limit in (3, 10_000):
        assert len(await call(node.find, limit=limit)) == 3
    for limit in (1, 2):
        with pytest.warns(IncompleteWarning, match=f"limit of {limit} has cut"):
            found = await call(node.find, limit=limit)
        assert (len(found), found.unheard) == (limit, ())
        assert "--json" not in repr(found)


async def test_strangers_do_not_use_up_a_limit(mesh):
    node = await client_of(await mesh.founder(issuer="N"))
    strangers = [dataset(number, **KARL, IssuerOfPatientID="S") for number in (1, 2, 4, 5)]
    await call(node.store, [*strangers[:2], dataset(3, **EVA), *strangers[2:]])
    assert names(await call(node.find, PatientID="7", limit=1)) == ["Muster^Eva"]


@pytest.mark.filterwarnings("ignore::meshpacs.errors.IncompleteWarning")  # while it is indexing
async def test_a_text_query_searches_all_attributes(mesh):
    node = await client_of(await mesh.founder())
    await call(node.store, [dataset(1, ImageComments="left lung"), dataset(2)])
    search = partial(call, node.find, text='"left lung"')
    found = await until(search)
    assert [match.StudyInstanceUID for match in found] == [STUDY]


async def test_progress_gets_a_step_for_each_instance(mesh):
    north = await mesh.founder("North")
    await call((await client_of(await mesh.member("South", north))).store, SAMPLES / "98892001")
    node = await client_of(north)
    (found,) = await call(node.find)
    shown = []

    def progress(steps, total):
        shown.append((len(list(steps)), total))
        return ()

    for _ in ("from South", "already here"):
        assert len(await call(list, await call(node.fetch, found, progress=progress))) == 7
    assert shown == [(7, 7), (7, 7)]


async def test_a_match_and_a_prior_can_be_written_with_all_their_letters(mesh):
    node = await client_of(await mesh.founder(issuer="N"))
    person = {"SpecificCharacterSet": "ISO_IR 192", "PatientName": "Łukasz^山田"}
    await call(node.store, [dataset(1, **person), dataset(2, **person)])
    for found in (await call(node.find), await call(node.priors, STUDY)):
        file = BytesIO()
        pydicom.Dataset(found[0]).save_as(file, implicit_vr=False)
        assert pydicom.dcmread(BytesIO(file.getvalue()), force=True).PatientName == "Łukasz^山田"
        assert "SpecificCharacterSet" not in found.rows()[0]


@pytest.mark.skipif(not shutil.which("dcentvfy"), reason="needs dicom3tools")
async def test_the_result_of_the_recipe_is_valid_and_agrees_with_the_images(
    mesh, tmp_path, monkeypatch
):
    north = await mesh.founder()
    node = await client_of(north)
    other_id = pydicom.Dataset()
    other_id.update({"PatientID": "1", "TypeOfPatientID": "TEXT", "IssuerOfPatientID": "Köln"})
    images = [pydicom.dcmread(path) for path in SAMPLES.glob("98892001/*/*")]
    for image in images:
        image.update({"SpecificCharacterSet": "ISO_IR 100", "OtherPatientIDsSequence": [other_id]})
    await call(node.store, images)
    monkeypatch.setenv("MESHPACS_HOME", str(north.home.folder))
    manual = (ROOT / "docs/python.md").read_text("utf-8")
    recipes = re.findall(r"```python\n(.*?)```", manual, re.DOTALL)
    await call(exec, next(code for code in recipes if "node.store(" in code), {})
    (found,) = await call(node.find)
    files = {}
    for fetched in await call(list, await call(node.fetch, found)):
        files[fetched.Modality] = tmp_path / fetched.Modality
        fetched.save_as(files[fetched.Modality])
    assert "Köln".encode() in files["SR"].read_bytes()
    validated = await trio.run_process(["dciodvfy", files["SR"]], capture_stderr=True, check=False)
    compared = await trio.run_process(["dcentvfy", *files.values()], capture_stderr=True)
    assert b"BasicTextSR" in validated.stderr
    assert b"Error" not in validated.stderr
    # dcentvfy itself files the accession number of a CT image under the series.
    assert [line for line in compared.stderr.splitlines() if b"<Study> versus" not in line] == []


async def test_errors_name_their_cause(mesh, tmp_path):
    with pytest.raises(LocalFault, match=r"(?s)There is no node.*connect\(home="):
        meshpacs.connect(tmp_path / "none")
    with pytest.raises(LocalFault, match="No node is running"):
        meshpacs.connect(create_home(tmp_path / "off").folder)
    node = await client_of(await mesh.founder())
    for keys, cause in [
        ({"PatientNme": "A"}, "Did you mean PatientName"),
        ({"PatientID": None}, "has no value"),
        ({"StudyInstanceUID": []}, "has no value"),
        ({"level": "studies"}, "no level"),
        ({"Modality": "CT"}, 'ask with level="series"'),
        ({"SliceThickness": 1}, "Read it from the fetched instances"),
        ({"StudyDate": (date(2024, 1, 1), date(2024, 2, 1))}, "Write a range as"),
        ({"ttl": 0}, "TTL of 0"),
        ({"limit": 0}, "limit of 0"),
        ({"text": " "}, "not a text query"),
        ({"text": "lung", "level": "series"}, "lists studies"),
    ]:
        with pytest.raises(LocalFault, match=cause):
            await call(node.find, **keys)
    with pytest.raises(Unavailable, match=STUDY):
        await call(node.fetch, STUDY)
    with pytest.raises(Unavailable, match="Search for it with find"):
        await call(node.priors, STUDY)
    with pytest.raises(LocalFault, match="No study is named"):
        node.fetch(np.array([STUDY, STUDY]))


@pytest.mark.journey
async def test_a_restricted_study_is_neither_found_nor_fetched(mesh):
    north = await mesh.founder("North")
    south = await mesh.member("South", north)
    await call((await client_of(south)).store, dataset(1))
    await command(south, "restrict", "7")
    node = await client_of(north)
    assert await call(node.find) == []
    with pytest.raises(Unavailable, match="No clinic shows"):
        await call(node.fetch, STUDY)


async def test_a_partial_fetch_raises_before_the_first_instance(mesh, monkeypatch):
    node = await client_of(await mesh.founder())
    monkeypatch.setattr(
        transport.Client, "follow", lambda *_: {"partial": True, "missing_total": 2}
    )
    with pytest.raises(Unavailable, match="2 instances could not be fetched"):
        node.fetch(STUDY)


async def test_leaving_the_loop_closes_the_connection(mesh, tmp_path, monkeypatch):
    north = await mesh.founder()
    await north.take_in(tmp_path / "in", {str(n): instance(n, study=STUDY) for n in (1, 2)})
    node = await client_of(north)
    connections = []
    send = transport.Client._send

    def record(*arguments):
        connections.append(send(*arguments))
        return connections[-1]

    def script():
        for _ in node.fetch(STUDY):
            assert connections[-1].sock is not None
            break

    monkeypatch.setattr(transport.Client, "_send", record)
    await call(script)
    assert [connection.sock for connection in connections] == [None, None]


async def test_store_reports_each_refusal_and_stores_the_rest(mesh, tmp_path):
    node = await client_of(await mesh.founder())
    folder = tmp_path / "in"
    folder.mkdir()
    (folder / "image").write_bytes(study(1))
    (folder / "notes.txt").write_text("hello")
    assert await call(node.store, str(folder)) == StoreReport(stored=1, skipped=1)
    refused = [
        dataset(1, PatientName="Changed"),
        dataset(2, StudyInstanceUID=""),
        pydicom.Dataset(),
        folder / "absent",
        folder / "notes.txt",
    ]
    with pytest.warns(IncompleteWarning, match="5 instances refused"):
        report = await call(node.store, [*refused, dataset(1), dataset(3)])
    assert (report.stored, report.unchanged) == (1, 1)
    assert all(reason for _, reason in report.refused)


@pytest.mark.journey
async def test_store_refuses_an_export_whose_restrictions_it_would_drop(mesh, tmp_path):
    north = await mesh.founder()
    node = await client_of(north)
    await call(node.store, dataset(1))
    await command(north, "restrict", "7")
    await command(north, "export", "--all", str(tmp_path / "export"))
    with pytest.raises(LocalFault, match="meshpacs import"):
        await call(node.store, tmp_path / "export")


async def test_a_namesakes_study_is_only_possible_and_is_left_out_once_rejected(mesh):
    north = await mesh.founder(issuer="N")
    node = await client_of(north)
    person = {"PatientName": "Meier^Anna", "PatientBirthDate": "19700214"}
    namesake = dataset(3, **person, PatientID="8", IssuerOfPatientID="S")
    await call(node.store, [dataset(1, **person), dataset(2, **person), namesake])
    priors = await call(node.priors, STUDY)
    assert sorted((row["PatientID"], row["relation"]) for row in priors.rows()) == [
        ("7", "same"),
        ("8", "possible"),
    ]
    await command(north, "patient", "reject", STUDY, namesake.StudyInstanceUID)
    assert [prior.relation for prior in await call(node.priors, STUDY)] == ["same"]


@unix_only
def test_without_a_terminal_sudo_may_not_ask_for_a_password(tmp_path, monkeypatch):
    lines = []

    def refuse(line, **_):
        lines.append(line)
        return subprocess.CompletedProcess(line, 1, b"")

    monkeypatch.setattr(transport, "other_owner", lambda _: "root")
    monkeypatch.setattr(run_as_service.os, "geteuid", lambda: 1000)
    monkeypatch.setattr(run_as_service.shutil, "which", lambda name: name)
    monkeypatch.setattr(subprocess, "run", refuse)
    monkeypatch.setattr(sys, "stdin", BytesIO())
    with pytest.raises(LocalFault, match="NOPASSWD"):
        meshpacs.connect(tmp_path)
    assert lines[0][:2] == ["sudo", "--non-interactive"]


def test_importing_the_package_imports_nothing_else():
    code = "import sys; old = {*sys.modules}; import meshpacs; print(*{*sys.modules} - old)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "meshpacs\n"


async def test_fetch_has_nothing_of_a_former_patient_and_the_command_keeps_it(mesh, tmp_path):
    north = await mesh.founder()
    node = await client_of(north)
    stored = dataset(1, PatientName="Maier^Karl", PatientBirthDate="19500101", PatientWeight=93)
    await call(node.store, stored)
    uid = stored.StudyInstanceUID
    await command(north, "correct", uid, "--name=Roth, Ida", "--birth-date=1971-05-03", "--yes")
    (fetched,) = await call(lambda: list(node.fetch(uid)))
    assert (fetched.PatientName, fetched.PatientWeight) == ("Roth^Ida", None)
    assert "Maier" not in str(fetched)
    await command(north, "fetch", uid, "--to", str(tmp_path / "evidence"))
    (evidence,) = map(pydicom.dcmread, (tmp_path / "evidence").rglob("*.dcm"))
    assert evidence.PatientWeight == 93
    assert "Maier" in str(evidence)
