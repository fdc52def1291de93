"""Two whole nodes: which priors are prefetched, and what both clinics record."""

import json
import os
import re
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from xml.etree import ElementTree as ET

import pytest
import trio

from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.limits import GIB
from meshpacs.dataset.attributes import PATIENT_ID, Level
from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.dicom.scp.worklist_day import read_day
from meshpacs.dicom.scp.worklist_entries import Entry, cancel_entry, save_entry
from meshpacs.features.prefetch import prefetcher
from meshpacs.features.prefetch.set_up import run_prefetch
from meshpacs.features.prefetch.worklist import day_json, prefetched_priors
from meshpacs.mesh.transport.pacing import pacer
from meshpacs.node.audit.xml_messages import xml_message
from meshpacs.query.query import Query
from tests.dicom.running_server import run_dcmtk, running_server
from tests.node.replication.copy_counts import FAST
from tests.node.whole_nodes import local_mesh, uids
from tests.waiting import until
from tests.web.page.sample_patients import ANNA, BELA, browser, file
from tests.web.page.test_patients import instance

KNEE = Entry("Muster^Anna", "4711", "19700101", modality="MR", description="MR knee")
HERS = ANNA | {"IssuerOfPatientID": "NORD"}
SELECTED = ["1.1", "1.3", "1.4"]


def day(ahead=0):
    return f"{datetime.now(UTC).astimezone() + timedelta(days=ahead):%Y%m%d}"


class Clinics:
    """Nord expects Anna, and Sued has her priors."""

    def __init__(self, nord, sued):
        self.nord, self.sued = nord, sued
        self.worklist = Worklist.of(nord.home, nord.context.config.config)

    @asynccontextmanager
    async def prefetching(self, **settings):
        node = self.nord.service
        await node.change_settings({"prefetch.enabled": True} | settings)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_prefetch, node, node.prefetch, self.worklist)
            await until(lambda: trio.to_thread.run_sync(lambda: node.prefetch._worker.is_running))
            yield
            nursery.cancel_scope.cancel()

    async def priors(self, date=""):
        """What the prefetch has found. `day_json` would search for priors itself."""
        node = self.nord.service
        listed = await read_day(self.worklist, node.performed_steps, date or day())
        await node.prefetch.catch_up()
        return prefetched_priors(node.prefetch, listed.examinations[0])

    async def settled(self):
        async def look():
            found = await self.priors()
            return found and not found.searching and not found.coming and found

        return await until(look)

    async def here(self):
        return uids(await self.nord.find(local_only=True))


@pytest.fixture
async def clinics(tmp_path, monkeypatch):
    monkeypatch.setattr(prefetcher, "LOW_DISK_BYTES", 0)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD", copy_intervals=FAST)
        sued = await mesh.member("Sued", nord, issuer="SUED", copy_intervals=FAST)
        files = {
            "1": file("1.1", "4711", HERS | {"BodyPartExamined": "KNEE"}, "20150101"),
            "2": file("1.2", "4711", HERS, "20200101"),
            "3": file("1.3", "4711", HERS, "20210101"),
            "4": file("1.4", "4711", HERS, "20220101"),
            "possibly hers": file("1.5", "K-8", ANNA, "20230101"),
            "another patient": file("1.6", "4711", BELA, "20240101"),
        }
        await sued.take_in(tmp_path / "s", files)
        yield Clinics(nord, sued)


@pytest.mark.expensive
async def test_an_entry_fetches_three_certain_priors_and_both_clinics_audit_it(clinics, tmp_path):
    nord, sued = clinics.nord, clinics.sued
    save_entry(nord.home, KNEE)
    async with clinics.prefetching():
        assert (await clinics.settled()).studies == ("1.1", "1.4", "1.3")
        page = await (await browser(nord.service, tmp_path)).get("/scheduled")
    assert "3 of 3 here" in page.body.decode()
    assert await clinics.here() == SELECTED
    (sent,), (taken,) = [await each.service.audit.who("", "1.1") for each in (sued, nord)]
    assert (sent.user, sent.clinic, sent.detail) == ("prefetch", "Nord", "prefetch")
    assert (taken.detail, taken.patient_id, taken.failed) == ("prefetch from Sued", "4711", False)
    (log,) = nord.home.audit_log.glob("*.jsonl")
    line = next(each for each in log.read_text().splitlines() if "prefetch from" in each)
    message = ET.fromstring(xml_message(json.loads(line)))
    roles = [(e.get("UserID"), e[0].get("csd-code")) for e in message.iter("ActiveParticipant")]
    assert (message[0].get("EventActionCode"), roles) == (
        "C",
        [("Nord", "110152"), ("Sued", "110153")],
    )


