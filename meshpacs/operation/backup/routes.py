"""The route of the admin API that restores from a backup."""

from meshpacs.node.core.routes import Routes, SendEvents, absolute_path
from meshpacs.operation.backup.partial_restore import Backups

ROUTES = Routes()


@ROUTES.add("POST /v1/restore", last_event="restored")
async def _restore(
    backups: Backups, send: SendEvents, *, folder: str, study_uid: str = ""
) -> object:
    """Without `study_uid`, everything that the archive has lost is restored."""

    async def show(done: int, total: int) -> None:
        await send({"event": "progress", "studies": done, "studies_total": total})

    return await backups.restore(absolute_path(folder), study_uid, show)
