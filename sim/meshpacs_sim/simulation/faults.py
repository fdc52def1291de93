"""Faults of nodes, links, disks and clocks that a scenario or a test can cause and repair."""

from meshpacs.common.ids import Micros
from meshpacs_sim.simulation.byzantine import Flooder
from meshpacs_sim.simulation.events import Fin
from meshpacs_sim.simulation.fake_archive import FixedArchive
from meshpacs_sim.simulation.hosts import Backup, MessageFilter, SimulatedQuery
from meshpacs_sim.simulation.world import EPOCH_US, World

# ---------------------------------------------------------------- nodes


def freeze(world: World, index: int) -> None:
    """Stop a node's process (SIGSTOP). The kernel still accepts data."""
    host = world.hosts[index]
    host.frozen = True
    for query in host.queries.values():
        query.frozen = query.frozen or query.report is None
    world.notify("fault", f"freeze {index}")


def thaw(world: World, index: int) -> None:
    """Continue a frozen node (SIGCONT). It handles everything that arrived, in order."""
    host = world.hosts[index]
    world.notify("fault", f"thaw {index}")
    host.frozen = False
    host.unread.clear()
    inbox, host.inbox = host.inbox, []
    for _, _, src, _, _, event in inbox:
        world.handle(host, src, event)


def crash(world: World, index: int, *, power_cut: bool = False) -> None:
    """Kill a node. Its kernel closes its links, unless the host loses power too."""
    host = world.hosts[index]
    world.notify("fault", f"crash {index} power_cut={power_cut}")
    world.notify("crashed", index)
    host.engine = None
    host.frozen = False
    host.powered_off = power_cut
    host.dropped_parts.clear()
    world.network.node_crashed(index)
    for peer, serial in host.links.items():
        if not power_cut:
            world.network.send(world.network.control(index, peer), Fin(serial), world.now)
    for query in host.queries.values():
        query.lost = query.lost or query.report is None
    for lost in (
        host.links, host.dials, host.direct_dials, host.inbox, host.unread, host.queries,
        host.disk.pending,
    ):  # fmt: skip
        lost.clear()
    world.connections.close_all_direct(index)
    world.connections.relay_crashed(host)


def restart(world: World, index: int) -> None:
    """Start a node that is down."""
    world.notify("fault", f"restart {index}")
    world.start(world.hosts[index])


def cancel(world: World, query: SimulatedQuery) -> None:
    """Cancel a query, if it is still open and its origin is running."""
    if query.report is None and not query.lost and world.hosts[query.origin].running:
        world.cancel(query)


def back_up(world: World, index: int) -> None:
    """Copy a node's durable protocol state, as a backup of its data folder does."""
    host = world.hosts[index]
    host.backup = Backup(host.stored_boot, dict(host.saved_boots), tuple(host.saved_roster))


def roll_back(world: World, index: int) -> None:
    """Restore the latest backup, if there is one, of a node that is down."""
    host = world.hosts[index]
    world.notify("fault", f"roll_back {index}")
    if host.backup is not None:
        host.stored_boot = host.backup.stored_boot
        host.saved_boots = dict(host.backup.saved_boots)
        host.saved_roster = list(host.backup.saved_roster)


def lose_disk(world: World, index: int) -> None:
    """Delete all durable state of a node that is down, except its key, which has a backup.

    Its archive, boot number, roster and the boot numbers of others are lost.
    """
    host = world.hosts[index]
    world.notify("fault", f"lose_disk {index}")
    host.stored_boot = 0
    host.saved_boots = {}
    host.saved_roster = []
    host.archive = FixedArchive()


# ---------------------------------------------------------------- malicious members


def start_lying(world: World, index: int, message_filter: MessageFilter) -> None:
    """Make a member malicious: from now on, a filter changes the messages that it sends."""
    world.notify("fault", f"start_lying {index}")
    world.hosts[index].message_filter = message_filter
    world.hosts[index].malicious = True


def stop_lying(world: World, index: int) -> None:
    """Remove the filter of a malicious member, so that its messages are sent unchanged again."""
    world.notify("fault", f"stop_lying {index}")
    world.hosts[index].message_filter = None


def flood(world: World, index: int, flooder: Flooder, queries: int) -> None:
    """Make a member send many queries to everyone at once, ignoring its own rate limit."""
    world.notify("fault", f"flood {index} {queries}")
    world.hosts[index].malicious = True
    flooder.burst(queries)


# ---------------------------------------------------------------- links


def break_link(world: World, a: int, b: int) -> None:
    """Close a link; both sides learn it at once."""
    world.notify("fault", f"break_link {a}-{b}")
    for here, there in ((a, b), (b, a)):
        host = world.hosts[here]
        if there in host.links and not host.frozen:
            world.connections.link_lost(host, there)


def half_open(world: World, src: int, dst: int) -> None:
    """Lose the messages that `src` sends on its current link to `dst`; neither side is told."""
    world.notify("fault", f"half_open {src}>{dst}")
    channel = world.network.control(src, dst)
    channel.lost_serial = world.hosts[src].links.get(dst, channel.lost_serial)


def block(world: World, src: int, dst: int) -> None:
    """Deliver nothing from `src` to `dst` until `unblock`; the outbox fills."""
    world.notify("fault", f"block {src}>{dst}")
    world.network.block(world.network.control(src, dst))


def unblock(world: World, src: int, dst: int) -> None:
    """End a `block`, and deliver the waiting messages in order."""
    world.notify("fault", f"unblock {src}>{dst}")
    world.network.unblock(world.network.control(src, dst), world.now)


def slow(world: World, src: int, dst: int, spacing_us: Micros) -> None:
    """Deliver messages from `src` to `dst` at least this far apart; 0 ends the fault."""
    world.notify("fault", f"slow {src}>{dst} {spacing_us}")
    world.network.control(src, dst).spacing_us = spacing_us


def partition(world: World, groups: list[int]) -> None:
    """Separate hosts with different group numbers; links between them are blocked."""
    world.notify("fault", f"partition {groups}")
    world.network.partition(groups, world.now)


def end_partition(world: World) -> None:
    """End a partition."""
    partition(world, [0] * len(world.hosts))


# ---------------------------------------------------------------- disks and clocks


def slow_disk(world: World, index: int, delay_us: Micros) -> None:
    """Set the duration of searches that begin from now on."""
    world.notify("fault", f"slow_disk {index} {delay_us}")
    world.hosts[index].disk.delay_us = delay_us


def break_disk(world: World, index: int) -> None:
    """Make all searches fail that begin from now on."""
    world.notify("fault", f"break_disk {index}")
    world.hosts[index].disk.broken = True


def stick_disk(world: World, index: int) -> None:
    """Make searches hang until the disk is repaired."""
    world.notify("fault", f"stick_disk {index}")
    world.hosts[index].disk.stuck = True


def repair_disk(world: World, index: int) -> None:
    """Repair a broken or stuck disk; it returns the results that it held back."""
    host = world.hosts[index]
    world.notify("fault", f"repair_disk {index}")
    host.disk.broken = host.disk.stuck = False
    pending, host.disk.pending = host.disk.pending, []
    for result in pending:
        world.schedule(host, world.now, result)


def set_clock(world: World, index: int, offset_us: Micros) -> None:
    """Set a wall clock to this much ahead of true time. Monotonic time does not change."""
    world.notify("fault", f"set_clock {index} {offset_us}")
    host = world.hosts[index]
    host.wall_offset_us = offset_us
    host.clock_set_at = world.now
    if host.engine is not None:
        host.engine.clock(EPOCH_US + offset_us)
