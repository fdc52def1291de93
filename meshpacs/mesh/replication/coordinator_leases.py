"""`CoordinatorLeases`: the coordinator's side of the `LeaseTable`.

It records the holders' leases, lists the studies that lack copies, and agrees to removals.
"""

from collections.abc import Iterable, Sequence

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.limits import MAX_UNKNOWN_STUDIES_PER_MEMBER
from meshpacs.common.structs import Frozen
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.lease_rows import LEASE_S, STILL_KEPT_S, LeaseRows, StudyHolders
from meshpacs.mesh.replication.lease_schema import EXCLUDED


class OwedStudy(Frozen):
    """A study that lacks copies."""

    study: LeasedStudy
    lacking: int
    holders: tuple[NodeId, ...]
    """The members that hold any version of the study and are not gone, this node included."""
    settled: tuple[NodeId, ...]
    """Members that get no offer: their copy counts, their proof was wrong, or a user deleted the
    study there. Other holders are asked first, because they lack only a part of it or its lease."""
    allowed: tuple[NodeId, ...] = ()
    """The members that may hold the study; empty: all."""
    fetch_back: bool = False
    """Whether the study has enough copies, but this node owns it and has lost its own."""
    users: tuple[NodeId, ...] = ()
    """The members that have used the study."""
    cached: tuple[NodeId, ...] = ()
    """The members of `users` that have all of the study in their cache."""
    needed: int = 0
    """How many of the `lacking` copies it takes to reach `least`. The others are extra copies."""

    def can_get(self, node: NodeId) -> bool:
        """Whether a member can get an offer."""
        return node not in self.settled and (not self.allowed or node in self.allowed)


class LeasedElsewhere(Frozen):
    """This node's copy of a study that it owns, and who else keeps exactly these instances."""

    study_uid: str
    root: Digest
    bytes: int
    holders: tuple[NodeId, ...]


