"""The Python client and the manual's recipes, against whole nodes."""

import re
import subprocess
import sys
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
from meshpacs.errors import IncompleteWarning, LocalFault, Unavailable
from meshpacs.node.health.views import PeerState
from tests.admin_client.test_run_as_service import serve_commands, unix_only
from tests.cli.served_node import create_home, run
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.replication.test_absences import stop_cleanly, three_clinics
from tests.node.whole_nodes import local_mesh, study, wait_for_state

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


async def test_fetching_a_match_yields_only_its_series_or_image(mesh):
    node = await client_of(await mesh.founder())
    await call(node.store, SAMPLES / "98892001")

    def count(match):
        return len(list(node.fetch(match)))

    for level, expected in [("study", [7]), ("series", [2, 5]), ("image", [1] * 7)]:
        found = await call(node.find, level=level)
        assert sorted([await call(count, match) for match in found]) == expected
    found[0].SOPInstanceUID = "1.2.3"
    with pytest.raises(Unavailable, match="no longer available"):
        await call(count, found[0])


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
