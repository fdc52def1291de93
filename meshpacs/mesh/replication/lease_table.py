"""`LeaseTable`: which members hold which studies, and their leases.

For each study one member is the *coordinator* (placement.py). It records who holds a copy, and its
*lease*: until when the holder keeps it. A *holder* records its own leases, and renews them daily.
The invariant: replication removes no copy unless `least` others stay for another day.

- A copy counts if its holder has the study's newest version, is not gone, has not failed a proof,
  and is allowed by the study's owner.
- To remove a copy, a holder stops renewing its lease, waits until that has ended, and only then
  asks the coordinator, which may have relied on the lease for another removal. The coordinator
  agrees only if enough others have leases for another day.
- A cached copy has no lease and never counts; it is dropped on the same condition.
- The owner's copy is never removed automatically. If it is lost, it is fetched back; the owner
  remembers a study even if nobody holds it any more.
- A study that the owner has deleted is only cached there when it is fetched again, as long as it
  has `least` copies elsewhere. Otherwise that copy counts, and stays.
- Coordinator and holders compare daily who holds a study, so that the holders agree on the next
  coordinator if the present one is gone. Each node is the authority on its own copies.

The tables are in the SQLite database of an open connection: a file of the node, or memory in the
simulation. The caller manages the transactions, and replies only after the commit, so that no crash
makes a node forget a lease or a release on which others rely.
"""

from collections.abc import Collection, Iterable

from meshpacs.common.ids import NodeId
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.coordinator_leases import CoordinatorLeases, OwedStudy
from meshpacs.mesh.replication.holder_leases import HolderLeases
from meshpacs.mesh.replication.lease_rows import FOREVER_S, LEASE_S, STILL_KEPT_S, StudyHolders
from meshpacs.mesh.replication.lease_schema import EXCLUDED, IS_KEPT, RESTRICTED, listed

__all__ = ["FOREVER_S", "LEASE_S", "STILL_KEPT_S", "LeaseTable", "OwedStudy", "StudyHolders"]


