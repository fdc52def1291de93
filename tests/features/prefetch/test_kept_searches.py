"""A kept search is repeated when a holder returns, and follows decisions."""

import pytest
import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import DAY_S, SECOND
from meshpacs.dataset.attributes import PATIENT_NAME
from meshpacs.features.prefetch import kept_searches, prefetcher
from meshpacs.features.prefetch.kept_searches import can_be_kept
from tests.admin_client.test_run_as_service import serve_commands
from tests.cli.served_node import run
from tests.node.erasure.test_patient_traces import file
from tests.node.replication.test_absences import stop_cleanly, three_clinics
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.page.browser import Browser

EVA = {"PatientName": "Muster^Eva", "PatientBirthDate": "19700214"}
TEXT = "Muster Eva 14.2.1970"


async def no_appointments():
    return []


@pytest.fixture
async def clinics(tmp_path, monkeypatch):
    """North runs its prefetch. South has Eva's prior, and is off."""
    monkeypatch.setattr(prefetcher, "POLL_S", 0.05)
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North", issuer="N", copies_least=1, prefetch_enabled=False)
        south = await mesh.member("South", north, issuer="S", copies_least=1)
        await north.take_in(tmp_path / "n", {"1": file("1.1", "4711", EVA)})
        await south.take_in(tmp_path / "s", {"2": file("1.2", "K-8", EVA)})
        await south.stop()
        mesh.nursery.start_soon(north.service.prefetch.run, no_appointments)
        yield north, south


def states(node):
    return [(each.state, each.arrived, each.awaited) for each in node.service.kept_searches.views()]


@pytest.mark.parametrize(
    ("text", "is_one"),
    [
        (TEXT, True), ("4711", True), ("K-8", True), ("Muster", False), ("Muster Eva", False),
        ("14.2.1970", False), ("47*", False), ("", False), ("Unknown Unknown 14.2.1970", False),
    ],
)  # fmt: skip
def test_only_a_search_for_one_patient_can_be_kept(text, is_one):
    assert can_be_kept(text) is is_one


@pytest.mark.parametrize(("text", "keys"), [(TEXT, ()), ("", ("StudyInstanceUID=1.2",))])
async def test_the_studies_are_fetched_when_their_holder_returns(clinics, text, keys):
    north, south = clinics
    await north.service.kept_searches.keep(text, keys)
    assert states(north) == [("waiting", (), ("South",))]
    await south.start()
    await until(lambda: states(north) == [("done", ("1.2",), ())])
    assert north.context.archive.study_entries("1.2")


async def test_a_stranger_with_the_id_of_our_patient_is_not_fetched(clinics, tmp_path):
    north, south = clinics
    other = EVA | {"PatientName": "Other^Otto"}
    await north.take_in(tmp_path / "more", {"3": file("1.3", "K-8", other)})
    await north.service.kept_searches.keep("K-8")
    await south.start()
    await until(lambda: [state for state, *_ in states(north)] == ["done"])
    assert not north.context.archive.study_entries("1.2")


async def test_nothing_is_fetched_if_a_patient_id_is_two_peoples(clinics, tmp_path):
    north, south = clinics
    other = EVA | {"PatientName": "Other^Otto"}
    await south.start()
    await south.take_in(tmp_path / "more", {"3": file("1.3", "K-8", other)})
    await south.stop()
    await north.service.kept_searches.keep("K-8")
    await south.start()
    await until(lambda: states(north) == [("several", (), ())])
    assert not north.context.archive.study_entries("1.2")


async def test_a_search_by_name_pauses_if_it_finds_a_restricted_patient_id(clinics):
    north, south = clinics
    await north.service.kept_searches.keep(TEXT)
    await north.service.restrictions.restrict("K-8^^^S")
    await south.start()
    await until(lambda: states(north) == [("restricted", (), ())])
    assert not north.context.archive.study_entries("1.2")


async def test_no_search_for_a_restricted_patient_leaves_by_itself(clinics):
    north, south = clinics
    await north.service.kept_searches.keep(TEXT)
    await north.service.restrictions.restrict("4711")
    with pytest.raises(LocalFault, match="restricted"):
        await north.service.kept_searches.keep("4711")
    await south.start()
    await until(lambda: states(north) == [("restricted", (), ())])
    assert not north.context.archive.study_entries("1.2")


@pytest.mark.parametrize("decision", ["erase", "correct", "expire"])
async def test_a_kept_search_ends_with_its_patient_its_name_or_its_time(
    clinics, decision, monkeypatch
):
    north, _ = clinics
    if decision == "expire":
        monkeypatch.setattr(kept_searches, "WAIT_S", 0)
    await north.service.kept_searches.keep(TEXT)
    if decision == "erase":
        await north.service.erasures.erase("1.1", "requested", confirmed=True)
    elif decision == "correct":
        values = {PATIENT_NAME: "Meister^Eva"}
        await north.service.patient_corrections.correct("1.1", "", values, confirmed=True)
    await until(lambda: not states(north) and "Muster" not in north.home.kept_searches.read_text())


async def command(node, *words):
    result = await trio.to_thread.run_sync(run, "--home", str(node.home.folder), *words)
    assert result.exception is None
    return " ".join(result.stdout.split())


@pytest.mark.expensive
@pytest.mark.parametrize("words", [("find", *TEXT.split()), ("fetch", "1.2")])
async def test_a_covered_clinic_is_awaited_for_the_study_that_it_imports_while_it_is_off(
    tmp_path, monkeypatch, words
):
    monkeypatch.setattr(prefetcher, "POLL_S", 0.05)
    monkeypatch.setattr("meshpacs.admin_client.transport.START_S", 0.0)
    async with local_mesh(tmp_path) as mesh, trio.open_nursery() as nursery:
        north, east, south = await three_clinics(mesh)
        back_us = (south.context.clock.wall_s() + 40 * DAY_S) * SECOND
        await south.service.membership.announce_absence(back_us)
        await stop_cleanly(south, north, east)
        (path := tmp_path / "prior").write_bytes(file("1.2", "K-8", EVA))
        assert "Other clinics will miss these" in await command(south, "import", str(path))
        await serve_commands(north, nursery)
        nursery.start_soon(north.service.prefetch.run, no_appointments)
        assert (await north.find()).covered
        assert "The search is kept" in await command(north, *words, "--keep")
        assert states(north) == [("waiting", (), ("South",))]
        assert north.service.kept_searches.views()[0].expires_us > back_us
        await stop_cleanly(east, north)  # it has answered, and is not awaited again
        await south.start()
        await until(lambda: states(north) == [("done", ("1.2",), ())])
        nursery.cancel_scope.cancel()


@pytest.mark.expensive
async def test_a_search_that_has_found_a_study_can_be_kept_for_a_covered_clinic(tmp_path):
    async with local_mesh(tmp_path) as mesh, trio.open_nursery() as nursery:
        north, east, south = await three_clinics(mesh)
        await south.take_in(tmp_path / "s", {"2": file("1.2", "K-8", EVA)})
        await stop_cleanly(south, north, east)
        await serve_commands(north, nursery)
        assert "The search is kept" in await command(north, "fetch", "1.2", "--keep")
        assert north.context.archive.study_entries("1.2")
        browser = Browser(north.service, tmp_path / "web")
        await browser.sign_in()
        search = (await browser.post("/studies", {"text": TEXT})).headers["location"]
        for address in (search.replace("/studies", "/studies/found"), "/patients/1.2"):
            assert b"Ask absent clinics" in (await browser.get(address)).body
        nursery.cancel_scope.cancel()
