"""The upkeep of copies in a mesh of 20 members: processor time, disk, and bytes an hour.

One node has a `LeaseTable` with its own studies, each with a copy at another member, and as many
copies for others. Times are processor time. Bytes are those of the encoded messages of a day.

In a *decision round* the node notes that a member is gone or has returned, and chooses who gets the
copies that are lacking.
"""

import hashlib
import sqlite3
from collections.abc import Callable, Iterator
from multiprocessing import get_context
from pathlib import Path
from time import process_time, thread_time

import trio

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    under,
)
from meshpacs.common.ids import Digest, NodeId
from meshpacs.mesh.protocol.codec import encode
from meshpacs.mesh.protocol.messages import (
    AskSpace,
    LeasedStudy,
    Message,
    Noted,
    OfferAnswer,
    OfferAnswers,
    OfferCopies,
    Promises,
    Proofs,
    ProveCopies,
    Space,
)
from meshpacs.mesh.replication import exchange
from meshpacs.mesh.replication.lease_table import LEASE_S, LeaseTable
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.presence import ALWAYS
from meshpacs.mesh.replication.shared_studies import SharedStudies
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.replication.hourly_contacts import COUNTED_AT_ONCE

MEMBERS = [NodeId(hashlib.sha256(b"%d" % number).digest()) for number in range(20)]
NORTH, SOUTH = MEMBERS[:2]
NOW_S = 1_800_000_000

NEW_STUDIES = 50
"""Studies that each clinic receives in a day."""

LINK_BYTES = 2_000
"""For a new link, which each hourly contact needs: 1,400 bytes, and the headers of its packets."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Measure the work and the messages that copies need, besides the studies themselves."""
    count = context.size(50_000, 500)
    with context.temporary_folder("copies") as folder:
        file = folder / "copies.sqlite"
        con = sqlite3.connect(file, isolation_level=None)
        table, holder = LeaseTable(con, NORTH, 2), _table(SOUTH)
        shared = SharedStudies(con, NORTH, table)
        con.execute("BEGIN")
        _fill(table, holder, count)
        shared.totals()
        con.execute("COMMIT")
        until_s, digests = holder.renew(NORTH, NOW_S)
        works: dict[str, Callable[[], object]] = {
            "renew the leases with a member": lambda: table.renew(SOUTH, NOW_S),
            "compare those of a member": lambda: table.differences(SOUTH, until_s, digests, NOW_S),
            "note that a member is gone": lambda: table.set_gone([SOUTH]),
            "find 256 studies that lack copies": lambda: table.owed(256),
            "note that it has returned": lambda: table.set_gone([]),
        }
        times: dict[str, list[float]] = {name: [] for name in works}
        for _ in range(context.rounds):
            for name, work in works.items():
                began_s = process_time()
                con.execute("BEGIN")
                work()
                shared.totals()
                con.execute("COMMIT")
                times[name].append((process_time() - began_s) * 1000)
        hourly = _bytes_a_day(holder, table, count) / 24 / 1e6
        con.close()
        disk = file.stat().st_size / (2 * count)
        with get_context("spawn").Pool(1) as fresh_process:
            loop, longest, memory = fresh_process.apply(_decide, (file, context.rounds))
    how = f"{count:,} own studies and as many for others, 20 members"
    return [
        *(Figure(name, "ms", tuple(values), how) for name, values in times.items()),
        Figure("decision round: event loop", "ms", loop, how),
        Figure("decision round: longest transaction", "ms", longest, how),
        Figure("memory for a study", "bytes", (memory / (2 * count),), how, under(100)),
        Figure("disk for a study", "bytes", (disk,), "copies.sqlite"),
        Figure("upkeep", "MB an hour", (hourly,), "sent and received, without studies", under(0.4)),
    ]


