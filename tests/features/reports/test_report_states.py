"""The study list says which studies are unread, drafted and reported."""

import io
import json
import re

import pydicom
import pytest

from meshpacs.features.reports.versions import Lineage
from meshpacs.features.reports.views import DraftView, ReportStatus, ReportView
from meshpacs.node.search import sorted_page
from meshpacs.web.sessions import Sessions
from tests.dataset.small_files import instance
from tests.dicom.scp.dates import today
from tests.features.reports.test_reports import PDF
from tests.node.stored_files import store_batch
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, browser, file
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
        files = {str(n): file(f"1.{n}", "4711", ANNA, today()) for n in range(1, 6)}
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
                ReportView(
                    uid="",
                    study_uid="",
                    text="",
                    signer="",
                    clinic="",
                    signed_us=1,
                    status=ReportStatus.PRELIMINARY,
                ),
            )
        await nord.service.attachments.attach("1.4", PDF, "18748-4")
        await reports.save_draft(DraftView("d", "1.4", "max", "Stays at Nord"))
        await sued.service.reports.save_draft(DraftView("d", "1.5", "eva", "Begun"))
        assert (await sued.service.reports.of_study("1.1")).reports == [signed]

        person = await browser(sued.service, tmp_path / "web")
        states = {"reported": "127", "unread": "34", "draft": "5"}
        for wanted in ("", *states):
            found = await listed(person, wanted)
            assert found == {f"1.{n}": s for s in states if wanted in ("", s) for n in states[s]}


async def listed(person, wanted="", **form):
    """The states in a list, by UID."""
    address = (await person.post("/studies", {"report": wanted, **form})).headers["location"]
    events = (await person.get(address.replace("?", "/found?"))).body
    rows = json.loads(events.splitlines()[-1])["rows"]
    return {u: s for s, u in re.findall(r'class="reading (\w+)" id="reading-([\d.]+)', rows)}


def image(series, number=1, study="1.1", day=""):
    return instance(
        f"{study}.{series}.{number}", study=study, series=f"{study}.{series}", PatientID="4711",
        StudyDate=day or today(), Modality="CT", IssuerOfPatientID="NORD", **ANNA,
    )  # fmt: skip


async def send(node, *files):
    """Store files as a modality does."""
    for each in files:
        await store_batch(node.service.receive_from_client("modality"), each)


