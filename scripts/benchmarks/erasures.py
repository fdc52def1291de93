"""Start and memory of a node whose clinic has erased 20,000 studies a year for 30 years.

The notes are generated and signed with the nodes' keys: monthly batches with their approvals and
receipts, and a daily digest of each audit log.
"""

import os
import shutil
import sqlite3
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

from benchmarks.measurement import BenchmarkContext, Figure, Stopwatch, Unmeasurable, ratio, under
from benchmarks.startup_memory import resident_mb
from meshpacs.archive.archive import INDEX_FILE
from meshpacs.common import limits
from meshpacs.common.ids import DAY_S, Digest
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.signed_notes import batches
from meshpacs.mesh.signed_notes.note_table import NoteTable
from meshpacs.mesh.signed_notes.study_notes import (
    Act,
    SignedNote,
    StudyNote,
    notes_key,
    study_digest,
    write_note,
)
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from testbed.images import Study
from testbed.nodes import NodeProcess, mesh

STUDIES = 600_000
MONTHS = 360
MEMBERS = 5


IDLE_S = 5.0
"""Between a start and the measurement of memory: the members compare their notes meanwhile."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Start the erasing node of an old mesh and the same node of a new one, in turn."""
    if not Path("/proc/self/status").exists():
        raise Unmeasurable("Resident memory is read from /proc, which this system does not have.")
    studies, months = context.size(STUDIES, 600), context.size(MONTHS, 2)
    found: dict[str, list[float]] = defaultdict(list)
    context.say(f"signing the erasure of {studies} studies")
    with (
        context.temporary_folder("erasures") as folder,
        mesh(folder / "old", MEMBERS, lambda nodes: _age(nodes, studies, months)) as old,
        mesh(folder / "new", MEMBERS) as new,
    ):
        for number in range(context.rounds):
            context.say(f"start {number + 1}")
            for name, node in (("old", old[1]), ("new", new[1])):
                node.down()
                with Stopwatch() as watch:
                    node.up()
                found[f"{name} start"].append(watch.s)
                time.sleep(IDLE_S)
                with Stopwatch() as watch:
                    node.client().get("/v1/health")
                found[f"{name} health"].append(watch.s * 1000)
                found[f"{name} memory"].append(resident_mb(node))
        size_mb = Home(old[1].home).notes.stat().st_size / 1e6
    more = [a - b for a, b in zip(found["old memory"], found["new memory"], strict=True)]
    aged = f"{studies} studies erased in {months} months; notes.sqlite has {size_mb:.0f} MB"
    return [
        Figure("start after erasures", "s", tuple(found["old start"]), aged),
        Figure("start without", "s", tuple(found["new start"]), f"a new mesh of {MEMBERS}"),
        ratio("start, after : without", found["old start"], found["new start"], under(1.5)),
        Figure("more memory", "MB", tuple(more), "VmRSS after a start and `health`", under(30)),
        Figure("health after erasures", "ms", tuple(found["old health"]), "by HTTP"),
        Figure("health without", "ms", tuple(found["new health"]), "by HTTP"),
    ]  # fmt: skip


def _age(nodes: Sequence[NodeProcess], studies: int, months: int) -> None:
    """Give all nodes the notes and names of the past, and the second one its record of erasures."""
    homes, uids = [Home(node.home) for node in nodes], [Study(n).uid for n in range(studies)]
    owner = read_stored_identity(homes[1])
    key = notes_key(owner.secret, owner.mesh)
    file = homes[0].notes.with_name("aged.sqlite")
    # These years lie in the past, so the limit of notes has not grown in them.
    with closing(sqlite3.connect(file)) as con, patch.object(limits, "MAX_NOTES_PER_MEMBER", 10**6):
        table, digests = NoteTable(con), [study_digest(key, uid) for uid in uids]
        for signed in _history(homes, digests, months):
            table.add([signed], signed.note.at_s)
        table.name_studies(dict(zip(digests, uids, strict=True)))
        con.commit()
    for home in homes:
        shutil.copyfile(file, home.notes)
    file.unlink()
    nodes[1].up()  # creates its index
    nodes[1].down()
    with closing(sqlite3.connect(nodes[1].archive / INDEX_FILE)) as con, con:
        con.executemany("INSERT INTO erased VALUES (?)", zip(uids))
        con.executemany("INSERT INTO erased_versions VALUES (?, 9)", zip(uids))


def _history(homes: Sequence[Home], digests: list[Digest], months: int) -> Iterator[SignedNote]:
    """Monthly batches with approvals and receipts, and the daily digests of all audit logs.

    The owner has a copy of every study, and each other member of a quarter.
    """
    members = [read_stored_identity(home) for home in homes]
    signers = [RosterCrypto(each.identity, each.roster).sign for each in members]
    ids, founder = [each.identity.node for each in members], members[0].founder
    assert founder is not None
    each_month = -(-len(digests) // months)
    for month in range(months):
        at_s = int(time.time()) - (months - month + 1) * 30 * DAY_S
        erased = digests[month * each_month : (month + 1) * each_month]
        for at in range(0, len(erased), batches.MAX_STUDIES):
            some = erased[at : at + batches.MAX_STUDIES]
            scope = batches.batch_scope(ids[1], some)
            note = StudyNote(ids[1], Act.BATCH, batches.ASKS_APPROVAL, at_s, 9, "expired", scope)
            yield (batch := write_note(note, signers[1]))
            yield write_note(
                StudyNote(founder.public, Act.BATCH_APPROVE, batch.digest, at_s),
                lambda context, body: founder.sign(context, members[0].mesh, body),
                by_founder=True,
            )
            for number, (node, sign) in enumerate(zip(ids, signers, strict=True)):
                held = range(len(some)) if number == 1 else range(number % 4, len(some), 4)
                for act, days in ((Act.HIDDEN, 0), (Act.DELETED, 7)):
                    sealed = batches.pack_progress(dict.fromkeys(held, (act, 100)))
                    receipt = Act.BATCH_RECEIPT, batch.digest, at_s + days * DAY_S
                    yield write_note(StudyNote(node, *receipt, sealed=sealed), sign)
        for day in range(30):
            for node, sign in zip(ids, signers, strict=True):
                last_line = Digest(os.urandom(32))
                yield write_note(StudyNote(node, Act.RECORDED, last_line, at_s + day * DAY_S), sign)
