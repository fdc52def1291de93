"""Evaluates the roster: who is a founder and who is a member (PROTOCOL 1.2, 1.5, 1.6).

The result depends only on the set of stored items, not on their order, so nodes that have the same
items agree. Where founders contradict each other or themselves, removal wins over addition, and the
lesser role over the greater.

Among the invites that were redeemed for a node, the greatest role counts, since anybody can redeem
one in another node's name.
"""

from collections.abc import Collection, Mapping
from typing import TypeVar

from meshpacs.common.ids import Digest, NodeId, short
from meshpacs.common.members import Member, Role
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.mesh.membership import founder_chains
from meshpacs.mesh.membership.grants import Admissions, Grant
from meshpacs.mesh.membership.keys import fingerprint
from meshpacs.mesh.membership.node_record import KnownRecord

K = TypeVar("K", bound=founder_chains.Terms)

ROLES = (Role.OBSERVER, Role.RESEARCHER, Role.RELAY, Role.CUSTODIAN, Role.MEMBER)
"""The roles, from the least privileged to the most."""


class StoredItems(Mutable):
    """All verified items. Merging them in the order of these collections gives the same roster."""

    genesis: founder_chains.Genesis | None = None
    entries: dict[Digest, founder_chains.FounderEntry] = field(default_factory=dict)
    admissions: Admissions = field(default_factory=Admissions)
    records: dict[NodeId, KnownRecord] = field(default_factory=dict)
    signers: dict[founder_chains.Terms, dict[bytes, int]] = field(default_factory=dict)
    """By terms, the founders that signed them, each with the number of its first such entry."""

    def add_entry(self, entry: founder_chains.FounderEntry) -> None:
        """Add an entry, and its founder to the signers of its terms."""
        self.entries[entry.digest] = entry
        if entry.terms is not None:
            numbers = self.signers.setdefault(entry.terms, {})
            founder = entry.body.founder
            number = entry.body.number
            numbers[founder] = min(number, numbers.get(founder, number))


class RosterState(Frozen):
    """The founders and members that follow from the roster's items."""

    founders: tuple[bytes, ...] = ()
    """Public keys of the present founders, sorted."""
    threshold: int = 1
    members: Mapping[NodeId, Member] = field(default_factory=dict)
    """The present members, sorted."""
    reasons: Mapping[NodeId, str] = field(default_factory=dict)
    """Why other known nodes are not members."""
    revoked: tuple[NodeId, ...] = ()
    suspended: Mapping[NodeId, bytes] = field(default_factory=dict)
    """Nodes whose invite was redeemed by several, and that invite's public key."""
    redeemers: Mapping[bytes, tuple[NodeId, ...]] = field(default_factory=dict)
    """The nodes that each invite has admitted, by the invite's public key."""
    closed: Mapping[bytes, None] = field(default_factory=dict)
    """Public keys of withdrawn invites."""

    def has_left(self, node: NodeId) -> bool:
        """Whether a node is retired or revoked. A suspended one may still return."""
        member = self.members.get(node)
        return node in self.revoked if member is None else member.retired


def founders_of(
    items: StoredItems, removed: Mapping[bytes, int] | None = None
) -> dict[bytes, None]:
    """The founders of the genesis, and those added by enough of them, directly or indirectly.

    `removed` has the number of valid entries of each removed founder.
    """
    assert items.genesis is not None
    founders = dict.fromkeys(items.genesis.founders)
    while True:
        added = [
            terms.key
            for terms in _approved(items, founder_chains.Founder, founders, removed or {})
            if terms.key not in founders
        ]
        if not added:
            return founders
        founders.update(dict.fromkeys(added))


def _approved(
    items: StoredItems, kind: type[K], founders: Collection[bytes], removed: Mapping[bytes, int]
) -> list[K]:
    """The terms of this kind that enough founders have signed with valid entries."""
    assert items.genesis is not None
    threshold = items.genesis.threshold
    return [
        terms
        for terms in items.signers
        if isinstance(terms, kind) and len(_signers(items, terms, founders, removed)) >= threshold
    ]


def _signers(
    items: StoredItems,
    terms: founder_chains.Terms,
    founders: Collection[bytes],
    removed: Mapping[bytes, int],
) -> list[bytes]:
    return [
        founder
        for founder, number in items.signers.get(terms, {}).items()
        if founder in founders and number <= removed.get(founder, number)
    ]


