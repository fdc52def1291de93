"""Founders' decisions: signed entries, in a hash chain for each founder (PROTOCOL 1.2).

An entry has an act and its terms. It takes effect when enough founders have signed the same terms;
`roster_state.py` counts them. Entries with an act that this version does not know are stored and
forwarded, without effect.

Each founder can add a limited number of entries, so that none, not even a removed one, uses up the
space of the others. The number of founders with entries is limited too, but those of the genesis
can always add theirs.
"""

import hashlib
from collections.abc import Collection, Iterator
from enum import StrEnum

from meshpacs.common.errors import LocalFault, PeerFault
from meshpacs.common.ids import Digest, MeshId, NodeId
from meshpacs.common.limits import (
    MAX_ENTRIES_PER_FOUNDER,
    MAX_FOUNDERS,
    MAX_NAME_CHARACTERS,
    MAX_ROSTER_ITEM_BYTES,
)
from meshpacs.common.structs import Frozen
from meshpacs.mesh.membership.keys import (
    KEY_BYTES,
    NO_MESH,
    NO_PREVIOUS,
    FounderKey,
    Keys,
    SignedBody,
    Statement,
    read_chain,
    verify,
)
from meshpacs.mesh.protocol.codec import pack, unpack
from meshpacs.mesh.protocol.messages import ChainHead

ENTRY_CONTEXT = b"meshpacs/entry/1"


class BadEntry(PeerFault):
    """A roster entry that is invalid or not signed correctly."""


# ---------------------------------------------------------------- acts and their terms


class Act(StrEnum):
    """The kind of a roster entry. Each has a class with its terms below."""

    FOUND = "found"
    FOUNDER = "founder"
    ADD = "add"
    INVITE = "invite"
    ROLE = "role"
    REVOKE = "revoke"
    REMOVE = "remove"
    CLOSE = "close"
    RETIRE = "retire"


class Genesis(Frozen):
    """FOUND: creates the mesh, whose id is the digest of this entry."""

    name: str
    founders: tuple[bytes, ...]
    """The founders' Ed25519 public keys, including the signer's."""
    threshold: int
    """Number of founders who must sign the same terms."""
    nonce: bytes


class Founder(Frozen):
    """FOUNDER: adds a founder."""

    key: bytes


class Add(Frozen):
    """ADD: adds a member without an invite."""

    statement: bytes
    """The node's first key statement, packed."""
    role: str


class ApproveGrant(Frozen):
    """INVITE: agrees to another founder's grant, where more than one founder must sign."""

    grant: Digest
    """SHA-256 of the grant's body."""


class Assign(Frozen):
    """ROLE: changes a member's role."""

    node: NodeId
    role: str


class Revoke(Frozen):
    """REVOKE: removes a member permanently."""

    node: NodeId


class Remove(Frozen):
    """REMOVE: removes a founder, with its entries after the first `length` and all its grants."""

    key: bytes
    length: int


class Close(Frozen):
    """CLOSE: withdraws an invite, and removes the members that have joined with it."""

    invite: bytes
    """The invite's public key."""


class Retire(Frozen):
    """RETIRE: a member will leave, so that its copies do not count any more."""

    node: NodeId


Terms = Genesis | Founder | Add | ApproveGrant | Assign | Revoke | Remove | Close | Retire

TERMS: dict[str, type[Terms]] = {
    Act.FOUND: Genesis,
    Act.FOUNDER: Founder,
    Act.ADD: Add,
    Act.INVITE: ApproveGrant,
    Act.ROLE: Assign,
    Act.REVOKE: Revoke,
    Act.REMOVE: Remove,
    Act.CLOSE: Close,
    Act.RETIRE: Retire,
}

ACTS: dict[type[Terms], str] = {terms: act for act, terms in TERMS.items()}


def added_node(add: Add) -> NodeId:
    """The id of the node that an ADD entry adds."""
    return NodeId(hashlib.sha256(unpack(Statement, add.statement).body).digest())


