"""The route of the admin API that restores from a backup."""

from meshpacs.node.backup.partial_restore import Backups
from meshpacs.node.backup.restored_home import RestoredHome
from meshpacs.node.backup.set_back import SetBack
from meshpacs.node.core.routes import Routes, SendEvents, absolute_path

ROUTES = Routes()


@ROUTES.add("POST /v1/restore", last_event="restored")
async def _restore(
    backups: Backups, send: SendEvents, *, folder: str, study_uid: str = ""
) -> object:
    """Without `study_uid`, everything that the archive has lost is restored."""

    async def show(done: int, total: int) -> None:
        await send({"event": "progress", "studies": done, "studies_total": total})

    return await backups.restore(absolute_path(folder), study_uid, show)


@ROUTES.add("POST /v1/health/acknowledge")
async def _acknowledge(set_back: SetBack, restored_home: RestoredHome) -> object:
    # `health` reports a lost period only after the wait, so this ends what the user has seen.
    wait_ended = await restored_home.acknowledge()
    return {"acknowledged": wait_ended or await set_back.acknowledge(), "wait_ended": wait_ended}
