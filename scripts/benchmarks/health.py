"""`meshpacs health` at a real node with a large archive, erasures, restrictions and a backup.

The other 19 members have joined and are gone, which is the worst case: every study lacks a copy,
and no erasure is confirmed. `health` asks no member.
"""

import json
import sqlite3
from time import sleep

import trio

from benchmarks.measurement import BenchmarkContext, Figure, Stopwatch
from meshpacs.archive.archive import ROW_MOST
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import SECOND, Digest, NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.lease_table import LEASE_S
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_identity, read_stored_identity
from meshpacs.node.replication.archive_watcher import POSITION
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.restrictions.table import (
    DecisionTable,
    Objection,
    Purpose,
)
from meshpacs.node.signed_notes.store import NoteStore
from testbed.images import Study, stock
from testbed.nodes import NodeProcess, ending, found_and_join

IDLE_S = 3.0


def bench(context: BenchmarkContext) -> list[Figure]:
    """Time the node's answer, and the command with the start of Python."""
    count, decided = context.size(50_000, 100), context.size(300, 5)
    took: dict[str, list[float]] = {"the node's answer": [], "`meshpacs health`": []}
    with context.temporary_folder("health") as folder:
        nodes = [NodeProcess(f"Clinic {n}", folder / str(n)) for n in range(context.size(20, 3))]
        node = nodes[0]
        with ending(nodes):
            found_and_join(nodes)
            node.down()
            context.say(f"storing {2 * count} studies")
            stock(node.archive, 0, 2 * count, 1)
            trio.run(_fill, [Home(each.home) for each in nodes], count, decided)
            node.configure("copies.least", 2)
            node.up()
            while not node.client().get("/v1/status")["archive"]["checked"]:
                sleep(IDLE_S)
            for _ in range(context.rounds):
                sleep(IDLE_S)
                with Stopwatch() as answer:
                    node.client().get("/v1/health")
                with Stopwatch() as command:
                    node.run("health", codes=(0, 1))
                for values, watch in zip(took.values(), (answer, command), strict=True):
                    values.append(watch.s * 1000)
    how = f"{count:,} own studies and as many copies, {decided} erased and as many restricted"
    return [Figure(name, "ms", tuple(values), how) for name, values in took.items()]


async def _fill(homes: list[Home], count: int, decided: int) -> None:
    """Write the leases, erasures and restrictions that years would leave in the first home."""
    home, now_s = homes[0], wall_us() // SECOND
    own, *others = (read_identity(each).node for each in homes)
    store = await CopyStore.open(home.copies, own, 2, now_s)

    def lease(_con: sqlite3.Connection) -> None:
        for number in range(count):
            other = others[number % len(others)]
            store.table.hold_own(study := _leased(number, own), now_s)
            store.table.record(other, now_s + LEASE_S, [(study, (own,))], now_s)
            store.table.hold_copy(_leased(count + number, other), [other], now_s)
        store.table.set_gone(others)
        store.keep_fact(POSITION, (ROW_MOST, ROW_MOST))

    await store.do(lease)
    await store.close()
    notes = await NoteStore.open(home.notes, read_stored_identity(home), wall_us)
    for number in range(decided):
        erasure = await notes.write(Act.ERASE, notes.digest(Study(number).uid), number=9)
        await notes.write(Act.APPROVE, erasure.digest, as_founder=True)
    await notes.close()
    patients = (PatientId(Study(decided + number).patient_id, "") for number in range(decided))
    decisions = DecisionTable(home.decisions)
    decisions.change(Purpose.CARE, lambda now: now.adding(Objection(e, "", 0) for e in patients))
    await decisions.close()
    home.backups.write_text(json.dumps({"/backup": wall_us()}), encoding="utf-8")


def _leased(number: int, origin: NodeId) -> LeasedStudy:
    return LeasedStudy(Study(number).uid, origin, Digest(number.to_bytes(32)), 1, 100_000_000)