class CoordinatorLeases(LeaseRows):
    """The studies whose copies this node coordinates."""

    def owed(self, most: int, skip: int = 0) -> tuple[OwedStudy, ...]:
        """The studies that lack copies: first those with the fewest copies, then the newest.

        The first `skip` of them are left out.
        """
        rows = self._con.execute(
            "SELECT study, lacking, declined, good, good >= max(wanted, ?), study_uid, origin,"
            " root, instances, bytes FROM studies WHERE lacking > 0"
            " ORDER BY good, changed_s DESC, study DESC LIMIT ? OFFSET ?",
            (self.least, most, skip),
        ).fetchall()
        owed = []
        for number, lacking, declined, good, enough, *leased in rows:
            study = LeasedStudy(*leased)
            copies = self._con.execute(
                "SELECT holder, failed OR (root = ? AND NOT leaving) FROM copies"
                " WHERE study = ? AND (holder = ? OR holder NOT IN (SELECT node FROM gone))"
                " ORDER BY holder",
                (study.root, number, self._node),
            ).fetchall()
            holders = tuple(NodeId(holder) for holder, _ in copies)
            settled = [NodeId(holder) for holder, is_settled in copies if is_settled]
            if declined and self._node not in settled:
                settled.append(self._node)
            allowed = self.allowed_for(study.study_uid, study.origin)
            users = self._con.execute(
                "SELECT DISTINCT clinic, instances >= ?2 FROM retrievals"
                " LEFT JOIN cached_at USING (study_uid, clinic) WHERE study_uid = ?1 ORDER BY 1",
                (study.study_uid, study.instances),
            ).fetchall()
            fetch_back = bool(enough) and study.study_uid not in self._to_be_deleted
            owed.append(
                OwedStudy(
                    study, lacking, holders, tuple(settled), allowed, fetch_back,
                    tuple(NodeId(user) for user, _ in users),
                    tuple(NodeId(user) for user, is_whole in users if is_whole),
                    max(0, self.least - good),
                )
            )  # fmt: skip
        return tuple(owed)

    def set_wanted(self, study_uid: str, wanted: int) -> None:
        """Set the number of clinics that should hold a study."""
        number = self._number(study_uid)
        if number is not None:
            self._con.execute(
                "UPDATE studies SET wanted = ? WHERE study = ? AND wanted >= 0", (wanted, number)
            )
            self._update([number])

    def replace_own(self, *study_uids: str) -> None:
        """Have one more copy made of these own studies, which are to be deleted, and no others."""
        changed = self._to_be_deleted.symmetric_difference(study_uids)
        self._to_be_deleted = set(study_uids)
        added = [(uid,) for uid in changed.intersection(study_uids)]
        self._con.executemany("DELETE FROM lowered WHERE study_uid = ?", added)
        numbers = map(self._number, sorted(changed))
        self._update([number for number in numbers if number is not None])

    def set_proved(self, holder: NodeId, study_uid: str, *, proved: bool) -> None:
        """Note whether a holder has proved that it has its copy.

        A holder that has stopped renewing is not marked, so it can get a new lease at once.
        """
        number = self._number(study_uid)
        if number is not None:
            self._con.execute(
                "UPDATE copies SET failed = ? WHERE study = ? AND holder = ? AND NOT leaving",
                (not proved, number, holder),
            )
            self._update([number])

    def note_undelivered(self, study_uid: str, now_s: int) -> None:
        """Note that for a day the holders have not delivered a study's newest version.

        The copies of holders that were online meanwhile stop counting until they are proved.
        """
        number = self._number(study_uid)
        if number is not None:
            self._con.execute(
                "UPDATE copies SET failed = 1 WHERE study = ?1 AND holder != ? AND until_s > ?"
                " AND root = (SELECT root FROM studies WHERE study = ?1)",
                (number, self._node, now_s + STILL_KEPT_S),
            )
            self._update([number])

    def release(
        self, holder: NodeId, studies: Iterable[LeasedStudy], now_s: int
    ) -> tuple[str, ...]:
        """Decide which copies a holder may remove; return their studies, and stop counting them.

        `studies` are the versions that it holds. They are recorded first, because one may be newer
        than any known here: then no other lease covers it, and the removal is refused. A released
        copy is forgotten in the same transaction, so two holders never rely on each other.
        """
        still_s = now_s + STILL_KEPT_S
        released = []
        named = {study.study_uid: study for study in studies}
        for study_uid, (number, _) in self._known(holder, named.values(), now_s).items():
            study = named[study_uid]
            self._save_copy(number, holder, study, now_s, leaving=True)
            self._update([number])
            if len(self._leased_others(number, holder, now_s)) >= self.least:
                self._con.execute(  # keep the own copy that long, even under another coordinator
                    "UPDATE copies SET until_s = max(until_s, ?) WHERE study = ? AND holder = ?",
                    (still_s, number, self._node),
                )
                self._remove_copy(number, holder)
                self._update([number])
                released.append(study.study_uid)
        return tuple(released)

    def confirm(self, asker: NodeId, studies: Iterable[LeasedStudy], now_s: int) -> tuple[str, ...]:
        """Return the studies whose cached copy a member may drop, as enough others have leases.

        A member that has lost its records may mistake a leased copy for a cached one, and is
        refused.
        """
        confirmed = []
        for study in studies:
            found = self._con.execute(
                "SELECT study FROM studies WHERE study_uid = ? AND root = ? AND decider = ?"
                " AND NOT EXISTS (SELECT 1 FROM copies WHERE copies.study = studies.study"
                "  AND holder = ? AND (NOT leaving OR until_s > ?))",
                (study.study_uid, study.root, self._node, asker, now_s),
            ).fetchone()
            if found and len(self._leased_others(found[0], asker, now_s)) >= self.least:
                confirmed.append(study.study_uid)
        return tuple(confirmed)

    def leased_elsewhere(self, now_s: int, study_uid: str = "") -> list[LeasedElsewhere]:
        """All own studies that are here, or one, with the holders that justify a removal."""
        rows = self._con.execute(
            "SELECT study, study_uid, copies.root, size, copies.root = studies.root"  # noqa: S608
            f" FROM studies CROSS JOIN copies USING (study) WHERE holder = ?1 AND {self._owned}"
            f" AND study_uid {'=' if study_uid else '>'} ?2"
            " AND study NOT IN (SELECT study FROM added_to) ORDER BY study",
            (self._node, study_uid),
        ).fetchall()
        return [
            LeasedElsewhere(
                uid, root, size, self._leased_others(number, self._node, now_s) if is_newest else ()
            )
            for number, uid, root, size, is_newest in rows
        ]

    def _leased_others(self, number: int, holder: NodeId, now_s: int) -> tuple[NodeId, ...]:
        """The members except `holder` that keep a study's newest version for another day."""
        # A lease for more than `LEASE_S` from now was noted while this clock was wrong.
        rows = self._con.execute(
            "SELECT holder FROM copies JOIN studies USING (study) WHERE study = ?"  # noqa: S608
            " AND holder != ? AND copies.root = studies.root AND NOT leaving AND NOT failed"
            " AND (holder = ? OR until_s BETWEEN ? AND ?)"
            f" AND holder NOT IN (SELECT node FROM gone) AND NOT {EXCLUDED}",
            (number, holder, self._node, max(now_s + STILL_KEPT_S, self._started_s + LEASE_S),
             now_s + LEASE_S),
        )  # fmt: skip
        return tuple(NodeId(other) for (other,) in rows)

    def differences(
        self, holder: NodeId, until_s: int, digests: tuple[bytes, ...], now_s: int
    ) -> list[int]:
        """Compare a holder's leases with the recorded ones; return the groups that differ.

        Its leases in all other groups are renewed.
        """
        count = len(digests)
        own = self.digests(holder, self._node, count)
        differing = {group: None for group in range(count) if own[group] != digests[group]}
        renewed = [
            (min(until_s, now_s + LEASE_S), number, holder)
            for number, key in self._con.execute(
                f"SELECT study, key FROM {self._leases_of(holder)}"  # noqa: S608
                " WHERE holder = ? AND decider = ? AND NOT leaving",
                (holder, self._node),
            )
            if key & count - 1 not in differing
        ]
        self._con.executemany(
            "UPDATE copies SET until_s = ? WHERE study = ? AND holder = ?", renewed
        )
        self._con.execute("DELETE FROM withdrawn_copies WHERE holder = ?", (holder,))
        return list(differing)

    def record(
        self,
        holder: NodeId,
        until_s: int,
        studies: Sequence[StudyHolders],
        now_s: int,
        group: tuple[int, int] | None = None,
    ) -> tuple[tuple[NodeId, ...], ...]:
        """Record a holder's leases; return who holds each of these studies.

        With `group` (its number and the number of groups) these are all its leases in that group;
        those recorded before and not among them are not renewed. No holders are returned for a
        study that this node neither holds nor coordinates, or that is beyond the limit for unknown
        ones.
        """
        until_s = min(until_s, now_s + LEASE_S)  # the holder's clock may be wrong
        touched: dict[int, None] = {}
        known = self._known(holder, [study for study, _ in studies], now_s)
        for study, others in studies:
            if study.study_uid not in known:
                continue
            number, is_new = known[study.study_uid]
            # The owner of a study knows its holders, unless it has lost its records.
            named = others if is_new or study.origin != self._node else ()
            self._add_holders(number, named)
            if study.origin != self._node:
                self._con.execute(
                    "INSERT OR REPLACE INTO further_origins SELECT study, ?2, ?3 FROM studies"
                    " WHERE study = ?1 AND origin != ?3",
                    (number, holder, study.origin),
                )
            self._save_copy(number, holder, study, until_s)
            touched[number] = None
        if group is not None:
            missing = [
                number
                for number, _ in self._leased(holder, self._node, group)
                if number not in touched
            ]
            self._con.executemany(
                "UPDATE copies SET leaving = 1, failed = 0, until_s = max(until_s, ?)"
                " WHERE study = ? AND holder = ?",
                [(now_s, number, holder) for number in missing],
            )
            touched |= dict.fromkeys(missing)
        self._update(touched)
        return tuple(self.named_holders(study.study_uid) for study, _ in studies)

    def _known(
        self, holder: NodeId, studies: Iterable[LeasedStudy], now_s: int
    ) -> dict[str, tuple[int, bool]]:
        """Find studies that a member names, or add them; returns their numbers, and which are new.

        Studies beyond the limit for unknown ones are left out. This node learns of them once it has
        fetched some of the others, because holders name them again every day.
        """
        known: dict[str, tuple[int, bool]] = {}
        space: int | None = None
        for study in studies:
            number = self._number(study.study_uid)
            if number is not None:
                known.setdefault(study.study_uid, (number, False))
                continue
            if space is None:
                (unknown,) = self._con.execute(
                    "SELECT count(*) FROM (SELECT 1 FROM copies JOIN studies USING (study)"
                    " WHERE holder = ? AND decider = ?2 AND NOT declined AND NOT EXISTS"
                    "  (SELECT 1 FROM copies AS own WHERE own.study = studies.study"
                    "   AND own.holder = ?2) LIMIT ?)",
                    (holder, self._node, MAX_UNKNOWN_STUDIES_PER_MEMBER),
                ).fetchone()
                space = MAX_UNKNOWN_STUDIES_PER_MEMBER - unknown
            if space > 0:
                space -= 1
                known[study.study_uid] = self._save_study(study, now_s), True
        return known
