"""`SharedStudies`: makes this node's statements, and checks those of others (PROTOCOL 10.13).

A digest is a sum (XOR) with one *term* for each study. Both jobs take the digests from
`LeaseTotals`, so their cost does not grow with the number of studies.

A member's statement shows the leases as that member knew them. Since then, studies here may have
arrived, grown or lost their lease. So the node keeps a *history* of the terms that it shares with
each member, and undoes the newest entries until it gets the stated digest. It confirms if it still
has the instances of each term. The history only suggests terms: a lacking entry can cause a
needless warning, but no false confirmation.

The owners of one study may know this node's copy by different roots. A term is always the version
that the member has a lease for, so the few rows of `leased_versions` amend the totals.

Two exceptions change the digest `kept`. A stopped partner cannot update its statement, so this node
repeats its `vouched`, and the two agree if both are absent. While all leases for a partner end,
`kept` is not left empty, or nobody would ask the partner whether it still has those studies.
"""

import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from enum import IntEnum
from functools import cache
from itertools import accumulate
from math import inf
from operator import xor
from typing import NamedTuple

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen, Mutable
from meshpacs.mesh.protocol.messages import Confirmation
from meshpacs.mesh.replication import holder_sets
from meshpacs.mesh.replication.holder_sets import HolderSets, Partner
from meshpacs.mesh.replication.lease_rows import LeaseRows
from meshpacs.mesh.replication.lease_schema import RESTRICTED
from meshpacs.mesh.replication.lease_totals import Change, LeaseTotals, Total, version_of

BATCH = 1000
"""Changed studies that are summed at once."""

HISTORY = 4096
"""Entries that the history keeps for each member and side."""

MAX_RESULTS = 256
"""Checks whose results are kept."""

SCHEMA = """
CREATE TABLE IF NOT EXISTS term_history (
    member BLOB    NOT NULL,
    side   INTEGER NOT NULL,
    entry  INTEGER NOT NULL,               -- counts up for each member and side
    study  INTEGER NOT NULL,
    key    INTEGER NOT NULL,
    old    INTEGER,                        -- the version before; NULL: the study had no term
    new    INTEGER,
    shrunk INTEGER NOT NULL DEFAULT 0,     -- this node's copy has lost instances since
    PRIMARY KEY (member, side, entry)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS term_history_study ON term_history (study);

-- Only these changes can make a confirmation false.
CREATE TEMP TRIGGER IF NOT EXISTS own_copy_removed AFTER DELETE ON copies
    WHEN OLD.holder = {node} BEGIN SELECT outdate_checks(); END;
CREATE TEMP TRIGGER IF NOT EXISTS own_copy_changed AFTER UPDATE OF root ON copies
    WHEN OLD.holder = {node} AND OLD.root != NEW.root BEGIN SELECT outdate_checks(); END;
CREATE TEMP TRIGGER IF NOT EXISTS last_lease_ended AFTER UPDATE OF good ON studies
    WHEN OLD.good > 0 AND NEW.good = 0 BEGIN SELECT outdate_checks(); END;
CREATE TEMP TRIGGER IF NOT EXISTS owned_or_restricted AFTER UPDATE OF origin, wanted ON studies
    WHEN OLD.origin != NEW.origin OR NEW.wanted < 0 BEGIN SELECT outdate_checks(); END;
"""


class Check(Frozen):
    """The result of checking a statement."""

    confirmation: Confirmation
    also_owned: tuple[str, ...] = ()
    """The confirmed studies of the absent member's sets that this node owns, too."""


class _Side(IntEnum):
    """The two kinds of studies that this node shares with a member."""

    HOLDS = 0
    """Those of the member's sets. A term is the version that this node has leased to it."""
    OWNS = 1
    """This node's own ones that the member keeps. A term is the member's version."""


_Share = tuple[NodeId, _Side]


