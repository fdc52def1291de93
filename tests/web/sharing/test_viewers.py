"""What a browser with a link gets from the clinic, and what it does not get."""

import base64
import hashlib
import sqlite3
import struct
import zlib
from pathlib import Path

import pytest
import trio
import trio.testing

from meshpacs.common.disk import disk_fault
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.node.audit.messages import Event
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.web.sharing import viewers
from meshpacs.web.sharing.http_tunnel import pack_event
from tests.deidentification.samples import as_file, read
from tests.features.reports.test_report_states import send
from tests.web.sharing.clinic import CT, IMAGE, MR, OTHER_SERIES, SERIES, STUDY, file_of
from tests.web.sharing.viewer import ADDRESS, Viewer

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


async def test_a_viewer_sees_only_who_shares_until_it_opens_the_study(clinic) -> None:
    viewer = await clinic.viewer(await clinic.share())
    assert viewer.greeting["clinic"] == "Nord"
    assert viewer.greeting["state"] == "open"
    assert set(viewer.greeting) == {"event", "state", "clinic", "until_us", "code"}
    series = f"/series/{SERIES}"
    for path in ("/contents", "/manifests", f"{series}/metadata", f"{series}/instances"):
        assert (await viewer.ask(path)).status == 403
    assert not clinic.shares.all()[0].opened_us


async def test_an_opened_study_has_its_series_and_the_patients_name(clinic) -> None:
    viewer = await clinic.opened()
    contents = (await viewer.ask("/contents")).json
    assert {series["uid"] for series in contents["series"]} == {SERIES, OTHER_SERIES}
    assert contents["people"][0]["names"] == ["CompressedSamples, CT1"]


async def test_the_leaves_of_an_image_prove_its_content_and_contain_its_frames(clinic) -> None:
    viewer = await clinic.opened()
    (image,) = (await viewer.ask(f"/series/{SERIES}/instances")).lines
    data = (await viewer.ask(f"/leaves/{image['root']}/0")).body
    assert len(data) == image["size"] < LEAF_BYTES
    digest = hashlib.sha256(data).digest()
    assert base64.b64decode(image["leaves"]) == digest
    content = b"meshpacs/content/1" + struct.pack(">Q", len(data)) + digest
    assert hashlib.sha256(content).hexdigest() == image["root"]
    ((start, length),) = image["frames"]
    assert data[start : start + length] == CT.PixelData


async def test_a_visitor_gets_the_frames_but_nothing_of_a_former_patient(clinic) -> None:
    file = read(file_of("CT_small.dcm", SOPInstanceUID="1.2.9"))
    file.private_block(0x71, "VENDOR", create=True).add_new(1, "OB", b"CompressedSamples^CT1" * 400)
    await send(clinic, as_file(file))
    image = f"/dicomweb/studies/{STUDY}/series/{SERIES}/instances/1.2.9"
    assert (await (await clinic.opened()).ask(f"{image}/bulkdata/00711001")).status == 200
    values = typed_values("Muster, Eva", "7", "1964-02-29", None)
    await clinic.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
    viewer = await clinic.opened(decisions=frozenset(clinic.service.share_rules.decisions(STUDY)))
    metadata = zlib.decompress((await viewer.ask(f"/series/{SERIES}/metadata")).body)
    assert b"Muster" in metadata
    assert not any(trace in metadata for trace in (b"CompressedSamples", b"ABCD1234"))
    for described in (await viewer.ask(f"/series/{SERIES}/instances")).lines:
        assert (described["leaves"], described["frames"]) == ("", None)
        assert (await viewer.ask(f"/leaves/{described['root']}/0")).status == 404
    assert (await viewer.ask(f"{image}/bulkdata/00711001")).status == 400
    assert CT.PixelData in (await viewer.ask(f"{image}/frames/1")).body


async def test_leaves_and_frames_are_compressed_for_a_page_that_asks_for_it(clinic) -> None:
    viewer = await clinic.opened()
    (image,) = (await viewer.ask(f"/series/{SERIES}/instances")).lines
    frame = f"/dicomweb/studies/{STUDY}/series/{SERIES}/instances/{IMAGE}/frames/1"
    for path in (f"/leaves/{image['root']}/0", frame):
        plain, small = [(await viewer.ask(path, compressed=ask)).body for ask in (False, True)]
        assert len(small) < len(plain)
        assert zlib.decompress(small, wbits=31) == plain


async def test_metadata_of_a_series_or_of_one_image_come_compressed(clinic) -> None:
    viewer = await clinic.opened()
    for query in ("", f"?instance={IMAGE}"):
        body = (await viewer.ask(f"/series/{SERIES}/metadata{query}")).body
        uid, _, document = zlib.decompress(body).partition(b"\t")
        assert uid.decode() == IMAGE
        assert b"CompressedSamples" in document


async def test_single_frames_and_values_come_by_dicomweb(clinic) -> None:
    viewer = await clinic.opened()
    image = f"/dicomweb/studies/{STUDY}/series/{SERIES}/instances/{IMAGE}"
    assert (await viewer.ask(f"{image}/frames/1")).body == CT.PixelData
    assert (await viewer.ask(f"{image}/bulkdata/7FE00010")).body == CT.PixelData