class LeaseTable(CoordinatorLeases, HolderLeases):
    """The copies that one node knows of. The methods here record changes of its own archive."""

    def hold_own(self, study: LeasedStudy, now_s: int, *, erased: bool = False) -> None:
        """Note a study that this node owns, or its new version.

        `erased`: instances were erased, so the newest version is smaller than the one before.
        """
        number = self._save_study(study, now_s)
        self._keep_leased_versions(study)
        self._con.execute(  # a holder that becomes an owner still has its lease
            "INSERT OR IGNORE INTO other_leases SELECT decider, study_uid FROM studies"  # noqa: S608
            " JOIN copies USING (study) WHERE study = ? AND holder = ? AND decider != holder"
            f" AND NOT leaving AND NOT {self._owned}",
            (number, self._node),
        )
        # Each of several owners coordinates, as any may erase its part.
        has_become_owner = self._con.execute(
            f"UPDATE studies SET origin = ? WHERE study = ? AND NOT {self._owned}",  # noqa: S608
            (study.origin, number),
        ).rowcount
        if has_become_owner:
            # Ending the leases makes this node ask for new ones, and send its own manifest.
            self._con.execute(
                "UPDATE copies SET leaving = 1, until_s = ? WHERE study = ?", (now_s, number)
            )
        # After an erasure, the larger version that others still hold must not be fetched back.
        self._con.execute(
            "UPDATE studies SET declined = ?4 AND EXISTS (SELECT 1 FROM copies WHERE study = ?1"
            " AND (holder = ?2 OR declined) AND held > ?3) WHERE study = ?1",
            (number, self._node, study.instances, erased),
        )
        self._save_copy(number, self._node, study, FOREVER_S)
        self._update([number])

    def set_added_to(self, study_uid: str, origin: NodeId | None, now_s: int) -> None:
        """Note whose study it is that this node has only added to; None if it owns a part."""
        if origin == self.added_to(study_uid) or (number := self._number(study_uid)) is None:
            return
        self._con.execute("DELETE FROM added_to WHERE study = ?", (number,))
        if origin is not None:
            self._con.execute("INSERT INTO added_to VALUES (?, ?)", (number, origin))
            self._con.execute("DELETE FROM ages WHERE study = ?", (number,))
            self._add_holders(number, [self.owner_of(origin)])  # so it is among the first to get it
        self._con.execute(  # the holders are asked again, and get the manifest that says so
            "UPDATE copies SET leaving = 1, until_s = ? WHERE study = ? AND holder != ?",
            (now_s, number, self._node),
        )
        self._update([number])

    def hold_copy(self, study: LeasedStudy, holders: Iterable[NodeId], now_s: int) -> None:
        """Note a copy that this node has made, and give it a lease.

        `holders` are the others that have it, according to the offer.
        """
        number = self._save_study(study, now_s)
        self._add_holders(number, holders)
        (origin,) = next(self._con.execute("SELECT origin FROM studies WHERE study = ?", (number,)))
        is_owner = self.owner_of(origin) == self._node
        until_s = FOREVER_S if is_owner else now_s + LEASE_S
        self._save_copy(number, self._node, study, until_s)
        self._update([number])

    def hold_offered(
        self, study: LeasedStudy, offerer: NodeId, holders: Iterable[NodeId], now_s: int
    ) -> None:
        """Like `hold_copy`, but the leases for the study's other owners keep their versions.

        Two owners can have the same instances with other contents, and so with other roots.
        """
        same_size = self._con.execute(
            "SELECT study_uid, origin, copies.root, held, size"
            " FROM copies JOIN studies USING (study)"
            " WHERE study_uid = ? AND holder = ? AND held = ? AND ? NOT IN (decider, origin)",
            (study.study_uid, self._node, study.instances, offerer),
        ).fetchone()
        copy = study if same_size is None else LeasedStudy(*same_size)
        self._keep_leased_versions(copy)
        self.hold_copy(copy, holders, now_s)
        self.lease_version(offerer, study)

    def forget_own(
        self, study_uid: str, *, declined: bool = False, cached_at: Iterable[NodeId] = ()
    ) -> None:
        """Record that this node's copy was removed or lost.

        `declined` means that a user deleted it, so this node must not fetch it again by itself. The
        members in `cached_at` have the study, perhaps without a lease.
        """
        self._to_be_deleted.discard(study_uid)
        number = self._number(study_uid)
        if number is not None:
            self._con.execute("UPDATE studies SET declined = ? WHERE study = ?", (declined, number))
            self._con.execute(
                f"INSERT OR IGNORE INTO absent SELECT study FROM studies"  # noqa: S608
                f" WHERE study = ? AND {self._owned}",
                (number,),
            )
            self._con.executemany(  # as if their leases had ended: they are asked for new ones
                "INSERT OR IGNORE INTO copies SELECT study, ?, root, instances, bytes, changed_s,"
                " 1, 0 FROM studies JOIN absent USING (study) WHERE study = ?",
                [(holder, number) for holder in cached_at],
            )
            self._remove_copy(number, self._node)
            self._update([number])

    def forget_study(self, study_uid: str) -> None:
        """Forget who holds a study, because it was erased everywhere."""
        number = self._number(study_uid)
        self._note_withdrawn(number)
        self._remove_study(number)

    def _note_withdrawn(self, number: int | None) -> None:
        """Remember the copies of our study: an absent holder's statement still has them."""
        self._con.execute(
            "INSERT INTO withdrawn_copies SELECT holder, copies.root"  # noqa: S608
            " FROM copies JOIN studies USING (study)"
            f" WHERE study = ? AND holder != ? AND NOT leaving AND {self._owned}",
            (number, self._node),
        )

    def set_restricted(self, study_uid: str, *, restricted: bool) -> bool:
        """Note whether this node has restricted a study: then no other copy counts or is made.

        Returns whether a restriction has ended.
        """
        row = self._con.execute(
            f"SELECT study, wanted, {self._owned} FROM studies WHERE study_uid = ?",  # noqa: S608
            (study_uid,),
        ).fetchone()
        if row is None:
            return False
        number, wanted, is_owner = row
        if restricted and not is_owner:
            self._remove_study(number)
        elif restricted or wanted == RESTRICTED:
            self._con.execute(
                "UPDATE studies SET wanted = ? WHERE study = ?",
                (RESTRICTED if restricted else 0, number),
            )
            if restricted:
                self._note_withdrawn(number)
                self._con.execute(
                    "DELETE FROM copies WHERE study = ? AND holder != ?", (number, self._node)
                )
            self._update([number])
        return bool(wanted == RESTRICTED and not restricted)

    def absent(self, *, only_deleted: bool = False) -> list[str]:
        """The own studies whose copy here was deleted or lost."""
        select = "SELECT study_uid FROM absent CROSS JOIN studies USING (study) WHERE declined >= ?"
        return [study_uid for (study_uid,) in self._con.execute(select, (only_deleted,))]

    def may_be_cached(self, study_uid: str) -> bool:
        """Whether an own study was deleted here, and has enough copies without one here."""
        found = self._con.execute(
            "SELECT 1 FROM studies JOIN absent USING (study)"
            " WHERE study_uid = ? AND declined AND good >= ?",
            (study_uid, self.least),
        )
        return found.fetchone() is not None

    def stranded(self, others: Collection[NodeId], allowed: Collection[NodeId]) -> dict[str, int]:
        """The deleted studies that must come back if only these of the other members are allowed.

        They are at a member that is barred by this change, and too few others could take its
        place. Each has its size.
        """
        barred = set(others).difference(allowed)
        if len(others) - len(barred) >= self.least:
            return {}
        rows = self._con.execute(
            "SELECT study_uid, bytes FROM absent CROSS JOIN studies USING (study)"  # noqa: S608
            f" CROSS JOIN copies USING (study) WHERE declined AND holder IN {listed(barred)}"
            f" AND NOT leaving AND NOT {EXCLUDED}"
        )
        return dict(rows)

    def lost(self) -> dict[str, bool]:
        """This clinic's studies that no member is known to keep, and whether each is restricted."""
        rows = self._con.execute(
            "SELECT study_uid, wanted FROM studies INDEXED BY studies_uncounted"  # noqa: S608
            f" WHERE good = 0 AND {self._owned} AND NOT EXISTS (SELECT 1 FROM copies"
            f" WHERE copies.study = studies.study AND {IS_KEPT}"
            " AND (holder = ? OR holder NOT IN gone)) ORDER BY study",
            (self._node,),
        )
        return {study_uid: wanted == RESTRICTED for study_uid, wanted in rows}