class _Role(NamedTuple):
    """The meaning of a placement for statements."""

    keeper: NodeId | None
    """The owner for which the study is kept; None for an orphan."""
    others: dict[NodeId, bool]
    """The other holders, and whether each has all that this node has, and may pass it on."""
    shares: dict[_Share, NodeId]
    """The digests that the studies are in, each with the holder whose versions are the terms."""

    def kept_for(self) -> list[NodeId]:
        """The other owners that have a lease from this node."""
        return [
            member
            for member, side in self.shares
            if side is _Side.HOLDS and self.keeper is not None
        ]


_RoleOf = Callable[[Total], _Role | None]


class _Entry(NamedTuple):
    """A row of the history."""

    entry: int
    study: int
    key: int
    old: int | None
    new: int | None
    shrunk: bool


class _Digests(Mutable):
    uids: int = 0
    versions: int = 0
    kept: int = 0


class _Result(NamedTuple):
    check: Check
    valid_until: float
    """The last count of the database's changes for which the check need not be repeated."""


class SharedStudies:
    """Only `known` may be called outside of the database's thread."""

    def __init__(self, con: sqlite3.Connection, node: NodeId, table: LeaseRows) -> None:
        """`table` must use the same database connection."""
        self._con = con
        self._node = node
        self._table = table
        self._totals = LeaseTotals(con, node)
        self._members: frozenset[NodeId] | None = None
        """The members at the last statement or check. Before that, each owner counts as one."""
        self._results: dict[object, _Result] = {}
        con.create_function("outdate_checks", 0, self._results.clear)
        con.executescript(SCHEMA.format(node=f"x'{node.hex()}'"))

    # ------------------------------------------------------------ totals

    def keep_up(self) -> bool:
        """Sum a batch of changed studies. Returns whether none is left."""
        if changes := self._totals.update(BATCH):
            self._add_to_history(changes)
        return self._totals.is_current()

    def totals(self) -> list[Total]:
        """The present total of each placement."""
        while not self.keep_up():
            pass
        return self._totals.all()

    def of_study(self, number: int) -> Total | None:
        """See `LeaseTotals.of_study`."""
        return self._totals.of_study(number)

    def newest(self, totals: Collection[Total], most: int) -> list[tuple[str, Total]]:
        """See `LeaseTotals.newest`."""
        return self._totals.newest(totals, most)

    def _add_to_history(self, changes: list[Change]) -> None:
        role_of = self._roles()
        added: dict[_Share, list[tuple[int, int, int | None, int | None]]] = {}
        for change in changes:
            old = self._terms(change.study, change.old, role_of)
            new = self._terms(change.study, change.new, role_of)
            for share, key in old | new:
                before = old.get((share, key))
                after = new.get((share, key))
                if before != after:
                    added.setdefault(share, []).append((change.study, key, before, after))
        for (member, side), entries in added.items():
            (last,) = self._con.execute(
                "SELECT coalesce(max(entry), 0) FROM term_history WHERE member = ? AND side = ?",
                (member, side),
            ).fetchone()
            self._con.executemany(
                "INSERT INTO term_history VALUES (?, ?, ?, ?, ?, ?, ?, 0)",
                [(member, side, number, *entry) for number, entry in enumerate(entries, last + 1)],
            )
            self._con.execute(
                "DELETE FROM term_history WHERE member = ? AND side = ? AND entry <= ?",
                (member, side, last + len(entries) - HISTORY),
            )
        self._con.executemany(
            "UPDATE term_history SET shrunk = 1 WHERE study = ?",
            [(change.study,) for change in changes if change.has_shrunk],
        )

    def _terms(
        self, number: int, study: Total | None, role_of: _RoleOf
    ) -> dict[tuple[_Share, int], int]:
        """A study's terms, by their digest and its key: a new study can get a removed one's row."""
        if study is None or (role := role_of(study)) is None:
            return {}
        rows = self._con.execute(
            "SELECT coordinator, root FROM leased_versions WHERE study = ?", (number,)
        )
        leased = {(member, _Side.HOLDS): version_of(root) for member, root in rows}
        versions = study.versions()
        return {
            (share, study.keys): leased.get(share, versions[holder])
            for share, holder in role.shares.items()
        }

    def _amendment(self, member: NodeId, *, with_orphans: bool) -> int:
        """The difference between a sum of this node's versions and of those leased to a member."""
        difference = 0
        role_of = self._roles()
        for number, root in self._con.execute(
            "SELECT study, root FROM leased_versions WHERE coordinator = ?", (member,)
        ):
            study = self._totals.of_study(number)
            if (
                study
                and (role := role_of(study))
                and (member, _Side.HOLDS) in role.shares
                and (with_orphans or role.keeper is not None)
            ):
                difference ^= study.versions()[self._node] ^ version_of(root)
        return difference

    def _set_members(self, members: Iterable[NodeId]) -> None:
        if (present := frozenset(members)) != self._members:
            self._members = present
            self._results.clear()

    def _roles(self) -> _RoleOf:
        """A function that gives the present roles; None without a lease here, or if restricted."""
        node = self._node
        members = self._members
        owner_of = cache(self._table.owner_of)
        allowed = cache(self._table.allowed)
        roles: dict[bytes, _Role] = {}

        def role_of(total: Total) -> _Role | None:
            if known := roles.get(total.description):
                return known
            placement = total.placement
            copies = {copy.holder: copy for copy in placement.copies if not copy.leaving}
            if copies.pop(node, None) is None or placement.wanted == RESTRICTED:
                return None
            owner = owner_of(placement.origin)
            # If all copies count, all are allowed, even those of an addition to another clinic's
            # study. These follow that clinic's list, which the placement does not name.
            all_count = placement.good > len(copies)
            may_hold = copies if all_count else allowed(placement.origin) or copies
            holds_for = list(placement.other_coordinators)
            keeper: NodeId | None = owner
            shares: dict[_Share, NodeId] = {}
            if owner == node:
                # This node's own study.
                shares = {
                    (holder, _Side.OWNS): holder
                    for holder, copy in copies.items()
                    if copy.is_contained
                }
            elif owner in copies and (members is None or owner in members):
                # A copy for an owner that still has the study.
                holds_for.append(owner)
            elif co_owners := [
                member for member in holds_for if member in copies and member in (members or copies)
            ]:
                # A copy for a further owner, which has added to the study and named the holders.
                keeper = co_owners[0]
            else:
                # An orphan, which the holders confirm to each other.
                keeper = None
                holds_for += copies
            shares |= {(member, _Side.HOLDS): node for member in holds_for}
            others = {
                holder: copy.has_all and not copy.failed and holder in may_hold
                for holder, copy in copies.items()
            }
            return roles.setdefault(total.description, _Role(keeper, others, shares))

        return role_of

    # ------------------------------------------------------------ this node's statements

    def left_out(self) -> list[str]:
        """The own studies that are in no set: they are listed as restricted, deleted or lost."""
        role_of = self._roles()
        totals = (
            total for total in self.totals() if role_of(total) is None and self._is_own(total)
        )
        return [uid for total in totals for uid in self._totals.study_uids(total)]

    def _is_own(self, total: Total) -> bool:
        return self._table.owner_of(total.placement.origin) == self._node

    def state(
        self,
        members: Mapping[NodeId, HolderSets | None],
        made_s: int,
        *,
        stopped: bool,
        corrections: int = 0,
        unaccounted: int = 0,
    ) -> HolderSets:
        """Make a statement. `members` has all that answer queries, with their statements.

        `unaccounted` counts the studies of `left_out` that a member would find in the archive.
        """
        self._set_members(members)
        role_of = self._roles()
        totals = [(total, role) for total in self.totals() if (role := role_of(total))]
        digests: dict[NodeId, _Digests] = {}
        # The empty set counts the studies that no other member can confirm.
        sets = Counter[tuple[NodeId, ...]]({(): unaccounted + self._leaving_orphans(members)})
        # Own studies and orphans go into the sets, and into the digests of their holders.
        for total, role in totals:
            if role.keeper not in (None, self._node):
                continue
            others = [node for node in role.others if node in members]
            versions = total.versions()
            sets[tuple(node for node in others if role.others[node])] += total.studies
            for node in others:
                of_member = digests.setdefault(node, _Digests())
                of_member.uids ^= total.keys
                of_member.versions ^= versions[node]
        # Copies for others go into the digest `kept` of their owner, if it can still be named.
        for total, role in totals:
            for owner in filter(members.__contains__, role.kept_for()):
                if owner in digests or len(digests) < holder_sets.MAX_PARTNERS:
                    digests.setdefault(owner, _Digests()).kept ^= total.versions()[self._node]
                else:
                    sets[()] += total.studies
        for owner, of_owner in digests.items():
            of_owner.kept ^= self._amendment(owner, with_orphans=False)
        for owner, ending in self._ending_last_copies(members).items():
            if owner in digests or len(digests) < holder_sets.MAX_PARTNERS:
                # Without any `kept` the owner is not asked, and may have lost its disk unnoticed.
                of_owner = digests.setdefault(owner, _Digests())
                of_owner.kept = of_owner.kept or ending
            else:
                sets[()] += 1
        partners = tuple(
            Partner(
                node[: holder_sets.PREFIX_BYTES], sums.uids, sums.versions,
                self._kept(node, members[node], sums.kept),
                self._vouched(node, members[node], totals),
            )
            for node, sums in digests.items()
        )  # fmt: skip
        masks = holder_sets.as_masks(+sets, list(digests))  # the plus drops sets without studies
        return HolderSets(made_s, stopped, corrections, partners, masks)

    def _leaving_orphans(self, members: Collection[NodeId]) -> int:
        """Count the orphans whose lease here is ending. No other holder has them in a digest."""
        count = 0
        for total in self._totals.all():
            placement = total.placement
            leaving = {copy.holder: copy.leaving for copy in placement.copies}
            if leaving.get(self._node):
                owner = self._table.owner_of(placement.origin)
                if owner not in members or owner not in leaving:
                    count += total.studies
        return count

    def _ending_last_copies(self, members: Collection[NodeId]) -> dict[NodeId, int]:
        """By owner, the digest of the ending leases of studies that no third member holds."""
        digests: dict[NodeId, int] = {}
        for total in self._totals.all():
            placement = total.placement
            owner = self._table.owner_of(placement.origin)
            staying = [copy.holder for copy in placement.copies if not copy.leaving]
            is_last = staying == [owner] and owner != self._node and owner in members
            if is_last and placement.wanted != RESTRICTED:
                digests[owner] = digests.get(owner, 0) ^ total.versions().get(self._node, 0)
        return digests

    def _has_last_copy(self, holder: NodeId) -> bool:
        """Whether a holder is ending the lease of a study that no other member is known to keep."""
        found = self._con.execute(
            "SELECT 1 FROM studies INDEXED BY studies_uncounted CROSS JOIN copies USING (study)"
            " WHERE good = 0 AND holder = ? AND leaving",
            (holder,),
        )
        return found.fetchone() is not None

    def _kept(self, owner: NodeId, stated: HolderSets | None, present: int) -> int:
        """The digest of the copies for an owner, as the owner has vouched for it if that is true.

        A stopped owner cannot follow when a study here gets a further owner, or loses its lease.
        Its value still has all the copies that are kept for it.
        """
        entry = stated.partner(self._node) if stated is not None and stated.stopped else None
        if entry is None or not present:
            return present
        if (undone := self._undo((owner, _Side.HOLDS), entry.vouched ^ present)) is None:
            return present
        _, later = undone
        return present if later else entry.vouched

    def _vouched(
        self, holder: NodeId, stated: HolderSets | None, totals: list[tuple[Total, _Role]]
    ) -> int:
        """The digest of a holder's copies for which this node has all studies; 0 for none."""
        present = _sum(totals, (holder, _Side.OWNS)).versions
        entry = stated.partner(self._node) if stated is not None and stated.stopped else None
        if entry is not None and self._owns(holder, stated=entry.kept, present=present):
            return entry.kept
        return 0 if self._has_last_copy(holder) else present

    # ------------------------------------------------------------ the statements of others

    def known(
        self, absent: NodeId, stated: HolderSets, withheld: frozenset[str] = frozenset()
    ) -> Check | None:
        """The result of an earlier `check`, if it is still valid. This reads no table.

        A success lasts until a study here is lost, changed or restricted; a failure until anything
        changes.
        """
        result = self._results.get((absent, stated, withheld))
        with suppress(sqlite3.ProgrammingError):  # the database has just been closed
            if result and self._con.total_changes <= result.valid_until:
                return result.check
        return None

    def check(
        self,
        absent: NodeId,
        stated: HolderSets,
        members: Collection[NodeId],
        withheld: frozenset[str] = frozenset(),
    ) -> Check:
        """Say whether this node still has the studies that an absent member has stated.

        The asker cannot find the `withheld` studies here, so this node does not hold them.
        """
        self._set_members(members)
        if known := self.known(absent, stated, withheld):
            return known
        if (entry := stated.partner(self._node)) is None:
            return Check(Confirmation())
        role_of = self._roles()
        totals = [(total, role) for total in self.totals() if (role := role_of(total))]
        also_owned = self._held(absent, entry, totals, withheld, by_uid=not stated.stopped)
        holds = also_owned is not None
        present = _sum(totals, (absent, _Side.OWNS)).versions
        owns = self._owns(absent, stated=entry.kept, present=present)
        check = Check(Confirmation(holds, owns), tuple(also_owned or ()))
        if len(self._results) >= MAX_RESULTS:
            del self._results[next(iter(self._results))]
        valid_until = inf if holds and owns else self._con.total_changes
        self._results[absent, stated, withheld] = _Result(check, valid_until)
        return check

    def _held(
        self,
        absent: NodeId,
        entry: Partner,
        totals: list[tuple[Total, _Role]],
        withheld: Collection[str],
        *,
        by_uid: bool,
    ) -> list[str] | None:
        """None if a study of the member's sets is lacking here; else those that this node owns.

        With `by_uid` any version counts, as the studies of a running member may have grown.
        """
        share = (absent, _Side.HOLDS)
        role_of = self._roles()
        stated = entry.uids if by_uid else entry.versions
        if not stated:
            return []
        present = _sum(totals, share)
        present.versions ^= self._amendment(absent, with_orphans=True)
        difference = stated ^ (present.uids if by_uid else present.versions)
        undone = self._undo(share, difference, by_uid=by_uid)
        if undone is None:
            return None
        former, later = undone
        # A study whose term has changed since the statement must still have all its instances.
        if not all(self._has(change, None if by_uid else term) for term, change in former.items()):
            return None
        changed = {change.study for change in former.values()}
        # No withheld study may be among the stated ones.
        for uid in withheld:
            for (number,) in self._con.execute(
                "SELECT study FROM studies WHERE study_uid = ?", (uid,)
            ):
                terms = self._terms(number, self._totals.of_study(number), role_of)
                is_shared = any(term_share == share for term_share, _ in terms)
                is_stated = number in changed or (is_shared and number not in later)
                if is_stated:
                    return None
        return self._owned_uids(share, totals, changed)

    def _owned_uids(
        self, share: _Share, totals: list[tuple[Total, _Role]], changed: Collection[int]
    ) -> list[str]:
        """This node's own studies among those of a share, and among the `changed` ones."""
        owned = (
            total for total, role in totals if share in role.shares and role.keeper == self._node
        )
        uids = [uid for total in owned for uid in self._totals.study_uids(total)]
        for study in sorted(changed):
            rows = self._con.execute(
                "SELECT study_uid, origin FROM studies WHERE study = ?", (study,)
            )
            uids += [uid for uid, origin in rows if self._table.owner_of(origin) == self._node]
        return uids

    def _owns(self, holder: NodeId, *, stated: int, present: int) -> bool:
        """Whether this node has all of a holder's copies, except erased and restricted ones."""
        if self._has_last_copy(holder):
            return False
        if stated in (0, present):
            return True
        roots = self._con.execute(
            "SELECT root FROM withdrawn_copies WHERE holder = ? ORDER BY rowid DESC", (holder,)
        )
        withdrawn = [version_of(root) for (root,) in roots]
        if stated in accumulate(withdrawn, xor, initial=present):  # they may exceed the history
            return True
        if (undone := self._undo((holder, _Side.OWNS), stated ^ present)) is None:
            return False
        former, _ = undone
        return all(self._has(former[term], term) for term in former.keys() - withdrawn)

    def _undo(
        self, share: _Share, difference: int, *, by_uid: bool = False
    ) -> tuple[dict[int, _Entry], set[int]] | None:
        """Explain the difference between a stated digest and the present one; None if that fails.

        Returns the terms that only the stated digest has, each with its newest entry, and the
        studies whose present term it lacks.
        """
        if not difference:
            return {}, set()
        rows = self._con.execute(
            "SELECT entry, study, key, old, new, shrunk FROM term_history"
            " WHERE member = ? AND side = ? ORDER BY entry DESC",
            share,
        )
        history = [_Entry._make(row) for row in rows]
        terms = _terms_with_sum(difference, history, by_uid=by_uid)
        if terms is None:
            return None
        former = {}
        later = set()
        role_of = self._roles()
        for term, entry in terms.items():
            present = self._terms(entry.study, self._totals.of_study(entry.study), role_of)
            version = present.get((share, entry.key))
            if version is not None and (by_uid or version == term):
                later.add(entry.study)
            else:
                former[term] = entry
        return former, later

    def _has(self, entry: _Entry, version: int | None) -> bool:
        """Whether this node has all instances of a study's former version; with None, of any."""
        study = self._totals.of_study(entry.study)
        if study is None or study.keys != entry.key or study.placement.wanted == RESTRICTED:
            return False
        own_version = study.versions().get(self._node)
        return own_version is not None and (version in (None, own_version) or not entry.shrunk)


