"""Forgets the locks and the keys of corrections once their studies have left the archive."""

from meshpacs.common.ids import HOUR_S, Digest
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.node.core.context import NodeContext
from meshpacs.node.signed_notes.store import NoteStore

KEPT_S = 24 * HOUR_S
"""Seconds that a key is kept without its study, whose images may still be on their way."""


async def forget_unused_keys(context: NodeContext, store: NoteStore, fetcher: FetchManager) -> None:
    archive = context.archive
    if not store.table.notes.uses_study_keys:
        return
    idle = [uid for uid in archive.visibility.locked if not fetcher.is_fetching(uid)]
    for study_uid in await context.executor.read(archive.absent_studies, idle):
        archive.visibility.set_locked(study_uid, is_locked=fetcher.is_fetching(study_uid))
    if not (studies := await store.studies_with_keys(before_s=store.now_s - KEPT_S)):
        return

    def gone() -> list[Digest]:
        known = *archive.study_uids(), *archive.lost_studies(0), *archive.absent.study_uids()
        here = map(store.digest, known)
        return [s for s in studies.difference(here) if not archive.hidden.files(s.hex())]

    await store.delete_keys(await context.executor.read(gone))
