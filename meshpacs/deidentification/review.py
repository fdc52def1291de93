"""`Review`: inspects instances, keeps a person's decisions, and then de-identifies the instances.

It holds no copy of an instance: each is read once to inspect it, and again to write it.
"""

import importlib.util
import sqlite3
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import TypeVar

import msgspec
import trio

from meshpacs.common.disk import disk_fault, sqlite_uri
from meshpacs.common.errors import LocalFault, MeshError, Reason, Refused, ungrouped
from meshpacs.common.limits import DEIDENTIFIER_IDLE_S, MAX_DECODERS, REVIEW_BATCH
from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import from_stored
from meshpacs.common.sqlite_library import check_sqlite
from meshpacs.deidentification import store
from meshpacs.deidentification.jobs import Cleaning, Findings, Inspection, Series, TextSearch, Why
from meshpacs.deidentification.views import ReviewView
from meshpacs.transcoding.worker_pool import DecoderPool

T = TypeVar("T")
R = TypeVar("R")

FILE = "review.sqlite"

COMMAND = (sys.executable, "-P", "-m", "meshpacs.deidentification.worker")

Read = Callable[[bytes], Awaitable[tuple[str, Sequence[bytes]]]]
"""Returns the transfer syntax of the instance with this name, and its data set in pieces."""

REFUSALS = {
    Reason.NOT_DICOM: Why.NOT_DICOM,
    Reason.DICOMDIR: Why.NOT_DICOM,
    Reason.TOO_LARGE: Why.TOO_LARGE,
}


class Workers:
    """The processes of all reviews. None runs before it has work."""

    def __init__(self, codec: str = "latin_1") -> None:
        """`codec` decodes bytes that the declared character set does not have."""
        self.codec = codec
        self.pool = DecoderPool(COMMAND, idle_s=DEIDENTIFIER_IDLE_S)
        has_ocr = all(map(importlib.util.find_spec, ("rapidocr", "onnxruntime")))
        self.ocr = DecoderPool((*COMMAND, "ocr"), idle_s=DEIDENTIFIER_IDLE_S) if has_ocr else None
        self.busy = trio.CapacityLimiter(MAX_DECODERS + 1)
        """Limits the instances in memory.

        One instance is read while the processes work on others.
        """

    async def close(self) -> None:
        """End the processes. Call it in a shielded scope."""
        await self.pool.close()
        if self.ocr:
            await self.ocr.close()

    async def map(self, work: Callable[[T], Awaitable[R]], items: Sequence[T]) -> list[R]:
        """Do work for some items at once, and return the results in their order."""
        results: dict[int, R] = {}
        waiting = enumerate(items)

        async def run() -> None:
            for index, item in waiting:
                async with self.busy:
                    results[index] = await work(item)

        with ungrouped():
            async with trio.open_nursery() as nursery:
                for _ in range(MAX_DECODERS + 1):
                    nursery.start_soon(run)
        return [results[index] for index in range(len(items))]


def batches(items: Sequence[T], size: int = REVIEW_BATCH) -> Iterator[Sequence[T]]:
    """The items in their order, some at a time."""
    return (items[at : at + size] for at in range(0, len(items), size))


