"""`HolderLeases`: the holder's side of the `LeaseTable`. It renews and ends this node's leases."""

from collections.abc import Callable, Collection, Iterable

from meshpacs.common.ids import NodeId
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.lease_rows import LEASE_S, STILL_KEPT_S, LeaseRows, StudyHolders

GROUP_STUDIES = 32
"""Approximate number of studies per group; each group is compared by one digest."""

MAX_GROUPS = 4096

_HELD = (
    "SELECT until_s, study_uid, origin, copies.root, held, size"
    " FROM copies JOIN studies USING (study)"
)


class HolderLeases(LeaseRows):
    """The copies that this node keeps for other coordinators."""

    def make_space(
        self, excess_bytes: int, is_kept: Callable[[str], bool] = lambda _: False
    ) -> None:
        """Stop renewing leases of copies for others, until `excess_bytes` will become free.

        Studies with the most holders come first, then the oldest. `is_kept` says whether a study
        must stay here, so that no space can be expected from it.
        """
        if excess_bytes <= 0:
            return
        rows = self._con.execute(
            "SELECT study_uid, size, leaving,"  # noqa: S608
            " (SELECT count(*) FROM copies AS others WHERE others.study = studies.study) AS held"
            " FROM copies JOIN studies USING (study)"
            f" WHERE holder = ?1 AND decider != ?1 AND NOT {self._owned}"
            " ORDER BY leaving DESC, held DESC, changed_s, study",
            (self._node,),
        )
        chosen = []
        for study_uid, size, leaving, _ in rows:
            if excess_bytes <= 0:
                break
            if is_kept(study_uid):
                continue
            excess_bytes -= size
            if not leaving:
                chosen.append(study_uid)
        self.stop_renewing(chosen)

    def excluded(self) -> tuple[str, ...]:
        """Studies that this node keeps with a lease, although their owners do not allow it."""
        rows = self._con.execute(
            "SELECT study_uid FROM studies CROSS JOIN copies USING (study) WHERE origin IN"
            " (SELECT origin FROM allowed EXCEPT SELECT origin FROM allowed WHERE holder = ?1)"
            " AND holder = ?1 AND decider != ?1 AND NOT leaving",
            (self._node,),
        )
        return tuple(study_uid for (study_uid,) in rows)

    def renew(self, to: NodeId, now_s: int) -> tuple[int, tuple[bytes, ...]]:
        """Renew this node's leases with a coordinator; return the new end and the digests.

        Commit before sending: the coordinator releases other copies in reliance on this lease.
        """
        until_s = now_s + LEASE_S
        self._con.execute("DELETE FROM other_leases WHERE coordinator = ?", (to,))
        self._con.execute("DELETE FROM leased_versions WHERE coordinator = ?", (to,))
        count = self._con.execute(
            "UPDATE copies SET until_s = ?1 WHERE holder = ?2 AND NOT leaving"
            " AND study IN (SELECT study FROM studies WHERE decider = ?3)",
            (until_s, self._node, to),
        ).rowcount
        groups = 1
        while groups * GROUP_STUDIES < count and groups < MAX_GROUPS:
            groups *= 2
        return until_s, self.digests(self._node, to, groups)

    def leases(self, to: NodeId, group: tuple[int, int]) -> tuple[StudyHolders, ...]:
        """This node's leases with a coordinator in one group."""
        return tuple(
            (study, self.named_holders(study.study_uid))
            for _, study in self._leased(self._node, to, group)
        )

    def lease(self, study_uid: str, to: NodeId | None = None) -> tuple[int, StudyHolders] | None:
        """This node's lease of one study, in the version for `to`, and its end; None if none."""
        found = self._con.execute(
            "SELECT until_s, study_uid, origin, coalesce(v.root, c.root), coalesce(v.held, c.held),"
            " coalesce(v.size, c.size) FROM copies c JOIN studies USING (study)"
            " LEFT JOIN leased_versions v ON v.study = c.study AND coordinator = ?"
            " WHERE study_uid = ? AND c.holder = ? AND NOT leaving",
            (to, study_uid, self._node),
        ).fetchone()
        if found is None:
            return None
        until_s, *study = found
        return until_s, (LeasedStudy(*study), self.named_holders(study_uid))

    def lease_version(self, to: NodeId, study: LeasedStudy) -> None:
        """Note the version of this node's copy that a member gets a lease for."""
        number = self._number(study.study_uid)
        self._con.execute(
            "DELETE FROM leased_versions WHERE study = ? AND coordinator = ?", (number, to)
        )
        self._con.execute(
            "INSERT INTO leased_versions SELECT study, ?1, ?2, ?3, ?4, holder FROM copies"
            " WHERE study = ?5 AND holder = ?6 AND holder != ?1 AND root != ?2",
            (to, study.root, study.instances, study.bytes, number, self._node),
        )

    def _keep_leased_versions(self, new: LeasedStudy) -> None:
        """Before this node's copy changes, note the version that its coordinators know."""
        self._con.execute(
            "INSERT OR IGNORE INTO leased_versions"
            " SELECT study, coordinator, copies.root, held, size, holder"
            " FROM studies JOIN copies USING (study) JOIN"
            " (SELECT coordinator FROM other_leases WHERE study_uid = ?1"
            "  UNION SELECT decider FROM studies WHERE study_uid = ?1)"
            " WHERE study_uid = ?1 AND holder = ?2 AND coordinator != ?2 AND copies.root != ?3",
            (new.study_uid, self._node, new.root),
        )

    def held(self, study_uids: Iterable[str]) -> tuple[LeasedStudy, ...]:
        """This node's copies of these studies, with or without a lease."""
        found = [
            self._con.execute(
                f"{_HELD} WHERE study_uid = ? AND holder = ?", (study_uid, self._node)
            ).fetchone()
            for study_uid in study_uids
        ]
        return tuple(LeasedStudy(*copy[1:]) for copy in found if copy is not None)

    def set_holders(self, by: NodeId, study_uid: str, holders: Collection[NodeId]) -> None:
        """Store a study's holders, as the member `by` has listed them in reply to a lease.

        An empty list means that `by` neither holds nor coordinates the study. The list of a
        further owner only adds holders, as that owner does not know the leases for the first.
        """
        number = self._number(study_uid)
        if number is None:
            return
        if holders:
            self._con.execute(
                "DELETE FROM copies WHERE study = ?1 AND holder != ?2"
                " AND (SELECT ?3 IN (decider, origin) FROM studies WHERE study = ?1)",
                (number, self._node, by),
            )
            self._add_holders(number, holders)
            self._con.execute(
                "INSERT OR IGNORE INTO other_leases SELECT ?1, study_uid FROM studies"
                " WHERE study = ?2 AND decider != ?1 AND origin != ?1",
                (by, number),
            )
        else:
            self._remove_copy(number, by)
        self._update([number])

    def stop_renewing(self, study_uids: Iterable[str]) -> None:
        """Stop renewing this node's leases of these studies, as the first step of a removal.

        Studies that this node coordinates are skipped.
        """
        for study_uid in study_uids:
            for (number,) in self._con.execute(
                "SELECT study FROM studies WHERE study_uid = ? AND decider != ?",
                (study_uid, self._node),
            ).fetchall():
                self._con.execute(
                    "UPDATE copies SET leaving = 1 WHERE study = ? AND holder = ?",
                    (number, self._node),
                )
                self._update([number])

    def end_surplus(self, coordinator: NodeId, study_uids: Iterable[str]) -> bool:
        """Stop renewing leases that their coordinator calls surplus; True if there were any."""
        leased = (
            "SELECT 1 FROM copies JOIN studies USING (study)"
            " WHERE study_uid = ? AND holder = ? AND decider = ? AND NOT leaving"
        )
        ending = [
            study_uid
            for study_uid in study_uids
            if self._con.execute(leased, (study_uid, self._node, coordinator)).fetchone()
        ]
        self.stop_renewing(ending)
        return bool(ending)

    def releasable(self, now_s: int) -> dict[NodeId, tuple[str, ...]]:
        """By coordinator, the studies whose leases have ended, so that removal can be requested."""
        found: dict[NodeId, list[str]] = {}
        for to, study_uid in self._con.execute(
            "SELECT decider, study_uid FROM copies JOIN studies USING (study)"
            " WHERE +holder = ? AND leaving AND until_s < ? ORDER BY decider, study_uid",
            (self._node, now_s),
        ):
            found.setdefault(NodeId(to), []).append(study_uid)
        return {to: tuple(study_uids) for to, study_uids in found.items()}

    def is_releasable(self, study_uid: str, now_s: int) -> bool:
        """Whether a copy can still be removed, after the coordinator has agreed.

        Meanwhile its lease may have been renewed, because somebody offered the study.
        """
        found = self._con.execute(
            "SELECT 1 FROM copies JOIN studies USING (study)"
            " WHERE study_uid = ? AND holder = ? AND leaving AND until_s < ?",
            (study_uid, self._node, now_s),
        ).fetchone()
        return found is not None

    def resume_renewing(self, study_uids: Iterable[str], now_s: int) -> None:
        """Renew the leases of copies whose removal is still refused a day after the lease ended."""
        for study_uid in study_uids:
            resumed = self._con.execute(
                "UPDATE copies SET leaving = 0, until_s = ? WHERE holder = ? AND leaving"
                " AND until_s < ? AND study = (SELECT study FROM studies WHERE study_uid = ?)"
                " RETURNING study",
                (now_s + LEASE_S, self._node, now_s - STILL_KEPT_S, study_uid),
            ).fetchall()
            self._update([number for (number,) in resumed])