# ---------------------------------------------------------------- one entry


class EntryBody(Frozen):
    """The signed part of an entry."""

    founder: bytes
    number: int
    """Position in the founder's chain, from 1."""
    previous: Digest
    """The previous entry's digest. A founder's first entry has the mesh id, the genesis zeros."""
    act: str
    terms: bytes


class FounderEntry(Frozen):
    """An entry whose signature was verified."""

    packed: bytes
    digest: Digest
    body: EntryBody
    terms: Terms | None
    """The decoded terms of the act; None if this release does not know the act."""
    keys: Keys | None = None
    """The added node's keys, if the act is ADD."""


def read_entry(packed: bytes, mesh: MeshId) -> FounderEntry:
    """Read an entry of this mesh and verify its signature.

    The roster checks whether the signer is a founder.

    Raises:
        BadEntry: the signature or the terms are invalid.
        BadKeys: the key statement of an added node is invalid.
        Malformed: the entry cannot be decoded.
    """
    if len(packed) > MAX_ROSTER_ITEM_BYTES:
        raise BadEntry(f"A roster entry has {len(packed)} bytes.")
    signed = unpack(SignedBody, packed)
    body = unpack(EntryBody, signed.body)
    genesis = body.act == Act.FOUND
    signed_mesh = NO_MESH if genesis else mesh
    if not verify(body.founder, ENTRY_CONTEXT, signed_mesh, signed.body, signed.signature):
        raise BadEntry("A roster entry is not signed by the founder in it.")
    if genesis and bytes(signed.digest) != mesh:
        raise BadEntry("A genesis entry belongs to another mesh.")
    kind = TERMS.get(body.act)
    terms = None if kind is None else unpack(kind, body.terms)
    if isinstance(terms, Genesis):
        _check_genesis(body, terms)
    elif body.number < 1:
        raise BadEntry("A roster entry has no number.")
    keys = read_chain((terms.statement,)) if isinstance(terms, Add) else None
    return FounderEntry(packed, signed.digest, body, terms, keys)


def _check_genesis(body: EntryBody, terms: Genesis) -> None:
    founders = dict.fromkeys(terms.founders)
    valid = (
        body.number == 1
        and body.previous == NO_PREVIOUS
        and body.founder in founders
        and len(founders) == len(terms.founders) <= MAX_FOUNDERS
        and all(len(key) == KEY_BYTES for key in founders)
        and 1 <= terms.threshold <= len(founders)
        and readable(terms.name, MAX_NAME_CHARACTERS)
    )
    if not valid:
        raise BadEntry("A genesis entry is invalid.")


def readable(name: str, max_characters: int) -> bool:
    """Whether a name can be shown to users: printable, not empty, without outer spaces."""
    return 0 < len(name) <= max_characters and name.isprintable() and name == name.strip()


def write_entry(
    key: FounderKey, mesh: MeshId, number: int, previous: Digest, terms: Terms
) -> bytes:
    """Write and sign an entry; `mesh` is `NO_MESH` for the genesis."""
    body = pack(EntryBody(key.public, number, previous, ACTS[type(terms)], pack(terms)))
    return pack(SignedBody(body, key.sign(ENTRY_CONTEXT, mesh, body)))


def found(
    key: FounderKey, name: str, nonce: bytes, *, others: tuple[bytes, ...] = (), threshold: int = 1
) -> tuple[MeshId, bytes]:
    """Create a mesh: its id and its genesis entry. `others` are other founders' public keys.

    No command passes a `threshold` yet, so each founder invites and revokes without the others.

    Raises:
        LocalFault: the name cannot be shown, or there are fewer founders than the threshold.
    """
    terms = Genesis(name, (key.public, *others), threshold, nonce)
    packed = write_entry(key, NO_MESH, 1, NO_PREVIOUS, terms)
    mesh = MeshId(hashlib.sha256(unpack(SignedBody, packed).body).digest())
    try:
        read_entry(packed, mesh)
    except BadEntry as error:
        raise LocalFault(
            "A mesh cannot be founded with the name {name!r}, {n} founders and {threshold} of them "
            "needed.",
            "Choose a name of at most {limit} printable characters.",
        ).format(
            name=name, n=1 + len(others), threshold=threshold, limit=MAX_NAME_CHARACTERS
        ) from error
    return mesh, packed