async def test_nothing_else_can_be_requested(clinic) -> None:
    viewer = await clinic.opened(series=(SERIES,))
    other = (MR.StudyInstanceUID, MR.SeriesInstanceUID, MR.SOPInstanceUID)
    for path in (
        "/dicomweb/studies/{}/series/{}/instances/{}/frames/1".format(*other),
        f"/dicomweb/studies/{STUDY}/series/{OTHER_SERIES}/instances/{IMAGE}.2/frames/1",
        f"/series/{OTHER_SERIES}/metadata",
        f"/series/{OTHER_SERIES}/instances",
        "/dicomweb/studies",
        f"/dicomweb/studies/{STUDY}",
        "/v1/status",
    ):
        assert (await viewer.ask(path)).status == 404, path
    (series,) = (await viewer.ask("/contents")).json["series"]
    assert series["uid"] == SERIES
    entries = clinic.service.context.archive.study_entries(MR.StudyInstanceUID)
    assert (await viewer.ask(f"/leaves/{entries[0].root.hex()}/0")).status == 400


@pytest.mark.parametrize("chosen", ["", "by the browser"])
async def test_a_browser_that_returns_does_not_use_the_link_again(clinic, chosen) -> None:
    share = await clinic.share(uses=1)
    viewer = await clinic.viewer(share)
    secret = (await viewer.open(resume=chosen)).json["resume"]
    assert secret == chosen or not chosen
    viewer.pipe.leave()
    again = await clinic.viewer(share)
    assert again.greeting["state"] == "used"
    for other in ("", "of nobody"):
        assert (await again.open(resume=other)).json == {"state": "used"}
    assert (await again.open(resume=secret)).status == 200
    assert (await again.ask("/contents")).status == 200
    assert len(clinic.shares.all()[0].opened_us) == 1


async def test_a_wrong_code_opens_nothing(clinic) -> None:
    share = await clinic.share(with_code=True)
    viewer = await clinic.viewer(share)
    assert viewer.greeting["code"]
    reply = await viewer.open(code="x")
    assert (reply.status, reply.json) == (403, {"state": "wrong_code"})
    assert (await viewer.ask("/contents")).status == 403
    assert (await viewer.open(code=share.code)).status == 200


async def test_a_revoked_link_says_so_and_an_unknown_one_nothing(clinic) -> None:
    share = await clinic.share()
    await clinic.shares.revoke(share.id)
    viewer = await clinic.viewer(share)
    assert viewer.greeting["state"] == "revoked"
    assert (await viewer.open()).json == {"state": "revoked"}
    unknown = Viewer(share.link(clinic.service.node)[:-4] + "AAAA")
    assert not await unknown.connect(clinic.viewers, clinic.nursery)


async def test_a_link_that_is_revoked_shows_nothing_more(clinic) -> None:
    viewer = await clinic.opened()
    assert (await viewer.ask("/alive")).status == 204
    await clinic.shares.revoke(STUDY)
    for path in ("/alive", "/contents"):
        reply = await viewer.ask(path)
        assert (reply.status, reply.json) == (403, {"state": "revoked"})


async def test_a_link_that_expires_shows_nothing_more(clinic) -> None:
    viewer = await clinic.opened()
    clinic.now_us = clinic.shares.all()[0].until_us
    for path in ("/alive", "/contents"):
        reply = await viewer.ask(path)
        assert (reply.status, reply.json) == (403, {"state": "expired"})


async def test_a_fault_of_the_clinic_tells_a_viewer_no_details(clinic, monkeypatch) -> None:
    viewer = await clinic.opened()

    async def fail(*_) -> None:
        raise disk_fault(sqlite3.DatabaseError("malformed"), Path("/clinic/index.sqlite"))

    monkeypatch.setattr(clinic.service.context.executor, "read", fail)
    image = f"/dicomweb/studies/{STUDY}/series/{SERIES}/instances/{IMAGE}"
    for path in (f"/series/{SERIES}/instances", f"{image}/frames/1"):
        reply = await viewer.ask(path)
        assert reply.status == 503
        assert reply.json["what"] == "The clinic's computer cannot send this."


async def test_a_study_is_shown_no_more_when_its_patient_is_restricted(clinic) -> None:
    viewer = await clinic.opened()
    await clinic.service.restrictions.restrict(CT.PatientID)
    assert (await viewer.ask("/alive")).json == {"state": "revoked"}
    assert (await viewer.open()).json == {"state": "revoked"}
    assert (await clinic.viewer(clinic.shares.all()[0])).greeting["state"] == "revoked"


async def test_a_browser_that_has_fallen_silent_is_not_served_any_more(clinic, monkeypatch) -> None:
    monkeypatch.setattr(viewers, "SILENT_S", 0.01)
    viewer = Viewer((await clinic.share()).link(clinic.service.node))
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:  # ends with the connection
            assert await viewer.connect(clinic.viewers, nursery)


@pytest.mark.expensive
async def test_an_error_in_meshpacs_ends_only_the_viewer(clinic, monkeypatch) -> None:
    async def fail(_viewing, _event):
        raise ValueError

    monkeypatch.setattr(clinic.viewers._together, "receive", fail)
    viewer = await clinic.opened()
    await viewer.pipe.to_clinic.send(viewer.channel.seal(pack_event({})))
    await trio.testing.wait_all_tasks_blocked()
    assert not clinic.viewers._count
    assert (await (await clinic.opened()).ask("/contents")).status == 200


async def test_who_opens_a_link_is_in_the_audit_log(clinic) -> None:
    await clinic.opened()
    (access,) = await clinic.service.audit.who("", STUDY)
    assert access.event == Event.OPENED.value[1]
    assert access.user == f"link {clinic.shares.all()[0].id}"
    assert access.address == ADDRESS
