"""A relay's failure is one problem, which names its cause and the members that it cuts off."""

import socket

import pytest
import trio

from meshpacs.common.errors import Unavailable
from meshpacs.common.limits import GIB
from meshpacs.common.problem_kinds import ProblemKind, ProblemKinds
from meshpacs.common.problems import Health
from meshpacs.mesh.transport.link import Connection
from meshpacs.mesh.transport.relay_quotas import Traffic
from meshpacs.node.membership.relay_links import RelayTimes
from meshpacs.node.restored.wait_file import mark_unheard
from meshpacs.operation.backup import backup
from meshpacs.operation.health.views import Verdict
from tests.node.membership.test_relay_links import HIDDEN
from tests.node.rented_relay import relayed_mesh, rent_relay
from tests.node.whole_nodes import local_mesh
from tests.operation.health.monitored_nodes import cut_power, has_verdict, quick_checks  # noqa: F401
from tests.waiting import until

pytestmark = pytest.mark.expensive


async def only_problem(node, *texts):
    """Wait until a node has one problem, with these texts; return its subject."""

    async def found():
        kinds = ProblemKinds()
        problems = (await node.service.status.report(kinds=kinds)).troubles
        said = " ".join(f"{problem.what} {problem.mend}" for problem in problems)
        return len(problems) == 1 and all(text in said for text in texts) and kinds.of(problems[0])

    return await until(found)


async def test_a_dead_relay_is_blamed_instead_of_the_clinics_connections(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        relay, north, south = await relayed_mesh(mesh)
        subject = ProblemKind.MEMBER, relay.context.node
        await cut_power(relay)
        await has_verdict(south, "North", Verdict.SILENT, absent=True)
        texts = "Relay cannot be reached", "127.0.0.1:7117", "cut off from North"
        assert await only_problem(south, *texts) == subject
        await relay.start()
        await has_verdict(south, "North", Verdict.RELAYED)
        outages = south.service.status._monitor.outages
        dropouts = [len(outages.of(node.context.node).dropouts) for node in (relay, north, south)]
        assert dropouts == [1, 0, 0]


async def test_a_clinic_that_fails_behind_a_working_relay_is_blamed_itself(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        _, north, south = await relayed_mesh(mesh)
        subject = ProblemKind.MEMBER, north.context.node
        await cut_power(north)
        assert await only_problem(south, "North cannot be reached") == subject


async def test_a_relayed_control_link_changes_no_verdict(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        _, north, south = await relayed_mesh(mesh)
        await trio.sleep(60)
        for node, other in ((north, "South"), (south, "North")):
            overlay = await node.service.status.overlay()
            (peer,) = (peer for peer in overlay.peers if peer.name == other)
            assert (peer.verdict, peer.connection) == (Verdict.RELAYED, Connection.RELAYED)
            assert peer.state == "linked"
            assert not overlay.split
            assert (await node.service.status.report()).troubles == ()


async def test_only_a_relays_backup_never_gets_too_old(tmp_path, monkeypatch):
    monkeypatch.setattr(backup, "backups_made", lambda _: {"/backup": 1})
    async with local_mesh(tmp_path, simulated=True) as mesh:
        relay, north, _ = await relayed_mesh(mesh)
        assert [problem.level for problem in backup.backup_age(relay.context)] == [Health.FINE]
        assert [problem.level for problem in backup.backup_age(north.context)] == [Health.DEGRADED]


async def test_a_member_that_has_not_published_its_relay_yet_is_not_blamed(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North", **HIDDEN | {"relay_times": RelayTimes(start_s=3600)})
        relay = await rent_relay(mesh, north, "Relay", "127.0.0.1:7117")
        south = mesh.new_node("South", **HIDDEN | {"relay_times": RelayTimes(start_s=3600)})
        await south.join(await north.invite())
        await south.start()
        for _ in range(5):
            await trio.sleep(5)
            await north.service.status.overlay()
        assert north.service.status._monitor.outages.of(south.context.node).dropouts == ()
        await cut_power(relay)
        await only_problem(north, "Relay cannot be reached", "cut off from South")


async def test_a_replaced_relay_is_named_with_its_remedy(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        relay, north, south = await relayed_mesh(mesh)
        await cut_power(relay)
        await rent_relay(mesh, north, "New", "127.0.0.1:7117")
        assert await only_problem(south, "does not answer this node", "meshpacs join INVITE")


@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        (socket.gaierror(socket.EAI_AGAIN, "No answer"), "DNS server"),
        (TimeoutError("No answer"), "outgoing connections to 127.0.0.1:7117"),
    ],
)
async def test_a_relay_that_is_linked_but_cannot_be_dialled_is_reported_until_it_can(
    tmp_path, monkeypatch, error, remedy
):
    async def fail(*_address, **_options):
        raise error

    async with local_mesh(tmp_path, simulated=True) as mesh:
        _, north, south = await relayed_mesh(mesh)
        with monkeypatch.context() as patch:
            patch.setattr(trio, "open_tcp_stream", fail)
            patch.setattr("meshpacs.mesh.transport.dialer.open_with_shared_port", fail)
            with pytest.raises(Unavailable):
                async with south.context.connections.bulk(north.context.node):
                    pass
            await only_problem(south, "No answer", "cut off from North", remedy)
        await has_verdict(south, "Relay", Verdict.ONLINE)


async def test_a_relays_health_names_its_reached_limits_with_their_settings(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        relay = await mesh.founder(relay_connections=1)
        quotas = relay.service.network.relay.quotas

        async def limits():
            problems = (await relay.service.health.report()).troubles
            return [f"{p.what} {p.mend}" for p in problems if p.what.startswith("This relay")]

        assert await limits() == []
        with quotas.connection(relay.context.node, Traffic.FETCHES):
            quotas.refusal(relay.context.node, Traffic.FETCHES)
        for refused in ("for copies", "for fetches and copies"):
            quotas.count(Traffic.COPIES, 41 * GIB)
            volume, connections = await limits()
            assert refused in volume
            assert "relay.day_gib" in volume
            assert "relay.connections" in connections


async def test_no_clinic_reports_a_relay_that_is_back(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        relay, north, south = await relayed_mesh(mesh)
        await relay.stop()
        await trio.sleep(30)
        for clinic in (north, south):
            assert (await clinic.service.health.report()).troubles
        await relay.start()
        for _ in range(20):
            assert (await relay.service.health.report()).troubles == ()
            await trio.sleep(0.25)
        view = await north.service.clinics.ask()
        assert view.own_troubles + view.troubles == ()


async def test_a_restored_relay_reports_only_the_clinic_that_stays_away(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        relay, _, south = await relayed_mesh(mesh)
        await relay.stop()
        await cut_power(south)
        mark_unheard(relay.home)
        await relay.start()
        await trio.sleep(30)
        (problem,) = (await relay.service.health.report()).troubles
        assert problem.what.startswith("South cannot be reached")
