"""A member with a release before `OLDEST_RELEASE` is refused, named, and rejoins once updated."""

import pytest

from meshpacs.common.errors import Unavailable
from meshpacs.common.problems import Health
from meshpacs.common.structs import replace
from meshpacs.mesh.transport import handshake
from meshpacs.node import network
from meshpacs.node.core import joining
from meshpacs.node.erasure.wording import plan_findings
from meshpacs.node.membership import membership
from meshpacs.operation.health.views import PeerState, Verdict
from meshpacs.query.query import Status
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copy_counts import COPYING, kept
from tests.node.whole_nodes import local_mesh, study, uids, wait_for_state
from tests.waiting import until

OLD = "0.9.0"


def give_old_record(patch, node):
    """Further records of this node name the old release."""
    make_record = membership.NodeRecord
    old = node.context.node
    patch.setattr(
        membership,
        "NodeRecord",
        lambda **fields: make_record(
            **fields | ({"version": OLD} if fields["node"] == old else {})
        ),
    )


async def restart_as_old(patch, *nodes):
    """The nodes name the old release in their `Hello`, but not in their records."""
    for node in nodes:
        await node.stop()
    with patch.context() as starting:
        starting.setattr(network, "__version__", OLD)
        for node in nodes:
            await node.start()


async def verdict_on(node, name):
    return next(peer for peer in await node.service.status.peers() if peer.name == name)


@pytest.mark.expensive
async def test_an_old_member_is_named_as_too_old_and_catches_up_after_its_update(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await nord.take_in(tmp_path / "in", {"1": instance(1), "2": study(8)})
        await until(lambda: set(kept(nord).values()) == {2} and len(kept(nord)) == 2)
        await restart_as_old(monkeypatch, sued)
        await until(nord.context.outdated_archives)

        peer = await wait_for_state(nord, "Sued", PeerState.UNREACHABLE)
        assert (peer.verdict, peer.version) == (Verdict.TOO_OLD, OLD)
        health = await nord.service.health.report()
        assert health.level is Health.DEGRADED
        assert peer.finding in health.troubles
        assert "update" in peer.finding.mend
        assert not [problem for problem in health.troubles if "silent" in problem.what]
        erased = await nord.service.erasures.erase(STUDY, "test", confirmed=True)
        assert (erased.unsupporting, erased.unheard) == ((sued.context.node,), ())
        assert [line for line in plan_findings(erased) if "Sued is too old" in line]
        restricted = await nord.service.restrictions.restrict("7")
        assert restricted.unsupporting == ("Sued",)
        assert restricted.waiting == restricted.unheard == ()
        assert len(uids(await sued.find(local_only=True))) == 2

        await sued.stop()
        await sued.start()
        peer = await wait_for_state(nord, "Sued", PeerState.LINKED)
        assert peer.verdict is not Verdict.TOO_OLD
        archive = sued.context.archive
        await until(lambda: not any(map(archive.study_entries, (STUDY, "1.2.826.0.1.8"))))


async def test_a_stale_record_of_an_old_release_does_not_keep_an_updated_member_out(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        with monkeypatch.context() as patch:
            give_old_record(patch, sued)
            await sued.service.membership.publish()
            await until(nord.context.outdated_archives)
            await sued.stop()
        assert (await verdict_on(nord, "Sued")).verdict is Verdict.TOO_OLD
        await sued.start()
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        assert not nord.context.outdated_archives()


async def test_the_forwarded_answer_of_an_old_member_is_dropped_and_the_search_says_so(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", {"1": instance(1)})
        assert uids(await nord.find()) == [STUDY]
        give_old_record(monkeypatch, sued)
        await sued.service.membership.publish()
        await until(nord.context.outdated_archives)
        found = await nord.find()
        assert not found.matches
        statuses = {member.node: member.status for member in found.report.members}
        assert statuses[sued.context.node] is Status.UNSUPPORTED


@pytest.mark.expensive
async def test_old_members_do_not_make_a_node_doubt_its_own_connection(tmp_path, monkeypatch):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        others = [await mesh.member(name, nord) for name in ("Sued", "West")]
        await restart_as_old(monkeypatch, *others)
        await until(lambda: len(nord.context.outdated_archives()) == 2)
        for other in others:
            await wait_for_state(nord, other.name, PeerState.UNREACHABLE)
        seen = await nord.service.monitor.observe()
        assert not any(member.is_cut_off for member in seen.values())


async def test_a_joiner_names_an_inviting_member_that_is_too_old(tmp_path, monkeypatch):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        own_hello = handshake._own_hello
        monkeypatch.setattr(
            handshake, "_own_hello", lambda *given: replace(own_hello(*given), version=OLD)
        )
        with pytest.raises(Unavailable, match=f"Nord runs version {OLD}, which is too old"):
            await mesh.new_node("Sued").join(await nord.invite())


async def test_an_old_joiner_is_not_admitted(tmp_path, monkeypatch):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        monkeypatch.setattr(joining, "__version__", OLD)
        with pytest.raises(Unavailable):
            await mesh.new_node("Sued").join(await nord.invite())
        assert nord.context.is_only_member