def _sum(totals: Iterable[tuple[Total, _Role]], share: _Share) -> _Digests:
    digests = _Digests()
    for total, role in totals:
        if holder := role.shares.get(share):
            digests.uids ^= total.keys
            digests.versions ^= total.versions()[holder]
    return digests


def _terms_with_sum(
    wanted: int, history: list[_Entry], *, by_uid: bool
) -> dict[int, _Entry] | None:
    """Terms of the first entries of a history that have this sum, each with its newest entry.

    A member hears of a new copy at once, but of other changes perhaps a day later. So any number of
    additions is combined with any number of other entries.
    """

    def terms(entry: _Entry) -> list[int]:
        return [
            entry.key if by_uid else version
            for version in (entry.old, entry.new)
            if version is not None
        ]

    def counts_by_sum(entries: list[_Entry]) -> dict[int, int]:
        """For each sum of some first entries, the smallest number of them that gives it."""
        counts = {0: 0}
        total = 0
        for count, entry in enumerate(entries, 1):
            for term in terms(entry):
                total ^= term
            counts.setdefault(total, count)
        return counts

    additions = [entry for entry in history if entry.old is None]
    others = [entry for entry in history if entry.old is not None]
    of_additions = counts_by_sum(additions)
    for total, count in counts_by_sum(others).items():
        if (added := of_additions.get(wanted ^ total)) is not None:
            found: dict[int, _Entry] = {}
            for entry in sorted(additions[:added] + others[:count]):
                for term in terms(entry):
                    if found.pop(term, None) is None:  # a term that occurs twice cancels out
                        found[term] = entry
            return found
    return None
