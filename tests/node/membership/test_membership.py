"""Invites, published records, admissions and revocations."""

import shutil
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from meshpacs.common.addresses import is_loopback
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest, short
from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.founder_chains import Revoke, write_entry
from meshpacs.mesh.membership.invite import read_invite
from meshpacs.mesh.membership.keys import FounderKey
from meshpacs.mesh.roster_store import RosterLog
from meshpacs.node.core.config_file import default_toml, load_config
from meshpacs.node.membership.membership import ENGINE_S
from meshpacs.node.replication.hourly_contacts import HourlyContacts
from meshpacs.operation.health.views import PeerState
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import ALL_STUDIES, local_mesh, wait_for_state
from tests.waiting import until


async def test_an_invite_contains_role_expiry_and_addresses_of_other_members(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        made = nord.service.membership.invite(Role.RELAY, 3600, local=True)
        read = read_invite(made.text)
        assert len(made.text) <= 300
        assert read.role is made.role is Role.RELAY
        assert (
            read.addresses == made.addresses == (*nord.context.listening, *sued.context.listening)
        )
        left = read.expires_s - nord.context.clock.wall() // 1_000_000
        assert 3590 < left <= 3600
        assert made.expires_us == read.expires_s * 1_000_000
        assert made.mesh_name == "Verbund"


async def test_an_invite_with_loopback_addresses_must_be_local(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        with pytest.raises(LocalFault, match="this host only") as caught:
            nord.service.membership.invite()
        assert "--advertise" in caught.value.mend
        assert "--local" in caught.value.mend


async def test_an_invite_for_other_machines_contains_no_loopback_addresses(tmp_path, monkeypatch):
    open_stream = trio.open_tcp_stream

    async def open_on_loopback(host, port, version=4, **options):
        if not is_loopback(host):
            raise OSError("not tried")
        return await open_stream(host, port, **options)

    monkeypatch.setattr(trio, "open_tcp_stream", open_on_loopback)
    monkeypatch.setattr("meshpacs.mesh.transport.dialer.open_with_shared_port", open_on_loopback)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        behind_router = ("10.0.0.5:7117", "192.0.2.8:7117")
        west = await mesh.member("West", nord, advertise=behind_router)
        while nord.context.roster.members()[west.context.node].addresses != behind_router:
            await trio.sleep(0.01)
        public = replace(nord.config, advertise=("192.0.2.7:7117",))
        nord.home.config.write_text(default_toml(public), encoding="utf-8")
        await nord.service.reload()
        made = nord.service.membership.invite()
        assert made.addresses == ("192.0.2.7:7117", "192.0.2.8:7117"), "public ones are of use"
        status = await nord.service.status.report()
        assert status.advertised == made.addresses[:1]


async def test_an_invite_needs_an_address_and_a_valid_expiry(tmp_path, monkeypatch):
    from meshpacs.node.membership import membership

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for expires_s in (5, 400 * 86_400):
            with pytest.raises(LocalFault, match="cannot be valid for"):
                nord.service.membership.invite(expires_s=expires_s, local=True)
        monkeypatch.setattr(membership, "advertised", lambda *_: ())
        with pytest.raises(LocalFault, match="no address"):
            nord.service.membership.invite()


async def test_only_a_node_with_a_founders_key_can_invite_and_revoke(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        assert (await nord.service.status.report()).founder
        assert not (await sued.service.status.report()).founder
        with pytest.raises(LocalFault, match="no founder's key"):
            sued.service.membership.invite(local=True)
        with pytest.raises(LocalFault, match="no founder's key"):
            await sued.service.membership.revoke("Nord")


async def test_a_founders_key_of_another_mesh_is_refused(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = mesh.new_node("Nord")
        nord.found_mesh()
        nord.home.founder_key.write_bytes(FounderKey.create().pack())
        await nord.start()
        with pytest.raises(LocalFault, match="no longer valid"):
            nord.service.membership.invite(local=True)


@pytest.mark.expensive
async def test_a_member_to_revoke_is_given_by_its_name_or_the_beginning_of_its_id(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        duplicate = mesh.new_node("duplicate")
        duplicate.name = "SUED"
        await duplicate.join(await nord.invite(), issuer="FORMER")
        await duplicate.start()
        await wait_for_state(nord, f"SUED ({short(duplicate.service.node)})", PeerState.LINKED)
        service = nord.service
        with pytest.raises(LocalFault, match="more than one member"):
            await service.membership.revoke("sued")
        with pytest.raises(LocalFault, match="does not match any member"):
            await service.membership.revoke("Ost")
        with pytest.raises(LocalFault, match="does not match any member"):
            await service.membership.revoke(duplicate.service.node.hex()[:2])
        with pytest.raises(LocalFault, match="itself"):
            await service.membership.revoke("Nord")
        gone = await service.membership.revoke(duplicate.service.node.hex()[:12].upper())
        assert gone.node == duplicate.service.node
        assert [peer.name for peer in await service.status.peers()] == ["Sued"]


@pytest.mark.journey
@pytest.mark.parametrize("way", ["query", "open direct link", "bulk link"])
async def test_a_revocation_crosses_a_split_overlay_when_members_talk(tmp_path, way):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        ost, west = [await mesh.member(name, nord) for name in ("Ost", "West")]
        nord_id, ost_id, west_id = (each.service.node for each in (nord, ost, west))
        await until(lambda: west_id in ost.context.roster.members())
        for node, neighbour in ((nord, nord_id), (ost, west_id), (west, ost_id)):
            await node.stop()
            node.only_neighbours = (neighbour,)
            await node.start()
        if way == "open direct link":
            assert (await nord.find()).report.complete
        await nord.service.membership.revoke("West")
        if way == "bulk link":
            async with ost.context.connections.bulk(nord_id):
                pass
        else:
            await nord.find()
        await until(lambda: west_id not in ost.context.roster.members())


@pytest.mark.expensive
async def test_a_revoked_clinic_still_finds_its_own_studies(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", {"1": instance(1)})
        await nord.service.membership.revoke("Sued")
        with trio.fail_after(60):
            while sued.service.node in sued.context.roster.members():
                await trio.sleep(0.05)
        found = await sued.find()
        assert [match.holders for match in found.matches] == [(sued.service.node,)]
        assert not found.complete
        async with sued.service.finder.find_pages(ALL_STUDIES, None) as pages:  # for workstations
            page = await pages.next()
        assert page is not None
        assert page.matches == found.matches


async def test_a_new_name_in_the_configuration_is_published(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        before = sued.context.roster.record(sued.service.node)
        renamed = replace(
            load_config(sued.home.config), name="Klinik Süd", http_listen="127.0.0.1:7119"
        )
        sued.home.config.write_text(default_toml(renamed), encoding="utf-8")
        view = await sued.service.reload()
        assert (view.refused, view.waits_for_restart) == ("", ("http.listen",))
        await wait_for_state(nord, "Klinik Süd", PeerState.LINKED)
        after = sued.context.roster.record(sued.service.node)
        assert before is not None
        assert after is not None
        assert after.record.number > before.record.number
        assert not await sued.context.engine_driver.call(lambda engine, now: (False, []))
        again = await sued.service.reload()
        assert again == view
        assert sued.context.roster.record(sued.service.node) == after, "nothing new to say"


async def test_an_absence_is_published_and_kept_over_a_restart(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        until_us = nord.context.clock.wall() // 1_000_000 * 1_000_000 + 86_400_000_000

        async def seen(until_us):
            with trio.fail_after(60):
                while (await nord.service.status.peers())[0].away_until_us != until_us:
                    await trio.testing.wait_all_tasks_blocked(0.01)

        await sued.service.membership.announce_absence(until_us)
        await seen(until_us)
        await sued.stop()
        await wait_for_state(nord, "Sued", PeerState.UNREACHABLE)
        assert (await nord.service.status.report()).troubles == (), "it was announced"
        await sued.start()
        await sued.service.membership.publish_hours(b"")
        own = sued.context.roster.members()[sued.service.node]
        assert own.away_until_s * 1_000_000 == until_us
        await sued.service.membership.announce_absence(0)
        await seen(0)


async def test_an_absence_must_end_in_the_near_future(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        now_us = nord.context.clock.wall()
        for until_us, what in ((now_us - 1, "already begun"), (now_us + 10**14, "92 days")):
            with pytest.raises(LocalFault, match=what):
                await nord.service.membership.announce_absence(until_us)


async def test_usual_hours_stay_published_until_they_are_read_or_copies_are_off(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(HourlyContacts, "publish_hours", AsyncMock())  # they are not read yet

    def published():
        return nord.context.roster.members()[nord.service.node].hours

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(copies_least=2)
        await nord.service.membership.publish_hours(b"h" * 21)
        await nord.stop()
        await nord.start()
        assert published() == b"h" * 21
        await nord.stop()
        nord.flags["copies_least"] = 0
        await nord.start()
        assert published() == b""


async def test_status_shows_that_an_invalid_configuration_was_refused(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        nord.home.config.write_text('name = "Nord"\nport = 7\n', encoding="utf-8")
        view = await nord.service.reload()
        assert "port" in view.refused
        status = await nord.service.status.report()
        assert status.config.refused == view.refused
        assert any("was refused" in trouble.what for trouble in status.troubles)


async def test_an_invite_used_by_two_nodes_suspends_both(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        invite = await nord.invite()
        # Sued is off while Nord admits one, and Nord while Sued admits another.
        await sued.stop()
        await mesh.new_node("West").join(invite)
        await nord.stop()
        await sued.start()
        await mesh.new_node("Ost").join(invite)
        await nord.start()
        await wait_for_state(nord, "Ost", PeerState.SUSPENDED)
        peer = await wait_for_state(nord, "West", PeerState.SUSPENDED)
        assert "more than one" in peer.last_error
        assert "new invite" in peer.mend
        status = await nord.service.status.report()
        assert len(status.roster.suspended) == 2
        gone = await nord.service.membership.revoke("Ost")
        assert gone.name == "Ost"
        assert nord.service.names()[gone.node] == "Ost"


async def test_status_shows_two_entries_of_a_founder_with_one_number(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        context = nord.context
        founder = context.stored_identity.founder
        assert founder is not None
        number, previous = context.roster.next_entry(founder.public)
        for target in (b"x" * 32, b"y" * 32):
            entry = write_entry(
                founder, context.roster.mesh, number, previous, Revoke(type(context.node)(target))
            )
            context.roster.merge(entries=[entry])
        status = await nord.service.status.report()
        assert len(status.roster.forks) == 1
        assert any("stolen" in trouble.mend for trouble in status.troubles)


@pytest.mark.expensive
async def test_a_member_that_another_node_has_admitted_proves_it_when_it_connects(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        invite = await nord.invite()
        await nord.stop()
        west = mesh.new_node("West")
        await west.join(invite)
        await sued.stop()
        await nord.start()
        await west.start()  # Nord has never heard of West, and Sued is off
        await wait_for_state(nord, "West", PeerState.LINKED)
        assert len((await nord.service.status.report()).roster.suspended) == 0
        with trio.fail_after(60):
            await nord.context.roster_store.settled()
        await nord.stop()
        await nord.start()
        assert west.service.node in nord.context.roster.members()


async def test_an_entry_that_the_roster_refuses_is_an_error(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        monkeypatch.setattr(
            type(nord.context.roster), "next_entry", lambda *_: (99, Digest(b"x" * 32))
        )
        with pytest.raises(LocalFault, match="did not accept the entry"):
            await nord.service.membership.revoke("Sued")


async def test_a_founders_entry_is_durable_before_it_is_sent(tmp_path, monkeypatch):
    # A founder that a power cut made forget what the others know would write another entry of
    # the same number: a fork.
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        append, post = RosterLog.append, nord.context.connections.post
        order = []

        def keep(roster, records):
            append(roster, records)
            if roster.path == nord.home.roster_log:
                order.extend("entry kept" for kind, _ in records if kind == "entry")

        def recorded_post(peer, message):
            if getattr(message, "entries", ()):  # others bring records of new members
                order.append("entry sent")
            post(peer, message)

        monkeypatch.setattr(RosterLog, "append", keep)
        monkeypatch.setattr(nord.context.connections, "post", recorded_post)
        await nord.service.membership.revoke("West")
        assert order[0] == "entry kept"
        assert order.count("entry kept") == 1
        assert "entry sent" in order
        with trio.fail_after(60):
            while west.service.node in sued.context.roster.members():
                await trio.testing.wait_all_tasks_blocked(0.01)


async def test_an_entry_written_by_a_slow_disk_gets_into_the_roster(
    tmp_path, monkeypatch, mock_clock
):
    # Else the next one would have its number: a fork as soon as this node starts again.
    mock_clock.rate = 1
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        append = RosterLog.append

        def slowly(roster, records):
            append(roster, records)
            if roster.path == nord.home.roster_log and "entry" in dict(records):
                trio.from_thread.run_sync(mock_clock.jump, ENGINE_S + 1)

        monkeypatch.setattr(RosterLog, "append", slowly)
        await nord.service.membership.revoke("Sued")
        assert sued.service.node not in nord.context.roster.members()


async def test_the_number_of_an_entry_that_could_not_be_written_is_used_again(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)

        def full(handle):
            raise OSError(28, "No space left on device")

        with monkeypatch.context() as patch:
            patch.setattr("meshpacs.mesh.roster_store.sync_file", full)
            with pytest.raises(LocalFault, match="could not be written"):
                await nord.service.membership.revoke("Sued")
        assert sued.service.node in nord.context.roster.members()
        await nord.service.membership.revoke("Sued")
        await nord.stop()
        await nord.start()
        status = await nord.service.status.report()
        assert status.roster.revoked == (sued.service.node,)
        assert not status.roster.forks


@pytest.mark.expensive
async def test_two_revocations_at_the_same_time_get_different_numbers(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for name in ("Sued", "West"):
            await mesh.member(name, nord)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(nord.service.membership.revoke, "Sued")
            nursery.start_soon(nord.service.membership.revoke, "West")
        status = await nord.service.status.report()
        assert len(status.roster.revoked) == 2
        assert not status.roster.forks


@pytest.mark.expensive
async def test_a_home_restored_from_a_backup_publishes_its_record_again(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.node.membership.membership.RECORD_CHECK_S", 0.05)

    async def send(order, tally, stop):
        raise AssertionError(order)

    async def shares(node, *titles):
        with trio.fail_after(60):
            while True:
                members = nord.context.roster.members()
                if members[node.service.node].destinations == titles:
                    return
                await trio.sleep(0.01)

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await sued.service.delivery.share(("OLD",), send)
        await shares(sued, "OLD")
        await sued.stop()
        shutil.copytree(sued.home.folder, tmp_path / "copy")
        await sued.start()
        await sued.service.delivery.share(("LATER", "OLD"), send)
        await shares(sued, "LATER", "OLD")
        await sued.stop()
        shutil.rmtree(sued.home.folder)
        (tmp_path / "copy").rename(sued.home.folder)
        await sued.start()
        await sued.service.delivery.share(("OLD",), send)  # as in its restored AE registry
        await wait_for_state(nord, "Süd", PeerState.LINKED)
        await shares(sued, "OLD")
