"""Reports are valid instances, are stored once, and belong to the owner of their study."""

from datetime import UTC, datetime

import pydicom
import pytest
import trio

from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import MAX_REPORT_CHARACTERS
from meshpacs.common.structs import replace
from meshpacs.features.reports.documents import read_reports
from meshpacs.features.reports.included import IncludedReports
from meshpacs.features.reports.views import DraftView, ReportSource, ReportStatus, ReportView
from meshpacs.node.outgoing.gate import LocalUser
from meshpacs.web.dicomweb.wado.reports import report_text as rendered_text
from tests.deidentification.samples import cleaned
from tests.features.attachments.test_attachments import PDF
from tests.features.export.test_exports import run
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, file

TEXT = "Größe 3|4 ^~\\& <script>alert(1)</script>\n\n  肺: unauffällig."
SIGNER = "Dr. Jörg Weiß"


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(issuer="NORD")
        await node.take_in(tmp_path / "in", {"1": file("1.1", "4711", ANNA)})
        yield node


def image_of(node):
    return node.context.archive.study_entries("1.1")[0].sop_uid


async def validated(node, report, folder):
    """The file of a report, which dciodvfy and dsrdump accept."""
    (await node.service.gate.open(LocalUser(), report.study_uid, None)).export(folder)
    (path,) = folder.glob(f"*/{report.uid}.dcm")
    assert "Error" not in (found := run("dciodvfy", path) or ""), found
    if not report.is_pdf and (dump := run("dsrdump", path)) is not None:
        assert "Diagnostic Imaging Report" in dump
        assert "E: " not in dump
    return path


async def test_a_report_and_its_addendum_are_valid_and_keep_their_text(nord, tmp_path):
    reports, marked = nord.service.reports, ((image_of(nord), 0),)
    first = await reports.sign("1.1", TEXT, signer=SIGNER, key_images=marked)
    second = await reports.sign("1.1", "a\r\nb\0c\r" + "ä" * 90_000, signer="A=B\\C")
    assert (await reports.of_study("1.1")).reports == [first, second]
    assert (first.text, first.signer, first.key_images) == (TEXT, SIGNER, marked)
    assert (second.text, second.predecessor) == ("a\nb c\n" + "ä" * 90_000, first.uid)
    await validated(nord, second, tmp_path / "out")
    data = pydicom.dcmread(await validated(nord, first, tmp_path / "out"))
    assert data.VerifyingObserverSequence[0].VerifyingObserverName == SIGNER
    assert (data.PatientID, data.VerificationFlag) == ("4711", "VERIFIED")


async def receive(reports, content, signer="", signed_us=0, **values):
    version = ReportView(
        uid="",
        study_uid="",
        text="",
        signer=signer,
        clinic="",
        signed_us=signed_us or wall_us(),
        **values,
    )
    uid = await reports.receive("1.1", "k", content, version)
    return next(each for each in await reports.stored("1.1") if each.uid == uid)


@pytest.mark.parametrize("kind", ["signed", "signed by 0.4.0", "received"])
async def test_an_addendum_says_so_in_its_file_and_in_its_rendering(nord, tmp_path, kind):
    reports = nord.service.reports
    first = await receive(reports, TEXT)
    if kind == "received":
        addendum = await receive(reports, "Later.", is_addendum=True)
    else:
        addendum = await reports.sign("1.1", "Later.", signer=SIGNER)
    assert (first.is_addendum, addendum.is_addendum) == (False, True)
    data = pydicom.dcmread(await validated(nord, addendum, tmp_path / "out"))
    (series,) = data.PredecessorDocumentsSequence[0].ReferencedSeriesSequence
    (reference,) = series.ReferencedSOPSequence
    assert reference.ReferencedSOPInstanceUID == first.uid
    assert reference.PurposeOfReferenceCodeSequence[0].CodeValue == "121361"
    if kind == "signed by 0.4.0":
        del reference.PurposeOfReferenceCodeSequence
    assert read_reports([data.to_json().encode()])[0].is_addendum
    assert "Addendum\n  Finding: Later." in rendered_text(
        data.to_json_dict(), None, IncludedReports()
    )


