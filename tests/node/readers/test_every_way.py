"""No way in or out shows a separate practice's patient to a clinic that has not named them."""

import re
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

import pytest
import trio
from pydicom import Dataset
from pynetdicom import AE
from pynetdicom.sop_class import PatientRootQueryRetrieveInformationModelFind as PatientRoot
from pynetdicom.sop_class import StudyRootQueryRetrieveInformationModelFind as StudyRoot

from meshpacs.mesh.fetching.row_pages import RowPages
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.web.admin_api import admin_app
from tests.dicom.running_server import running_server
from tests.node.outgoing.test_gate import Clinics
from tests.node.readers.practices import ANNA, STUDY, listed, practices
from tests.node.whole_nodes import ALL_STUDIES
from tests.waiting import until
from tests.web.asgi_client import TOKEN, ask
from tests.web.dicomweb.web_client import web_client
from tests.web.page.browser import Browser

RETRIEVALS = (
    "c_get", "c_move", "wado_rs", "wado_metadata", "zip", "tar", "folder_export", "patient_export",
    "link_download", "link_metadata", "link_chunk",
)  # fmt: skip
PAGES = (
    "/studies", "/studies/found", "/images/{}/contents", "/patients/{}", "/privacy/patient/{}",
    "/export/{}", "/attach/{}", "/scheduled/new?study={}", "/conflicts", "/settings/audit",
    "/settings/audit.csv",
)  # fmt: skip


def c_find(server, model, **keys):
    ae, identifier = AE("VIEWER"), Dataset()
    identifier.update({"PatientName": ""} | keys)
    ae.add_requested_context(model)
    association = ae.associate(server.host, server.port, ae_title="MESHPACS")
    try:
        return [str(found) for _, found in association.send_c_find(identifier, model)]
    finally:
        association.release()


async def everything_shown(node, source, tmp_path):
    """What each way gives to this clinic, from its own node and straight from another."""
    folder, shown = Path(mkdtemp(dir=tmp_path)), {}
    api = partial(ask, admin_app(node.service, token=TOKEN, host="127.0.0.1"))
    ways = [(way, Clinics(node, source, Path(mkdtemp(dir=folder)))) for way in RETRIEVALS]
    ways += [(way, Clinics(source, node, folder)) for way in ("member_metadata", "member_chunk")]
    for way, clinics in ways:
        try:
            shown[way] = await getattr(clinics, way)()
        except Exception as refusal:  # noqa: BLE001 - the control shows that each way can work
            shown[way] = repr(refusal)
    async with node.context.connections.bulk(source.context.node) as link:

        async def dial():
            return link

        shown["long list"] = await RowPages(dial, ALL_STUDIES).next()
    async with running_server(node.service) as server:
        for level, model, keys in (
            ("STUDY", StudyRoot, {}),
            ("PATIENT", PatientRoot, {"IssuerOfPatientID": "WEST"}),
        ):
            find = partial(c_find, server, model, QueryRetrieveLevel=level, **keys)
            shown[f"C-FIND {level}"] = await trio.to_thread.run_sync(find)
    async with web_client(node.service, folder) as client:
        for path in ("/studies", "/series", "/instances", f"/studies?StudyInstanceUID={STUDY}"):
            shown[f"QIDO-RS {path}"] = (await client.get(path, "application/dicom+json")).content
    for body in (
        {"all_text": "knee"}, {"text": "Mu"}, {"keys": ["PatientID=Muster-7"]}, {"scope": "local"},
        {"keys": ["PatientBirthDate=19700214"]}, {"whole": True, "limit": 1},
    ):  # fmt: skip
        shown[f"find {body}"] = (await api("POST", "/v1/find", body)).body
    await api("POST", "/v1/export/archive", {"folder": str(folder / "all"), "all": True})
    shown["archive"] = [each.read_bytes() for each in folder.glob("all/**/*") if each.is_file()]
    for path in ("/v1/conflicts", "/v1/access", f"/v1/access?study={STUDY}&everywhere="):
        shown[path] = (await api("GET", path)).body
    shown["priors"] = (await api("POST", "/v1/patients/priors", {"study_uid": STUDY})).body
    popular = (await api("GET", "/v1/copies/popular")).body.decode()
    shown["popular"] = popular.replace(STUDY, "Muster")
    browser = Browser(node.service, folder / "web")
    await browser.sign_in()
    for path in PAGES:
        shown[path] = (await browser.get(path.format(STUDY))).body
    metrics = (await browser.get("/metrics")).body.decode()
    assert "meshpacs_studies" in metrics
    assert not re.search(f"Muster|Quirling|{STUDY}", metrics)
    return {way: {*re.findall("Muster|Quirling", str(text))} for way, text in shown.items()}


@pytest.mark.expensive
@pytest.mark.parametrize(("reader", "third"), [("nord", "sued"), ("sued", "nord")])
async def test_every_way_shows_only_the_named_patient(tmp_path, hides, reader, third):
    async with practices(tmp_path, hides=hides) as three:
        node, other = getattr(three, reader), getattr(three, third)
        # Only an allowed holder passes studies on.
        await three.west.service.change_settings({"copies.members": ("Nord", "Sued")})
        # The patient gets into the list of conflicts, audit logs, and the list of popular studies.
        values = typed_values("Muster, Anna Lena", None, None, None)
        await three.west.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
        for each in three.running:
            await each.service.change_settings({"access.share": ("*",)})
        await listed(other, *ANNA)
        await other.fetch(STUDY)
        await until(three.west.service.copies.popular.of_node)
        await until(three.nord.context.archive.versions.studies)
        shown = await everything_shown(node, other, tmp_path)
        assert {way for way, names in shown.items() if names} == set()

        await listed(node, *ANNA)
        await node.fetch(STUDY)
        shown = await everything_shown(node, other, tmp_path)
        assert not shown.pop("archive")  # it has only the studies that a clinic owns
        assert {way: names for way, names in shown.items() if names != {"Muster"}} == {}