@pytest.mark.expensive
async def test_only_opening_a_prefetched_prior_counts_as_demand(clinics):
    nord, sued = clinics.nord, clinics.sued

    async def are_replicating():
        """A use is reported only to an owner that is known to take part."""
        members = [*nord.context.roster.members().values(), *sued.context.roster.members().values()]
        return all(member.hours for member in members)

    async def are_cached():
        return (await nord.service.copies.overview()).cache.studies == 3

    await sued.service.change_settings({"copies.least": 1})
    async with clinics.prefetching(**{"copies.least": 1}):
        await until(are_replicating)
        save_entry(nord.home, KNEE)
        await clinics.settled()
        await until(are_cached)
    async with nord.service.retrievals.retrieve("1.1", instances=frozenset({"1.1.1.1"})) as found:
        await found.entries()
    assert [each.study_uid for each in await until(sued.service.copies.popular.of_node)] == ["1.1"]
    assert (await nord.service.audit.who("", "1.1"))[-1].event == "DICOM Instances Accessed"


async def test_nothing_is_asked_while_it_is_off_or_for_entries_that_are_not_due(clinics):
    nord = clinics.nord
    nord.service.patients.search = None
    entry = save_entry(nord.home, KNEE)
    async with clinics.prefetching(**{"prefetch.enabled": False}):
        assert await clinics.priors() is None
    cancel_entry(nord.home, entry.accession)
    clinics.worklist.folder.mkdir(exist_ok=True)
    for date, status in ((day(), "CANCELED"), (day(-1), "SCHEDULED"), (day(4), "SCHEDULED")):
        step = {"ScheduledProcedureStepStartDate": date, "ScheduledProcedureStepStatus": status}
        document = HERS | {"PatientID": "4711", "ScheduledProcedureStepSequence": [step]}
        (clinics.worklist.folder / f"{date}.json").write_text(json.dumps(document))
    async with clinics.prefetching():
        assert [await clinics.priors(day(ahead)) for ahead in (0, -1, 4)] == [None] * 3


async def test_no_further_prior_is_fetched_once_it_is_switched_off(clinics, monkeypatch):
    node = clinics.nord.service
    fetch = node.prefetch._fetch

    async def switch_off(uid, prior):
        await fetch(uid, prior)
        await node.change_settings({"prefetch.enabled": False})

    async def has_ended():
        return await clinics.here() and not node.prefetch._running

    monkeypatch.setattr(node.prefetch, "_fetch", switch_off)
    save_entry(clinics.nord.home, KNEE)
    async with clinics.prefetching():
        await until(has_ended)
    assert await clinics.here() == ["1.1"]


async def test_the_list_of_a_day_says_what_was_prefetched(clinics):
    save_entry(clinics.nord.home, KNEE)
    async with clinics.prefetching():
        prefetched = await clinics.settled()
        node = clinics.nord.service
        (listed,) = (await day_json(clinics.worklist, node, node.prefetch, ""))["examinations"]
    assert listed["priors"] == prefetched
    assert listed["timeline"]["studies"]


async def test_a_part_of_a_prior_whose_holder_is_off_is_neither_here_nor_coming(clinics, tmp_path):
    nord, sued = clinics.nord, clinics.sued
    second = instance("1.1.2.1", study="1.1", series="1.1.2", PatientID="4711", **HERS)
    await sued.take_in(tmp_path / "second", {"1": second})
    async with nord.service.retrievals.retrieve("1.1", series=frozenset({"1.1.1"})) as found:
        await found.entries()
        await found._fetch.ended.wait()
    await sued.stop()
    save_entry(nord.home, KNEE)
    async with clinics.prefetching():

        async def is_judged():
            return (found := await clinics.priors()) and found.failed and found

        priors = await until(is_judged)
    assert (priors.here, priors.coming, priors.failed, priors.silent) == (0, 0, 1, ("Sued",))


@pytest.mark.expensive
async def test_only_todays_study_from_a_modality_fetches_priors(clinics, tmp_path, monkeypatch):
    monkeypatch.setattr(prefetcher, "SOON_S", 0.05)
    nord = clinics.nord
    async with clinics.prefetching(), running_server(nord.service) as server:
        await nord.take_in(tmp_path / "cd", {"1": file("2.1", "4711", ANNA, day())})
        for uid, date in (("2.2", "20010101"), ("2.3", day())):
            (tmp_path / uid).write_bytes(file(uid, "4711", ANNA, date, uid))
        await run_dcmtk("storescu", server, str(tmp_path / "2.2"), str(tmp_path / "2.3"))

        async def are_here():
            return {"1.3", "1.4"} <= {*await clinics.here()}

        await until(are_here)
        assert [*nord.service.prefetch._stored.arrived] == ["2.3"]
        assert nord.service.prefetch.priors_of(["2.3"], "4711").studies == ("2.1", "1.4", "1.3")


@pytest.mark.expensive
async def test_a_holder_that_is_off_is_named_and_asked_when_it_returns(clinics):
    await clinics.sued.stop()
    save_entry(clinics.nord.home, KNEE)
    async with clinics.prefetching():
        assert (await clinics.settled()).silent == ("Sued",)
        await clinics.sued.start()

        async def are_here():
            return (await clinics.priors()).here == 3

        await until(are_here)
        await clinics.sued.stop()
        (plan,) = clinics.nord.service.prefetch._plans.values()
        await clinics.nord.service.prefetch._search([plan])
        priors = await clinics.priors()
        assert (priors.here, priors.silent) == (3, ())