def _decide(file: Path, rounds: int) -> tuple[tuple[float, ...], tuple[float, ...], float]:
    """Milliseconds of the event loop and of the longest transaction by round; memory in bytes."""
    loop, longest = [], []
    candidates = [Candidate(member, ALWAYS, 1 << 50, 0) for member in MEMBERS]
    hours = dict.fromkeys(MEMBERS, ALWAYS)

    async def run() -> None:
        store = await CopyStore.open(file, NORTH, 2, 0)

        def note(gone: list[NodeId]) -> bool:
            began_s = thread_time()
            more = store.table.set_gone(gone, COUNTED_AT_ONCE)
            store.shared.keep_up()
            longest[-1] = max(longest[-1], (thread_time() - began_s) * 1000)
            return more

        for number in range(rounds):
            gone = [] if number % 2 else [SOUTH]
            longest.append(0.0)
            began_s = thread_time()
            while await store.do(lambda _, gone=gone: note(gone)):  # type: ignore[misc]
                pass
            await store.do(lambda _: store.offers.plan_offers(candidates, hours, NOW_S))
            loop.append((thread_time() - began_s) * 1000)
        await store.close()

    before = _resident_bytes()
    trio.run(run)
    return tuple(loop), tuple(longest), _resident_bytes() - before


def _resident_bytes() -> int:
    status = Path("/proc/self/status").read_text(encoding="ascii")
    return int(status.partition("VmRSS:")[2].split()[0]) * 1024


def _table(node: NodeId) -> LeaseTable:
    return LeaseTable(sqlite3.connect(":memory:", isolation_level=None), node, 2)


def _study(origin: int, number: int) -> LeasedStudy:
    root = Digest(hashlib.sha256(b"%d %d" % (origin, number)).digest())
    uid = f"1.2.826.0.1.3680043.8.498.{int.from_bytes(root[:14], 'big')}"
    return LeasedStudy(uid, MEMBERS[origin], root, 300, 100_000_000)


def _fill(table: LeaseTable, holder: LeaseTable, count: int) -> None:
    """Let North and the others have studies, and South the copies that North has given it."""
    for number in range(count):
        other = 1 + number % (len(MEMBERS) - 1)
        own = _study(0, number)
        table.hold_own(own, NOW_S)
        table.record(MEMBERS[other], NOW_S + LEASE_S, [(own, (NORTH,))], NOW_S)
        if MEMBERS[other] == SOUTH:
            holder.hold_copy(own, [NORTH], NOW_S)
        table.hold_copy(_study(other, number), [MEMBERS[other]], NOW_S)


def _bytes_a_day(holder: LeaseTable, table: LeaseTable, count: int) -> float:
    """Bytes that a node sends and receives: it asks all others, and all others ask it."""
    others = len(MEMBERS) - 1
    study = _study(0, 0)
    offer = _size(
        OfferCopies(((study, (NORTH,)),)),
        OfferAnswers((OfferAnswer.ACCEPTED,)),
        Promises(NOW_S, ((study, (NORTH, SOUTH)),)),
        Noted(((NORTH, SOUTH),)),
    )
    proofs = _size(
        ProveCopies(bytes(32), tuple((study.root, leaf) for leaf in range(1000))),
        Proofs((bytes(32),) * 1000),
    )
    contact = LINK_BYTES + _size(AskSpace(), Space(1 << 40, 1 << 39))
    renewal = _size(*_renewal(holder, table))
    one_way = others * (24 * contact + renewal) + NEW_STUDIES * offer + count / 7 * proofs / 1000
    return 2 * one_way


def _renewal(holder: LeaseTable, table: LeaseTable) -> Iterator[Message]:
    steps = exchange.renew_leases(holder, NORTH, NOW_S)
    request = next(steps)
    try:
        while True:
            yield request
            answer = exchange.answer(table, SOUTH, request, NOW_S)
            yield answer
            request = steps.send(answer)
    except StopIteration:
        return


def _size(*messages: Message) -> int:
    """Bytes with the frames' lengths and the encryption of each record."""
    return sum(len(encode(message)) + 4 + 18 for message in messages)