# ---------------------------------------------------------------- chains


class Fork(Frozen):
    """Entries of one founder with the same number: its key is used in two places, or stolen."""

    founder: bytes
    number: int
    entries: tuple[Digest, ...]


class FounderChain:
    """All entries of one founder. The chain has branches if it is forked."""

    def __init__(self, founder: bytes) -> None:
        self._founder = founder
        self.count = 0
        self._tips: dict[Digest, None] = {}
        """The last entry of each branch."""
        self.numbers: dict[int, list[Digest]] = {}

    def add(self, entry: FounderEntry) -> None:
        """Add an entry whose predecessor is known."""
        self.count += 1
        self._tips.pop(entry.body.previous, None)
        self._tips[entry.digest] = None
        self.numbers.setdefault(entry.body.number, []).append(entry.digest)

    @property
    def full(self) -> bool:
        """Whether the chain has reached its maximum number of entries."""
        return self.count >= MAX_ENTRIES_PER_FOUNDER

    @property
    def last(self) -> Digest:
        """The last entry's digest or, after a fork, a digest over the last entries of all branches.

        All full chains of a founder count as equal, because nodes may have stored different
        branches.
        """
        if self.full:
            return Digest(hashlib.sha256(b"meshpacs/full/1" + self._founder).digest())
        if len(self._tips) == 1:
            return next(iter(self._tips))
        return Digest(hashlib.sha256(b"meshpacs/fork/1" + b"".join(sorted(self._tips))).digest())


class FounderChains:
    """The chains of all founders."""

    def __init__(self) -> None:
        self._chains: dict[bytes, FounderChain] = {}

    def __iter__(self) -> Iterator[tuple[bytes, FounderChain]]:
        """Founders' public keys and their chains, in the order of their first entries."""
        return iter(self._chains.items())

    def add(self, entry: FounderEntry) -> None:
        """Add an entry whose predecessor is known."""
        founder = entry.body.founder
        self._chains.setdefault(founder, FounderChain(founder)).add(entry)

    def get(self, founder: bytes) -> FounderChain | None:
        return self._chains.get(founder)

    def limit_reached(self, founder: bytes, genesis: Genesis | None) -> str:
        """Why no entry of this founder can be added, as a sentence; empty if one can."""
        chain = self._chains.get(founder)
        if chain is not None:
            return "A founder has reached the limit of roster entries." if chain.full else ""
        if can_start_chain(founder, self._chains, genesis):
            return ""
        return "The mesh has reached the limit of founders with roster entries."

    def heads(self) -> tuple[ChainHead, ...]:
        """Length and last digest of each chain."""
        return tuple(
            ChainHead(founder, chain.count, chain.last)
            for founder, chain in sorted(self._chains.items())
        )

    def forks(self) -> tuple[Fork, ...]:
        """The forks: each number under which a founder has signed more than one entry."""
        return tuple(
            Fork(founder, number, tuple(sorted(digests)))
            for founder, chain in sorted(self._chains.items())
            for number, digests in sorted(chain.numbers.items())
            if len(digests) > 1
        )


def can_start_chain(founder: bytes, others: Collection[bytes], genesis: Genesis | None) -> bool:
    """Whether a founder can add its first entry, given the `others` that have entries."""
    first = genesis.founders if genesis else ()
    later = [key for key in others if key not in first]
    return founder in first or len(later) < MAX_FOUNDERS - len(first)
