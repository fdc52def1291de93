"""Whatever shows a report says if a later one may be out of reach, and only then."""

import io
import json
import zipfile

import pytest

from meshpacs.archive.contents import Contents
from meshpacs.common.errors import Damaged
from meshpacs.node.outgoing.metadata import MetadataFinder
from tests.client.test_node import client_of, command
from tests.dataset.small_files import stored_file
from tests.features.export.test_exports import written
from tests.features.questions.test_questions import reaches
from tests.features.reports.test_report_states import image, instance, listed
from tests.node.replication.test_absences import COPYING, absence, stop_cleanly, three_clinics
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import browser
from tests.web.sharing import clinic as links

pytestmark = pytest.mark.expensive

LATER = "No answer from South. A later report or addendum may exist there."
NONE = "No answer from South. A report may exist there."
LOST = "A file of this study is damaged or missing."


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def clinics(mesh):
    """South owns the study 1.1, of which West has a copy, and North nothing."""
    north = await mesh.founder("North")
    south = await mesh.member("South", north, issuer="NORD")
    west = await mesh.member("West", north)
    await south.take_in(mesh.folder / "in", {"1": image(1)})
    await west.fetch("1.1")
    return north, south, west


async def signer_and_owner(mesh):
    """South keeps no copies for North, so its clean stop is covered whenever it happens."""
    south = await mesh.founder("South", **COPYING, issuer="S")
    east = await mesh.member("East", south, **COPYING, issuer="E")
    north = await mesh.member("North", south, **COPYING, issuer="N", copies_members=("East",))
    await until(lambda: len(north.service.copies.parts.contacts.online()) == 2)
    return south, east, north


async def sign(node, text, study="1.1"):
    return await node.service.reports.sign(study, text, signer="Eva")


async def on_page(person):
    """The panel, the panel of a prior, and the letter."""
    panel, prior, letter = [
        (await person.get(f"/images/1.1/reports{path}")).body.decode()
        for path in ("", "/prior", "/print")
    ]
    return json.loads(panel)["html"], json.loads(prior)["html"], letter


async def index_of(node, medium):
    _, packed = await written(node.service, medium)
    return zipfile.ZipFile(io.BytesIO(packed)).read("index.html").decode()


async def exported(node):
    return await index_of(node, await node.service.exports.for_patient(["1.1"]))


async def rendered(node, report, folder):
    """A report by WADO-RS, as text and as HTML."""
    path = f"/studies/1.1/series/{report.series_uid}/instances/{report.uid}/rendered"
    async with web_client(node.service, folder) as web:
        return [(await web.get(path, kind)).text for kind in ("text/plain", "text/html")]


async def test_a_rendered_report_has_its_later_addenda_and_the_warning(clinics, tmp_path):
    north, south, west = clinics
    first = await sign(south, "Benign.")
    await west.fetch("1.1")
    addendum = await sign(south, "Malignant.")
    assert all("Malignant." in text for text in await rendered(north, first, tmp_path / "new"))
    for text in await rendered(west, first, tmp_path / "a"):
        assert text.index("follows below") < text.index("Benign.") < text.index("Malignant.")
        assert LATER not in text
    assert not any("Warning" in text for text in await rendered(west, addendum, tmp_path / "b"))
    await south.stop()
    for text in await rendered(west, first, tmp_path / "c"):
        assert text.index(LATER) < text.index("Benign.") < text.index("Malignant.")


async def test_a_rendered_report_in_a_study_of_two_people_only_mentions_addenda(clinics, tmp_path):
    north, south, _ = clinics
    first = await sign(south, "Benign.")
    await sign(south, "Malignant.")
    other = {"PatientID": "99", "PatientName": "Fremd^Otto"}
    stranger = instance("1.1.9.1", study="1.1", series="1.1.9", **other)
    await south.take_in(tmp_path / "more", {"2": stranger})
    for text in await rendered(north, first, tmp_path / "web"):
        assert ("is not included here" in text, "Malignant." in text) == (True, False)


