"""`Reviews`: the de-identifier at a node. It reads studies through the gate.

Each review is a folder in the home, which is not backed up. It has the words and pictures of its
studies, and forgets those of a study that is deleted or erased.

Once an export's review has not changed for seven days, the next start or de-identified export
deletes it.
"""

import hashlib
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from sqlite3 import Connection
from typing import get_args

import msgspec
import trio

from meshpacs.common.disk import disk_faults, remove_folder
from meshpacs.common.errors import LocalFault, MeshError, Reason, Refused
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import LEAF_BYTES, MAX_CONVERTED_BYTES
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import phrase, to_stored
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.dataset.character_sets import default_codec
from meshpacs.deidentification import store
from meshpacs.deidentification.review import FILE, Review, Workers, batches, check_ready
from meshpacs.deidentification.views import Decisions, ReviewView, SeriesView
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.decisions.resolver import Resolver
from meshpacs.node.outgoing.gate import Gate, OpenStudy, Recipient, Withheld, noted_as

INTERRUPTED = "The preparation was interrupted. Prepare it again."

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,199}")

CASE_REVIEW = "case-"
"""The name prefix of a teaching case's review, which expires like that of an export."""

PLACES = (0x00080080, 0x00080081, 0x00101040)
"""Institution Name, Institution Address, Patient's Address. No word of them is ticked unasked."""

NOTE_FAULT_S = 1.0

WRITTEN_AT_ONCE_BYTES = 16 * LEAF_BYTES


class Subject(Frozen):
    """A study in a review."""

    study_uid: str
    patient: PatientId
    """The identity from which the pseudonym and the date shift derive."""
    series: tuple[str, ...] = ()
    """The selected series; empty for all."""


