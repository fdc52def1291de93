"""Simulates years in which clinics keep copies of each other's studies, hour by hour.

This is the fast model; `clinic_mesh.py` has the real tables. Nodes decide with the functions of
`meshpacs.mesh.replication`: when a member is gone, who coordinates a study, how many copies it has
and where they go. What only repeats an earlier decision, as for the studies that one clinic
received within an hour, is decided once.

Not modelled: partial copies, wrong proofs, the time of a fetch, uses that wait for an offline
coordinator, and the two days in which a surplus lease runs out.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from hashlib import sha256

import numpy as np

from meshpacs.common.ids import Micros, NodeId
from meshpacs.mesh.replication.extra_copies import choose_giving_way, room_for_extra, shortage
from meshpacs.mesh.replication.placement import NEARLY_FULL, Candidate, coordinator_of
from meshpacs.mesh.replication.policy import Study
from meshpacs.mesh.replication.presence import (
    GONE_HOURS,
    WEEK,
    Attendance,
    OwnHours,
    absent_members,
)
from meshpacs_sim.churn.models import HOUR
from meshpacs_sim.replication.calendar import LEARNING_DAYS, Calendar
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.holders import Holders, Words, pack, unpack
from meshpacs_sim.replication.policy_runner import PolicyRunner
from meshpacs_sim.replication.removal import Removal
from meshpacs_sim.replication.studies import (
    DAY,
    TOTALS,
    Progress,
    Requests,
    Studies,
    count_lost_disk,
)
from meshpacs_sim.replication.uses import Caches, Uses
from meshpacs_sim.strategies.strategy import Copies, Int64s


class CopySimulation:
    """The fast model of the clinics, their studies and the holders of copies."""

    def __init__(
        self, table: CopiesTable, calendar: Calendar, seed: int, contents: int = 0
    ) -> None:
        """Begin without studies. `contents` is the number of studies that are searched for."""
        self._size = size = calendar.online.shape[1]
        self._contents = contents
        self._table = table
        self._hour = 0
        """The next hour to be simulated."""
        self._searched: Copies | None = None
        self.calendar = calendar
        self.studies = Studies(table, self.calendar, seed + 1)
        self.held = Holders(len(self.studies), size)
        self._policy = PolicyRunner(table, size, len(self.studies), seed)
        self._study_bytes = max(1, round(table.study_mb * 1_000_000))
        self._wanted = self._policy.first_copies()
        self._needs_several = bool((self._wanted > 2).any())
        """Whether new studies need more than one copy."""
        self._uses = Uses(self.studies, calendar.first_hour)
        self._caches = Caches(len(self.studies), size, int(table.cache_gb * 1000 / table.study_mb))
        self._copied = np.zeros(len(self.studies), np.bool_)
        """Studies that have had a copy at another clinic."""
        self._nodes = [NodeId(sha256(b"%d" % clinic).digest()) for clinic in range(size)]
        self._number = {node: clinic for clinic, node in enumerate(self._nodes)}
        self._own_hours = [OwnHours() for _ in range(size)]
        self._published = np.zeros(size, np.int64)
        """The day on which each clinic has last published its usual hours."""
        self._members = {
            node: Attendance(away_until_hour=calendar.first_hour + hour)
            for node, hour in zip(self._nodes, calendar.joins.tolist(), strict=True)
        }
        self._absent_hours = np.zeros((size, size), np.int16)
        """Hours of absence, by observer and member."""
        self._gone = np.zeros((size, size), np.bool_)
        self._counted = pack(~self._gone)
        self._knows_gone: list[bool] = [False] * size
        """Whether each clinic counts any other as gone."""
        self._everybody = pack(np.ones(size, np.bool_))
        self._missing: dict[int, Int64s] = {}
        """The studies that clinics had on lost disks, until they are back and the others notice."""
        self._queues: list[list[Int64s]] = [[] for _ in range(size)]
        """Studies of which each clinic may have to make copies."""
        self._partners: dict[int, list[int]] = {}
        """The partners of each clinic, chosen anew every week or if one is gone, away or full."""
        self._online: list[bool] = []
        """The clinics that are online in this hour."""
        self._candidates: list[Candidate] = []
        """All clinics with their space, as they report it once an hour."""
        self._offered = np.array(
            [round(gb * 1000 / table.study_mb) for gb in table.spaces_gb(size)]
        )
        self.used = np.zeros(size, np.int64)
        """Studies that each clinic holds for others."""
        self._hourly = max(1, round(table.line_mbit * 3600 / 8 / table.study_mb))
        self._lines: list[list[int]] = []
        """How many studies each clinic can still send, and still receive, in this hour."""
        self._removal = Removal(self.held, self.studies.origins, size, table.least)
        self._totals = dict.fromkeys(TOTALS, 0)

    def run(self, progress: Progress = lambda *_: None) -> None:
        """Simulate the days before the searches."""
        while self._hour < self.calendar.start:
            if self._hour % DAY == 0 and self._hour >= DAY * LEARNING_DAYS:
                progress(self._hour // DAY - LEARNING_DAYS, self._table.days)
            self._run_hour()
        progress(self._table.days, self._table.days)

    def advance(self, when: Micros) -> None:
        """Simulate the hours that have ended at this time of the searches."""
        while self._hour < min(self.calendar.start + when // HOUR, self.calendar.hours):
            self._run_hour()

    @property
    def _now_s(self) -> int:
        return (self.calendar.first_hour + self._hour - 1) * 3600

    @property
    def _today(self) -> int:
        return (self.calendar.first_hour + self._hour - 1) // DAY

    def _run_hour(self) -> None:
        hour = self._hour
        self._hour = hour + 1
        self._searched = None
        self._lose_disks(hour)
        self._observe(hour)
        if hour >= DAY * LEARNING_DAYS:
            self._make_copies(hour)
            self._remove_copies(hour)
            self._serve_requests(hour)
        if self._hour % DAY == 0 and hour < self.calendar.start:
            self._totals["copy_days"] += self.held.total() + sum(self._caches.sizes())

    @property
    def totals(self) -> dict[str, int]:
        """The results so far."""
        studies = int(self.studies.starts[self._hour])
        cached = self._caches.sizes()
        held = [len(self.held.of(clinic, studies)) + cached[clinic] for clinic in range(self._size)]
        return self._totals | {
            "studies": studies,
            "copies_held": sum(held),
            "copies_cached": sum(cached),
            "fullest": max(held),
        }

    def searched_copies(self) -> Copies:
        """The holders of studies that clinics would look up now, rare and popular ones in turn."""
        if self._searched is None:
            self._searched = self.copies_of(self.studies.searched(self._contents, self._hour))
        return self._searched

    def copies_of(self, studies: Int64s) -> Copies:
        """The holders of these studies, with a lease or in their caches."""
        holders = [unpack(words) for words in self._holders(studies, self._everybody).T]
        return Copies.of_holders(holders)

    def _holders(self, studies: Int64s, clinics: Words) -> Words:
        return self.held.among(studies, clinics) | self._caches.held.among(studies, clinics)

    # ------------------------------------------------------------ presence

    def _lose_disks(self, hour: int) -> None:
        for loss in self.calendar.losses:
            if loss.start == hour and loss.clinic not in self._missing:
                had = self.held.of(loss.clinic, self.studies.starts[hour])
                self.held.remove(had, loss.clinic)
                self._missing[loss.clinic] = had
                self.used[loss.clinic] = 0
                self._caches.clear(loss.clinic)
                lost = had[~self._holders(had, self._everybody).any(axis=0)]
                count_lost_disk(self._totals, len(lost), int(self._copied[lost].sum()))
            if loss.end == hour and loss.clinic in self._missing:
                self._examine(self._missing.pop(loss.clinic))

    def _observe(self, hour: int) -> None:
        """Update which clinics are online, and which members each clinic counts as gone."""
        now = self.calendar.first_hour + hour
        day = hour // DAY
        self._online = self.calendar.online[hour].tolist()
        online = np.flatnonzero(self._online)
        nodes = set()
        for clinic in online.tolist():
            own = self._own_hours[clinic]
            own.note(now)
            nodes.add(self._nodes[clinic])
            if self._published[clinic] < day:
                self._published[clinic] = day
                self._members[self._nodes[clinic]].hours = own.hours
        if hour < DAY * LEARNING_DAYS:
            return
        for absence in self.calendar.announced:
            if absence.start == hour and absence.end > self.calendar.joins[absence.clinic]:
                until = self.calendar.first_hour + absence.end
                self._members[self._nodes[absence.clinic]].away_until_hour = until
                self._replace_partner(absence.clinic)
        since_join = hour - self.calendar.joins  # a new member's hours change in its first week
        if hour % WEEK == 0 or (
            hour % DAY == 0 and ((since_join >= 0) & (since_join < WEEK)).any()
        ):
            self._partners.clear()
        absent = [self._number[node] for node in absent_members(self._members, nodes, now)]
        self._absent_hours[np.ix_(online, np.array(absent, np.int64))] += 1
        self._absent_hours[np.ix_(online, online)] = 0
        gone = self._absent_hours >= GONE_HOURS
        if self._table.strategy == "oracle":
            gone[:] = False
            gone[:, list(self._missing)] = True
        new = gone & ~self._gone
        if (gone != self._gone).any():
            self._gone = gone
            self._knows_gone = [bool(row.any()) for row in gone]
            self._counted = pack(~gone)
        for clinic in np.flatnonzero(new.any(axis=0)).tolist():
            studies = self._missing.get(clinic)
            if studies is None:
                studies = self.held.of(clinic, self.studies.starts[hour])
            self._examine(studies, np.flatnonzero(new[:, clinic]).tolist())
            self._replace_partner(clinic)

    def _examine(self, studies: Int64s, clinics: Iterable[int] | None = None) -> None:
        """Let clinics check whether they must make copies of these studies."""
        if clinics is None:
            holders = np.bitwise_or.reduce(self.held.among(studies, self._everybody), axis=1)
            clinics = sorted({*unpack(holders), *self.studies.origins[studies].tolist()})
        for clinic in clinics:
            concerned = (self.studies.origins[studies] == clinic) | self.held.has(studies, clinic)
            if concerned.any():
                self._queues[clinic].append(studies[concerned])

    # ------------------------------------------------------------ copies

    def _spaces(self) -> list[list[int]]:
        """The offered and the used bytes of each clinic."""
        spaces = np.column_stack((self._offered, self.used)) * self._study_bytes
        return list(spaces.tolist())

    def _make_copies(self, hour: int) -> None:
        self._lines = [[self._hourly] * self._size for _ in range(2)]
        self._candidates = [
            Candidate(node, self._members[node].hours, offered, used)
            for node, (offered, used) in zip(self._nodes, self._spaces(), strict=True)
        ]
        first, last = self.studies.starts[hour : hour + 2]
        new = np.arange(first, last)
        origins = self.studies.origins[first:last].astype(np.int64)
        self.held.add(new, origins)
        online = np.flatnonzero(self._online).tolist()
        bounds = np.searchsorted(origins, np.arange(self._size + 1)).tolist()
        for clinic in online:
            left = []
            if mine := bounds[clinic + 1] - bounds[clinic]:
                came_in = new[bounds[clinic] : bounds[clinic] + mine]
                came_in = came_in[self._wanted[came_in] > 1]
                uncopied = self._copy(clinic, came_in, [clinic], hour)
                if len(uncopied) or self._needs_several:
                    left.append(came_in if self._needs_several else uncopied)
            if self._queues[clinic]:
                studies = self._owed(clinic)
                # Studies far back in the queue need not be looked at in this hour.
                head = studies[: 2 * self._hourly]
                rest = studies[2 * self._hourly :]
                left += self._place(clinic, head, hour)
                if len(rest):
                    left.append(rest)
            self._queues[clinic] = left

    def _owed(self, clinic: int) -> Int64s:
        """The studies of which a clinic may have to make copies: those with fewest copies first,
        then the newest.
        """
        queue = self._queues[clinic]
        studies = queue[0] if len(queue) == 1 else np.unique(np.concatenate(queue))
        good = self.held.count(studies, self._counted[clinic])
        for member, missing in self._missing.items():
            if not self._gone[clinic, member]:
                good += np.isin(studies, missing)
        # Lost studies would stay at the head of the queue for ever.
        lacking = (good < self._wanted[studies]) & (self.held.count(studies, self._everybody) > 0)
        studies = studies[lacking]
        good = good[lacking]
        return studies[np.lexsort((-studies, good))]

    def _place(self, clinic: int, studies: Int64s, hour: int) -> list[Int64s]:
        """Copy each study that a clinic coordinates; returns those that may need more copies."""
        if not len(studies):
            return []
        sets = self.held.among(studies, self._counted[clinic])
        left = []
        groups = [np.arange(len(studies))]
        if (sets != sets[:, :1]).any():
            _, group = np.unique(sets, axis=1, return_inverse=True)
            groups = [np.flatnonzero(group == number) for number in range(group.max() + 1)]
        for group in groups:
            holders = unpack(sets[:, group[0]])
            mine = studies[group]
            mine = self._decided(clinic, mine, holders)
            alike = np.array([not self._uses.clinics(study) for study in mine.tolist()], np.bool_)
            parts = [mine[alike], *mine[~alike, None]]  # the users of a study come first
            copied = [self._copy(clinic, part, holders, hour) for part in parts]
            uncopied = np.concatenate(copied)
            if (self._wanted[mine] > len(holders) + 1).any():
                left.append(mine)
            elif len(uncopied):
                left.append(uncopied)
        return left

    def _decided(self, clinic: int, studies: Int64s, holders: Sequence[int]) -> Int64s:
        """The given studies that this clinic coordinates."""
        origins = self.studies.origins[studies]
        if (origins == clinic).all():
            return studies
        gone = {self._nodes[member] for member in np.flatnonzero(self._gone[clinic])}
        nodes = [self._nodes[holder] for holder in holders]
        decides = [
            coordinator_of(str(study), self._nodes[origin], nodes, gone) == self._nodes[clinic]
            for study, origin in zip(studies.tolist(), origins.tolist(), strict=True)
        ]
        return studies[decides]

    def _copy(self, clinic: int, studies: Int64s, holders: Sequence[int], hour: int) -> Int64s:
        """Copy studies with the same holders to one more clinic; return those not copied."""
        online = self._online
        sends, receives = self._lines
        sources = [holder for holder in holders if online[holder]]
        hours = [self._members[self._nodes[holder]].hours for holder in holders]
        possible = [
            partner
            for partner in self._partners_of(clinic, hour)
            if online[partner] and partner not in holders and receives[partner]
        ]
        # A clinic that has lost the study can get it back.
        if clinic not in holders and receives[clinic]:
            possible.append(clinic)
        users = self._uses.clinics(int(studies[0])) if len(studies) == 1 else ()
        users = [user for user in users if online[user] and user not in holders]
        cached = [self._nodes[user] for user in users if self._caches.has(studies[0], user)]
        possible += [user for user in users if user not in possible]
        is_extra = len(holders) >= self._table.least
        while len(studies) and sources and possible:
            source = max(sources, key=sends.__getitem__)
            count = min(sends[source], len(studies))
            if clinic in possible:
                possible.remove(target := clinic)
                count = min(count, receives[clinic])
            else:
                if is_extra:
                    possible = [clinic for clinic in possible if self._room_for_extra(clinic)]
                preferred = self._preferred(possible, studies[0])
                able = [self._candidates[clinic] for clinic in preferred]
                using = [self._candidates[user] for user in users if user in preferred]
                chosen = self._policy.place_copy(able, using, cached, hours, self._study_bytes)
                if chosen is None:
                    break
                target = self._number[chosen.node]
                free = max(0, int(self._offered[target] - self.used[target]))
                free = self._room_for_extra(target) if is_extra else free
                count = min(count, receives[target], free)
                possible.remove(target)
            if self._nodes[target] in cached and self.used[target] < self._offered[target]:
                # Its lease costs no transfer
                self._caches.remove(studies, np.array([target]))
                self._add(studies, target)
                return studies[1:]
            if not sends[source]:
                break
            now = studies[:count]
            studies = studies[count:]
            self._count_made(now, maybe_needless=len(holders) > 1 or self._knows_gone[clinic])
            self._add(now, target)
            # A clinic's own studies take none of the space that it offers.
            self.used[target] -= count if target == clinic else 0
            if self.used[target] >= NEARLY_FULL * self._offered[target]:
                self._replace_partner(target)
            sends[source] -= count
            receives[target] -= count
        return studies

    def _preferred(self, clinics: list[int], study: int) -> list[int]:  # noqa: ARG002
        """The clinics among which the policy chooses a study's next holder: all, without moves."""
        return clinics

    def _room_for_extra(self, clinic: int) -> int:
        """How many extra copies a clinic can still be given."""
        size = self._study_bytes
        offered = int(self._offered[clinic])
        used = int(self.used[clinic])
        return room_for_extra(offered * size, used * size) // size

    def _count_made(self, studies: Int64s, *, maybe_needless: bool = True) -> None:
        self._totals["copies_made"] += len(studies)
        if maybe_needless:
            enough = self.held.count(studies, self._everybody) >= self._wanted[studies]
            self._totals["copies_needless"] += int(enough.sum())

    def _add(self, studies: Int64s, clinics: Int64s | int) -> None:
        self.held.add(studies, clinics)
        self._copied[studies] = True
        np.add.at(self.used, clinics, len(studies) if isinstance(clinics, int) else 1)

    def _remove_copies(self, hour: int) -> None:
        """End leases once a day where space is short, and remove the copies that are released."""
        online = self.calendar.online[hour]
        self._removal.renew(hour, online)
        if hour % DAY == 0:
            self._free_space(hour)
        for clinic, studies in self._removal.finish(hour, online, self._gone):
            self.used[clinic] -= len(studies)
            self._totals["copies_removed"] += len(studies)
            self._note_removed(clinic, studies)

    def _note_removed(self, clinic: int, studies: Int64s) -> None:
        """Look for other holders of removed copies. A clinic that has used one keeps it cached."""
        used = studies[[clinic in self._uses.clinics(study) for study in studies.tolist()]]
        self._caches.add(used, np.full(len(used), clinic), self._now_s)
        self._examine(studies)

    def _free_space(self, hour: int) -> None:
        """Let extra copies give way as `DemandTable` does: unwanted ones first, then the oldest."""
        size = self._study_bytes
        least = self._table.least
        missing = [shortage(offered, used) for offered, used in self._spaces()]
        short = {self._nodes[clinic]: clinic for clinic in np.flatnonzero(missing).tolist()}
        for node, clinic in short.items():
            studies = self.held.of(clinic, self.studies.starts[hour])
            studies = studies[self.studies.origins[studies] != clinic]
            count = self.held.count(studies, self._everybody)
            studies = studies[count > least]
            count = count[count > least]
            studies = studies[np.lexsort((studies, self._wanted[studies] - count))]
            # By owner: each coordinator covers the shortage, as it knows only its own studies.
            freed = Counter[int]()
            ending = []
            leaving = set(studies[self._removal.leaving.has(studies, clinic)].tolist())
            for study in sorted(studies.tolist(), key=lambda study: study not in leaving):
                owner = int(self.studies.origins[study])
                if freed[owner] >= missing[clinic]:
                    continue
                if study not in leaving:
                    if node not in self._giving_way(study, owner, short):
                        continue
                    ending.append(study)
                freed[owner] += size
            self._removal.begin(clinic, np.array(ending, np.int64), hour)

    def _giving_way(self, study: int, owner: int, short: Collection[NodeId]) -> list[NodeId]:
        """The holders of a study that are `short` of space and whose leases can end."""
        nodes = self._staying_holders(study)
        hours = {node: self._members[node].hours for node in nodes}
        users = [self._nodes[user] for user in self._uses.clinics(study)]
        own_hours = hours.pop(self._nodes[owner], 0)
        return choose_giving_way(hours, short, own_hours, users, len(nodes) - self._table.least)

    def _staying_holders(self, study: int) -> tuple[NodeId, ...]:
        """The holders of a study that its owner counts, and whose leases are renewed."""
        gone = self._gone[self.studies.origins[study]]
        leaving = self._removal.leaving.clinics(study)
        counted = (holder for holder in self.held.clinics(study) if not gone[holder])
        return tuple(self._nodes[holder] for holder in counted if holder not in leaving)

    def _replace_partner(self, partner: int) -> None:
        """Let the clinics that have this partner choose their partners anew."""
        for clinic in [owner for owner, chosen in self._partners.items() if partner in chosen]:
            del self._partners[clinic]

    def _partners_of(self, clinic: int, hour: int) -> list[int]:
        partners = self._partners.get(clinic)
        if partners is None:
            now = self.calendar.first_hour + hour
            own = self._nodes[clinic]
            able = (self.used < NEARLY_FULL * self._offered) & ~self._gone[clinic]
            present = {}
            for other in np.flatnonzero(able).tolist():
                member = self._members[self._nodes[other]]
                if now >= member.away_until_hour:
                    present[self._nodes[other]] = member.hours
            chosen = self._policy.choose_partners(own, self._members[own].hours, present)
            partners = self._partners[clinic] = [self._number[node] for node in chosen]
        return partners

    # ------------------------------------------------------------ requests

    def _serve_requests(self, hour: int) -> None:
        requests = self.studies.requests(hour)
        served = self._holders(requests.studies, pack(self.calendar.online[hour])).any(axis=0)
        for name, which in self.studies.kinds(requests, hour).items():
            self._totals[f"requests_{name}"] += int(which.sum())
            self._totals[f"served_{name}"] += int((which & served).sum())
        self._use(Requests(requests.clinics[served], requests.studies[served]), hour)

    def _use(self, served: Requests, hour: int) -> None:
        """Cache the studies that clinics have fetched, and decide anew how many shall hold them."""
        if not self._policy.notes_uses:
            return
        clinics, studies = served
        fetched = ~self.held.has(studies, clinics)
        self._caches.add(studies[fetched], clinics[fetched], self._now_s)
        day = self._today
        deciding = self._uses.note(served, day)
        # A custom policy may want another copy after a single use.
        if self._policy.overrides("wanted_copies"):
            deciding = studies.tolist()
        if hour % DAY == 0:
            self._uses.forget_old(day)
            deciding += np.flatnonzero(self._wanted > self._policy.least).tolist()
        more = [study for study in dict.fromkeys(deciding) if self._decide(study)]
        if more:
            self._examine(np.array(more))
        online = self.calendar.online[hour]
        oldest = self._caches.excess(online, self._policy, self._study_bytes)
        confirmed = online[self.studies.origins[oldest.studies]] & (
            self.held.count(oldest.studies, self._everybody) >= self._policy.least
        )
        confirmed &= ~np.isin(oldest.studies, more)  # real nodes offer these within seconds
        self._caches.remove(oldest.studies[confirmed], oldest.clinics[confirmed])

    def _facts(self, study: int, *, with_holders: bool = True) -> Study:
        """What the policy is told about a study."""
        return Study(
            uid=str(study),
            demand=self._uses.demand(study, self._today),
            wanted=int(self._wanted[study]),
            least=self._policy.least,
            most=self._policy.most,
            age_days=self._today - int(self._uses.days[study]),
            holders=self._staying_holders(study) if with_holders else (),
        )

    def _decide(self, study: int) -> bool:
        """Set how many clinics should hold a study, and return whether that number has grown."""
        before = int(self._wanted[study])
        policy = self._policy
        facts = self._facts(study, with_holders=policy.overrides("wanted_copies"))
        wanted = self._wanted[study] = policy.wanted_copies(facts)
        if wanted < before:
            self._end_leases(study, wanted)
        return wanted > before

    def _end_leases(self, study: int, wanted: int) -> None:
        """End the surplus leases of a study. Clinics that have used it keep a cached copy."""
        studies = np.array([study])
        owner = int(self.studies.origins[study])
        holders = unpack(self.held.among(studies, self._counted[owner])[:, 0])
        hours = {
            self._nodes[holder]: self._members[self._nodes[holder]].hours for holder in holders
        }
        users = [self._nodes[user] for user in self._uses.clinics(study)]
        staying = hours.pop(self._nodes[owner], 0)
        for node in self._policy.choose_surplus(hours, staying, users, len(holders) - wanted):
            self.held.remove(studies, self._number[node])
            self.used[self._number[node]] -= 1
            if node in users:
                self._caches.add(studies, np.array([self._number[node]]), self._now_s)
