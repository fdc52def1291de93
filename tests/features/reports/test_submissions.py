"""A report about the study of another practice goes to that practice, and belongs to it."""

from contextlib import suppress
from unittest.mock import AsyncMock

import pydicom
import pytest

from meshpacs.common.errors import MeshError
from meshpacs.common.limits import MAX_KEY_IMAGES, MAX_REPORT_CHARACTERS
from meshpacs.dataset.attributes import Level
from meshpacs.features.reports.views import DraftView
from meshpacs.mesh.protocol.messages import ReportAnswer, SubmitReport, Unsupported
from meshpacs.node.core.member_requests import request
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.query.parser import parse_query
from tests.features.reports.test_reports import PDF, SIGNER, TEXT, validated
from tests.node.readers.practices import ANNA, OTHER, STUDY, listed, practices
from tests.waiting import until

pytestmark = pytest.mark.expensive


@pytest.fixture
async def three(tmp_path):
    """Sued has named West's patient."""
    async with practices(tmp_path) as running:
        await listed(running.sued, *ANNA)
        yield running


def has_report(node):
    return bool(node.context.archive.report_uids(STUDY))


async def sign(node, text=TEXT):
    return await node.service.reports.sign(STUDY, text, signer=SIGNER)


async def test_the_signer_gains_no_right_and_a_third_clinic_sees_nothing(three):
    signed = await sign(three.sued)
    await until(lambda: all(map(has_report, three.running)))
    (stored,) = (await three.west.service.reports.of_study(STUDY)).reports
    assert (stored.uid, stored.text, stored.clinic) == (signed.uid, TEXT, "Sued")
    assert await sign(three.sued) == stored
    for node in three.running:
        assert [*node.service.ownership.parts(STUDY)] == [three.west.context.node]
    entries = await three.west.service.audit.who("", STUDY)
    assert ("dora", "Sued", "signed a report") in [(e.user, e.clinic, e.detail) for e in entries]
    assert not await listed(three.nord)
    three.let_pass(61)
    for node in (three.nord, three.sued):
        with pytest.raises(MeshError, match="No clinic shows"):
            await node.service.reports.of_study(STUDY)


async def test_the_largest_report_arrives_whole(three):
    (image,) = three.west.context.archive.study_entries(STUDY)
    text, marked = (
        "𠮷" * MAX_REPORT_CHARACTERS,
        tuple((image.sop_uid, n + 1) for n in range(MAX_KEY_IMAGES)),
    )
    await three.sued.service.reports.sign(STUDY, text, signer=SIGNER, key_images=marked)
    await until(lambda: has_report(three.west))
    (stored,) = await three.west.service.reports.stored(STUDY)
    assert (stored.text, stored.key_images) == (text, marked)


async def test_the_owners_decisions_reach_the_report(three, tmp_path):
    west, sued = three.west.service, three.sued
    signed = await sign(sued)
    await sued.service.reports.save_draft(DraftView("d", STUDY, "dora", "More"))
    values = typed_values(None, "8", None, None)
    await west.patient_corrections.correct(STUDY, "", values, confirmed=True)
    await until(lambda: has_report(sued) and sued.context.archive.corrections.of(STUDY))
    assert pydicom.dcmread(await validated(sued, signed, tmp_path / "out")).PatientID == "8"
    await west.restrictions.restrict("8")
    await until(lambda: not has_report(sued))
    assert await sued.service.reports.store.drafts()
    await west.erasures.erase(STUDY, "requested", confirmed=True)
    await until(lambda: sued.service.note_exchange.store.erased(STUDY, west.node, restricted=False))
    assert await sued.service.decisions.settled()
    assert not await sued.service.reports.store.drafts()


async def test_a_report_under_emergency_access_reaches_only_the_owner(three):
    await three.west.service.restrictions.restrict("Muster-7")
    with pytest.raises(MeshError):
        await sign(three.sued)
    await three.sued.service.emergencies.declare([parse_query(ANNA, Level.STUDY)], "unconscious")
    await sign(three.sued)
    await until(lambda: has_report(three.west))
    assert not await listed(three.nord, *ANNA)


async def test_an_attachment_does_not_keep_a_report_from_the_owner(three):
    await three.sued.service.attachments.attach(STUDY, PDF, "Referral")
    await sign(three.sued)
    await until(lambda: has_report(three.west))
    assert len(three.sued.service.manifest_store.own.received(STUDY)) == 1
    await three.west.service.restrictions.restrict("Muster-7")
    with suppress(MeshError):
        await sign(three.sued, "More")
    assert len(three.sued.service.manifest_store.own.received(STUDY)) == 1


async def test_reports_wait_for_their_owner_across_a_restart(three, monkeypatch):
    monkeypatch.setattr("meshpacs.features.reports.reports.DELIVERY_S", 0)
    await three.west.stop()
    first, second = await sign(three.sued), await sign(three.sued, "More")
    assert (first.waits_for, second.predecessor) == ("West", first.uid)
    await three.sued.stop()
    await three.west.start()
    await three.sued.start()
    await until(lambda: len(three.west.context.archive.report_uids(STUDY)) == 2)
    stored = await three.west.service.reports.stored(STUDY)
    assert [(e.uid, e.predecessor) for e in stored] == [(first.uid, ""), (second.uid, first.uid)]


async def test_an_owner_takes_a_report_once_and_only_from_a_reader(three):
    async def submit(study, text="Normal"):
        async with three.sued.context.connections.bulk(three.west.context.node) as link:
            return await request(
                link, SubmitReport(study, "1.9", text.encode(), "", "", 0), ReportAnswer
            )

    for study, text in ((OTHER, "a"), ("1.2.3", "a"), (STUDY, "")):
        assert (await submit(study, text)).refused
    assert await submit(STUDY) == await submit(STUDY, "Changed") == ReportAnswer(stored=True)
    assert [each.text for each in await three.west.service.reports.stored(STUDY)] == ["Normal"]
    await three.west.service.restrictions.restrict("Muster-7")
    assert (await submit(STUDY)).refused


async def test_an_owner_with_an_older_release_is_named(three):
    three.west.context.requests.serve(
        SubmitReport, AsyncMock(return_value=Unsupported(SubmitReport.TYPE))
    )
    reports, signed = three.sued.service.reports, await sign(three.sued)
    await reports.submissions.worker.catch_up()
    assert [each.refusal for each in (await reports.of_study(STUDY)).reports] == ["old_release"]
    assert "West has not accepted" in str(await reports.submissions.problems())
    await reports.discard(STUDY, signed.uid)
    assert (await reports.of_study(STUDY)).reports == []
