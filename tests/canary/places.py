"""Every place at a clinic that could have a patient: routes, C-FIND, files, and sent messages."""

import re
import sqlite3
from contextlib import closing
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import trio
from pynetdicom import AE, build_role, evt

from meshpacs.common.home_layout import home_file
from meshpacs.dataset.uids import EXPLICIT_LITTLE, MODALITY_WORKLIST_FIND, PATIENT_ROOT_GET
from meshpacs.web import admin_api
from meshpacs.web.dicomweb.app import OPERATIONS
from meshpacs.web.page.app import page_app
from meshpacs.web.page.view_handler import ViewHandler
from meshpacs.web.sharing.app import Sharing
from tests.canary.patients import data_set
from tests.dicom.running_server import CT
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

STUDY_ROOT_FIND = "1.2.840.10008.5.1.4.1.2.2.1"

QUERIES = {
    "/dicomweb/wado": "requestType=WADO&studyUID={study}&seriesUID={series}&objectUID={instance}",
    "/IHEInvokeImageDisplay": "requestType=STUDY&studyUID={study}",
    "/v1/reviews/show": "name={name}",
    "/mesh": "view=copies",
    **dict.fromkeys(("/v1/access", "/v1/copies", "/publish"), "study={study}"),
}
"""For the routes whose parameters are not in their path."""


@cache
def routes():
    """The path of each GET route of the page, DICOMweb and the admin API."""

    async def of_page(folder):
        async with local_mesh(folder) as mesh:
            node = (await mesh.founder()).service
            callers = Browser(node, folder / "web").callers
            return [*page_app(node, callers).routes, *Sharing(node, callers).app.routes]

    with TemporaryDirectory() as folder:
        views = [e for e in trio.run(of_page, Path(folder)) if isinstance(e.app, ViewHandler)]
    paths = [each.path for each in views if "GET" in each.methods]
    paths += [each.path for each in admin_api.ROUTES if each.method == "GET"]
    paths += [f"/dicomweb{each.path}" for each in OPERATIONS if each.method == "GET"]
    return sorted({*paths, "/metrics"})


def answers(clinic, planted):
    """Each route, with its status and body for each patient's parameters."""
    for route in routes():
        names = re.sub(r":\w+}", "}", route)
        paths = {names.format_map(each) for each in planted}
        if route.startswith("/dicomweb") and route.endswith("/studies"):
            # The second page comes from a cache, and no first one is requested again.
            paths |= {f"{path}?limit=9&offset=1" for path in paths}
        elif query := QUERIES.get(route):
            paths |= {f"{names}?{query}".format_map(each) for each in planted}
        for path in sorted(paths):
            status, body, headers = clinic.request("GET", path)
            is_signed_out = "/sign-in" in headers.get("location", "")
            yield f"GET {route}", 401 if is_signed_out else status, body


def found_by_c_find(clinic):
    """The answers to C-FIND for all studies, and for the worklist."""
    patient = {"PatientName": "", "PatientID": ""}
    queries = {
        "C-FIND": (STUDY_ROOT_FIND, data_set(**patient, QueryRetrieveLevel="STUDY")),
        "worklist": (MODALITY_WORKLIST_FIND, data_set(**patient)),
    }
    viewer = AE("VIEWER")
    for model, _ in queries.values():
        viewer.add_requested_context(model, EXPLICIT_LITTLE)
    association = viewer.associate("127.0.0.1", clinic.ports["dicom"], ae_title="MESHPACS")
    for place, (model, query) in queries.items():
        yield place, str([str(each) for _, each in association.send_c_find(query, model)]).encode()
    association.release()


def search_by_c_find(clinic, searches):
    """Send each search, given by its keys, for studies and to the worklist."""
    viewer = AE("VIEWER")
    for model in (STUDY_ROOT_FIND, MODALITY_WORKLIST_FIND):
        viewer.add_requested_context(model, EXPLICIT_LITTLE)
    association = viewer.associate("127.0.0.1", clinic.ports["dicom"], ae_title="MESHPACS")
    for keys in searches:
        list(association.send_c_find(data_set(**keys, QueryRetrieveLevel="STUDY"), STUDY_ROOT_FIND))
        list(association.send_c_find(data_set(**keys), MODALITY_WORKLIST_FIND))
    association.release()


def as_workstation(clinic, patient_id):
    """What an AE with `--local-ids` finds and retrieves for a Patient ID."""
    viewer, received = AE("DESK"), []

    def keep(event):
        received.append(event.request.DataSet.getvalue())
        return 0

    for sop_class in (STUDY_ROOT_FIND, PATIENT_ROOT_GET, CT):
        viewer.add_requested_context(sop_class, EXPLICIT_LITTLE)
    association = viewer.associate(
        "127.0.0.1",
        clinic.ports["dicom"],
        ae_title="MESHPACS",
        ext_neg=[build_role(CT, scp_role=True)],
        evt_handlers=[(evt.EVT_C_STORE, keep)],
    )
    query = data_set(
        PatientID=patient_id, PatientName="", StudyDescription="", QueryRetrieveLevel="STUDY"
    )
    found = [str(each) for _, each in association.send_c_find(query, STUDY_ROOT_FIND)]
    patient = data_set(PatientID=patient_id, QueryRetrieveLevel="PATIENT")
    list(association.send_c_get(patient, PATIENT_ROOT_GET))
    association.release()
    return [
        ("C-FIND with local IDs", str(found).encode()),
        ("C-GET with local IDs", b"".join(received)),
    ]


def files(clinic):
    """The bytes of a stopped node's log, and of each file by its row in the table of files."""
    yield "log", clinic.log.read_bytes()
    for path in filter(Path.is_file, clinic.home.rglob("*")):
        name = path.relative_to(clinic.home).as_posix()
        row = home_file(name)
        in_archive = row is not None and row.name == "archive/"
        if path.name != "reserve":
            place = "/".join(name.split("/")[:2]) if in_archive else row.name if row else name
            yield f"file {place}", path.read_bytes()


def tables(file):
    """The rows of each table of a database, as bytes."""
    with closing(sqlite3.connect(file)) as con:
        for (name,) in con.execute(
            "SELECT name FROM sqlite_schema WHERE type = 'table'"
        ).fetchall():
            yield name, ascii(con.execute(f"SELECT * FROM {name}").fetchall()).encode()
