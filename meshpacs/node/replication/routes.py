"""Routes of the admin API for copies, also on portable disks."""

from functools import partial

from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.routes import Routes, SendEvents, absolute_path
from meshpacs.node.core.view_json import to_json
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.replication.studies_at_risk import ALL, StudiesAtRisk
from meshpacs.node.replication.views import DiskProgress
from meshpacs.node.study_state.states import StudyStates

ROUTES = Routes()


@ROUTES.add("GET /v1/copies")
async def _copies(at_risk: StudiesAtRisk, study_states: StudyStates, *, study: str = "") -> object:
    return await (study_states.of(study) if study else at_risk.overview())


@ROUTES.add("GET /v1/copies/all")
async def _all_at_risk(at_risk: StudiesAtRisk) -> object:
    """Like `GET /v1/copies`, with all studies at risk instead of the first 20."""
    return await at_risk.overview(ALL)


@ROUTES.add("POST /v1/copies/holders/preview")
async def _preview_holders(
    context: NodeContext, copies: Replicator, *, allowed: list[str]
) -> object:
    """Returns a `warning` if deleted studies would come back with only the `allowed` holders."""
    doubt = await copies.warn_of_holders(
        [n for n in context.other_archives() if n.hex() in allowed]
    )
    return {"warning": f"{doubt.what} {doubt.mend}" if doubt else ""}


@ROUTES.add("GET /v1/copies/popular")
async def _popular(copies: Replicator) -> object:
    return await copies.popular.of_mesh()


@ROUTES.add("POST /v1/copies/export", last_event="exported")
async def _export_copies(
    copies: Replicator,
    send: SendEvents,
    *,
    folder: str,
    member: str,
    all: bool = False,  # noqa: A002 - the key
) -> object:
    report = partial(_send_progress, send)
    return await copies.export_to_disk(absolute_path(folder), member, report, every=all)


@ROUTES.add("POST /v1/copies/import", last_event="imported")
async def _import_copies(
    copies: Replicator, send: SendEvents, *, folder: str, from_former_member: bool = False
) -> object:
    disk = absolute_path(folder)
    report = partial(_send_progress, send)
    return await copies.import_from_disk(disk, report, from_former=from_former_member)


async def _send_progress(send: SendEvents, progress: DiskProgress) -> None:
    await send({"event": "progress", **to_json(progress)})
