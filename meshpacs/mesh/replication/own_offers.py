"""`OwnOffers`: chooses the members that are offered a study, and repeats or gives up the offers.

Both sides keep an offer until the copy has a lease, so that they continue it after a crash. The
other side is in `accepted_offers.py`. The table is in the database of the `LeaseTable`.
"""

import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Mutable, field, replace
from meshpacs.mesh.protocol.messages import LeasedStudy, OfferAnswer
from meshpacs.mesh.replication.extra_copies import room_for_extra
from meshpacs.mesh.replication.lease_table import LeaseTable, OwedStudy, StudyHolders
from meshpacs.mesh.replication.placement import Candidate, choose_holder
from meshpacs.mesh.replication.policy import POLICY, Policy

ROUND_STUDIES = 256
"""Maximum studies for which holders are chosen in one round."""

OPEN_OFFERS = 64
"""Maximum studies that one member has accepted and not copied yet. Few, so that a new study does
not wait behind many old ones, and a slow member does not get all of them."""

ASK_AGAIN_S = 600
"""Seconds after which an offer is repeated, to see whether the member still copies the study."""

UNREACHED_S = 3600
"""Seconds without an answer after which another member gets the study."""

DELIVER_S = 24 * 3600
"""Seconds after which another member gets a study that is accepted and not copied."""

REFUSED_S = 6 * 3600
"""Seconds for which a member is not asked again for a study that it refused or did not copy."""

DEFERRED_S = 3600
"""Seconds for which a user's policy on a node may leave a needed copy unplaced."""

MAX_DEFERRED = ROUND_STUDIES // 2
"""Maximum studies that wait so while nothing is copied. More keep older ones out of a round."""

SCHEMA = """
-- Studies that were offered to members, until their leases are recorded.
CREATE TABLE IF NOT EXISTS offers (
    study_uid TEXT    NOT NULL,
    holder    BLOB    NOT NULL,
    root      BLOB    NOT NULL,            -- of the offered state
    since_s   INTEGER NOT NULL,            -- when it was offered first
    heard_s   INTEGER NOT NULL,            -- when the member last answered; 0: not yet
    due_s     INTEGER NOT NULL,            -- when it is offered again
    refused   INTEGER NOT NULL DEFAULT 0,  -- the member is not asked until `due_s`
    PRIMARY KEY (study_uid, holder)
) WITHOUT ROWID;
"""


class _Round(Mutable):
    """The state of one call of `plan_offers`, so that each choice sees the earlier ones."""

    now_s: int
    hours: Mapping[NodeId, int]
    would_soon_be_moved: Callable[[Candidate, LeasedStudy, int], bool]
    places_overdue: bool
    members: dict[NodeId, Candidate]
    """The partners and the other members, with the space that this round's offers will take."""
    open_offers: Counter[NodeId]
    is_idle: bool
    """Whether no offer was open when the round began."""
    deferred: dict[str, int] = field(default_factory=dict)
    """Since when each study has waited for the policy to place it."""

    def count_offer(self, member: Candidate, study: LeasedStudy) -> None:
        self.open_offers[member.node] += 1
        self.members[member.node] = replace(member, used_bytes=member.used_bytes + study.bytes)


