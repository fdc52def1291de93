"""The route of the admin API that exports the clinic's own studies."""

from meshpacs.common.errors import LocalFault
from meshpacs.node.core.routes import Routes, SendEvents, absolute_path
from meshpacs.node.core.view_json import to_json
from meshpacs.node.export.archive_export import ArchiveExport, Node
from meshpacs.node.export.views import ArchiveExportView

ROUTES = Routes()


@ROUTES.add("POST /v1/export/archive", last_event="exported")
async def _export_archive(
    node: Node,
    send: SendEvents,
    *,
    folder: str,
    keys: tuple[str, ...] = (),
    all: bool = False,  # noqa: A002 - the key
    verify: bool = False,
) -> object:
    """Give `keys`, as for `/v1/find` at the level of studies, or else `all`."""
    if all == bool(keys):
        raise LocalFault("It is not clear what to export.", "Give keys, or else `all`.")

    async def report(view: ArchiveExportView) -> None:
        await send({"event": "progress", **to_json(view)})

    return await ArchiveExport(node, absolute_path(folder), keys, verify=verify).run(report)