class Review:
    """The review in one folder."""

    def __init__(self, folder: Path, workers: Workers) -> None:
        self.file = folder / FILE
        self._workers = workers
        self._one_thread = trio.CapacityLimiter(1)
        self.done = self.total = 0
        """The progress of the review.

        The caller that prepares it sets `total` to the number of instances.
        """

    async def create(self) -> None:
        """Create the review's folder and database, unless they exist."""
        check_sqlite()
        try:
            await trio.Path(self.file.parent).mkdir(0o700, parents=True, exist_ok=True)
            await trio.Path(self.file).touch(0o600)
        except OSError as error:
            raise disk_fault(error, self.file.parent) from error
        await self.do(store.create)

    async def do(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run work in a thread, in one transaction. Data that it deletes is overwritten."""

        def transaction() -> T:
            try:
                uri = sqlite_uri(self.file, "mode=rw")
                with closing(sqlite3.connect(uri, uri=True)) as con:
                    con.executescript("PRAGMA foreign_keys = ON; PRAGMA secure_delete = ON")
                    with con:
                        return work(con)
            except sqlite3.Error as error:
                raise disk_fault(error, self.file) from error

        return await trio.to_thread.run_sync(transaction, limiter=self._one_thread)

    async def inspect(self, scope: str, stamps: Mapping[bytes, str], read: Read) -> None:
        """Set the instances of a scope, and inspect those that are new or changed.

        `stamps` has a stamp for each instance, which changes with its content.
        """
        extras = "+" if self._workers.pool.renderable else ""  # installing them changes findings
        stamps = {name: stamp + extras for name, stamp in stamps.items()}
        unseen = await self.do(lambda con: store.unseen(con, scope, stamps))
        self.done += len(stamps) - len(unseen)
        has_vocabulary = bool(unseen) and await self.do(store.has_vocabulary)

        async def inspect(name: bytes) -> tuple[bytes, str, Findings]:
            try:
                syntax, data = await read(name)
                job = Inspection(syntax, self._workers.codec, has_vocabulary)
                answer = await self._workers.pool.run(job, data)
                found = msgspec.msgpack.decode(answer, type=Findings)
            except Refused as refusal:
                found = Findings(REFUSALS.get(refusal.reason, Why.UNREADABLE))
            except MeshError:
                found = Findings(Why.UNREADABLE)
            self.done += 1
            return name, stamps[name], found

        for batch in batches([name for name in stamps if name in unseen]):
            found = await self._workers.map(inspect, batch)
            await self.do(lambda con, found=found: store.add(con, scope, found))  # type: ignore[misc]

    async def find_text(self) -> None:
        """Run OCR on the new pictures.

        A picture on which it fails is left for a person to check.
        """
        if (ocr := self._workers.ocr) is None:
            return
        query = """SELECT id, number, facts FROM pictures JOIN series ON series = id
            WHERE found IS NULL OR CAST(found AS TEXT) LIKE '[%'"""  # a list is of release 0.3.0
        unread = await self.do(lambda con: con.execute(query).fetchall())
        self.total += len(unread)

        async def search(row: tuple[str, int, bytes]) -> None:
            place = row[:2]
            facts = msgspec.json.decode(row[2], type=Series)
            if file := await self.do(lambda con: store.picture(con, *place)):
                with suppress(MeshError):
                    found = bytes(await ocr.run(TextSearch(facts.columns, facts.rows), [file]))
                    update = "UPDATE pictures SET found = ? WHERE series = ? AND number = ?"
                    await self.do(lambda con: con.execute(update, (found, *place)))
            self.done += 1

        await self._workers.map(search, unread)

    async def tick_in_advance(
        self, frequent: Callable[[list[str]], Awaitable[Iterable[str]]]
    ) -> None:
        """Tick the words that `frequent` selects, unless a person has already decided on them."""
        rows = await self.do(lambda con: con.execute("SELECT DISTINCT word FROM words").fetchall())
        chosen = [(word,) for word in await frequent([word for (word,) in rows])]

        def replace(con: sqlite3.Connection) -> None:
            con.execute("DELETE FROM frequent")
            con.executemany("INSERT INTO frequent VALUES (?)", chosen)

        await self.do(replace)

    async def view(self) -> ReviewView:
        """The state of the review for display. Until it is ready, only its progress is shown."""

        def read(con: sqlite3.Connection) -> ReviewView:
            if not store.setting(con, "is_ready"):
                fault = from_stored(store.setting(con, "fault", ""))
                return ReviewView(
                    done=self.done,
                    total=self.total,
                    is_ready=False,
                    instances=0,
                    words=(),
                    series=(),
                    left_out=(),
                    warnings=(),
                    fault=fault,
                )
            series = store.all_series(con)
            shown = sorted(
                filter(store.can_be_taken, series),
                key=lambda view: (
                    not view.suspects,
                    not view.may_have_text,
                    not view.masks,
                    not view.pictures,
                ),
            )
            images = [view for view in shown if view.may_have_text or view.pictures]
            warnings = {
                "no_ocr": any(not view.is_searched for view in images),
                "no_pictures": not self._workers.pool.renderable,
                "vendor_values": any(view.missing and not view.why for view in shown),
                "lost_values": any(view.lost and not view.why for view in shown),
            }
            total = sum(view.instances for view in series)
            return ReviewView(
                done=total,
                total=total,
                is_ready=True,
                instances=sum(view.instances for view in series if not view.why),
                words=tuple(store.words(con)),
                series=tuple(shown),
                left_out=tuple(store.left_out(con, series)),
                warnings=tuple(name for name, holds in warnings.items() if holds),
            )

        return await self.do(read)

    async def plans(self, scope: str) -> list[store.Plan]:
        """All series of a scope, including those that are left out."""

        def read(con: sqlite3.Connection) -> list[store.Plan]:
            check_ready(con)
            return [store.plan(con, series) for series in store.all_series(con, scope)]

        return await self.do(read)

    async def cleaned(
        self, plan: store.Plan, key: bytes, patient: PatientId, name: bytes, read: Read
    ) -> bytearray:
        """The de-identified file of an instance.

        Raises:
            MeshError: it cannot be read any more.
        """
        assert plan.series.why is None
        series = plan.series
        syntax, data = await read(name)
        job = Cleaning(
            syntax, self._workers.codec, key, patient, plan.ticked, series.masks, series.is_checked,
            unticked=plan.unticked,
        )  # fmt: skip
        return await self._workers.pool.run(job, data)


def check_ready(con: sqlite3.Connection) -> None:
    """Raise `LocalFault` while the review is being prepared."""
    if not store.setting(con, "is_ready"):
        raise LocalFault("The review is not ready yet.", "Wait until it is prepared.")