class Reviews(Component):
    """The reviews of a node, by their names."""

    _context: NodeContext
    _gate: Gate
    _audit: AuditLog
    _nursery: Callable[[], trio.Nursery]

    def __post_init__(self) -> None:
        self._folder = self._context.home.folder / "reviews"
        self._workers = Workers(default_codec(self._context.config.config.default_charset))
        self._open: dict[str, Review] = {}
        self._preparing: dict[str, set[trio.CancelScope]] = defaultdict(set)
        self._locks: dict[str, trio.Lock] = defaultdict(trio.Lock)

    async def prepare(
        self,
        name: str,
        key: bytes,
        subjects: Sequence[Subject],
        to: Recipient,
        role: str = "administrator",
        *,
        on_begun: Callable[[], None] = lambda: None,
    ) -> None:
        """Inspect studies, which replace the earlier ones of this review. Decisions stay.

        It continues where an interrupted call has stopped, and returns early if the review is
        discarded or prepared again. `role` is the lowest role that may see the review on the page.
        """
        review = self._review(name)
        scope = trio.CancelScope()
        self._stop(name)
        self._preparing[name].add(scope)
        try:
            with scope:
                async with self._locks[name]:
                    await review.create()
                    recipient = msgspec.json.encode(to)
                    settings = {
                        "key": key,
                        "role": role,
                        "to": recipient,
                        "kind": type(to).__name__,
                    }
                    await review.do(partial(_begin, subjects, settings))
                    on_begun()
                    await self._inspect(review, subjects, to)
        except MeshError as error:
            with suppress(MeshError), trio.move_on_after(NOTE_FAULT_S, shield=True):
                await review.do(partial(store.set_settings, fault=to_stored(str(error))))
            raise
        finally:
            self._preparing[name].discard(scope)

    async def start(
        self,
        name: str,
        key: bytes,
        subjects: Sequence[Subject],
        to: Recipient,
        role: str = "administrator",
    ) -> None:
        """Run `prepare` in the background. Returns once the review shows its progress."""
        begun = trio.Event()
        faults = list[MeshError]()

        async def prepare() -> None:
            try:
                await self.prepare(name, key, subjects, to, role, on_begun=begun.set)
            except MeshError as error:
                faults.append(error)
            except Exception:
                log.exception("review_failed")
            begun.set()

        self._nursery().start_soon(prepare)
        await begun.wait()
        if faults:
            raise faults[0]

    async def _inspect(self, review: Review, subjects: Sequence[Subject], to: Recipient) -> None:
        executor = self._context.executor

        def count(subject: Subject) -> int:
            return len(_chosen(executor.archive.study_entries(subject.study_uid), subject))

        review.done = review.total = 0
        for subject in subjects:
            review.total += await executor.read(count, subject)
        for subject in subjects:
            uid = subject.study_uid
            with self._context.events.reading(uid):
                await self._gate.wait_hidden(uid)
                try:
                    study = await self._gate.open(to, uid, None)
                except Withheld:
                    await review.do(partial(_set_missing, uid))
                    continue
                await study.leave_out_originals()
                entries = _chosen(await executor.read(study.entries), subject)
                stamp = hashlib.sha256(repr(await study.correction()).encode()).hexdigest()[:16]
                read = partial(self._read, study, entries)
                await review.inspect(uid, dict.fromkeys(entries, stamp), read)
                if not entries:
                    await review.do(partial(_set_missing, uid))
        await review.find_text()
        await review.tick_in_advance(self._frequent)
        await review.do(partial(store.set_settings, is_ready=True))

    async def _frequent(self, words: list[str]) -> Iterable[str]:
        frequent = partial(self._context.archive.text.frequent, words, not_in=PLACES)
        try:
            return await self._context.executor.read(frequent)
        except LocalFault:  # the text index is switched off
            return ()

    async def _read(
        self, study: OpenStudy, entries: dict[bytes, InstanceEntry], root: bytes
    ) -> tuple[str, list[bytes]]:
        entry = entries[root]
        syntax = entry.transfer_syntax
        if entry.size_bytes > MAX_CONVERTED_BYTES:
            raise Refused(Reason.TOO_LARGE, "The instance is too large to de-identify.")
        async with study.data_set(entry, syntax) as data_set:
            return syntax, await self._context.executor.read(
                lambda: [
                    bytes(piece)
                    if isinstance(piece, memoryview)
                    else study.stored_leaf(entry.root, piece[1], syntax)
                    for piece in data_set.pieces
                ]
            )

    def is_preparing(self, name: str) -> bool:
        """Whether a call of `prepare` runs."""
        return bool(self._preparing.get(name))

    async def get(self, name: str) -> ReviewView | None:
        """The review; None if there is none."""
        return await self.view(name) if await self.role(name) else None

    async def view(self, name: str) -> ReviewView:
        """The review. Raises `LocalFault` if there is none."""
        was_preparing = self.is_preparing(name)
        view = await (await self._existing(name)).view()
        if view.is_ready or view.fault or was_preparing or self.is_preparing(name):
            return view
        return replace(view, fault=phrase(INTERRUPTED))

    async def role(self, name: str) -> str | None:
        """The lowest role that may see a review; None if there is no such review."""
        if not NAME.fullmatch(name) or not await trio.Path(self._folder / name / FILE).exists():
            return None

        def read(con: Connection) -> str | None:
            is_made = con.execute("SELECT 1 FROM sqlite_schema WHERE name = 'choices'").fetchone()
            return store.setting(con, "role") if is_made else None

        return await self._review(name).do(read)

    async def subjects(self, name: str) -> tuple[bytes, list[Subject]]:
        """The key of a review, and its studies."""

        def read(con: Connection) -> tuple[bytes, list[Subject]]:
            rows = con.execute("SELECT subject FROM scopes ORDER BY scope")
            subjects = [msgspec.json.decode(data, type=Subject) for (data,) in rows]
            return store.setting(con, "key"), subjects

        return await (await self._existing(name)).do(read)

    async def allowed_subjects(self, name: str) -> tuple[bytes, Recipient, list[Subject]]:
        """A review's key and recipient, and its studies that the gate still gives out."""
        key, subjects = await self.subjects(name)
        _, to, _ = await self._review(name).do(partial(_settings, ""))
        given = []
        for subject in subjects:
            with suppress(Withheld):
                await self._gate.open(to, subject.study_uid, None)
                given.append(subject)
        return key, to, given

    async def keep_draft(self, name: str, draft: bytes) -> None:
        """Keep the text that a user has typed until the review is discarded."""
        await (await self._existing(name)).do(partial(store.set_settings, draft=draft))

    async def draft(self, name: str) -> bytes:
        """The draft that `keep_draft` has stored; empty if there is none."""
        if not await self.role(name):
            return b""
        return bytes(await self._review(name).do(lambda con: store.setting(con, "draft", b"")))

    async def series(self, name: str, series: str) -> SeriesView:
        """One series of a review. Only its study is read."""

        def read(con: Connection) -> SeriesView:
            check_ready(con)
            row = con.execute("SELECT scope FROM series WHERE id = ?", (series,)).fetchone()
            for candidate in store.all_series(con, row[0]) if row else ():
                if candidate.id == series and store.can_be_taken(candidate):
                    return candidate
            raise LocalFault("The review has no such series.", "Look at the review again.")

        return await (await self._existing(name)).do(read)

    async def picture(self, name: str, series: str, number: int) -> bytes:
        """A picture of a series, without its masks, as a JPEG file."""
        review = await self._existing(name)
        if file := await review.do(lambda con: store.picture(con, series, number)):
            return file
        raise LocalFault("The review has no such series.", "Look at the review again.")

    async def decide(self, name: str, decisions: Decisions) -> None:
        """Apply a person's decisions, all or none.

        Raises:
            LocalFault: the review is not ready, or a decision does not fit it.
        """

        def decide(con: Connection) -> None:
            check_ready(con)
            store.decide(con, decisions)

        await (await self._existing(name)).do(decide)
        changes = msgspec.structs.asdict(decisions).items()
        if counts := ", ".join(f"{what} {len(items)}" for what, items in changes if items):
            self._audit.note(Event.CHANGED, detail=f"review {name}: {counts.replace('_', ' ')}")

    async def write(
        self, name: str, study_uid: str, store: Callable[[bytes], Awaitable[None]]
    ) -> int:
        """Pass each de-identified file of a study to `store`, series by series; return how many.

        These are the instances that the review has seen and that the gate still gives out.

        Raises:
            MeshError: the review is not ready, or an instance cannot be read.
        """
        review = await self._existing(name)
        count = 0
        plans = [plan for plan in await review.plans(study_uid) if not plan.series.why]
        key, to, subject = await review.do(partial(_settings, study_uid))
        if not plans or subject is None:
            return 0
        with self._context.events.reading(study_uid), noted_as("de-identified"):
            try:
                study = await self._gate.open(to, study_uid, Event.EXPORTED)
            except Withheld:
                return 0
            await study.leave_out_originals()
            entries = _chosen(await self._context.executor.read(study.entries), subject)
            read = partial(self._read, study, entries)
            for plan in plans:
                roots = [instance.name for instance in plan.instances if instance.name in entries]
                largest = max((entries[root].size_bytes for root in roots), default=1)
                clean = partial(review.cleaned, plan, key, subject.patient, read=read)
                for batch in batches(roots, min(WRITTEN_AT_ONCE_BYTES // largest + 1, 16)):
                    for file in await self._workers.map(clean, batch):
                        await store(bytes(file))
                        count += 1
        return count

    async def discard(self, name: str, *, keep_decisions: bool = False) -> None:
        """Delete a review, or only its studies with their words and pictures."""
        review = self._review(name)
        self._stop(name)
        async with self._locks[name]:
            if keep_decisions and await self.role(name):
                await review.do(_keep_only_decisions)
            elif not keep_decisions:
                with disk_faults(review.file.parent), suppress(FileNotFoundError):
                    await trio.to_thread.run_sync(remove_folder, review.file.parent)

    async def changed_at(self) -> dict[str, float]:
        """The names of all reviews, with the Unix time of their last change."""

        def read() -> dict[str, float]:
            files = self._folder.glob(f"*/{FILE}")
            return {file.parent.name: file.stat().st_mtime for file in files}

        with disk_faults(self._folder):
            return await trio.to_thread.run_sync(read)

    async def reconcile(self, resolver: Resolver) -> None:
        """Forget the studies of which an inspected instance has left the archive."""
        for name in await self.changed_at():
            with suppress(MeshError):  # a damaged review must not stop an erasure
                await self._reconcile(name, resolver)

    async def _reconcile(self, name: str, resolver: Resolver) -> None:
        review = self._review(name)
        read = self._context.executor.read
        studies = partial(review.do, _studies)
        uids = set(await studies())
        gone = set(await read(self._context.archive.absent_studies, uids))
        for uid in uids.intersection(await resolver.decided(studies)) - gone:
            here = {entry.root for entry in await read(self._context.archive.study_entries, uid)}
            if not await review.do(partial(_inspected, uid)) <= here:
                gone.add(uid)
        if gone and name.startswith(CASE_REVIEW):  # its draft is about that study
            await self.discard(name)
            return
        for uid in gone:
            await review.do(partial(_delete_study, uid))

    async def close(self) -> None:
        """End the worker processes. Call it in a shielded scope."""
        await self._workers.close()

    def _stop(self, name: str) -> None:
        for scope in self._preparing.get(name, ()):
            scope.cancel()

    def _review(self, name: str) -> Review:
        if not NAME.fullmatch(name):
            raise no_review()
        return self._open.setdefault(name, Review(self._folder / name, self._workers))

    async def _existing(self, name: str) -> Review:
        if not await self.role(name):
            raise no_review()
        return self._review(name)


def no_review() -> LocalFault:
    """The error for a name that no review has."""
    return LocalFault("There is no such review.", "Prepare it again.")


def _chosen(entries: Iterable[InstanceEntry], subject: Subject) -> dict[bytes, InstanceEntry]:
    """The instances of a subject, by the digests that are their names in the review."""
    series = subject.series
    return {entry.root: entry for entry in entries if not series or entry.series_uid in series}


def _begin(subjects: Sequence[Subject], settings: Mapping[str, object], con: Connection) -> None:
    store.set_settings(con, is_ready=False, fault="", **settings)
    wanted = {subject.study_uid: msgspec.json.encode(subject) for subject in subjects}
    for (uid,) in con.execute("SELECT scope FROM scopes").fetchall():
        if uid not in wanted:
            con.execute("DELETE FROM scopes WHERE scope = ?", (uid,))
    con.executemany(
        """INSERT INTO scopes VALUES (?, ?, 0)
        ON CONFLICT DO UPDATE SET subject = excluded.subject, is_missing = 0""",
        wanted.items(),
    )


def _settings(study_uid: str, con: Connection) -> tuple[bytes, Recipient, Subject | None]:
    kind = {kind.__name__: kind for kind in get_args(Recipient)}[store.setting(con, "kind")]
    row = con.execute("SELECT subject FROM scopes WHERE scope = ?", (study_uid,)).fetchone()
    subject = msgspec.json.decode(row[0], type=Subject) if row else None
    to = msgspec.json.decode(store.setting(con, "to"), type=kind)
    return store.setting(con, "key"), to, subject


def _studies(con: Connection) -> list[str]:
    return [uid for (uid,) in con.execute("SELECT scope FROM scopes")]


def _inspected(study_uid: str, con: Connection) -> set[bytes]:
    select = "SELECT name FROM instances JOIN series ON series = id WHERE scope = ?"
    return {root for (root,) in con.execute(select, (study_uid,))}


def _set_missing(study_uid: str, con: Connection) -> None:
    con.execute("DELETE FROM series WHERE scope = ?", (study_uid,))
    con.execute("UPDATE scopes SET is_missing = 1 WHERE scope = ?", (study_uid,))


def _delete_study(study_uid: str, con: Connection) -> None:
    """Delete a study, and the decisions about words that only it has: they may be names."""
    only_here = """SELECT word FROM words JOIN series ON series = id
        GROUP BY word HAVING min(scope = ?)"""
    if con.execute("SELECT 1 FROM series WHERE scope = ?", (study_uid,)).fetchone():
        unless_needed = "is_ticked OR word NOT IN (SELECT word FROM frequent)"
        delete = f"DELETE FROM ticks WHERE ({unless_needed}) AND word IN ({only_here})"  # noqa: S608
        con.execute(delete, (study_uid,))
    con.execute("DELETE FROM scopes WHERE scope = ?", (study_uid,))


def _keep_only_decisions(con: Connection) -> None:
    con.executescript("DELETE FROM scopes; DELETE FROM settings; DELETE FROM frequent; VACUUM")
