"""The route of the admin API for the text index."""

from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.routes import Routes

ROUTES = Routes()


@ROUTES.add("POST /v1/reindex")
async def _reindex(context: NodeContext) -> object:
    """Returns `pending`, the number of studies to index."""
    index = context.archive.text
    await context.executor.write(index.remove)
    return {"pending": await context.executor.read(index.pending)}