@pytest.fixture
async def two(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        await nord.take_in(tmp_path / "in", {"1": image(1), "2": image(1, 2), "3": image(2)})
        yield nord, await mesh.member("Sued", nord, issuer="SUED")


@pytest.mark.parametrize(("series", "number", "at"), [(3, 1, 0), (1, 3, 0), (3, 1, 1)])
async def test_later_images_make_a_study_unread_everywhere_until_an_addendum(
    two, tmp_path, series, number, at
):
    nord, sued = two
    await sued.service.reports.sign("1.1", "Normal", signer="Eva")
    if not at:  # otherwise neither clinic has all images
        await sued.fetch("1.1")
    people = [await browser(e.service, tmp_path / str(n)) for n, e in enumerate(two)]
    await two[at].take_in(tmp_path / "late", {"1": image(series, number)})
    for each in people:
        assert await listed(each) == await listed(each, "unread") == {"1.1": "incomplete"}
        assert await listed(each, "reported") == {}
    for path in "/patients/1.1", "/timeline/1.1":
        assert b'class="reading incomplete"' in (await people[0].get(path)).body
    contents = [e for e in (await people[0].get("/images/1.1/contents")).lines if "series" in e]
    assert contents[-1]["late"] == {f"1.1.{series}": 1}
    await nord.service.reports.sign("1.1", "No change", signer="Eva", digest=contents[-1]["digest"])
    assert [await listed(each) for each in people] == [{"1.1": "reported"}] * 2


async def test_an_erased_series_makes_no_room_for_a_later_one(two, tmp_path):
    nord, person = two[0], await browser(two[0].service, tmp_path / "web")
    await nord.service.reports.receive("1.1", "key", "Normal")
    await nord.service.attachments.attach("1.1", PDF, "Letter")
    await nord.service.erasures.erase("1.1", "faulty", series=["1.1.1"], confirmed=True)
    assert await listed(person) == {"1.1": "reported"}
    assert b"<span>1 image</span>" in (await person.get("/studies")).body
    await nord.take_in(tmp_path / "late", {"1": image(3)})
    assert await listed(person) == {"1.1": "incomplete"}
    await nord.service.reports.save_draft(DraftView("a", "1.1", "eva", "An addendum"))
    assert await listed(person, "unread") == await listed(person, "draft") == {"1.1": "incomplete"}


async def test_a_report_on_one_of_a_studys_two_patients_is_none_on_the_other(two, tmp_path):
    nord, person = two[0], await browser(two[0].service, tmp_path / "web")
    await nord.service.reports.sign("1.1", "Normal", signer="Eva")
    for number, name in enumerate(("Aal^Udo", "Zander^Udo"), 3):
        other = {"PatientID": str(number), "PatientName": name, "StudyDate": today()}
        late = instance(f"1.1.{number}.1", study="1.1", series=f"1.1.{number}", **other)
        await nord.take_in(tmp_path / name, {"1": late})
        assert await listed(person) == {"1.1": "unread"}
    assert b"two patients" in (await person.get("/images/1.1/reports/print")).body


async def test_a_study_with_another_patients_document_is_not_reported(two, tmp_path):
    await two[0].service.reports.sign("1.1", "Normal", signer="Eva")
    other = {"PatientID": "3", "PatientName": "Zander^Udo", "Modality": "DOC"}
    letter = instance("1.1.3.1", study="1.1", series="1.1.3", **other)
    await two[0].take_in(tmp_path / "letter", {"1": letter})
    assert await listed(await browser(two[0].service, tmp_path / "web")) == {"1.1": "unread"}


async def test_a_report_that_has_waited_for_the_first_image_covers_the_others(two, tmp_path):
    await two[0].service.reports.receive("1.1", "key", "Normal", lineage=Lineage(has_waited=True))
    await two[0].take_in(tmp_path / "late", {"1": image(3)})
    assert await listed(await browser(two[0].service, tmp_path / "web")) == {"1.1": "reported"}


async def test_neither_a_referral_nor_another_clinics_old_study_waits_for_a_report(two, tmp_path):
    nord, sued = two
    await send(nord, image(1, study="1.2", day="20200101"))
    await sued.take_in(tmp_path / "cd", {"1": image(1, study="1.3", day="20200101")})
    await nord.service.attachments.attach("1.1", PDF, "Referral", as_new_study=True)
    people = [await browser(e.service, tmp_path / str(n)) for n, e in enumerate(two)]
    assert [[*await listed(each, "unread")] for each in people] == [["1.1", "1.2"], ["1.1"]]


async def reading_list(person, **form):
    """Search, and return the name that the links to the listed studies carry."""
    page = await person.get((await person.post("/studies", form)).headers["location"])
    return re.search('data-reading-list="(.*?)"', page.body.decode())[1]


async def sign_and_next(person, viewer):
    """The address to which *Sign and next* leads from the viewer with this address."""
    page = (await person.get(viewer)).body.decode()
    button = re.search('id="report-next".*?data-address="(.*?)"', page)[1]
    return (await person.get(button)).headers["location"].partition("#")[0]


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_the_next_study_is_the_following_unread_one_of_its_list(two, tmp_path, is_restarted):
    nord, person = two[0], await browser(two[0].service, tmp_path / "web")
    days = {f"1.{n}": image(1, study=f"1.{n}", day=f"2020010{n}") for n in range(2, 6)}
    await send(nord, *days.values())
    address = f"/images/1.4?search={await reading_list(person, text='4711', until='2020-12-31')}"
    await reading_list(person, text="Somebody in another tab")
    if is_restarted:
        person.callers.sessions = Sessions()
        await person.sign_in()
    for signed, following in ("1.4", "1.3"), ("1.3", "1.2"), ("1.2", "1.5"), ("1.5", ""):
        await nord.service.reports.sign(signed, "Normal", signer="Eva")
        address = await sign_and_next(person, address)
        assert address.startswith(f"/images/{following}?" if following else "/studies?")
    assert b'value="2020-12-31"' in (await person.get(address)).body


async def test_without_a_list_no_other_clinics_study_is_next(two, tmp_path):
    (nord, sued), person = two, await browser(two[0].service, tmp_path / "web")
    await sued.take_in(tmp_path / "other", {"1": image(1, study="1.3")})
    await nord.service.reports.sign("1.1", "Normal", signer="Eva")
    assert "/images/1.3" in await sign_and_next(
        person, f"/images/1.1?search={await reading_list(person)}"
    )
    for viewer, status in ("/images/1.1", 200), ("/images/1.1?search=forgotten", 410):
        address = await sign_and_next(person, viewer)
        assert address.startswith("/studies?")
        assert (await person.get(address)).status == status


async def after_signing(node, person, study):
    """The path that *Sign and next* opens, and the reasons why it may have skipped studies."""
    await node.service.reports.sign(study, "Normal", signer="Eva")
    address = await sign_and_next(person, f"/images/{study}?search={await reading_list(person)}")
    page = (await person.get(address)).body.decode()
    return address.partition("?")[0], "".join(re.findall("been skipped.</b> <span>(.*?)<", page))


async def test_the_view_after_signing_names_a_silent_member(two, tmp_path):
    (nord, sued), person = two, await browser(two[0].service, tmp_path / "web")
    await nord.take_in(tmp_path / "more", {"1": image(1, study="1.2")})
    await sued.take_in(tmp_path / "other", {"1": image(1, study="1.3")})
    await sued.stop()
    for signed, following in ("1.1", "/images/1.2"), ("1.2", "/studies"):
        path, reasons = await after_signing(nord, person, signed)
        assert (path, "Sued" in reasons) == (following, True)


async def test_a_member_that_lags_behind_a_withheld_study_catches_up_or_is_named(
    two, tmp_path, monkeypatch
):
    (nord, sued), person = two, await browser(two[0].service, tmp_path / "web")
    await nord.take_in(tmp_path / "own", {"1": file("1.3", "99", ANNA, today())})
    await nord.service.restrictions.restrict("99")
    others = {uid: file(uid, "S1", ANNA, today()) for uid in ("1.2", "1.4", "1.5", "1.6")}
    await sued.take_in(tmp_path / "other", others)
    monkeypatch.setattr(sorted_page, "MAX_COUNT", 2)
    assert await after_signing(nord, person, "1.3") == ("/images/1.2", "")
    monkeypatch.setattr(sorted_page, "CATCH_UP_ROUNDS", 0)
    _, reasons = await after_signing(nord, person, "1.3")
    assert reasons.startswith("Sued has sent only some")