class OwnOffers:
    """The offers that this node has made."""

    def __init__(
        self, con: sqlite3.Connection, node: NodeId, table: LeaseTable, policy: Policy = POLICY
    ) -> None:
        """`table` must use the same database connection."""
        con.executescript(SCHEMA)
        self._con = con
        self._node = node
        self._table = table
        self._policy = policy
        self._deferred: dict[str, int] = {}
        """Since when each study of the last round has waited for the policy to place it."""

    def plan_offers(
        self,
        members: Iterable[Candidate],
        hours: Mapping[NodeId, int],
        now_s: int,
        others: Iterable[Candidate] = (),
        would_soon_be_moved: Callable[[Candidate, LeasedStudy, int], bool] = lambda *_: False,
        *,
        places_overdue: bool = False,
        postponed: Collection[str] = (),
    ) -> dict[NodeId, tuple[StudyHolders, ...]]:
        """Choose holders for the studies that lack copies; return what to offer to each member now.

        The offers are in the order in which copies shall be made. `members` are the partners and
        this node, which repairs its own copy if it is damaged. `hours` has each member's usual
        hours. `others` are the members that are online, even full ones. Those that are not partners
        get only studies that they use, or a needed copy that fits nowhere.

        A member from which a copy `would_soon_be_moved` gets it only if no other can. With
        `places_overdue`, the default policy places the needed copies that this table's policy
        defers for too long, even at `others`. The `postponed` studies are not offered.
        """
        self._end_offers(now_s)
        open_offers = Counter[NodeId]()
        for holder, count in self._con.execute(
            "SELECT holder, count(*) FROM offers WHERE NOT refused GROUP BY holder"
        ):
            open_offers[NodeId(holder)] = count
        partners = {member.node: member for member in members}
        round_ = _Round(
            now_s=now_s,
            hours=hours,
            would_soon_be_moved=would_soon_be_moved,
            places_overdue=places_overdue,
            members={member.node: member for member in others} | partners,
            open_offers=open_offers,
            is_idle=not open_offers,
        )
        offers: dict[NodeId, list[StudyHolders]] = {}
        unplaced = []
        for owed in self._table.owed(ROUND_STUDIES + open_offers.total() + len(postponed)):
            study = owed.study
            if study.study_uid in postponed:
                continue
            offered_to, open_count, due = self._earlier_offers(owed, now_s)
            preferred = (*partners, *owed.users)
            if self._table.added_to(study.study_uid):  # its owner has other partners
                preferred += (*owed.holders, *owed.allowed)

            # Choose a holder for each lacking copy that has no open offer.
            for position in range(open_count, owed.lacking):
                is_needed = position < owed.needed  # to reach `least`; else it is an extra copy
                chosen = self._next_holder(round_, owed, preferred, offered_to, is_needed=is_needed)
                if chosen is None:
                    if is_needed:
                        unplaced.append(owed)
                    break
                # The following choices must see this offer, and the space that it takes.
                offered_to.add(chosen.node)
                round_.count_offer(chosen, study)
                due.append(chosen.node)
            for holder in due:
                self.note_offer(study, holder, now_s)
                offers.setdefault(holder, []).append((study, self._sources(owed)))
        self._deferred = round_.deferred
        for holder, owed in self._ask_for_space(unplaced, round_.members.values()):
            self.note_offer(owed.study, holder, now_s)
            offers.setdefault(holder, []).append((owed.study, self._sources(owed)))
        return {holder: tuple(studies) for holder, studies in offers.items()}

    def _sources(self, owed: OwedStudy) -> tuple[NodeId, ...]:
        """The holders that an offer names. The new holder wants all that any of them has.

        A member without a lease here may have only another owner's version, which it gives to that
        owner's holders alone. The copy would wait for that version for ever. So such a member is
        named only if this node cannot supply the study, or has only added to it.
        """
        uid = owed.study.study_uid
        is_here = any(copy.root == owed.study.root for copy in self._table.held([uid]))
        if not is_here or self._table.added_to(uid):
            return owed.holders
        leased = self._table.named_holders(uid)
        return tuple(holder for holder in owed.holders if holder in leased)

    def _next_holder(
        self,
        round_: _Round,
        owed: OwedStudy,
        preferred: Sequence[NodeId],
        offered_to: Collection[NodeId],
        *,
        is_needed: bool,
    ) -> Candidate | None:
        """Choose the member that is offered a study's next copy; None if the copy must wait.

        This table's policy chooses among the `preferred` members. If it is overruled, the default
        policy chooses among all.
        """
        may_overrule = round_.places_overdue and is_needed
        nodes = (*preferred, *round_.members) if may_overrule else preferred
        unasked = [node for node in dict.fromkeys(nodes) if node not in offered_to]
        eligible = self._eligible(round_, owed, unasked, is_needed=is_needed)
        too_old = {
            member.node
            for member in eligible
            if member.node not in (self._node, *owed.holders)
            and round_.would_soon_be_moved(member, owed.study, round_.now_s)
        }
        if not may_overrule:
            return self._choose(self._policy, owed, eligible, too_old, round_.hours)
        candidates = [member for member in eligible if member.node in preferred]
        chosen = self._choose(self._policy, owed, candidates, too_old, round_.hours)
        if chosen is not None:
            return chosen

        # The policy defers a needed copy. It may do so only for a while.
        since_s = self._deferred_since(owed.study.study_uid)
        round_.deferred[owed.study.study_uid] = since_s
        is_overdue = abs(round_.now_s - since_s) >= DEFERRED_S
        is_stuck = round_.is_idle and len(round_.deferred) > MAX_DEFERRED
        if is_overdue or is_stuck:
            return self._choose(POLICY, owed, eligible, too_old, round_.hours)
        return None

    def _eligible(
        self, round_: _Round, owed: OwedStudy, nodes: Iterable[NodeId], *, is_needed: bool
    ) -> list[Candidate]:
        """Those of these members that may be offered a copy of the study now."""
        if owed.fetch_back:  # the others have enough copies, and only this owner's is lacking
            nodes = [node for node in nodes if node == self._node]
        return [
            member
            for member in map(round_.members.get, nodes)
            if member is not None
            and owed.can_get(member.node)
            and round_.open_offers[member.node] < OPEN_OFFERS
            and (is_needed or _takes_extra(member, owed.study))
        ]

    def _earlier_offers(self, owed: OwedStudy, now_s: int) -> tuple[set[NodeId], int, list[NodeId]]:
        """Return who was offered a study, how many offers are open, and who is to be asked again.

        An open offer is repeated when it is due, or at once if the study has changed.
        """
        offered_to: set[NodeId] = set()
        open_count = 0
        due: list[NodeId] = []
        for holder, root, due_s, refused in self._con.execute(
            "SELECT holder, root, due_s, refused FROM offers WHERE study_uid = ?",
            (owed.study.study_uid,),
        ):
            offered_to.add(holder)
            if refused or (owed.allowed and holder not in owed.allowed):
                continue
            open_count += 1
            if root != owed.study.root or due_s <= now_s:
                due.append(holder)
        return offered_to, open_count, due

    def note_offer(self, study: LeasedStudy, holder: NodeId, now_s: int) -> None:
        """Record that a study is offered to a member, or offered again."""
        self._con.execute(
            "INSERT INTO offers VALUES (?1, ?2, ?3, ?4, 0, ?5, 0) ON CONFLICT DO UPDATE"
            " SET root = excluded.root, due_s = excluded.due_s",
            (study.study_uid, holder, study.root, now_s, now_s + ASK_AGAIN_S),
        )

    def is_copying_owed(self) -> bool:
        """Whether a member has an open offer of a study that lacks copies."""
        found = self._con.execute(
            "SELECT 1 FROM offers CROSS JOIN studies USING (study_uid)"
            " WHERE NOT refused AND lacking > 0"
        )
        return found.fetchone() is not None

    def _ask_for_space(
        self, unplaced: Collection[OwedStudy], members: Iterable[Candidate]
    ) -> Iterator[tuple[NodeId, OwedStudy]]:
        """Pair members with needed copies that do not fit there, so that they claim space for them.

        A member is offered the smallest such study, and none while it has an open or refused offer.
        """
        if not unplaced:
            return
        rows = self._con.execute(
            "SELECT DISTINCT holder FROM offers WHERE study_uid NOT IN"
            " (SELECT study_uid FROM moving CROSS JOIN studies USING (study) WHERE NOT lacking)"
        )
        busy = {holder for (holder,) in rows}
        studies = sorted(unplaced, key=lambda owed: owed.study.bytes)
        for member in members:
            if member.node in busy:
                continue
            for owed in studies:
                fits_after_making_room = (
                    member.free_bytes <= owed.study.bytes <= member.offered_bytes
                )
                if fits_after_making_room and owed.can_get(member.node):
                    studies.remove(owed)  # one member at a time, as it may accept
                    yield member.node, owed
                    break

    def _choose(
        self,
        policy: Policy,
        owed: OwedStudy,
        candidates: Collection[Candidate],
        too_old: Collection[NodeId],
        hours: Mapping[NodeId, int],
    ) -> Candidate | None:
        """Choose the holder of the next copy, preferring one that has or had some of the study.

        The members for which the study is `too_old` come last.
        """
        holders_hours = [hours.get(holder, 0) for holder in owed.settled]

        def choose_among(group: Collection[Candidate]) -> Candidate | None:
            former_holders = [
                member
                for member in group
                if member.node == self._node or member.node in owed.holders
            ]
            users = [member for member in group if member.node in owed.users]
            return choose_holder(former_holders, holders_hours, 0) or policy.place_copy(
                group, users, owed.cached, holders_hours, owed.study.bytes
            )

        chosen = choose_among([member for member in candidates if member.node not in too_old])
        return choose_among(candidates) if chosen is None and too_old else chosen

    def _deferred_since(self, study_uid: str) -> int:
        """When a study began to wait: its last change before the policy first deferred it.

        So neither a restart nor a further image makes it wait anew.
        """
        (changed_s,) = self._con.execute(
            "SELECT changed_s FROM studies WHERE study_uid = ?", (study_uid,)
        ).fetchone()
        return self._deferred.get(study_uid, int(changed_s))

    def _end_offers(self, now_s: int) -> None:
        """Remove offers that are fulfilled or not needed, and give up those that take too long."""
        self._con.execute(
            "DELETE FROM offers WHERE since_s > ?1"  # the clock was wrong
            " OR CASE refused WHEN 1 THEN due_s NOT BETWEEN ?1 + 1 AND ?1 + ?2 ELSE NOT EXISTS"
            " (SELECT 1 FROM studies WHERE studies.study_uid = offers.study_uid"
            "  AND (lacking > 0 OR (study, offers.holder) IN (SELECT study, target FROM moving))"
            "  AND NOT EXISTS (SELECT 1 FROM copies WHERE copies.study = studies.study"
            "   AND copies.holder = offers.holder AND copies.root = studies.root AND NOT leaving))"
            " END",
            (now_s, REFUSED_S),
        )
        self._con.execute(
            "UPDATE offers SET refused = 1, due_s = ?1 + ?2"
            " WHERE NOT refused AND (max(heard_s, since_s) < ?1 - ?3 OR since_s < ?1 - ?4)",
            (now_s, REFUSED_S, UNREACHED_S, DELIVER_S),
        )

    def offers_answered(
        self, holder: NodeId, answers: Iterable[tuple[str, OfferAnswer]], now_s: int
    ) -> bool:
        """Record a member's answers to offers; return whether it has refused any study."""
        has_refused = False
        for study_uid, answer in answers:
            is_refusal = answer in {OfferAnswer.NO_SPACE, OfferAnswer.REFUSED}
            has_refused = has_refused or is_refusal
            self._con.execute(
                "UPDATE offers SET heard_s = ?1, refused = ?2, due_s = ?1 + ?3"
                " WHERE study_uid = ?4 AND holder = ?5",
                (now_s, is_refusal, REFUSED_S if is_refusal else ASK_AGAIN_S, study_uid, holder),
            )
        return has_refused

    def offers_unanswered(self, holder: NodeId, now_s: int) -> None:
        """Note that a member cannot be reached. It gets no study that it has not accepted yet."""
        self._con.execute(
            "UPDATE offers SET refused = 1, due_s = ?1 + ?2"
            " WHERE holder = ?3 AND NOT refused AND heard_s = 0",
            (now_s, UNREACHED_S, holder),
        )

    def offers_fulfilled(self, holder: NodeId, study_uids: Iterable[str]) -> None:
        """Close the offers for which a member has sent leases.

        If it then loses such a copy, the study can be offered to it again at once.
        """
        self._con.executemany(
            "DELETE FROM offers WHERE study_uid = ? AND holder = ?",
            [(study_uid, holder) for study_uid in study_uids],
        )

    def repeat_offers(self, holder: NodeId | None = None) -> None:
        """Repeat the open offers to this member, or to all members, in the next round.

        Studies that a member missed because it was unreachable can be offered to it again.
        """
        self._con.execute(
            "DELETE FROM offers WHERE refused AND heard_s = 0 AND (?1 IS NULL OR holder = ?1)",
            (holder,),
        )
        self._con.execute(
            "UPDATE offers SET due_s = 0 WHERE NOT refused AND (?1 IS NULL OR holder = ?1)",
            (holder,),
        )


def _takes_extra(member: Candidate, study: LeasedStudy) -> bool:
    return study.bytes <= room_for_extra(member.offered_bytes, member.used_bytes)
