"""`OperatedNode`: the core with health, backup, repair and S3. The features build on it."""

from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import trio

from meshpacs.archive.file_import.importer import Importer, Intercept, RunningImport
from meshpacs.archive.file_import.views import ImportSummary
from meshpacs.common.logger import log
from meshpacs.common.structs import replace
from meshpacs.common.workers import logged
from meshpacs.node.incoming.foreign_ids import ForeignIds
from meshpacs.node.service import NodeService
from meshpacs.operation.backup import set_up as backup
from meshpacs.operation.health import set_up as health
from meshpacs.operation.repair import set_up as repair
from meshpacs.operation.s3 import set_up as s3
from meshpacs.transcoding.patient_issuer import issuer_to_add

IMPORTS = 2
"""Imports that run at the same time. Each has threads of its own."""


class OperatedNode(NodeService):
    """Routes and views find the parts of operation by these attributes."""

    def set_up(self) -> None:
        self.s3 = s3.set_up(self)
        self.image_repair, self.scrubbing, self.own_studies = repair.set_up(self)
        self.backups, self.backup_schedule = backup.set_up(self)
        (
            self.monitor, self.paths, self.pinger, self.status, self.health, self.health_sharing,
            self.clinics, self.history, self.query_path, self.notifier,
        ) = health.set_up(self)  # fmt: skip
        self._imports = trio.CapacityLimiter(IMPORTS)

    @asynccontextmanager
    async def import_paths(
        self,
        paths: Sequence[Path],
        *,
        issuer: str = "",
        reported: Collection[str] = (),
    ) -> AsyncIterator[RunningImport]:
        """Import files, folders, zip files and DICOMDIR media.

        `issuer` is the clinic that issued the Patient IDs without an issuer. Leaving the context
        stops the import between two files. `reported` is as in `ForeignIds`.

        The core does not offer this, as the files may be a backup, whose decisions must be kept.
        """
        archive = self.context.archive
        own_issuer = self.context.config.config.issuer
        added_issuer = issuer_to_add(issuer, own_issuer)
        async with self._imports:
            foreign_ids = ForeignIds(archive, own_issuer, reported)
            old_homes = backup.old_home_import(self)
            token = trio.lowlevel.current_trio_token()
            intercept: Intercept = partial(self.arrival_gate.intercept_import, token)
            if not issuer:
                intercept = foreign_ids.watching(intercept)
            source = Importer(
                archive, paths, issuer=added_issuer, screen=old_homes.screen, intercept=intercept
            )

            withheld = set[str]()

            async def find_unseen() -> None:
                arrived = {uid: study for (study, _), uid in source.tally.samples.items()}
                studies, hidden = await self.erased_copies.withheld_among(
                    arrived, self.gate.wait_hidden
                )
                withheld.update(studies, (arrived[uid] for uid in hidden))
                imported = set(arrived.values())
                for question in () if issuer else await self.local_patients.open_questions():
                    if question.study_uid in imported:
                        note = foreign_ids.note_outside
                        await self.context.executor.read(note, question.patient.number, imported)

            def completed(summary: ImportSummary) -> ImportSummary:
                return replace(
                    summary,
                    restricted=old_homes.restricted,
                    opted_out=old_homes.opted_out,
                    foreign_studies=foreign_ids.found,
                    withheld_studies=tuple(sorted(withheld)),
                )

            importing = RunningImport(source, completed, find_unseen)
            try:
                yield importing
                with logged("corrections_stopped"):
                    await self.corrections.apply_to_new()
            finally:
                with trio.CancelScope(shield=True):  # `aclose` has a deadline of its own
                    await importing.aclose()
                old_homes.close()
                summary = importing.summary
                log.info(
                    "import_ended",
                    seen=summary.seen,
                    stored=summary.stored,
                    unchanged=summary.unchanged,
                    conflicts=summary.conflicts,
                    refused=summary.refused,
                    skipped=summary.skipped,
                    finished=summary.finished,
                )
