"""Rules that copies must keep, whatever faults there are, and what must hold after all repairs.

The rules know what is on every disk, which a node does not. A copy that was lost without the
knowledge of the others still counts for a while, because they rely on its lease.
"""

from dataclasses import dataclass

from meshpacs.common.ids import NodeId
from meshpacs.mesh.protocol.messages import Message, Promises, RenewPromises
from meshpacs.mesh.replication.lease_table import LEASE_S, STILL_KEPT_S
from meshpacs_sim.replication.copy_hosts import CopyHost, CopyMesh

COPY_RULES = (
    "OnlyCopiesHaveLeases", "LeasesAreKept", "OriginsKeepTheirStudies", "TheLastCopyStays",
    "EnoughOthersStay", "EveryStudyHasCopies", "SomebodyCoordinates", "LeasesAreRenewed",
    "TrafficEnds",
)  # fmt: skip
"""The names of all rules. The last four must hold after all repairs."""

TOLERANCE_S = 3600
"""Slack in the rules' time limits.

Messages take time, and a permitted removal is not carried out at once.
"""


class BrokenRule(AssertionError):
    """A rule is broken. The message has the rule, the seed and the time."""

    def __init__(self, rule: str, world: CopyMesh, what: str) -> None:
        super().__init__(f"{rule}: {what} (seed {world.seed}, hour {world.hour})")
        self.rule = rule


@dataclass(frozen=True, slots=True)
class _Loss:
    instances: int
    lost_s: int
    counts_until_s: int


class CopyRules:
    """Safety rules: they are checked at each lease, and at each removal by a node itself."""

    def __init__(self, world: CopyMesh) -> None:
        self._world = world
        self._leased_s: dict[tuple[NodeId, str], int] = {}
        """The end of a member's lease of a study."""
        self._losses: dict[tuple[NodeId, str], _Loss] = {}
        self.removals = 0

    def lost(self, host: CopyHost) -> None:
        """Record that a fault is about to destroy a node's studies."""
        until_s = self._world.now_s + STILL_KEPT_S + TOLERANCE_S
        for uid, instances in host.disk.archive.items():
            self._losses[host.node, uid] = _Loss(instances, self._world.now_s, until_s)
        self.forget_leases(host)

    def forget_leases(self, host: CopyHost) -> None:
        """A fault has made a node forget its leases, or misjudge the time."""
        for key in [key for key in self._leased_s if key[0] == host.node]:
            del self._leased_s[key]

    def leased(self, host: CopyHost, message: Message) -> None:
        """A lease has arrived.

        Raises:
            BrokenRule: its sender does not have the copy.
        """
        if host.lying or not isinstance(message, RenewPromises | Promises):
            return
        if isinstance(message, Promises):
            leased = [(study.study_uid, study.instances) for study, _ in message.studies]
        else:
            leased = host.leases_until(message.until_s)
        end_s = min(message.until_s - host.clock_error_s, self._world.now_s + LEASE_S)
        for uid, instances in leased:
            loss = self._losses.get((host.node, uid))
            under_way = loss is not None and loss.lost_s > self._world.now_s - TOLERANCE_S
            if host.disk.archive.get(uid, 0) < instances and not under_way:
                raise BrokenRule(
                    "OnlyCopiesHaveLeases", self._world, f"{host.index} does not have {uid}"
                )
            known_s = self._leased_s.get((host.node, uid), 0)
            self._leased_s[host.node, uid] = max(known_s, end_s - TOLERANCE_S)

    def removes(self, host: CopyHost, uid: str) -> None:
        """A node is about to remove a copy by itself.

        Raises:
            BrokenRule: the copy must not be removed.
        """
        self.removals += 1
        if host.lying:
            return
        if uid in host.disk.owned:
            raise BrokenRule("OriginsKeepTheirStudies", self._world, f"{host.index} removes {uid}")
        if self._leased_s.get((host.node, uid), 0) > self._world.now_s:
            raise BrokenRule("LeasesAreKept", self._world, f"{host.index} removes {uid}")
        others = sum(self._counts(other, uid, host) for other in self._world.others(host))
        if not others:
            raise BrokenRule("TheLastCopyStays", self._world, f"{host.index} removes {uid}")
        if others < self._world.least:
            raise BrokenRule(
                "EnoughOthersStay",
                self._world,
                f"{host.index} removes {uid}, {others} others have it",
            )

    def _counts(self, other: CopyHost, uid: str, host: CopyHost) -> bool:
        """Whether `other` counts as a holder with at least as many instances of a study as `host`.

        It also counts if it has lost or secretly removed them, as long as honest nodes cannot know
        that.
        """
        now_s = self._world.now_s
        instances = host.disk.archive.get(uid, 0)
        if other.disk.archive.get(uid, 0) >= instances:
            return True
        if other.lied_until_s > now_s:  # until the coordinator has asked for a proof
            coordinator = host.coordinator(uid)
            return coordinator is not None and self._world.by_node[coordinator].counts(
                other, uid, now_s
            )
        loss = self._losses.get((other.node, uid))
        return loss is not None and loss.instances >= instances and loss.counts_until_s > now_s


# ---------------------------------------------------------------- after all repairs


def check_liveness(world: CopyMesh) -> None:
    """Check the liveness rules, which must hold some days after the last fault.

    Raises:
        BrokenRule: a liveness rule is broken.
    """
    present = [host for host in world.hosts if host.running]
    for uid in sorted({uid for host in present for uid in host.disk.archive}):
        most = max(host.disk.archive.get(uid, 0) for host in present)
        copies = [host for host in present if host.disk.archive.get(uid, 0) == most]
        able = sum(uid not in host.deleted for host in present)
        enough = min(world.least, able)
        if len(copies) < enough:
            raise BrokenRule("EveryStudyHasCopies", world, f"{uid} has {len(copies)}")
        at_s = world.now_s + STILL_KEPT_S - TOLERANCE_S  # it was renewed in the last day
        coordinators = dict.fromkeys(host.coordinator(uid) for host in copies)
        for node in coordinators:
            # Two groups that do not know each other may remain. Each has enough copies.
            coordinator = None if node is None else world.by_node[node]
            if (
                coordinator is None
                or not coordinator.running
                or coordinator.coordinator(uid) != node
            ):
                raise BrokenRule("SomebodyCoordinates", world, f"nobody coordinates {uid}")
            counted = sum(coordinator.counts(host, uid, at_s) for host in copies)
            if counted < enough:
                raise BrokenRule("LeasesAreRenewed", world, f"{counted} for {uid}")
    if world.news:
        kinds = ", ".join(sorted(world.news))
        raise BrokenRule("TrafficEnds", world, f"there are still messages: {kinds}")
