"""The route of the admin API that exports the clinic's own studies."""

from meshpacs.common.errors import LocalFault
from meshpacs.node.core.routes import Body, Routes, SendEvents, absolute_path
from meshpacs.node.core.view_json import to_json
from meshpacs.node.export.archive_export import ArchiveExport, Node
from meshpacs.node.export.views import ArchiveExportView

ROUTES = Routes[Node]()


class ArchiveBody(Body):
    folder: str
    """An absolute folder on the node's host."""
    keys: tuple[str, ...] = ()
    """`Keyword=value`, as for `/v1/find` at the level of studies."""
    all: bool = False
    """Instead of keys."""
    verify: bool = False
    """Also read the files of earlier runs again."""


@ROUTES.stream("/v1/export/archive", ArchiveBody)
async def _export_archive(node: Node, body: ArchiveBody, send_events: SendEvents) -> None:
    if body.all == bool(body.keys):
        raise LocalFault("It is not clear what to export.", "Give keys, or else `all`.")

    async def report(view: ArchiveExportView) -> None:
        await send_events({"event": "progress", **to_json(view)})

    export = ArchiveExport(node, absolute_path(body.folder), body.keys, verify=body.verify)
    await send_events({"event": "exported", **to_json(await export.run(report))})
