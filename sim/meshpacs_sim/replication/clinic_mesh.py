"""`ClinicMesh`: clinics that replicate with the lease tables of real nodes, minute by minute.

Messages about copies arrive at once, unless a node is down or cut off. Images take the time of
`TransferModel`: fetches go first. In the days before the searches the calendar says who is online;
then the simulation of the protocol does.

Not modelled: proofs, fetches from several holders at once, relays, and the delay that images cause
for searches.
"""

from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

import numpy as np

from meshpacs.common.ids import HOUR_S, SECOND, Micros, NodeId
from meshpacs.mesh.protocol.messages import Message, Promises
from meshpacs.mesh.replication.accepted_offers import AcceptedStudy
from meshpacs.mesh.replication.presence import Attendance
from meshpacs_sim.churn.models import HOUR, MINUTE
from meshpacs_sim.replication.calendar import LEARNING_DAYS, Calendar
from meshpacs_sim.replication.clinic_hosts import Clinic
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.copy_hosts import INSTANCE_BYTES, CopyHost, CopyMesh, Disk, Task
from meshpacs_sim.replication.policy_runner import PolicyRunner
from meshpacs_sim.replication.search_warnings import SearchWarnings
from meshpacs_sim.replication.studies import DAY, TOTALS, Progress, Requests, count_lost_disk
from meshpacs_sim.replication.workloads import PatientWorkload, Requested, Stored, StudyWorkload
from meshpacs_sim.simulation.conditions import Bandwidth
from meshpacs_sim.simulation.transfers import COPY, FETCH, Transfer, TransferModel
from meshpacs_sim.simulation.world import World
from meshpacs_sim.strategies.strategy import Copies

MEGA = 1_000_000


class _Running(NamedTuple):
    """A transfer that has not ended."""

    transfer: Transfer
    accepted: AcceptedStudy | None
    """The accepted study that is copied; None for a fetch."""


