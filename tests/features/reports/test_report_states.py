"""The study list says which studies are unread, drafted and reported."""

import io
import json
import re

import pydicom
import pytest

from meshpacs.features.reports.views import DraftView, ReportStatus, ReportView
from tests.features.reports.test_reports import PDF
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser
from tests.web.page.test_patients import ANNA, file
from tests.web.page.viewer_studies import code


def document(study, title):
    data, out = pydicom.dcmread(io.BytesIO(file(study, "4711", ANNA))), io.BytesIO()
    data.Modality, data.CompletionFlag = "SR", "COMPLETE"
    data.ConceptNameCodeSequence = code(title, "Report")
    data.save_as(out)
    return out.getvalue()


@pytest.mark.journey
async def test_only_a_final_report_counts_also_beside_an_older_copy(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord)
        files = {str(n): file(f"1.{n}", "4711", ANNA) for n in range(1, 6)}
        files |= {"dose": document("1.6", "113701"), "other": document("1.7", "11528-7")}
        await nord.take_in(tmp_path / "in", files)
        await sued.fetch("1.1")
        reports = nord.service.reports
        signed = await reports.sign("1.1", "Normal", signer="Eva")
        await reports.receive("1.2", "k", PDF)
        for content in (PDF, "So far"):
            await reports.receive(
                "1.3",
                "k",
                content,
                ReportView("", "", "", "", "", 1, status=ReportStatus.PRELIMINARY),
            )
        await nord.service.attachments.attach("1.4", PDF, "18748-4")
        await reports.save_draft(DraftView("d", "1.4", "max", "Stays at Nord"))
        await sued.service.reports.save_draft(DraftView("d", "1.5", "eva", "Begun"))
        assert await sued.service.reports.of_study("1.1") == [signed]

        browser = Browser(sued.service, tmp_path / "web")
        await browser.sign_in()
        states = {"reported": "127", "unread": "346", "draft": "5"}
        for wanted in ("", *states):
            address = (await browser.post("/studies", {"report": wanted})).headers["location"]
            events = (await browser.get(address.replace("?", "/found?"))).body
            rows = json.loads(events.splitlines()[-1])["rows"]
            listed = {*re.findall(r'class="reading (\w+)" id="reading-1\.(\d)', rows)}
            assert listed == {(s, n) for s in states if wanted in ("", s) for n in states[s]}
