"""The hourly contact with the other members."""

import trio

from meshpacs.node.replication.hourly_contacts import CONTACT_S
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copying_nodes import eventually


async def test_a_contact_that_does_not_end_delays_the_next_ones_by_an_hour_at_most(
    copying_nodes, autojump_clock
):
    anna, bert = await copying_nodes(2, look_s=300)
    asked = []

    async def ask(peer, _):
        asked.append(peer)
        await trio.sleep_forever()

    anna.parts.contacts._asks = (ask,)
    await trio.sleep(3 * CONTACT_S)
    assert asked == [bert.node] * len(asked)
    assert len(asked) >= 2


async def test_a_copy_that_is_lost_while_promises_are_renewed_is_reported_at_once(
    copying_nodes, autojump_clock
):
    nodes = await copying_nodes(2)
    anna, bert = nodes
    anna.take(instance(1))
    await eventually(lambda: anna.counted() == {STUDY: 2})
    await anna.stop()
    (anna.folder / "copies.sqlite").unlink()  # so that bert names all its copies
    bert.settings.copies_space_gib = 0  # and gets no new one
    table, lost = bert.parts.store.table, []
    leases = table.leases

    def lose(*group):
        """Lose the copy when it has just been named."""
        named = leases(*group)
        if named and not lost:
            lost.append(STUDY)
            bert.parts.store.forget_own(STUDY)
            bert.parts.contacts.renew_now(anna.node)
        return named

    table.leases = lose
    await nodes.restart(anna)
    await eventually(lambda: lost)
    await trio.sleep(60)
    assert anna.counted() == {STUDY: 1}


async def test_a_member_that_could_not_be_reached_is_contacted_once_it_has_relays(
    copying_nodes, autojump_clock
):
    nodes = await copying_nodes(2, look_s=5)
    anna, bert = nodes
    nodes.relays[bert.node] = ()
    await nodes.restart(anna)
    await trio.sleep(60)
    assert bert.node not in anna.parts.contacts.spaces
    nodes.relays[bert.node] = (anna.node,)
    await trio.sleep(10)
    assert bert.node in anna.parts.contacts.spaces