async def test_priors_are_kept_over_a_restart_until_the_entry_is_cancelled(clinics):
    nord = clinics.nord
    entry = save_entry(nord.home, KNEE)
    async with clinics.prefetching():
        await clinics.settled()
    await nord.stop()
    await nord.start()
    assert all(map(nord.service.copies.is_needed, SELECTED))
    assert not re.search(r"\b4711\b", nord.home.prefetch_file.read_text())
    cancel_entry(nord.home, entry.accession)
    async with clinics.prefetching():
        await nord.service.prefetch.catch_up()
        assert not any(map(nord.service.copies.is_needed, SELECTED))


async def test_the_most_relevant_priors_get_the_space_of_the_cache(clinics):
    save_entry(clinics.nord.home, KNEE)
    (entry,) = clinics.sued.context.archive.study_entries("1.1")
    space = {"copies.cache_gib": 1.5 * entry.size_bytes / GIB}
    async with clinics.prefetching(**space):
        priors = await clinics.settled()
        assert (priors.here, priors.no_space, await clinics.here()) == (1, 2, ["1.1"])
        await clinics.nord.service.change_settings({"copies.cache_gib": 1})
        assert (await clinics.settled()).here == 3


async def test_a_deleted_prior_is_not_fetched_again_and_an_erased_one_is_replaced(clinics):
    save_entry(clinics.nord.home, KNEE)
    async with clinics.prefetching():
        await clinics.settled()
        await clinics.nord.service.deletion.delete("1.3", confirmed=True)
        await clinics.sued.service.erasures.erase("1.4", "requested", confirmed=True)

        async def is_replaced():
            return await clinics.here() == ["1.1", "1.2"]

        await until(is_replaced)
        priors = await clinics.settled()
        assert (priors.studies, priors.here) == (("1.1", "1.3", "1.2"), 2)


async def test_nobody_is_asked_about_a_patient_who_is_restricted_here(clinics, tmp_path):
    nord = clinics.nord
    await nord.take_in(tmp_path / "n", {"1": file("2.1", "4711", ANNA)})
    await nord.service.restrictions.restrict("4711")
    nord.service.patients.search = None
    save_entry(nord.home, KNEE)
    async with clinics.prefetching():
        assert await clinics.priors() is None


async def test_emergency_access_opens_nothing_to_a_prefetch(clinics):
    nord = clinics.nord
    await clinics.sued.service.restrictions.restrict("4711^^^NORD")
    query = Query(Level.STUDY, ((PATIENT_ID, ("4711",)),))
    assert (await nord.service.emergencies.declare([query], "stroke")).studies == 4
    save_entry(nord.home, KNEE)
    async with clinics.prefetching():
        assert (await clinics.settled()).studies == ()
    fetcher, links = nord.service.prefetch._fetcher, nord.service.prefetch._links
    with pytest.raises(MeshError):
        await fetcher.copy("1.1", [clinics.sued.context.node], links.dial)
    assert (await nord.fetch("1.1")).instances == 1


@pytest.mark.expensive
async def test_it_yields_to_users_and_not_to_copies_and_a_viewer_takes_it_over(clinics, tmp_path):
    nord, sued = clinics.nord, clinics.sued
    large = {"pixels": os.urandom(3_000_000), "StudyDescription": "Knee"}
    await sued.take_in(tmp_path / "large", {"1": file("1.9", "4711", HERS | large)})
    save_entry(nord.home, KNEE)
    with sued.context.connections.pacer.slowed():
        async with clinics.prefetching():

            async def has_begun():
                return await sued.service.audit.who("", "1.9")

            await until(has_begun)
            own = nord.context.connections.pacer
            assert (own.transfers, own.speed()) == (0, pacer.TRICKLE_BYTES_S)
            assert (await clinics.priors()).coming == 3
            viewed = {"series": frozenset({"1.9.1"}), "instances": frozenset({"1.9.1.1"})}
            with trio.fail_after(20):  # the prefetch would take three minutes
                async with nord.service.retrievals.retrieve("1.9", viewing=True, **viewed) as found:
                    assert len([entry async for entry in found]) == 1
            assert (await clinics.settled()).here == 3


@pytest.mark.expensive
async def test_ten_priors_that_always_fail_do_not_hold_up_the_eleventh(
    clinics, tmp_path, monkeypatch
):
    more = {str(n): file(f"2.{n}", "4711", HERS, f"201{n}0202") for n in range(7)}
    await clinics.sued.take_in(tmp_path / "more", more)
    prefetch, tried = clinics.nord.service.prefetch, []

    async def fail_slowly(uid, _prior):
        tried.append(uid)
        await prefetch._worker.catch_up()  # the pauses of the earlier ones end meanwhile
        raise Unavailable("It has stalled.")

    monkeypatch.setattr(prefetcher, "RETRY_S", 0)
    monkeypatch.setattr(prefetch, "_fetch", fail_slowly)
    save_entry(clinics.nord.home, KNEE)
    async with clinics.prefetching(**{"prefetch.priors": 11}):
        await until(lambda: len(tried) >= 11)
    assert len({*tried[:11]}) == 11
