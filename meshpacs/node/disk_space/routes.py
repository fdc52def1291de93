"""The routes of the admin API that make room."""

from datetime import date

from meshpacs.node.core.routes import Routes, SendEvents
from meshpacs.node.disk_space.background_deletion import BackgroundDeletion
from meshpacs.node.disk_space.old_studies import AgeOrSize, OldStudies
from meshpacs.node.disk_space.views import OldStudiesView

ROUTES = Routes()


@ROUTES.add("POST /v1/delete/old", last_event="result")
async def _delete_old(
    old_studies: OldStudies,
    send: SendEvents,
    *,
    older_than_days: int | None = None,
    free_gb: float | None = None,
    most: int | None = None,
    newest: date | None = None,
    confirmed: bool = False,
) -> object:
    """`most` and `newest` keep a deletion within its preview: `studies` plus `waiting`."""

    async def report(view: OldStudiesView) -> None:
        await send({"event": "progress", "studies": view.studies, "bytes": view.bytes})

    selection = AgeOrSize(
        older_than_days=older_than_days, free_gb=free_gb, most=most, newest=newest
    )
    if confirmed:
        return await old_studies.delete(selection, report)
    return await old_studies.preview(selection)


@ROUTES.add("POST /v1/delete/cancel")
async def _cancel_deletion(background_deletion: BackgroundDeletion) -> object:
    """Cancels the deletions that are still `waiting` for a copy."""
    return {"cancelled": await background_deletion.cancel()}
