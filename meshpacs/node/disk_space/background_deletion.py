"""`BackgroundDeletion`: finishes confirmed deletions, and applies `archive.delete_until_free_gb`.

Both only choose studies. `OldStudies.take` deletes them, with the guards of the command.

A confirmed study waits through any guard, such as a legal hold. It leaves the request once it is
no longer here or ours, or has other instances than those that the user has confirmed.

The setting's choice is not stored, but made anew in each round. It goes by `StudyAges.day`, so a
study that is in use stays. Recent arrivals go last: today's CD of an old prior is about to be read.

Nobody watches, so nothing is deleted while this node may lack another clinic's legal hold, or
with fewer than two other holders.
"""

from collections.abc import Collection, Iterator

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import DAY_S
from meshpacs.common.phrases import counted, joined, naming, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.quantities import size
from meshpacs.common.quoting import quote
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker
from meshpacs.node.core.context import NodeContext
from meshpacs.node.disk_space.old_studies import RECENT_DAYS, OldStudies, OldStudy, Run
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.signed_notes.exchange import NoteExchange

POLL_S = 3.0

FRUITLESS_S = Backoff(POLL_S, 300.0)
"""Pauses after rounds that have achieved nothing. A change of settings or holders ends them."""

SEARCH_SHARE = 0.1
"""The share of time that the search for studies may take, as it grows with the archive."""

LEAST_HOLDERS = 2


