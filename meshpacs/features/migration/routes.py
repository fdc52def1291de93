"""Routes of the admin API for the migration."""

from msgspec import structs

from meshpacs.features.migration.migration import Migration
from meshpacs.node.core.routes import Body, Routes, SendEvents

ROUTES = Routes()
ROUTES.call("GET /v1/migration", "migration", Migration.view)


class StartBody(Body):
    """The fields of the migration's `Settings`, each of them optional."""

    source: str = ""
    verify: bool = False
    method: str | None = None
    user: str | None = None
    secret: str | None = None
    hours: tuple[str, ...] | None = None
    speed: tuple[str, ...] | None = None
    parallel: int | None = None
    follow: bool | None = None
    release_new: bool | None = None


@ROUTES.add("POST /v1/migration/start")
async def _start(migration: Migration, body: StartBody) -> object:
    """Settings that are left out stay as they were for this source."""
    await migration.start(**{k: v for k, v in structs.asdict(body).items() if v is not None})
    return await migration.view()


@ROUTES.add("POST /v1/migration/stop")
async def _stop(migration: Migration) -> object:
    await migration.stop()
    return await migration.view()


@ROUTES.add("POST /v1/migration/release")
async def _release(
    migration: Migration, *, studies: tuple[str, ...] | None, undecided: bool = False
) -> object:
    """With null, all studies are released, except `undecided` ones unless these are requested."""
    released = await migration.release(studies, undecided=undecided)
    return {"released": released, "undecided": len(migration.undecided())}


@ROUTES.add("POST /v1/migration/report", last_event="exported")
async def _report(migration: Migration, send: SendEvents) -> object:
    """The `text` values of the events, joined, are the report as a CSV file."""
    async for text in await migration.report():
        await send({"event": "progress", "text": text})
    return {}