async def test_an_export_warns_while_an_addendum_waits_for_its_owner(mesh, tmp_path):
    north, east, south = await three_clinics(mesh)
    await south.take_in(mesh.folder / "in", {"1": image(1)})
    first = await sign(south, "Benign.")
    await stop_cleanly(south, north, east)
    assert LATER not in await exported(north)
    await sign(north, "Malignant.")
    assert LATER in await exported(north)
    assert all("Malignant." in text for text in await rendered(north, first, tmp_path / "web"))


async def test_a_copy_of_a_silent_owners_report_says_that_later_ones_may_exist(clinics, tmp_path):
    north, south, west = clinics
    person = await browser(north.service, tmp_path / "web")
    await sign(south, "Benign.")
    await west.fetch("1.1")
    await sign(south, "Malignant.")
    await south.stop()
    assert await listed(person) == await listed(person, "reported") == {"1.1": "unknown"}
    for html in (*await on_page(person), await exported(north)):
        assert ("Benign." in html, LATER in html, "No images" in html) == (True, True, False)


async def test_a_study_whose_report_may_be_out_of_reach_is_not_called_unreported(clinics, tmp_path):
    north, south, _ = clinics
    person = await browser(north.service, tmp_path / "web")
    await sign(south, "Malignant.")
    await south.stop()
    assert await listed(person, "unread") == {"1.1": "unknown"}
    for html in (*await on_page(person), await exported(north)):
        assert NONE in html
        assert not any(text in html for text in ("No report yet", "without a report"))


async def test_an_absent_clinic_that_is_no_owner_gives_no_warning(clinics, tmp_path):
    north, south, west = clinics
    person = await browser(north.service, tmp_path / "web")
    await west.stop()
    assert await listed(person) == {"1.1": "unread"}
    assert not any("No answer" in html for html in await on_page(person))
    await sign(south, "Benign.")
    assert not any("No answer" in html for html in (*await on_page(person), await exported(north)))


async def test_an_owner_that_has_stopped_with_complete_copies_gives_no_warning(mesh, tmp_path):
    north, east, south = await three_clinics(mesh)
    bystander = await mesh.member("West", north)
    await south.take_in(mesh.folder / "in", {"1": image(1)})
    signed = await sign(south, "Benign.")
    await stop_cleanly(south, north, east)
    await bystander.stop()
    found = await north.service.reports.of_study("1.1")
    assert (found.reports, found.unheard) == ([signed], ())
    assert await listed(await browser(north.service, tmp_path / "web")) == {"1.1": "reported"}


@pytest.mark.parametrize("role", ["signer", "asked", "no longer asked"])
async def test_a_silent_clinic_at_which_an_addendum_may_wait_is_named(mesh, tmp_path, role):
    north = await mesh.founder("North")
    south = await mesh.member("South", north)
    await north.take_in(mesh.folder / "in", {"1": image(1)})
    person = await browser(north.service, tmp_path / "web")
    first = await sign(south if role == "signer" else north, "Benign.")
    if role != "signer":
        question = await north.service.questions.send("South", ("1.1",), "Benign?")
        await reaches(north, "delivered")
    if role == "no longer asked":
        await north.service.questions.withdraw(question.id)
    assert LATER not in await exported(north)
    await south.stop()
    is_named = role != "no longer asked"
    by_wado = await rendered(north, first, tmp_path / "wado")
    for text in (*await on_page(person), await exported(north), *by_wado):
        assert ("Benign." in text, LATER in text) == (True, is_named)
    assert await north.service.reports.absent_owners.ask("1.1") == ("South",) * is_named


async def test_an_asked_signer_whose_absence_is_covered_gives_no_warning(mesh):
    south, east, north = await signer_and_owner(mesh)
    await north.take_in(mesh.folder / "in", {"1": image(1)})
    await north.service.questions.send("South", ("1.1",), "Benign?")
    await reaches(south, "delivered")
    signed = await sign(south, "Benign.")
    await stop_cleanly(south, north, east)
    assert (await north.service.reports.whole("1.1")).warnings(signed) == []
    assert "No answer" not in await exported(north)


