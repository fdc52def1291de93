"""Describes each member for the view "Mesh"."""

from meshpacs.common.ids import NodeId
from meshpacs.common.members import Role
from meshpacs.common.phrases import joined
from meshpacs.common.problems import NO_ACTION, Health
from meshpacs.common.structs import Frozen
from meshpacs.node.replication.views import CopiesView, CopyMemberView
from meshpacs.operation.health.history_views import MemberHistoryView
from meshpacs.operation.health.views import NodeView, PeerState, PeerView, Verdict
from meshpacs.web.page.texts import Texts

BUSY_BYTES_PER_S = 2_000
"""The rate above which a link carries more than its maintenance traffic."""


class Clinic(Frozen):
    """One member as the page shows it."""

    node: NodeId
    name: str
    state: str
    """The CSS class of its dot: `own`, `on`, `unknown` (its health), `slow`, `idle` or `off`."""
    words: str
    """The member's state in words."""
    facts: tuple[tuple[str, str], ...]
    """Details about the member, as pairs of label and value."""
    rates: str = ""
    """The speed of a running transfer with this node."""
    relays: tuple[str, ...] = ()
    """The names of the members through which it is reached."""
    verdict: str = ""
    note: str = ""
    """The explanation of a verdict that is not a problem."""
    usual_hours: tuple[str, ...] = ()
    is_relay: bool = False
    """Whether the member only connects clinics, and so is not counted as one."""
    connection: str = ""
    """The `Connection` of this node's newest link with it."""

    @property
    def is_online(self) -> bool:
        return self.state not in ("idle", "off")

    def state_words(self, texts: Texts) -> str:
        """The member's state, short enough for a drawing."""
        if self.state == "own":
            return texts("mesh.relay" if self.is_relay else "mesh.this")
        if self.state == "off":
            return f"{texts('mesh.off')}: {self.verdict}"
        return self.verdict or texts("mesh.relay" if self.is_relay else "verdicts.online")


def own_clinic(texts: Texts, status: NodeView, copies: CopiesView) -> Clinic:
    """This node's clinic."""
    archive = status.archive
    facts = [(texts("mesh.studies"), texts.number(archive.studies))]
    if copies.on:
        facts.append((texts("mesh.our_studies"), texts.number(copies.own_studies)))
    facts += [
        (texts("mesh.held_for_others"), texts.number(copies.held)),
        (texts("mesh.free"), texts.size(archive.disk_free_bytes)),
    ]
    reached = status.reached
    reach = "mesh.this"
    if reached.dialled:
        reach = "mesh.this_direct"
    elif reached.relays:
        reach = "mesh.this_relayed"
    words = texts(reach, relays=", ".join(reached.relays))
    return Clinic(
        status.node,
        status.name,
        "own",
        words,
        tuple(facts),
        relays=reached.relays,
        is_relay=status.role is Role.RELAY,
    )


def other_clinic(
    texts: Texts, peer: PeerView, member: CopyMemberView | None, history: MemberHistoryView | None
) -> Clinic:
    """Describe another member, in words that need no knowledge of networks."""
    words = verdict = texts(f"verdicts.{peer.verdict}")
    if peer.since_us and peer.verdict not in (Verdict.AWAY, Verdict.TOO_OLD):
        words = texts("mesh.since", verdict=verdict, time=texts.moment(peer.since_us))
    is_off = peer.state in (PeerState.UNREACHABLE, PeerState.SUSPENDED)
    if peer.finding.level is not Health.FINE:
        state = "off" if is_off else "slow"
    else:
        state = "idle" if is_off or peer.verdict is Verdict.UNKNOWN else "on"
    if peer.state is PeerState.LINKED and peer.round_trip_us:
        facts = [(texts("mesh.ping"), f"{texts.number(max(1, peer.round_trip_us // 1000))} ms")]
    else:
        facts = [(texts("mesh.last_seen"), texts.moment(peer.last_seen_us))]
    if peer.connection is not None:
        facts.append((texts("mesh.connection"), texts(f"mesh.connection_{peer.connection}")))
    rates = ""
    if history and max(history.bytes_in_per_s, history.bytes_out_per_s) >= BUSY_BYTES_PER_S:
        received = texts.size(history.bytes_in_per_s)
        sent = texts.size(history.bytes_out_per_s)
        rates = texts("mesh.rates", received=received, sent=sent)
        facts.append((texts("mesh.transfer"), rates))
    if member is not None and member.takes_part:
        free = max(0, member.offered_bytes - member.used_bytes)
        facts += [
            (texts("mesh.holds_ours"), texts.number(member.holds - member.additions)),
            (texts("mesh.held_here"), texts.number(member.held_for_it)),
        ]
        if member.online:
            facts.append((texts("mesh.space"), texts.size(free)))
    is_online = peer.verdict in (Verdict.ONLINE, Verdict.RELAYED)
    return Clinic(
        peer.node, peer.name, state, words, tuple(facts), rates, peer.relays,
        "" if is_online else verdict, _note(peer), peer.usual_hours,
        is_relay=peer.role is Role.RELAY, connection=peer.connection or "",
    )  # fmt: skip


def _note(peer: PeerView) -> str:
    """The part of a finding that neither the verdict nor the list of problems already shows."""
    finding = peer.finding
    if (
        peer.verdict is Verdict.ONLINE
        or finding.level is not Health.FINE
        or finding.mend == NO_ACTION
    ):
        return ""
    return finding.mend if peer.verdict is Verdict.CLOSED else joined(finding.what, finding.mend)
