"""Restricted patients: other clinics neither find nor keep their studies, but in emergencies."""

import pytest
import trio

from meshpacs.archive.metadata import read_lines
from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.problems import Health
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, Level
from meshpacs.mesh.protocol.answers import Rows
from meshpacs.mesh.protocol.codec import unpack
from meshpacs.mesh.protocol.messages import (
    Chunk,
    Missing,
    WantAccesses,
    WantChunks,
    WantLeaves,
    WantManifests,
    WantMetadata,
    WantRows,
)
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.audit.kinds import kind_of
from meshpacs.node.audit.messages import Event
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts
from meshpacs.query.query import Query
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copy_counts import COPYING, kept
from tests.node.whole_nodes import ALL_STUDIES, local_mesh, study, uids
from tests.waiting import until

NEW = "1.2.826.0.1.8"
PATIENT = Query(Level.STUDY, ((PATIENT_ID, ("7",)),))


def held(node, uid=STUDY):
    return len(node.context.archive.study_entries(uid))


@pytest.mark.expensive
async def test_a_restricted_patients_studies_stay_inside_the_clinic(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await nord.take_in(tmp_path / "in", {"1": instance(1), "2": instance(2)})
        await until(lambda: kept(nord) == {STUDY: 2} and held(sued) == 2)
        view = await nord.service.restrictions.restrict("7")
        assert (view.patient_names, view.studies, view.hidden) == (("Muster^Anna",), 1, ("Sued",))
        assert held(sued) == 0
        logged = await sued.service.audit.who("7", "")
        assert Event.DELETED.meaning not in {entry.event for entry in logged}
        kinds = {entry.detail: kind_of(entry) for entry in logged}
        assert kinds["restricted to another clinic"] == "restricted"
        await nord.take_in(tmp_path / "new", {"1": study(8)})  # restricted from its first image on
        for query in (PATIENT, Query(Level.PATIENT), Query(Level.IMAGE)):
            assert not (await sued.find(query)).matches
        assert uids(await nord.find()) == [STUDY, NEW]
        with pytest.raises(MeshError):
            await sued.fetch(NEW)
        await until(lambda: kept(nord) == {STUDY: 1, NEW: 1})
        assert [
            note.what for note in (await nord.service.health.report()).notes if "restr" in note.what
        ]

        await nord.service.restrictions.lift("7")
        await until(lambda: kept(nord) == {STUDY: 2, NEW: 2})
        assert held(sued) == 2
        assert uids(await sued.find()) == [STUDY, NEW]


@pytest.mark.expensive
async def test_an_emergency_opens_them_for_a_day_and_is_recorded(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        for number in ("7", "7^^^NORD"):  # twice, in two ways
            await nord.service.restrictions.restrict(number)
        act_for(ActingUser("Eva Muster"))
        by_name = Query(Level.STUDY, ((PATIENT_NAME, ("Muster^Anna",)),))
        opened = await sued.service.emergencies.declare([by_name], "unconscious after an accident")
        assert (opened.studies, opened.silent) == (1, ())
        (asked,) = await sued.service.audit.who("7", "")
        assert (asked.user, asked.issuer) == ("Eva Muster", "NORD")
        assert asked.detail == "emergency: unconscious after an accident"
        assert uids(await sued.find()) == [STUDY]
        assert (await sued.fetch(STUDY)).instances == 1
        assert not (await west.find()).matches, "neither holder tells others"
        with pytest.raises(MeshError):
            await west.fetch(STUDY)
        entries = await nord.service.audit.who("7", "")
        (entry,) = [each for each in entries if each.detail.startswith("emergency")]
        assert (entry.user, entry.clinic) == ("Eva Muster", "Sued")
        assert entry.detail == "emergency: unconscious after an accident"
        (trouble,) = [
            t for t in (await nord.service.health.report()).troubles if "emergency" in t.what
        ]
        assert trouble.what.startswith("Eva Muster at Sued has emergency access")
        assert trouble.identity.startswith("Eva Muster at Sued"), "each person gets an alert"
        assert trouble.level is Health.DEGRADED

        for node in (nord, sued):
            store = node.service.erasures._store
            monkeypatch.setattr(store, "_wall", lambda wall=store._wall: wall() + 86_401_000_000)
        monkeypatch.setattr("meshpacs.node.startup.wall_us", store._wall)
        await sued.service.emergencies._remove_borrowed()
        assert held(sued) == 0
        assert not sued.service.emergency_state.borrowed()
        assert not (await sued.find()).matches


async def test_a_second_emergency_of_a_clinic_replaces_its_first_for_that_patient(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        await nord.service.restrictions.restrict("7")
        for user in ("Eva", "Otto"):
            act_for(ActingUser(user))
            await sued.service.emergencies.declare([PATIENT], "an accident")
        assert [each.user for each in nord.service.emergency_state.opened()] == ["Otto"]


async def test_an_emergency_needs_a_reason_and_a_patient(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        with pytest.raises(LocalFault, match="reason"):
            await nord.service.emergencies.declare([PATIENT], " - ")
        for query in (Query(Level.STUDY), Query(Level.STUDY, ((PATIENT_NAME, ("*",)),))):
            with pytest.raises(LocalFault, match="one patient"):
                await nord.service.emergencies.declare([query], "an accident")


@pytest.mark.expensive
async def test_a_restriction_survives_a_restart_and_is_lifted_only_by_its_number(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        await nord.service.restrictions.restrict("7")
        await nord.stop()
        await nord.start()
        (view,) = await nord.service.restrictions.all()
        assert (view.number, view.studies) == ("7", 1)
        with trio.fail_after(60):
            while not (await sued.find()).report.complete:
                await trio.sleep(0.05)
        assert not (await sued.find()).matches
        with pytest.raises(LocalFault, match="not restricted"):
            await nord.service.restrictions.lift("8")
        assert not (await nord.service.restrictions.lift("7")).restricted
        assert (await sued.find()).matches


@pytest.mark.expensive
async def test_a_restriction_survives_the_restore_of_an_older_backup(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.node.restrictions.objections.POLL_S", 0.05)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1), "2": study(8)})
        await nord.stop()
        notes = nord.home.notes.read_bytes()
        await nord.start()
        await nord.service.restrictions.restrict("7")
        await until(lambda: len(sued.service.erasures._store.table.notes.all(Act.RESTRICT)) == 2)
        await nord.stop()
        nord.home.notes.write_bytes(notes)
        nord.home.decisions.unlink()
        await nord.start()
        await until(nord.service.restrictions.entries)
        (view,) = await nord.service.restrictions.all()
        assert (view.number, view.studies) == ("7", 2)
        assert not (await sued.find()).matches
        await nord.service.restrictions.lift("7")
        await nord.stop()
        await nord.start()
        await nord.service.restrictions.catch_up()
        assert not await nord.service.restrictions.all()
        known = sued.service.erasures._store.table.notes
        await until(lambda: all(map(known.ends, known.all(Act.RESTRICT) + known.all(Act.PATIENT))))


async def test_a_restricted_patient_gets_only_a_restricted_number(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        restrictions, correct = nord.service.restrictions, nord.service.patient_corrections.correct
        await restrictions.restrict("7")
        eva = typed_values("Muster, Eva", None, "1964-02-29", None)
        await correct(STUDY, "", eva, confirmed=True)
        other = typed_values(None, "9", None, None)
        for confirmed in (False, True):
            with pytest.raises(LocalFault, match="patient 7 is restricted") as raised:
                await correct(STUDY, "", other, confirmed=confirmed)
            assert "`meshpacs restrict '9^^^NORD-" in raised.value.mend
        await restrictions.restrict("9")
        await correct(STUDY, "", other, confirmed=True)
        await restrictions.lift("7")
        with pytest.raises(LocalFault, match="patient 9 is restricted"):
            await correct(STUDY, "", None, confirmed=True)
        another = typed_values("Maier, Karl", "8", "1950-01-01", None)
        await correct(STUDY, "", another, confirmed=True)
        await restrictions.catch_up()
        assert not restrictions.studies()


async def test_who_knows_the_contents_of_a_restricted_study_cannot_read_them(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1, size=2**20), "2": study(8)})
        (entry,) = nord.context.archive.study_entries(STUDY)
        requests = (
            WantManifests(1, (STUDY,)),
            WantLeaves(1, (entry.root,)),
            WantChunks(1, ((entry.root, 0, 1),)),
            WantMetadata(1, STUDY, entry.series_uid),
            WantRows(1, ALL_STUDIES, ("", 0)),
        )

        async def answers():
            async with sued.context.connections.bulk(nord.service.node) as link:
                for request in requests:
                    await link.send(request)
                return [await link.receive() for _ in requests]

        manifests, leaves, chunk, metadata, rows = await answers()
        assert manifests.signed
        assert len(leaves.leaves) == 64
        assert isinstance(chunk, Chunk)
        assert list(read_lines(metadata.data))
        assert len(unpack(Rows, rows.rows).rows) == 2
        await nord.service.restrictions.restrict("7")
        manifests, leaves, chunk, metadata, rows = await answers()
        assert not manifests.signed
        assert not leaves.leaves
        assert isinstance(chunk, Missing)
        assert not list(read_lines(metadata.data))
        assert not unpack(Rows, rows.rows).rows
        assert rows.end == ("", 0)


async def test_no_member_can_order_a_restricted_study_to_be_sent(tmp_path):
    async def send(order, _tally, _stop):
        return DeliveryResult(0, f"sent {len(order.studies)}")

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        await nord.service.delivery.share(("CT1",), send)
        order, tally = DeliveryOrder("CT1", (STUDY,)), SubOperationCounts(0)
        results = []
        for restricted in (False, True):
            if restricted:
                await nord.service.restrictions.restrict("7")
            deliver = sued.service.delivery.deliver
            results.append(await deliver(nord.service.node, order, tally, trio.Event()))
        assert [result.succeeded for result in results] == [True, False]
        assert "MAY NOT HAVE" in results[1].comment


async def test_a_study_that_is_restricted_no_longer_is_shared_again_after_an_emergency(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        await nord.service.restrictions.restrict("7")
        await sued.service.emergencies.declare([PATIENT], "an accident")
        await sued.fetch(STUDY)
        assert sued.service.emergency_state.borrowed()
        digest = sued.service.erasures._store.digest(STUDY)
        await nord.service.restrictions.lift("7")
        await until(lambda: not sued.service.erasures._store.table.notes.restrictions(digest))
        await sued.service.emergencies._remove_borrowed()
        assert not sued.service.emergency_state.borrowed()
        (match,) = (await nord.find()).matches
        assert len(match.holders) == 2


async def test_an_emergency_that_fits_many_patients_opens_none(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.node.restrictions.emergencies.MAX_PATIENTS", 0)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        await nord.service.restrictions.restrict("7")
        opened = await sued.service.emergencies.declare([PATIENT], "an accident")
        assert (opened.studies, opened.unclear) == (0, True)
        assert not (await sued.find()).matches


async def test_other_clinics_do_not_learn_who_has_opened_a_restricted_patients_studies(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORTH", access_share=("*",))
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"1": instance(1)})
        await nord.fetch(STUDY)

        async def entries(**about):
            async with sued.context.connections.bulk(nord.service.node) as link:
                await link.send(WantAccesses(1, **about))
                return (await link.receive()).entries

        questions = {"studies": (STUDY,)}, {"studies": (), "patient": "7^^^NORTH"}
        assert [await entries(**each) == b"[]" for each in questions] == [False, False]
        await nord.service.restrictions.restrict("7")
        assert [await entries(**each) for each in questions] == [b"[]", b"[]"]