class ClinicMesh(CopyMesh):
    """All clinics, their studies, and the transfers between them."""

    def __init__(
        self,
        table: CopiesTable,
        calendar: Calendar,
        workload: StudyWorkload | PatientWorkload,
        bandwidths: Sequence[Bandwidth],
        seed: int,
    ) -> None:
        """Begin without studies. A connection without a limit gets the speed `line_mbit`."""
        super().__init__(0)
        self._table = table
        self._calendar = calendar
        self._workload = workload
        self.policy: PolicyRunner = PolicyRunner(table, len(bandwidths), workload.study_count, seed)
        self.least = self.policy.least
        decides_unused = bool((self.policy.first_copies() > self.least).any())
        self.clinics = [Clinic(self, index, self, self) for index in range(len(bandwidths))]
        for clinic, space_gb in zip(self.clinics, table.spaces_gb(len(bandwidths)), strict=True):
            clinic.space_bytes = round(space_gb * 1000 * MEGA)
            clinic.cache_bytes = round(table.cache_gb * 1000 * MEGA)
            clinic.most = self.policy.most
            clinic.decides_unused = decides_unused
            clinic.moves_copies = self.policy.moves
            self.by_node[clinic.node] = clinic
        self._admit(0)
        self._warnings = SearchWarnings(self.hosts, self._attendance)
        self.hours = dict.fromkeys(self.by_node, 0)
        self.away_until_hour: dict[NodeId, int] = {}
        self.holders: dict[int, set[int]] = {}
        """By study, the clinics that have it, with a lease or not."""
        self._studies: dict[int, Stored] = {}
        self._by_key: dict[int, list[int]] = {}
        self._copied: set[int] = set()
        """Studies that have had a leased copy at another clinic."""
        self._searched: tuple[int, list[int], Copies | None] = (-1, [], None)
        """A cache for one hour: the hour, the keys that are searched for, and their holders."""
        self._events = workload.events()
        self._event = next(self._events, None)
        self._begin: Micros = -table.days * DAY * HOUR
        self._minute = 0
        """The next minute to be simulated, from the beginning of the days."""
        self._now = self._begin
        self._removed: list[tuple[CopyHost, str]] = []
        self._awake: dict[Clinic, None] = {}
        self._running: dict[int, _Running] = {}
        self._transfers = TransferModel(
            [
                (line.up_bps / MEGA or table.line_mbit, line.down_bps / MEGA or table.line_mbit)
                for line in bandwidths
            ],
            calendar.hours // DAY - LEARNING_DAYS + 1,
            online=lambda _: -1,  # a transfer is cancelled when its clinics are not linked
            standing=lambda *_: (0, 0),
            copy_bytes=lambda *_: table.line_mbit * MEGA * 60 / 8,
        )
        self._world: World | None = None
        self._on_sent: Callable[[Message], None] = lambda _: None
        self._totals = dict.fromkeys((*TOTALS, "bytes_copied", "bytes_fetched"), 0)

    # ------------------------------------------------------------ time

    def run(self, progress: Progress = lambda *_: None) -> None:
        """Simulate the days before the searches."""
        calendar = self._calendar
        days = self._table.days
        for hour in range(DAY * LEARNING_DAYS):
            for clinic in self.clinics:
                if calendar.online[hour, clinic.index]:
                    self.note_hour(clinic, calendar.first_hour + hour)
        for day in range(days):
            progress(day, days)
            self.advance(self._begin + (day + 1) * DAY * HOUR - 1)
            self._totals["copy_days"] += sum(map(len, self.holders.values()))
        progress(days, days)

    def follow(self, world: World, on_sent: Callable[[Message], None]) -> None:
        """From now on, take time, online nodes and partitions from a simulation of the protocol."""
        self._world = world
        self._on_sent = on_sent
        self.away_until_hour.clear()

        def tick() -> None:
            self.advance(world.now)
            world.at(world.now + MINUTE, tick)

        tick()

    def advance(self, when: Micros) -> None:
        """Simulate up to and including this time, as far as the calendar goes."""
        when = min(when, (self._calendar.hours - self._calendar.start) * HOUR)
        while (tick := self._begin + self._minute * MINUTE) <= when:
            self._handle_events(tick - 1)
            self._set_time(tick)
            self._run_minute()
            self._minute += 1
        self._handle_events(when)
        self._set_time(when)

    def _set_time(self, when: Micros) -> None:
        self._now = max(self._now, when)
        self.now_s = (
            self._calendar.first_hour + self._calendar.start
        ) * HOUR_S + self._now // SECOND

    def _handle_events(self, until: Micros) -> None:
        while self._event is not None and self._event.when <= until:
            self._set_time(self._event.when)
            if isinstance(self._event, Stored):
                self._store(self._event)
            else:
                self._request(self._event)
            self._event = next(self._events, None)

    def _run_minute(self) -> None:
        hourly = dict.fromkeys([*self._switch(), *self.clinics[self._minute % 60 :: 60]])
        self._end_transfers()
        for clinic in hourly:
            if clinic.running:
                self.spawn(clinic, clinic.hourly())
        # A use, an offer and the beginning of its copy take less than a minute together.
        for _ in range(3):
            awake, self._awake = self._awake, {}
            for clinic in awake:
                if clinic.running:
                    self.spawn(clinic, clinic.work())

    def _switch(self) -> list[Clinic]:
        """Start and stop nodes; returns those that have started."""
        crashed: set[int] = set()
        if self._world is not None:
            online = [host.running for host in self._world.hosts]
        elif self._minute % 60:
            return []
        else:
            hour = DAY * LEARNING_DAYS + self._minute // 60
            online = self._calendar.online[hour].tolist()
            self._admit(hour)
            self._begin_absences(hour)
            crashed = {index for start, _, index in self._calendar.outages if start == hour}
            crashed |= {index for index in self._calendar.hard_off if not online[index]}
        started = [clinic for clinic in self.clinics if online[clinic.index] and not clinic.running]
        for clinic in self.clinics:
            if clinic.running != online[clinic.index]:
                self._warnings.switched(clinic, crashed=clinic.index in crashed)
            clinic.running &= online[clinic.index]
        for clinic in started:
            clinic.start()
        return started

    def _admit(self, hour: int) -> None:
        """Add the clinics that join in this hour to the members."""
        self.hosts.extend(
            clinic for clinic in self.clinics if self._calendar.joins[clinic.index] == hour
        )

    def _begin_absences(self, hour: int) -> None:
        for start, end, index in self._calendar.announced:
            if start == hour:
                self.away_until_hour[self.clinics[index].node] = self._calendar.first_hour + end
        for start, _, index in self._calendar.losses:
            if start == hour:
                self.lost(self.clinics[index])

    # ------------------------------------------------------------ studies and requests

    def _store(self, stored: Stored) -> None:
        clinic = self.clinics[stored.clinic]
        uid = str(stored.study)
        self._studies[stored.study] = stored
        self._by_key.setdefault(stored.key, []).append(stored.study)
        self.holders[stored.study] = set()
        self.origins[uid] = clinic.node
        clinic.store(uid, self._instances(stored.study))

    def _instances(self, study: int) -> int:
        return max(1, round(self._studies[study].size_bytes / INSTANCE_BYTES))

    def _request(self, request: Requested) -> None:
        clinic = self.clinics[request.clinic]
        if clinic.running:
            served = self._open(clinic, request.study, self.holders[request.study])
            self._count(request.kinds, served=served)
            if self._world is None:
                self._warnings.count(self.now_s, is_found=served)

    def retrieve(self, index: int, key: int, found: Collection[int]) -> None:
        """Open a study after a search has found these holders.

        The clinic opens the latest study with this key that another clinic owns and that is
        available.
        """
        clinic = self.clinics[index]
        found = {index, *found}
        if not clinic.running:
            return
        priors = self._priors_elsewhere(index, key)
        opened = next(
            (prior for prior in priors if self._open(clinic, prior, self.holders[prior] & found)),
            None,
        )
        self._count(("all",), served=opened is not None)
        if priors:
            self._count(("latest",), served=opened == priors[0])

    def holds_prior(self, index: int, key: int) -> bool:
        """Whether a clinic has a copy of another clinic's study with this key."""
        return any(index in self.holders[prior] for prior in self._priors_elsewhere(index, key))

    def _priors_elsewhere(self, index: int, key: int) -> list[int]:
        """The studies with this key that other clinics own, the latest first."""
        studies = reversed(self._by_key.get(key, []))
        return [study for study in studies if self._studies[study].clinic != index]

    def _count(self, kinds: Sequence[str], *, served: bool) -> None:
        for kind in kinds:
            self._totals[f"requests_{kind}"] += 1
            if served:
                self._totals[f"served_{kind}"] += 1

    def _open(self, clinic: Clinic, study: int, holders: Collection[int]) -> bool:
        """Use a study that is here, or fetch it; returns whether that is possible."""
        if clinic.index in holders:
            if self.policy.notes_uses:
                clinic.use(str(study))
            return True
        return str(study) in clinic.fetching or self._transfer(clinic, study, holders, None)

    # ------------------------------------------------------------ transfers

    def copy(self, clinic: Clinic, accepted: AcceptedStudy) -> bool:
        """Begin to copy an accepted study; returns whether a holder can be reached."""
        study = int(accepted.study.study_uid)
        return self._transfer(clinic, study, self.holders[study], accepted)

    def _transfer(
        self, clinic: Clinic, study: int, holders: Collection[int], accepted: AcceptedStudy | None
    ) -> bool:
        sources = [
            holder for holder in sorted(holders) if self.linked(clinic, self.clinics[holder])
        ]
        if not sources:
            return False
        size = INSTANCE_BYTES * self._instances(study)
        rank = COPY if accepted else FETCH
        source = self._transfers.fastest_holder(sources, rank, clinic.index, size)
        transfer = self._transfers.begin(rank, study, source, clinic.index, size)
        self._running[transfer.number] = _Running(transfer, accepted)
        if accepted:
            clinic.copying[str(study)] = accepted.offerer
        else:
            clinic.fetching.add(str(study))
        return True

    def _end_transfers(self) -> None:
        """Let images flow for a minute. A transfer whose source is lost begins anew."""
        for transfer, _ in self._running.values():
            if not self.linked(self.clinics[transfer.src], self.clinics[transfer.dst]):
                self._transfers.cancel(transfer)
        self._transfers.advance(self._minute)
        for transfer, accepted in [entry for entry in self._running.values() if not entry[0].left]:
            del self._running[transfer.number]
            clinic = self.clinics[transfer.dst]
            study = transfer.study
            if accepted:
                del clinic.copying[str(study)]
            else:
                clinic.fetching.remove(str(study))
            if not clinic.running:
                continue
            if transfer.done < 0:
                self._transfer(clinic, study, self.holders[study] - {clinic.index}, accepted)
            elif accepted is None:
                self._totals["bytes_fetched"] += transfer.size_bytes
                if self.policy.notes_uses:
                    clinic.use(str(study), self._instances(study))
                elif self.policy.rule:
                    self._keep(clinic, study)
            else:
                self._totals["bytes_copied"] += transfer.size_bytes
                self._totals["copies_made"] += 1
                if self._is_needless(study, accepted.offerer):
                    self._totals["copies_needless"] += 1
                self.spawn(clinic, clinic.copied(accepted))

    def _keep(self, fetcher: Clinic, study: int) -> None:
        """Keep a fetched study where the policy's rule says so, as long as there is space."""
        online = np.array([self.linked(fetcher, clinic) for clinic in self.clinics])
        found = max(1, online[list(self.holders[study])].sum())
        row = np.array([[fetcher.index], [study], [self._studies[study].clinic], [found]])
        for index in self.policy.kept(Requests(row[0], row[1]), row[2], row[3], online).clinics:
            clinic = self.clinics[index]
            others = clinic.disk.archive.keys() - clinic.disk.owned
            if sum(map(clinic.size_of, others)) < clinic.space_bytes:
                self.add(clinic, str(study), self._instances(study))
                self._copied.add(study)
        self._totals["copies_made"] = self.policy.pushed

    def _is_needless(self, study: int, coordinator: NodeId) -> bool:
        """Whether a holder still has the study, although its copy counts as lost."""
        known = self.by_node[coordinator].disk.attendance
        nodes = (self.clinics[holder].node for holder in self.holders[study])
        return any(node in known and known[node].gone for node in nodes)

    # ------------------------------------------------------------ for the clinics

    def linked(self, one: CopyHost, other: CopyHost) -> bool:
        """Whether two nodes can reach each other."""
        reachable = self._world is None or self._world.network.reachable(one.index, other.index)
        return one.running and other.running and reachable

    def spawn(self, host: CopyHost, task: Task) -> None:  # noqa: ARG002
        """Run a task to its end: messages take no time."""
        for _ in task:
            pass
        while self._removed:
            clinic, uid = self._removed.pop()
            if uid not in clinic.disk.archive:  # else it stays as a cached copy
                self._forget(clinic, uid)

    def wake(self, clinic: Clinic) -> None:
        """Mark a clinic as having work that is due, which it will do soon."""
        self._awake[clinic] = None

    def note_hour(self, clinic: Clinic, hour: int) -> None:
        """Record that a clinic is online in this hour. It publishes its usual hours daily."""
        is_new_day = clinic.own_hours.last_hour // DAY != hour // DAY
        clinic.own_hours.note(hour)
        if is_new_day:
            self.hours[clinic.node] = clinic.own_hours.hours

    def _attendance(self, node: NodeId) -> Attendance:
        return Attendance(self.hours[node], self.away_until_hour.get(node, 0))

    def sent(self, request: Message, answer: Message) -> None:
        """Count a request about copies, and its answer."""
        self._on_sent(request)
        self._on_sent(answer)

    def add(self, clinic: CopyHost, uid: str, instances: int) -> None:
        """Put a study into an archive."""
        clinic.disk.archive[uid] = instances
        self.holders[int(uid)].add(clinic.index)
        self._searched = (*self._searched[:2], None)

    def _forget(self, clinic: CopyHost, uid: str) -> None:
        self.holders[int(uid)].discard(clinic.index)
        self._searched = (*self._searched[:2], None)

    def leased(self, host: CopyHost, message: Message) -> None:  # noqa: ARG002
        """A clinic sends leases."""
        if isinstance(message, Promises):
            self._copied.update(int(study.study_uid) for study, _ in message.studies)

    def removes(self, host: CopyHost, uid: str) -> None:
        """A clinic gives up a released or a cached copy."""
        self._totals["copies_removed"] += len(host.table.held([uid]))
        self._removed.append((host, uid))

    def lost(self, host: CopyHost) -> None:
        """A clinic loses its disk."""
        last = [int(uid) for uid in host.disk.archive if len(self.holders[int(uid)]) == 1]
        for uid in host.disk.archive:
            self._forget(host, uid)
        host.disk = Disk()
        host.running = False
        self._warnings.switched(host, crashed=True)
        count_lost_disk(self._totals, len(last), len(self._copied.intersection(last)))

    # ------------------------------------------------------------ results

    def keys(self) -> list[int]:
        """The key of each content that is searched for now."""
        now = max(0, self._now)
        if self._searched[0] != now // HOUR:
            self._searched = now // HOUR, self._workload.keys(now), None
        return self._searched[1]

    def holders_of(self, key: int) -> list[int]:
        """The clinics that have a study with this key, sorted."""
        return sorted({one for study in self._by_key.get(key, ()) for one in self.holders[study]})

    def searched_copies(self) -> Copies:
        """The holders of each content that is searched for now."""
        keys = self.keys()
        copies = self._searched[2] or Copies.of_holders([self.holders_of(key) for key in keys])
        self._searched = (*self._searched[:2], copies)
        return copies

    @property
    def totals(self) -> dict[str, int]:
        """The results so far."""
        held = [len(clinic.disk.archive) for clinic in self.clinics]
        return (
            self._totals
            | self._warnings.totals
            | {
                "studies": len(self._studies),
                "copies_held": sum(held),
                "copies_cached": sum(len(clinic.cached()) for clinic in self.clinics),
                "fullest": max(held),
                "copies_moved": self.moved.total,
                "most_moves": self.moved.most,
            }
        )
