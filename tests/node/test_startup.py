"""Whole nodes on loopback: founded, joined, asked, stopped, revoked."""

import time
from functools import partial

import pytest
import trio
import trio.testing

from meshpacs.archive.file_import.views import ImportStatus
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.members import Role
from meshpacs.common.problems import Health
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.mesh.protocol.messages import AskSpace, LinkPurpose, Ping, Space
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.startup import open_node
from meshpacs.operation.health.views import PeerState, QueryCopyView
from meshpacs.query.merge import Progress
from meshpacs.query.query import Everyone, Query, Status
from tests.mesh.transport.running_listener import FalseClaim, proxy
from tests.node.whole_nodes import ALL_STUDIES, local_mesh, study, uids, wait_for_state
from tests.waiting import until


async def drained(events):
    """All events."""
    return [event async for event in events]


async def test_a_query_finds_studies_of_all_clinics_and_reports_that_it_is_complete(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        assert (await nord.take_in(tmp_path / "n", {"a": study(1)})).stored == 1
        assert (await sued.take_in(tmp_path / "s", {"b": study(2)})).stored == 1
        for node in (nord, sued):
            found = await node.find()
            assert uids(found) == ["1.2.826.0.1.1", "1.2.826.0.1.2"]
            assert found.complete
            assert found.report is not None
            assert [m.status for m in found.report.members] == [Status.ANSWERED] * 2
            assert sorted(found.names.values()) == ["Nord", "Sued"]
        local = await nord.find(local_only=True)
        assert uids(local) == ["1.2.826.0.1.1"]
        assert local.report is None
        assert local.complete


async def test_progress_counts_answers_as_they_come(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        async with nord.service.finder.find(ALL_STUDIES, Everyone()) as finding:
            seen = [progress async for progress in finding]
        assert seen[-1] == Progress(answered=2, asked=2, rows=0)
        assert [progress.answered for progress in seen] == sorted({p.answered for p in seen})
        async with nord.service.finder.find(ALL_STUDIES, None, local_only=True) as finding:
            assert [progress async for progress in finding] == [Progress(0, 1, 0)]


async def test_traffic_is_counted_by_purpose_and_message_type(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.find()
        asked, answered = [
            {(view.purpose, view.message): view for view in node.service.status.counters()}
            for node in (nord, sued)
        ]
        sent, got = asked["control", "Ask"], answered["control", "Ask"]
        assert (sent.messages_out, sent.messages_in) == (1, 0)
        assert (got.messages_in, got.bytes_in) == (1, sent.bytes_out)
        assert asked["control", "Closed"].messages_in == 1
        assert asked["join", "Knock"].messages_in == 1


async def test_every_node_that_a_query_reaches_has_its_trail(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        found = await nord.find()
        assert found.report is not None
        query = found.report.query_id.hex()
        began = time.time_ns() // 1000
        (asked,) = await nord.service.status.trails()
        (heard,) = await sued.service.status.trails(query[:6].upper())
        assert asked.passes == (QueryCopyView(None, 0, 0, (sued.service.node,)),)
        assert heard.passes == (QueryCopyView(nord.service.node, 1, 0, ()),)
        assert asked.query_id == heard.query_id == found.report.query_id
        assert asked.origin == heard.origin == nord.service.node
        assert began - 60_000_000 < heard.heard_us <= time.time_ns() // 1000
        assert await sued.service.status.trails("no such start") == ()


@pytest.mark.expensive
async def test_a_clinic_can_join_through_a_member_while_the_founder_is_off(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.find()
        invite = await nord.invite()
        await nord.stop()
        west = mesh.new_node("West")
        welcomed = await west.join(invite)
        assert welcomed.through_name == "Sued"
        assert (welcomed.mesh_name, welcomed.members) == ("Verbund", 3)
        await west.start()
        await sued.take_in(tmp_path / "s", {"b": study(2)})
        found = await west.find(budget_us=3_000_000)
        assert uids(found) == ["1.2.826.0.1.2"]
        assert found.report is not None
        assert not found.complete
        by_name = {found.names[m.node]: m for m in found.report.members}
        assert by_name["Sued"].status is Status.ANSWERED
        assert by_name["Nord"].status is Status.UNREACHABLE


async def test_a_query_reports_when_a_stopped_clinic_was_last_heard(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        assert (await nord.find()).complete
        await sued.stop()
        found = await nord.find()
        assert found.report is not None
        missing = next(m for m in found.report.members if m.status is not Status.ANSWERED)
        assert found.names[missing.node] == "Sued"
        assert missing.status is Status.UNREACHABLE
        now = nord.context.clock.wall()
        assert now - 60_000_000 < missing.since_us <= now
        status = await nord.service.status.report()
        (peer,) = await nord.service.status.peers()
        assert peer.state in (PeerState.UNREACHABLE, PeerState.DIALLING, PeerState.IDLE)
        assert peer.last_error
        assert status.neighbours == 0
        await nord.stop()
        await nord.start()
        (peer,) = await nord.service.status.peers()
        assert abs(peer.last_seen_us - missing.since_us) < 1_000_000, "a restart forgets it"


async def test_a_restarted_clinic_is_connected_again_and_answers(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "s", {"b": study(2)})
        await sued.stop()
        assert not (await nord.find()).complete
        await sued.start()
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        found = await nord.find()
        assert found.complete, found.report
        assert uids(found) == ["1.2.826.0.1.2"]


async def test_peers_show_address_times_and_traffic_of_a_neighbour(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        await nord.find()
        (peer,) = await nord.service.status.peers()
        assert peer.node == sued.service.node
        assert peer.role is Role.MEMBER
        assert peer.addresses == sued.context.listening
        assert peer.version
        assert peer.round_trip_us is not None
        assert peer.clock_offset_us is not None
        assert abs(peer.clock_offset_us) < 60_000_000
        assert peer.last_seen_us > 0
        assert min(peer.bytes_in, peer.bytes_out, peer.messages_in, peer.messages_out) > 0
        assert (peer.last_error, peer.mend, peer.blamed, peer.messages_dropped) == ("", "", 0, 0)


@pytest.mark.expensive
async def test_a_revoked_member_is_disconnected_and_neither_asked_nor_admitted_again(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        await wait_for_state(west, "Sued", PeerState.LINKED)
        gone = await nord.service.membership.revoke("sued")
        assert (gone.node, gone.name) == (sued.service.node, "Sued")
        for node in (nord, west):
            with trio.fail_after(60):
                while len(await node.service.status.peers()) > 1:
                    await trio.testing.wait_all_tasks_blocked(0.01)
                while node.context.connections.links_with(gone.node):
                    await trio.testing.wait_all_tasks_blocked(0.01)
            found = await node.find()
            assert found.report is not None
            assert gone.node not in [m.node for m in found.report.members]
            assert found.complete
        with trio.fail_after(60):
            while (await sued.service.health.status()).level is not Health.BROKEN:
                await trio.testing.wait_all_tasks_blocked(0.01)
        status = await sued.service.health.status()
        assert "revoked" in status.troubles[0].what
        assert (await nord.service.status.report()).roster.revoked == (gone.node,)
        await sued.stop()
        await sued.start()
        with pytest.raises(LocalFault, match="does not match any member"):
            await nord.service.membership.revoke("Sued")
        assert nord.context.connections.links_with(gone.node) == ()


@pytest.mark.expensive
async def test_a_revoked_node_gets_no_answer_under_any_name(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        former = west.context.stored_identity
        await sued.stop()
        await nord.service.membership.revoke("West")
        await west.stop()
        await sued.start()
        await wait_for_state(sued, "Nord", PeerState.LINKED)
        with trio.fail_after(60):
            while not sued.context.roster.state.revoked:
                await trio.testing.wait_all_tasks_blocked(0.01)
        for target, other in ((nord, sued), (sued, nord)):
            for node in (former.identity.node, other.context.node):
                dialling = FalseClaim(
                    former.identity,
                    former.roster,
                    partial(replace, node=node),
                    secret=former.secret,
                )
                async with proxy(target.context.listening[0]) as proxied:
                    member = target.context.roster.members()[target.context.node]
                    dialled = replace(member, addresses=(proxied.address,))
                    with pytest.raises(Unavailable, match="does not answer this node"):
                        await Dialer(dialling)(dialled, LinkPurpose.CONTROL)
                assert proxied.to_listener
                assert proxied.to_dialer == b""


async def test_the_roster_is_the_same_after_a_restart(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        before = (await nord.service.status.report()).roster
        assert before.members == 2
        boot = nord.context.boot
        await nord.stop()
        await nord.start()
        status = await nord.service.status.report()
        assert status.roster == before
        assert status.boot > boot
        assert set(nord.service.names().values()) == {"Nord", "Sued"}


@pytest.mark.expensive
async def test_a_fetched_study_is_stored_and_exported(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "s", {"b": study(2, size=5000)})
        uid = "1.2.826.0.1.2"
        ends = []
        for _ in range(2):
            async with nord.service.retrievals.fetch(uid, to=tmp_path / "out") as fetching:
                events = [event async for event in fetching]
            assert isinstance(events[-1], FetchDone)
            ends.append(events[-1])
        assert [end.already_here for end in ends] == [False, True]
        assert ends[0].from_members == {sued.service.node: 1}
        assert ends[0].unheard == ()
        assert uids(await nord.find(local_only=True)) == [uid]
        assert len(list((tmp_path / "out").rglob("*.dcm"))) == 1
        found = await nord.find()
        assert [match.holders for match in found.matches] == [
            tuple(sorted((nord.service.node, sued.service.node)))
        ]


async def test_a_fetch_of_a_study_that_no_member_has_is_an_error(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        async with nord.service.retrievals.fetch("1.2.3") as fetching:
            with pytest.raises(Unavailable):
                await drained(fetching)


async def test_an_import_can_be_stopped_and_repeated(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        files = {f"{n}": study(n) for n in range(12)} | {"letter.txt": b"Dear colleague"}
        folder = tmp_path / "in"
        folder.mkdir()
        for name, data in files.items():
            (folder / name).write_bytes(data)
        async with nord.service.import_paths([folder]) as importing:
            async for _ in importing:
                break
        assert not importing.summary.finished
        summary = await nord.take_in(folder, {})
        assert summary.finished
        assert summary.stored + summary.unchanged == 12
        assert (summary.skipped, summary.refused, summary.conflicts) == (1, 0, 0)
        again = await nord.take_in(folder, {})
        assert (again.stored, again.unchanged) == (0, 12)
        async with nord.service.import_paths([tmp_path / "nothing"]) as importing:
            outcomes = [outcome async for some in importing for outcome in some]
        assert [outcome.taken for outcome in outcomes] == [ImportStatus.REFUSED]
        assert outcomes[0].reason


async def test_two_contents_with_one_uid_are_listed_as_a_conflict(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "one", {"a": study(1)})
        summary = await nord.take_in(tmp_path / "two", {"a": study(1, variant=1)})
        assert summary.conflicts == 1
        (conflict,) = await nord.service.corrections.conflicts()
        assert conflict.study_uid == "1.2.826.0.1.1"
        assert conflict.kept_root != conflict.aside_root
        assert conflict.origin == "from import"
        assert (await nord.service.status.report()).archive.conflicts == 1


@pytest.mark.expensive
async def test_requests_wait_until_all_parts_have_started(tmp_path, monkeypatch):
    may_open, open_store, answers = trio.Event(), CopyStore.open, []

    async def open_late(*arguments):
        await may_open.wait()
        return await open_store(*arguments)

    async def ask_for_space():
        async with nord.context.connections.copies(sued_id) as link:
            await link.send(AskSpace())
            await trio.testing.wait_all_tasks_blocked(0.05)
            may_open.set()
            answers.append(await link.receive())

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord, copies_least=2, copies_space_gib=1)
        sued_id = sued.service.node
        await sued.stop()
        await until(lambda: not nord.context.connections.control(sued_id))
        monkeypatch.setattr(CopyStore, "open", open_late)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sued.start)
            await until(lambda: nord.context.connections.control(sued_id))
            assert sued.running is None, "Commands and modalities are not served yet, either."
            await ask_for_space()
        assert [type(answer) for answer in answers] == [Space]
        assert sued.service.copies.store is not None


async def test_a_home_runs_only_one_node(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        config = ConfigFile(nord.home.config, nord.flags)
        with pytest.raises(LocalFault, match="in use by process"):
            async with open_node(nord.kind, nord.home, config):
                pytest.fail("two nodes in one home")


async def test_an_address_in_use_is_reported_before_anything_runs(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = mesh.new_node("Sued")
        sued.found_mesh()
        config = ConfigFile(sued.home.config, {"mesh_listen": nord.context.listening})
        with pytest.raises(LocalFault, match="cannot be served"):
            async with open_node(sued.kind, sued.home, config):
                pytest.fail("two listeners on one port")
        await sued.start()


async def test_leaving_a_query_cancels_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        async with nord.service.finder.find(ALL_STUDIES, None):
            pass
        async with nord.service.finder.find(Query(Level.PATIENT), None) as finding:
            assert (await finding.result()).complete
        assert nord.context.engine_driver.queries_closed == 2


async def test_a_query_on_a_stopping_node_has_no_answer_rather_than_an_incomplete_one(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        # A search that does not come back: the query stays open.
        never = trio.Event()

        async def stuck(query):
            await never.wait()
            return (), False

        nord.context.executor.search = stuck
        service = nord.service
        async with service.finder.find(ALL_STUDIES, None) as finding:
            await nord.stop()
            with pytest.raises(Unavailable, match="stopping"):
                await finding.result()
        with pytest.raises(Unavailable, match="stopping"):
            async with service.finder.find(ALL_STUDIES, None):
                pytest.fail("a stopped node sends no queries")
        assert sued.running is not None


async def test_peers_show_protocol_errors_of_a_member(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        sued.context.connections.post(nord.service.node, Ping(1))
        nord.context.connections.report_fault(sued.service.node, "A forged answer came.")
        (peer,) = await nord.service.status.peers()
        assert (peer.blamed, peer.last_error) == (1, "A forged answer came.")
