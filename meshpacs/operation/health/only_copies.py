"""Finds studies that one failed disk would destroy, because they get neither copy nor backup."""

from collections.abc import Iterator
from pathlib import Path

from meshpacs.common.clock import wall_us
from meshpacs.common.phrases import joined
from meshpacs.common.problems import Health, Problem
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.restrictions.recipients import No, Recipients
from meshpacs.operation.backup.backup import (
    WRITE_KEY_DOWN,
    counted_backups,
    lacks_paper,
    on_archive_disk,
    same_disk_note,
)
from meshpacs.operation.backup.schedule import scheduled

REMEDY = "Make a backup on another disk with `meshpacs backup FOLDER`, or schedule it in [backup]."


async def only_copies(
    context: NodeContext, ownership: Ownership, recipients: Recipients
) -> list[Problem]:
    """Report studies that have neither a copy nor a backup.

    If a backup that counts was made or is scheduled, or S3 is in use, other checks apply instead.
    """
    config = context.config.config
    archive = context.archive
    if archive.s3.is_on or counted_backups(context.home, config):
        return []
    needs_paper = lacks_paper(context.home, config)
    same_disk = on_archive_disk(context.home, config)
    is_scheduled = config.backup_folder and scheduled(config, wall_us(), ahead=True)
    if is_scheduled and not needs_paper and str(Path(config.backup_folder)) not in same_disk:
        return []
    remedy = WRITE_KEY_DOWN if needs_paper else REMEDY
    if same_disk and not needs_paper:
        note = same_disk_note(min(same_disk))
        remedy = joined(note.what, note.mend)
    is_alone = not context.other_archives()

    def find() -> Iterator[Problem]:
        is_replicated = config.copies_least > 1 and not is_alone
        # An unreleased study is still in the PACS from which it was migrated.
        uids = recipients.studies(No.RESTRICTED, No.NO_CONSENT) if is_replicated else None
        if not any(map(ownership.owns, archive.study_uids() if uids is None else uids)):
            return
        if is_replicated:
            yield Problem(
                Health.DEGRADED,
                "Studies that other clinics may not keep exist only here, and there is no backup.",
                remedy,
            )
        else:
            yield Problem(
                Health.DEGRADED,
                "One failed disk can destroy this clinic's studies: no other clinic gets copies, "
                "and there is no backup.",
                remedy,
            )

    return await context.executor.read(lambda: list(find()))
