"""Rules that erasures of studies must keep, whatever faults there are.

The rules know the true time, which a node with a wrong clock does not.
"""

from collections.abc import Iterable

from meshpacs.common.ids import Digest, NodeId
from meshpacs.mesh.signed_notes.erasure_steps import DELETE_OFFSET_S, NOTES_VALID_S
from meshpacs.mesh.signed_notes.study_notes import STOPPABLE_S, Act, SignedNote
from meshpacs_sim.replication.copy_hosts import CopyMesh
from meshpacs_sim.verification.copy_rules import BrokenRule
from meshpacs_sim.verification.erasure_hosts import ErasingHost

ERASURE_RULES = (
    "NoErasedStudyIsServed", "ErasuresCanBeStopped", "EveryCopyIsErased",
    "StoppedErasuresAreUndone", "ReceiptsAreTrue",
)  # fmt: skip
"""The names of all rules. The last three must hold after all repairs."""

LEARNT_ERROR_S = 31 * 3600
"""Tolerance for the time at which a node learnt of an erasure.

Its clock may have been wrong by 30 hours then.
"""


class ErasureRules:
    """Safety rules: they are checked when a study is served, and when a hidden one is deleted."""

    def __init__(self, world: CopyMesh) -> None:
        self._world = world
        self._signed_s: dict[Digest, int] = {}
        self._heard_s: dict[tuple[NodeId, Digest], int] = {}

    def hears(self, host: ErasingHost) -> None:
        """Record when a node first has each erasure; called whenever it may have new notes."""
        now_s = self._world.now_s
        for erasure in host.notes.notes.all(Act.ERASE):
            self._signed_s.setdefault(erasure.digest, now_s)
            self._heard_s.setdefault((host.node, erasure.digest), now_s)

    def serves(self, host: ErasingHost, uid: str, version: int) -> None:
        """A node gives a study to another member.

        Raises:
            BrokenRule: it is erased, as the node knows, or has not heard although all members
                know with which it is linked, or one with which it has been linked for two hours.
        """
        since_s = self._world.now_s - NOTES_VALID_S
        knowing = {
            peer: any(
                self._heard_s.get((peer.node, erasure.digest), since_s) < since_s
                and host.notes.notes.get(erasure.digest) is None
                for erasure in peer.withdrawing(uid, version)
            )
            for peer in host.linked()
        }
        linked_s = self._world.linked_since_s
        if (
            host.withdrawing(uid, version)
            or (knowing and all(knowing.values()))
            or any(knows and linked_s(host, peer) < since_s for peer, knows in knowing.items())
        ):
            raise BrokenRule("NoErasedStudyIsServed", self._world, f"{host.index} serves {uid}")

    def deletes(self, host: ErasingHost, uid: str, erasures: Iterable[SignedNote]) -> None:
        """A node deletes a hidden study.

        Raises:
            BrokenRule: somebody has stopped the erasure, or could still do so.
        """
        clocks = [abs(one.clock_error_s) > DELETE_OFFSET_S for one in (host, *host.linked())]
        since_s = max(self._signed_s[erasure.digest] for erasure in erasures)
        early = self._world.now_s < since_s + STOPPABLE_S - LEARNT_ERROR_S
        # Two wrong clocks can confirm each other.
        several_wrong = sum(clocks) > 1
        if host.stopped(uid) or (early and not several_wrong):
            raise BrokenRule("ErasuresCanBeStopped", self._world, f"{host.index} deletes {uid}")


def check_erasures(world: CopyMesh, hosts: Iterable[ErasingHost]) -> None:
    """Check the erasure rules that must hold some days after the last fault.

    Raises:
        BrokenRule: a liveness rule is broken.
    """
    present = [host for host in hosts if host.running]
    for host in present:
        for uid, version in host.disk.archive.items():
            if any(other.withdrawing(uid, version) for other in present):
                raise BrokenRule("EveryCopyIsErased", world, f"{host.index} shows {uid}")
        for uid in host.disk.hidden:
            if host.stopped(uid):
                raise BrokenRule("StoppedErasuresAreUndone", world, f"{host.index} hides {uid}")
        for uid in world.origins:
            for erasure in host.erasures(uid):
                receipt = host.notes.notes.receipt(erasure, host.node)
                hidden = receipt is not None and receipt.note.act == Act.HIDDEN
                if hidden != (uid in host.disk.hidden):
                    raise BrokenRule("ReceiptsAreTrue", world, f"{host.index} has signed {receipt}")
