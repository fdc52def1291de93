"""A program's text is not the doctor's report."""

import io
import sqlite3
from contextlib import closing
from unittest.mock import patch

import pydicom
import pytest

from meshpacs.archive.index import added_series, writer
from meshpacs.features.reports.views import ReportView
from tests.features.reports.test_report_states import image, listed
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.backed_up_nodes import lose_and_restore, save
from tests.web.page.sample_patients import browser
from tests.web.page.viewer_studies import code, item, reference

TEXT = "No nodule found."


def analysed(study, **attributes):
    """The files of an image and of a program's document, by default complete and unverified."""
    data, out = pydicom.dcmread(io.BytesIO(image(9, study=study))), io.BytesIO()
    usual = {
        "SOPClassUID": "1.2.840.10008.5.1.4.1.1.88.11",
        "Modality": "SR",
        "Manufacturer": "Lung AI",
        "ConceptNameCodeSequence": code("18748-4", "Report"),
        "ContentSequence": [item(ValueType="TEXT", TextValue=TEXT)],
        "CompletionFlag": "COMPLETE",
        "VerificationFlag": "UNVERIFIED",
    }
    data.update(usual | attributes)
    data.save_as(out)
    return {study: image(1, study=study), f"{study}.9": out.getvalue()}


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def nord(mesh):
    return await mesh.founder(issuer="NORD")


async def check(node, folder, *, reported=(), unread=(), has_owner=True):
    """Assert that the list, its filters and the documents agree on the states of all studies."""
    person = await browser(node.service, folder)
    states = dict.fromkeys(reported, "reported") | dict.fromkeys(unread, "unread")
    for wanted in ("", "reported", "unread"):
        assert await listed(person, wanted) == {
            u: s if has_owner else "unknown" for u, s in states.items() if wanted in ("", s)
        }
    for uid in states:
        reports = (await node.service.reports.of_study(uid)).reports
        assert any(each.status.is_final for each in reports) == (uid in reported)


async def test_each_flag_counts_except_in_a_report_from_practice_software(nord, tmp_path):
    verified = {"VerificationFlag": "VERIFIED"}
    files = (
        analysed("1.1", PreliminaryFlag="FINAL", SeriesDescription="Corrected report")
        | analysed("1.2", PreliminaryFlag="PRELIMINARY", **verified)
        | analysed("1.3", Modality="DOC", CompletionFlag="PARTIAL", **verified)
        | analysed("1.4", **verified)
        | analysed("1.5", VerificationFlag="")
        | analysed("1.6")
    )
    await nord.take_in(tmp_path / "in", files)
    await nord.service.reports.receive("1.6", "key", "Without a signer")
    await check(
        nord, tmp_path / "web", unread=["1.1", "1.2", "1.3"], reported=["1.4", "1.5", "1.6"]
    )


async def test_a_result_is_shown_but_not_printed_and_replaces_no_report(nord, tmp_path):
    await nord.take_in(tmp_path / "in", analysed("1.1"))
    signed = await nord.service.reports.sign("1.1", "Nodule of 9 mm.", signer="Eva")
    assert not signed.is_addendum
    earlier = item(ReferencedSeriesSequence=[item(ReferencedSOPSequence=[reference(signed.uid)])])
    later = analysed("1.1", SOPInstanceUID="1.1.9.2", PredecessorDocumentsSequence=[earlier])
    await nord.take_in(tmp_path / "later", later)
    assert (await nord.service.reports.of_study("1.1")).reports[2:] == [signed]
    person = await browser(nord.service, tmp_path / "web")
    panel = (await person.get("/images/1.1/reports")).body.decode()
    assert all(each in panel for each in ("Result of a program", "Lung AI", TEXT))
    letter = (await person.get("/images/1.1/reports/print")).body.decode()
    assert (signed.text in letter, TEXT in letter) == (True, False)
    rendered = await person.get("/dicomweb/studies/1.1/series/1.1.9/instances/1.1.9.1/rendered")
    assert b"Result of Lung AI, not the report" in rendered.body


async def test_an_older_signers_addendum_to_a_result_is_stored_as_the_report(nord, tmp_path):
    await nord.take_in(tmp_path / "in", analysed("1.1"))
    sent = ReportView(
        uid="1.9", study_uid="1.1", text="Nodule", signer="Eva", clinic="Sued", signed_us=10**15,
        predecessor="1.1.9.1", is_addendum=True,
    )  # fmt: skip
    archived = nord.service.reports.submissions.archived
    await archived.add(sent)
    assert not (await archived.get("1.1", "1.9")).is_addendum


@pytest.mark.expensive
async def test_a_stored_document_keeps_its_status_in_any_index_and_clinic(mesh, nord, tmp_path):
    with patch.object(writer, "mark_received"):  # as before 0.6.0
        await nord.take_in(tmp_path / "old", analysed("1.1"))
    await nord.take_in(tmp_path / "new", analysed("1.1") | analysed("1.2"))
    states = {"reported": ["1.1"], "unread": ["1.2"]}
    await save(nord, tmp_path / "backup")
    await lose_and_restore(nord, tmp_path / "backup")
    await check(nord, tmp_path / "restored", **states)

    await nord.stop()
    for file in nord.home.archive.glob("index.sqlite*"):
        file.unlink()
    await nord.start()
    await check(nord, tmp_path / "rebuilt", **states)

    reader, holder = await mesh.member("Sued", nord), await mesh.member("Ost", nord)
    await check(reader, tmp_path / "without a copy", **states)
    for uid in ("1.1", "1.2"):
        await holder.fetch(uid)
    await nord.stop()
    await check(holder, tmp_path / "without the owner", has_owner=False, **states)


@pytest.mark.expensive
async def test_an_updated_holder_takes_the_owners_verdict_from_its_manifest(mesh, nord, tmp_path):
    await nord.take_in(tmp_path / "in", analysed("1.1"))
    sued = await mesh.member("Sued", nord)
    with patch.object(added_series, "mark_results"):  # as before 0.6.0
        await sued.fetch("1.1")
    (manifest,) = sued.service.manifest_store.stored("1.1")
    assert (len(manifest.results), manifest.additions) == (1, ()), "browsers cannot read nil"

    await sued.stop()
    with closing(sqlite3.connect(sued.home.archive / "index.sqlite")) as con, con:
        con.execute("DELETE FROM facts WHERE name = 'format'")
    await sued.start()  # its first start after the update
    assert [each.is_program_result for each in await sued.service.reports.stored("1.1")] == [True]
