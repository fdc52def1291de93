"""The view "Mesh" claims only what is known, and keeps names as text."""

import re
from unittest.mock import AsyncMock

import pytest

from meshpacs.common.members import Role
from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.operation.health.clinic_views import ClinicsView
from meshpacs.operation.health.views import Verdict
from meshpacs.query.query import Status
from meshpacs.web.page.mesh.clinics import Clinic
from meshpacs.web.page.mesh.links_drawing import _label
from meshpacs.web.page.mesh.mesh_summary import summary
from meshpacs.web.page.texts import languages, texts_in
from meshpacs.web.users import UserRole
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.operation.health.monitored_nodes import has_verdict
from tests.web.page.browser import Browser


def _clinic(name, **more):
    return Clinic(name.encode(), name, "on", "", (), **more)


def test_each_answer_has_its_text_and_an_event_may_lack_values():
    for texts in map(texts_in, languages()):
        assert all(texts(f"mesh.status_{status}") for status in Status)
    assert texts_in("en").event("member_back", {}, "eva") == "? is reachable again. (eva)"


async def test_the_page_shows_a_limiting_delay_and_health_does_not(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        browser = Browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
        await browser.sign_in()
        assert "Mbit/s" not in (await browser.get("/mesh")).body.decode()
        health = await nord.service.health.report()
        upload = nord.context.connections.pacer.delays.upload
        speed = property(lambda direction: 237_000.4 if direction is upload else None)
        monkeypatch.setattr(type(upload), "limit_bytes_s", speed)
        shown = (await browser.get("/mesh")).body.decode()
        assert "upload of copies and prefetches to 1.9 Mbit/s" in shown
        assert "download of copies" not in shown
        assert (await nord.service.health.report()).troubles == health.troubles


@pytest.mark.expensive
@pytest.mark.parametrize("role", UserRole)
async def test_each_role_sends_a_test_query_and_only_administrators_can_remove(tmp_path, role):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("<i>Sued&", nord)
        browser = Browser(nord.service, tmp_path, role)
        assert (await browser.post("/mesh/test")).status == 401
        await browser.sign_in()
        shown = (await browser.get(f"/mesh?clinic={sued.context.node.hex()}")).body.decode()
        tested = (await browser.post("/mesh/test")).body.decode()
        assert '<path class="line-direct"' in shown
        assert "line-query" in tested
        assert "Both clinics answered" in tested
        assert (await browser.post("/mesh/test", {"ttl": "0"})).status == 400
        assert b"holds 0 studies for others" in (await browser.get("/mesh?view=copies")).body
        for page in (shown, tested):
            assert "&lt;i&gt;Sued&amp;" in page
            assert "<i>Sued" not in page
        assert ("/mesh/revoke?node=" in shown) == (role is UserRole.ADMINISTRATOR)


@pytest.mark.parametrize(
    ("states", "complete", "problems", "words"),
    [
        ("own", True, 0, "This is the only clinic of its mesh, and nothing needs attention."),
        ("own on idle", True, 0, "2 of 3 clinics are online, and nothing needs attention."),
        ("own on unknown", False, 0, "All 3 clinics are online, and no problem is known."),
        ("own off off", False, 1, "No other clinic answers, and one problem needs attention."),
        ("own slow off", False, 2, "2 of 3 clinics are online, and 2 problems need attention."),
    ],
)
def test_the_first_sentence_claims_only_what_is_known(states, complete, problems, words):
    clinics = [replace(_clinic("A"), state=state) for state in states.split()]
    reports = ClinicsView(
        level=Health.FINE, complete=complete, clinics=(), own_troubles=(), troubles=(), notes=()
    )
    assert summary(texts_in("en"), clinics, reports, problems=problems) == words


@pytest.mark.expensive
async def test_a_relay_is_drawn_but_not_counted_as_a_clinic(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North")
        await mesh.member("South", north)
        relay = mesh.new_node("Relay")
        await relay.join(north.service.membership.invite(role=Role.RELAY, local=True).text)
        await relay.start()
        await has_verdict(north, "Relay", Verdict.ONLINE)
        browser = Browser(north.service, tmp_path, UserRole.STAFF)
        await browser.sign_in()
        page = (await browser.get("/mesh")).body.decode()
        for expected in ("Both clinics are online", "one of 2 clinics", '"member hub"'):
            assert expected in page
        assert "is split" not in page
        assert b"Both clinics answered" in (await browser.post("/mesh/test")).body


async def _shown(node, folder, role=UserRole.ADMINISTRATOR):
    """The view, and the number of problems in the navigation."""
    browser = Browser(node.service, folder, role)
    await browser.sign_in()
    page = (await browser.get("/mesh")).body.decode()
    return page, int((await browser.get("/mesh/troubles")).body or 0)


@pytest.mark.expensive
async def test_only_administrators_see_shared_health_and_unknown_is_never_green(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North")
        south = await mesh.member("South", north)
        fault = Problem(Health.DEGRADED, "The backup has failed.")
        south.context.checks.add(lambda: [fault], kind=ProblemKind.BACKUP_FAILED)
        await south.service.health.report()
        await north.service.clinics.ask(30)

        page, count = await _shown(north, tmp_path / "administrator")
        assert page.count("<small>reported ") == 2, "all figures have their age"
        assert count == 1
        assert page.index("one problem") < page.index("At South: ") < page.index("Invite a clinic")
        assert '"dot slow"></span><bdi>South' in page
        assert "component" not in page

        page, count = await _shown(north, tmp_path / "staff", UserRole.STAFF)
        assert count == 0
        assert "nothing needs attention here" in page
        assert not re.findall("Needs attention|At South|Last backup|dot on", page)

        await south.service.clinics.ask(30)
        page, count = await _shown(south, tmp_path / "refused")
        assert count == 1, "only its own problem"
        assert "not shared with this clinic by North" in page
        assert '"dot unknown"></span><bdi>North' in page

        await south.stop()
        await has_verdict(north, "South", Verdict.STOPPED, absent=True)
        page, _ = await _shown(north, tmp_path / "off")
        assert re.search(r"</span>switched off\s*<small>Last report, [\w ]+: backup", page)


async def test_a_notice_shows_its_subject_and_folds_only_its_remedy(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        notes = (Problem(Health.FINE, "The lamp is dim.", "Change the bulb."),)
        health = replace(await nord.service.health.status(), notes=notes)

        async def report(*_, **__):
            return health

        monkeypatch.setattr(type(nord.service.health), "status_with", report)
        browser = Browser(nord.service, tmp_path)
        await browser.sign_in()
        shown = (await browser.get("/mesh")).body.decode()
    assert "<summary>Notice: The lamp is dim.</summary><small>Change the bulb.</small>" in shown


@pytest.mark.expensive
async def test_each_count_of_studies_says_what_it_counts(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(copies_least=2)
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "files", {"1": instance(1)})
        await nord.fetch(STUDY)
        browser = Browser(nord.service, tmp_path)
        await browser.sign_in()
        shown = (await browser.get("/mesh")).body.decode()
    assert "<dt>All studies stored here</dt><dd>1</dd>" in shown
    assert "<dt>Our studies</dt><dd>0</dd>" in shown


async def test_our_studies_exclude_those_to_which_we_have_only_added(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(copies_least=2)
        copies = replace(await nord.service.copies.overview(), studies=5, foreign=1)
        monkeypatch.setattr(type(nord.service.copies), "overview", AsyncMock(return_value=copies))
        browser = Browser(nord.service, tmp_path)
        await browser.sign_in()
        shown = (await browser.get("/mesh")).body.decode()
    text = re.sub(r"<.*?>", " ", shown)
    assert re.findall(r"Our studies\s+(\d+)", text) == ["4"]
    assert re.search(r"Studies whose copies we manage\s+5", text)


def test_a_card_keeps_its_state_during_a_transfer():
    busy = _clinic("Sued", rates="3 MB/s in, 0 kB/s out")
    assert _label(texts_in("en"), busy).detail == "online, 3 MB/s in, 0 kB/s out"
