"""An import names the studies of other institutions that have another person's Patient ID."""

import io
import json
import os
import re
from contextlib import asynccontextmanager
from functools import partial

import pydicom
import pytest
import structlog.testing
import trio

from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.node.core.home import Home
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.incoming import tar_import
from meshpacs.node.incoming.file_patients import FileStudy
from meshpacs.node.incoming.foreign_ids import IdUse
from meshpacs.web.admin_api import admin_app
from meshpacs.web.server import serve_http
from tests.cli.served_node import run
from tests.dicom.scp.dates import today
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.stored_files import store
from tests.node.whole_nodes import local_mesh

pytestmark = pytest.mark.expensive

KARL = {"PatientName": "Fremd^Karl", "PatientBirthDate": "19330303", "InstitutionName": "West"}
OLGA = {"PatientName": "Brenz^Olga", "PatientBirthDate": "19810305", "InstitutionName": "Süd"}
WAYS = ["node", "offline", "service"]


def image(study, number=1, **values):
    uids = {"SeriesInstanceUID": f"{study}.{number}", "SOPInstanceUID": f"{study}.{number}.1"}
    usual = {"SpecificCharacterSet": "ISO_IR 192", "PatientID": "88121"}
    data, file = pydicom.dcmread(io.BytesIO(instance(1))), io.BytesIO()
    data.update({"StudyInstanceUID": study} | uids | usual | values)
    data.save_as(file, enforce_file_format=True)
    return file.getvalue()


def written(folder, *files):
    folder.mkdir()
    for number, file in enumerate(files):
        (folder / f"{number:02}").write_bytes(file)
    return folder


@pytest.fixture
async def west(tmp_path):
    """A clinic whose patient 88121 is Karl."""
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder("West", issuer="WEST")
        await store(node, "CT1", image("1.1", **KARL))
        yield node


@asynccontextmanager
async def importing(node, way, monkeypatch):
    """Yields a function that runs `meshpacs import`. A service gets one file in each batch."""
    home = node.home

    async def command(*words):
        words = "--home", home.folder, "import", *words
        with structlog.testing.capture_logs():  # or the node's log would be in the output
            return await trio.to_thread.run_sync(partial(run, *map(str, words)))

    if way == "offline":
        await node.stop()
        settings = home.config.read_text("utf-8")
        home.config.write_text(re.sub("WEST-[0-9A-F]+", "WEST", settings), "utf-8")
        yield command
        await node.start()
        return
    monkeypatch.setattr(Home, "is_of_service", way == "service")
    monkeypatch.setattr(tar_import, "BATCH_FILES", 1)
    app = admin_app(node.service, token=home.admin_token(), host="127.0.0.1")
    stop = trio.Event()
    address = await node.nursery.start(serve_http, app, "127.0.0.1:0", stop)
    home.running_file.write_text(json.dumps({"pid": os.getpid(), "http": address}))
    try:
        yield command
    finally:
        stop.set()


@pytest.mark.parametrize("way", WAYS)
async def test_an_import_stores_such_studies_and_names_each_once(west, tmp_path, monkeypatch, way):
    files = [image(study, number, **OLGA) for study in ("1.2", "1.3") for number in (1, 2)]
    folder = written(tmp_path / "archive", *files, image("1.4", PatientID="5", **OLGA))
    async with importing(west, way, monkeypatch) as command:
        result = await command(folder)
        again = await command(folder)
    assert (result.return_value, "5 instances stored" in result.stdout) == (0, True)
    assert [line.strip() for line in result.stdout.splitlines() if line.startswith("  1.")] == [
        "1.2: Patient ID 88121, from Süd",
        "1.3: Patient ID 88121, from Süd",
    ]
    assert again.stdout == "0 instances stored (0 B), 5 already here.\n"
    as_advised = typed_values(None, "88121^^^SOUTH", None, None)
    await west.service.patient_corrections.correct("1.2", "", as_advised, confirmed=True)
    assert "SOUTH" in {
        study.patient.issuer for study in west.context.archive.patient_studies(["88121"])
    }


@pytest.mark.parametrize(
    ("values", "use"),
    [
        ({}, IdUse.FOREIGN),
        ({"number": "5"}, IdUse.HARMLESS),
        ({"patient_name": "Fremd^Karl"}, IdUse.HARMLESS),
        ({"institution": "WEST"}, IdUse.SHARED),
        ({"institution": ""}, IdUse.SHARED),
        ({"issuer": "SOUTH"}, IdUse.SHARED),
        ({"study_uid": "1.1"}, IdUse.SHARED),
    ],
)
async def test_only_a_new_study_of_another_person_and_institution_is_foreign(west, values, use):
    olga = {"number": "88121", "patient_name": "Brenz^Olga", "birth_date": "19810305"}
    study = {"study_uid": "1.2", "issuer": "", "institution": "Süd"} | olga | values
    assert await west.service.id_use(FileStudy(**study)) is use


@pytest.mark.parametrize(("issuer", "use"), [("WEST", IdUse.HARMLESS), ("SOUTH", IdUse.FOREIGN)])
async def test_only_her_study_under_our_issuer_makes_the_id_hers_too(west, issuer, use):
    await store(west, "CT1", image("1.2", IssuerOfPatientID=issuer, **OLGA))
    study = FileStudy("1.3", "88121", "", "Brenz^Olga", "19810305", "Süd")
    assert await west.service.id_use(study) is use


async def test_the_copy_of_a_members_patient_does_not_take_an_id(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        west = await mesh.founder("West", issuer="WEST")
        north = await mesh.member("North", west, issuer="NORTH")
        await store(north, "CT1", image("1.1", **KARL))
        await west.fetch("1.1")
        summary = await west.take_in(tmp_path / "cd", {"1": image("1.2", **OLGA)})
    assert (summary.stored, summary.foreign_studies) == (1, ())


@pytest.mark.parametrize("way", ["node", "service"])
async def test_an_import_names_a_stranger_with_a_scheduled_id(west, tmp_path, monkeypatch, way):
    await store(west, "CT1", image("1.9", StudyDate=today(), **KARL))
    for number, name in (("5", "Neu^Nora"), ("6", "Neu^Nora"), ("7", OLGA["PatientName"])):
        save_entry(west.home, Entry(name, number, "19850505", modality="CT", description="Hip"), "")
    unknown = OLGA | {"PatientName": "Unknown^Male", "PatientBirthDate": ""}
    files = [image("1.2", number, PatientID="5", **OLGA) for number in (1, 2)]
    files += image("1.3", PatientID="6", **unknown), image("1.4", PatientID="7", **OLGA)
    async with importing(west, way, monkeypatch) as command:
        result = await command(written(tmp_path / "cd", *files))
    assert sorted(re.findall(r"([\d.]+): Patient ID \d, from Süd", result.stdout)) == ["1.2", "1.3"]