class BackgroundDeletion(Component):
    _context: NodeContext
    _old_studies: OldStudies
    _copies: Replicator
    _notes: NoteExchange

    def __post_init__(self) -> None:
        self.worker = Worker("old_studies", self._step, POLL_S, prepare=self._copies.started.wait)
        self._waiting = self._old_studies.waiting
        self._circumstances: object = None
        self._pause_s = self._due_s = self._listing_s = 0.0
        self._by_setting: Run | None = None
        """The last round for the setting; None while enough is free."""

    async def cancel(self) -> int:
        """Keep the studies that wait after a confirmed deletion, and return their number."""
        uids = set(self._waiting.now)
        await self._waiting.change({}, uids)
        await self._old_studies.have_copied()
        return len(uids)

    async def _step(self) -> None:
        context = self._context
        missing_bytes = await self._missing_bytes()
        if not missing_bytes and self._by_setting is not None:
            self._by_setting = None
            await self._old_studies.have_copied(chosen=())
        if not (missing_bytes or self._waiting.now) or self._copies.store is None:
            self._circumstances = None
            return
        online = set(filter(self._copies.is_online, context.other_archives()))
        config = context.config.config
        circumstances = config, online, self._waiting.now, self._copies.store, self._may_delete()
        if circumstances != self._circumstances:
            self._circumstances = circumstances
            self._pause_s = 0.0
        elif trio.current_time() < self._due_s:
            return
        await self._run_round()

    async def _run_round(self) -> None:
        self._listing_s = 0.0
        async with self._old_studies.deleting:
            began_s = trio.current_time()
            await self._old_studies.have_copied()  # replication forgets that at a restart
            deleted = await self._finish_request() + await self._apply_setting()
        now_s = trio.current_time()
        awaits_copies = self._by_setting is not None and self._by_setting.waiting
        self._pause_s = 0.0 if deleted or awaits_copies else FRUITLESS_S.after(self._pause_s)
        searched_s = self._listing_s if deleted else now_s - began_s
        self._due_s = now_s + max(self._pause_s, searched_s / SEARCH_SHARE)

    def _may_delete(self) -> bool:
        context = self._context
        return (
            context.config.config.copies_least >= LEAST_HOLDERS
            and self._notes.is_current
            and not context.home.heard_since_restore.exists()
        )

    async def _missing_bytes(self) -> int:
        """How much less is free than the setting asks for."""
        context = self._context
        free_gb = context.config.config.delete_until_free_gb
        if not free_gb or context.archive.s3.is_on or await self._exceeds_disk():
            return 0
        free_bytes = await context.executor.read(context.archive.disk.free_bytes)
        return max(0, round(free_gb * 10**9) - free_bytes)

    async def _exceeds_disk(self) -> bool:
        """Whether the setting is impossible, as after an edit of the file or a move of the home."""
        total_bytes = await self._context.executor.read(self._context.archive.disk.total_bytes)
        return self._context.config.config.delete_until_free_gb * 10**9 >= total_bytes

    async def _finish_request(self) -> int:
        """Delete the confirmed studies that have their copies, and return their number."""
        if not (confirmed := self._waiting.now):
            return 0
        unchanged = {
            study.study_uid: study
            for study in await self._copies.leased_elsewhere(*confirmed)
            if study.root == confirmed[study.study_uid].root
        }
        run = Run(
            self._old_studies.new_view(confirmed=True),
            is_wanted=lambda uid: uid in self._waiting.now and self._may_delete(),
        )
        ready = [
            OldStudy(None, study)
            for study in unchanged.values()
            if sum(map(self._copies.is_online, study.holders)) >= run.view.least
        ]
        await self._old_studies.take(ready, run)
        await self._waiting.change({}, (confirmed.keys() - unchanged.keys()) | run.deleted)
        await self._old_studies.have_copied()
        return run.view.studies

    async def _apply_setting(self) -> int:
        """Delete studies, or have them copied, for the missing space. Returns how many are gone."""
        config = self._context.config
        free_gb = config.config.delete_until_free_gb
        if not (missing_bytes := await self._missing_bytes()):
            return 0
        began_s = trio.current_time()
        studies = await self._least_recent_first()
        self._listing_s = trio.current_time() - began_s
        run = Run(
            self._old_studies.new_view(confirmed=True),
            wanted_bytes=missing_bytes,
            is_wanted=lambda _: (
                config.config.delete_until_free_gb >= free_gb and self._may_delete()
            ),
        )
        await self._old_studies.take(studies, run)
        if not run.has_yielded:
            self._by_setting = run
            await self._old_studies.have_copied(chosen=run.waiting)
        return run.view.studies

    async def _least_recent_first(self) -> Collection[OldStudy]:
        today = self._context.clock.wall_s() // DAY_S
        studies = await self._old_studies.own_studies()
        ages = await self._copies.ages()

        def rank(study: OldStudy) -> tuple[int, int]:
            day, arrival = ages.get(study.leased.study_uid, (today, today))
            return (max(day, arrival) if arrival > today - RECENT_DAYS else 0), day

        return await trio.to_thread.run_sync(lambda: sorted(studies, key=rank))

    # ------------------------------------------------------------ health

    async def problems(self) -> list[Problem]:
        """The confirmed deletions that are left, and whether the setting frees too little."""
        return [*self.request_problems(), *await self.setting_problems()]

    def request_problems(self) -> Iterator[Problem]:
        if waiting := self._waiting.now:
            what = phrase(
                "{studies} for a confirmed deletion ({size}). The node deletes each once enough "
                "other clinics have verified their copies, and nothing else keeps it here.",
                studies=counted(len(waiting), "study waits", "studies wait"),
                size=size(sum(study.bytes for study in waiting.values())),
            )
            absent = naming("No answer from {names}.", self._old_studies.unreachable_holders())
            remedy = phrase("To keep them here, run `meshpacs delete --cancel`.")
            yield Problem(Health.FINE, joined(what, *absent), remedy)

    async def setting_problems(self) -> list[Problem]:
        config = self._context.config.config
        if not config.delete_until_free_gb:
            return []
        free_bytes = round(config.delete_until_free_gb * 10**9)
        what = phrase("Deleting old studies cannot keep {size} free.", size=size(free_bytes))
        if obstacle := await self._obstacle(free_bytes):
            return [Problem(Health.DEGRADED, what, obstacle)]
        run = self._by_setting
        lacking_bytes = min(await self._missing_bytes(), run.view.lacking_bytes if run else 0)
        if not lacking_bytes:
            return []
        # A holder that is closed for the night is no fault, while most of the space is free.
        absent = self._old_studies.unreachable_holders()
        is_harmless = absent and lacking_bytes < free_bytes / 2
        lacking = phrase("{size} are lacking.", size=size(lacking_bytes))
        remedy = phrase(
            "`meshpacs delete --until-free {gb} --preview` says why the other studies stay.",
            gb=quote(f"{config.delete_until_free_gb:g}"),
        )
        what = joined(what, lacking, *naming("No answer from {names}.", absent))
        return [Problem(Health.FINE if is_harmless else Health.DEGRADED, what, remedy)]

    async def _obstacle(self, free_bytes: int) -> str:
        """The remedy if another setting makes this one useless."""
        context = self._context
        if context.archive.s3.is_on:
            return phrase("The images are in an S3 bucket: set archive.delete_until_free_gb to 0.")
        if context.config.config.copies_least < LEAST_HOLDERS:
            return phrase("Two other clinics must keep each study: set copies.least to 2 or more.")
        if await self._exceeds_disk():
            return phrase("Choose less for archive.delete_until_free_gb.")
        if free_bytes <= context.archive.disk.keep_free_bytes:
            return phrase("Images are refused before that: raise archive.delete_until_free_gb.")
        return ""