@pytest.mark.parametrize("content", [TEXT, PDF])
@pytest.mark.parametrize("signer", ["", "Weiß^Jörg"])
async def test_a_received_report_is_stored_once_in_each_status(nord, tmp_path, content, signer):
    reports, at, before = nord.service.reports, datetime(2026, 3, 1, 8, tzinfo=UTC), ""
    states = [each for each in ReportStatus if each is not ReportStatus.OUTDATED]
    for status in states[: 3 if content == PDF else 4]:
        given = {"status": status, "signer": signer, "signed_us": int(at.timestamp() * 1e6)}
        report = await receive(reports, content, **given)
        assert await receive(reports, content, **given) == report
        assert report.source is ReportSource.RECEIVED
        assert report.predecessor == before or status is ReportStatus.WITHDRAWN
        assert (report.signer, report.signed_us) == (
            signer.replace("^", ", "),
            at.timestamp() * 1e6,
        )
        await validated(nord, report, tmp_path / "out")
        before = report.uid
    stored = await reports.stored("1.1")
    assert [each.status for each in stored] == states[: len(stored)]
    assert [each.is_replaced for each in stored] == [True] * (len(stored) - 1) + [False]


async def test_a_pdf_without_a_number_replaces_a_report_only_in_another_status(nord, tmp_path):
    reports = nord.service.reports
    await receive(reports, TEXT)
    await receive(reports, PDF)  # as 0.4.0 has stored the rest of a message
    assert [each.is_replaced for each in await reports.stored("1.1")] == [False, False]
    await receive(reports, PDF, status=ReportStatus.CORRECTED, document_uid="1.2")
    stored = await reports.stored("1.1")
    assert [each.is_replaced for each in stored] == [True, True, False]
    for each in stored[::2]:
        await validated(nord, each, tmp_path / "out")


async def test_signing_twice_gives_one_report_and_an_unseen_one_stops_it(nord):
    reports = nord.service.reports
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(lambda: reports.sign("1.1", TEXT, signer=SIGNER, seen=()))
    with pytest.raises(LocalFault, match="Another report"):
        await reports.sign("1.1", "Other", signer="Eva", seen=())
    assert len(await reports.stored("1.1")) == 1


async def test_unusable_reports_are_refused_by_name(nord):
    reports = nord.service.reports
    for study, text, marked, words in (
        ("1.1", " \n\0", (), "no text"),
        ("1.1", "a" * (MAX_REPORT_CHARACTERS + 1), (), "characters"),
        ("1.1", "a", (("9.9", 0),), "key image"),
        ("1.2", "a", (), "No clinic shows"),
        ("", "a", (), "not a Study Instance UID"),
    ):
        with pytest.raises(MeshError, match=words):
            await reports.sign(study, text, signer=SIGNER, key_images=marked)
    for study, content, words in (("1.1", b"GIF", "not a PDF"), ("1.2", "a", "does not own")):
        with pytest.raises(LocalFault, match=words):
            await reports.receive(study, "k", content)
    assert await reports.stored("1.1") == []


async def test_two_tabs_and_two_users_lose_no_text(nord):
    save = nord.service.reports.save_draft
    begun = await save(DraftView("d", "1.1", "eva", "begun", editor="left"))
    for _ in range(2):  # as after a lost response
        await save(replace(begun, text="right", editor="right"))
        await save(replace(begun, text="left"))
    await save(replace(begun, text="", editor="stale"))
    await save(replace(begun, text="other", user="max"))
    drafts = await nord.service.reports.store.drafts("1.1")
    assert [each.text for each in drafts] == ["right", "left", "other"]


async def test_an_erasure_leaves_no_byte_of_a_draft(nord):
    draft = DraftView("d", "1.1", "eva", "Secret finding")
    await nord.service.reports.save_draft(draft)
    await nord.service.erasures.erase("1.1", "requested", confirmed=True)
    with pytest.raises(MeshError):
        await nord.service.reports.save_draft(draft)
    for path in nord.context.home.folder.glob("reports.sqlite*"):
        assert b"Secret" not in path.read_bytes()


async def test_deidentification_removes_the_signer_even_from_ticked_words(nord, tmp_path):
    report = await nord.service.reports.sign("1.1", "Fracture. Joerg WEISS", signer=SIGNER)
    data = pydicom.dcmread(await validated(nord, report, tmp_path / "out"))
    left = str(cleaned(data, ticked=("fracture", "joerg", "weiss")))
    assert "Fracture. X X" in left
    assert not any(word in left for word in ("Jörg", "Weiß", "Nord"))