class RosterEvaluation:
    """One evaluation: removals first, then founders, then members."""

    def __init__(self, items: StoredItems, genesis: founder_chains.Genesis) -> None:
        """Evaluate removals and founders. The result is valid until items are added."""
        self._items = items
        self._genesis = genesis
        # Everybody who ever was a founder can sign a removal, so that it wins even if two founders
        # remove each other.
        ever = founders_of(items)
        self._removed: dict[bytes, int] = {}
        """Removed founders, and how many of their entries are valid."""
        for terms in _approved(items, founder_chains.Remove, ever, {}):
            length = self._removed.get(terms.key, terms.length)
            self._removed[terms.key] = min(terms.length, length)
        self._revoked = {
            terms.node: None for terms in _approved(items, founder_chains.Revoke, ever, {})
        }
        self._retired = {
            terms.node: None for terms in _approved(items, founder_chains.Retire, ever, {})
        }
        self._closed = {
            terms.invite: None for terms in _approved(items, founder_chains.Close, ever, {})
        }
        self._signers = founders_of(items, self._removed)
        """Present and removed founders, whose valid entries count."""
        self._founders = {
            fingerprint(key): key for key in sorted(self._signers) if key not in self._removed
        }

    def state(self) -> RosterState:
        """Evaluate the members."""
        added: dict[NodeId, list[Role]] = {}
        invited: dict[NodeId, list[Role]] = {}
        reasons: dict[NodeId, str] = {}
        for add in _approved(self._items, founder_chains.Add, self._signers, self._removed):
            added.setdefault(founder_chains.added_node(add), []).append(_role(add.role))
        redeemers = self._redeemers(reasons)
        suspended: dict[NodeId, bytes] = {}
        for invite, nodes in redeemers.items():
            for node, role in nodes.items():
                if len(nodes) == 1:
                    invited.setdefault(node, []).append(role)
                elif node not in added:
                    suspended[node] = invite
                    reasons[node] = "Its invite was redeemed by more than one node."
        # Whoever has an invite can redeem it in the name of any node, whose key statement all
        # know. So an invite never lowers a node's role; only what founders sign about the node can.
        roles = {node: max(node_roles, key=ROLES.index) for node, node_roles in invited.items()}
        roles |= {node: _least(node_roles) for node, node_roles in added.items()}
        suspended = {node: suspended[node] for node in sorted(suspended) if node not in roles}
        for node in self._revoked:
            roles.pop(node, None)
            suspended.pop(node, None)
            reasons[node] = "It was revoked."
        roles |= {node: role for node, role in self._changed_roles().items() if node in roles}
        return RosterState(
            founders=tuple(self._founders.values()),
            threshold=self._genesis.threshold,
            members={node: self._member(node, roles[node]) for node in sorted(roles)},
            reasons=reasons,
            revoked=tuple(sorted(self._revoked)),
            suspended=suspended,
            redeemers={invite: tuple(sorted(nodes)) for invite, nodes in redeemers.items()},
            closed=self._closed,
        )

    def _redeemers(self, reasons: dict[NodeId, str]) -> dict[bytes, dict[NodeId, Role]]:
        """By invite, the nodes with a valid admission and their roles.

        For a node whose admission is not valid, the reason is recorded.
        """
        redeemers: dict[bytes, dict[NodeId, Role]] = {}
        admissions = {
            (admission.grant.digest, admission.keys.node): admission
            for admission in self._items.admissions
        }
        for (_, node), admission in sorted(admissions.items()):
            error = self.grant_error(admission.grant, admission.body.at_s)
            if error:
                reasons.setdefault(node, error)
                continue
            role = _role(admission.grant.role)
            nodes = redeemers.setdefault(admission.grant.invite, {})
            nodes[node] = _least([role, nodes.get(node, role)])
        return redeemers

    def grant_error(self, grant: Grant, at_s: int) -> str:
        """Why this grant cannot admit a node at this time; empty if it can.

        The caller has verified the founder's signature.
        """
        founder = self._founders.get(grant.founder)
        if founder is None:
            return "The founder who granted the invite was removed."
        approval = founder_chains.ApproveGrant(grant.digest)
        approving = _signers(self._items, approval, self._signers, self._removed)
        if len({founder, *approving}) < self._genesis.threshold:
            return "Not enough founders have approved the invite."
        if grant.invite in self._closed:
            return "The invite was withdrawn."
        if at_s > grant.expires_s:
            return "The invite had expired."
        return ""

    def _changed_roles(self) -> dict[NodeId, Role]:
        """Roles that enough founders have given by their last valid ROLE entries."""
        last: dict[tuple[NodeId, bytes], tuple[int, Role]] = {}
        for entry in self._items.entries.values():
            founder = entry.body.founder
            number = entry.body.number
            if (
                not isinstance(entry.terms, founder_chains.Assign)
                or founder not in self._signers
                or number > self._removed.get(founder, number)
            ):
                continue
            key = (entry.terms.node, founder)
            role = _role(entry.terms.role)
            last_number, last_role = last.get(key, (0, role))
            if number > last_number:
                last[key] = number, role
            elif number == last_number:  # a fork
                last[key] = number, _least([role, last_role])
        given: dict[NodeId, list[Role]] = {}
        for (node, _), (_, role) in last.items():
            given.setdefault(node, []).append(role)
        changed: dict[NodeId, Role] = {}
        for node, votes in given.items():
            enough = [role for role in votes if votes.count(role) >= self._genesis.threshold]
            if enough:
                changed[node] = _least(enough)
        return changed

    def _member(self, node: NodeId, role: Role) -> Member:
        known = self._items.records.get(node)
        retired = node in self._retired
        if known is None:
            return Member(node, short(node), role, retired=retired)
        record = known.record
        return Member(
            node,
            record.name,
            role,
            known.addresses,
            record.version,
            record.destinations,
            record.hours,
            record.away_until_s,
            record.relays,
            record.relaying,
            retired,
            record.meeting_place,
            limits_readers=bool(record.browsers or record.blocked),
        )


def _role(name: str) -> Role:
    """Look up a role by its name. An unknown one counts as the least privileged role."""
    try:
        return Role(name)
    except ValueError:
        return Role.OBSERVER


def _least(roles: list[Role]) -> Role:
    return min(roles, key=ROLES.index)