@pytest.mark.parametrize("is_addendum", [True, False])
async def test_a_covered_signer_is_named_if_it_has_stopped_with_an_addendum(mesh, is_addendum):
    south, east, north = await signer_and_owner(mesh)
    await north.take_in(mesh.folder / "in", {"1": image(1), "2": image(1, study="1.2")})
    signed = await sign(south, "Benign.")
    for study in ("1.1", "1.2"):
        await south.fetch(study)
    await stop_cleanly(north, south, east)
    await sign(south, "Malignant.", "1.1" if is_addendum else "1.2")
    await stop_cleanly(south, east)
    await north.start()

    async def is_covered():
        return (await absence(north))[1].covered

    await until(is_covered)
    assert (await north.service.reports.whole("1.1")).warnings(signed) == [LATER] * is_addendum
    assert not (await north.service.reports.whole("1.2")).unheard


@pytest.mark.parametrize("is_addendum", [True, False])
async def test_a_report_warns_of_a_lost_addendum_but_not_of_a_lost_image(
    mesh, tmp_path, is_addendum
):
    north = await mesh.founder("North")
    await north.take_in(mesh.folder / "in", {"1": image(1)})
    first, addendum = [await sign(north, text) for text in ("Benign.", "Malignant.")]
    assert LOST not in await exported(north)
    entries = north.context.archive.study_entries("1.1")
    lost = next(
        e for e in entries if (e.sop_uid == addendum.uid if is_addendum else e.modality != "SR")
    )
    stored_file(north.context.archive, lost.root)[0].unlink()
    if not is_addendum:
        with pytest.raises(Damaged):
            Contents(north.context.archive).read_leaf(lost.root, 0, "")
    await client_of(north)
    shown = await command(north, "report", "show", "1.1")
    pages = await on_page(await browser(north.service, tmp_path / "web"))
    by_wado = await rendered(north, first, tmp_path / "wado")
    for text in (shown, *pages, *by_wado, await exported(north)):
        assert ("Benign." in text, LOST in text) == (True, is_addendum)


async def test_question_show_gives_the_command_for_an_answer_with_a_report(clinics):
    north, south, _ = clinics
    question = await south.service.questions.send("North", ("1.1",), "Benign?")
    await reaches(north, "delivered")
    await client_of(north)
    await north.service.questions.answer(question.id, "Tomorrow.")
    assert "report show" not in await command(north, "question", "show", question.id)
    await sign(north, "Benign.")
    await north.service.questions.answer(question.id, report=True)
    shown = await command(north, "question", "show", question.id)
    assert "With a report or addendum: see `meshpacs report show 1.1" in shown


async def test_a_viewed_report_stays_available(clinics):
    north, south, west = clinics
    signed = await sign(south, "Benign.")
    assert not (await north.service.reports.of_study("1.1")).has_no_images
    await south.stop()
    await west.stop()
    found = await north.service.reports.of_study("1.1")
    assert (found.reports, found.unheard) == ([signed], ("South",))


async def test_a_holder_that_lists_a_report_without_sending_it_is_named(clinics, monkeypatch):
    async def no_holdings(*_):
        return {}

    _, south, west = clinics
    first = await sign(south, "Benign.")
    await west.fetch("1.1")
    await sign(south, "Malignant.")
    monkeypatch.setattr(MetadataFinder, "_holdings", no_holdings)
    found = await west.service.reports.of_study("1.1")
    assert (found.reports, found.unheard) == ([first], ("South",))


async def test_a_link_to_a_copy_gets_later_reports_or_says_that_they_may_exist(mesh, tmp_path):
    north = await mesh.founder("North")
    south = await mesh.member("South", north)
    await south.take_in(tmp_path / "in", {"1": links.file_of("CT_small.dcm")})
    await north.fetch(links.STUDY)
    clinic = links.Clinic(north.service, tmp_path, mesh.nursery)
    known = frozenset(north.service.share_rules.decisions(links.STUDY))
    viewer = await clinic.opened(download=True, decisions=known)

    async def shown():
        reports = (await viewer.ask("/reports")).json["reports"]
        with zipfile.ZipFile(io.BytesIO((await viewer.ask("/download")).body)) as files:
            return "".join(report["html"] for report in reports), files.read("index.html").decode()

    await sign(south, "Malignant.", links.STUDY)
    for html in await shown():
        assert ("Malignant." in html, LATER in html) == (True, False)
    await south.stop()
    assert all(LATER in html for html in await shown())
