"""The route of the admin API for the text index."""

from typing import Protocol

from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.routes import Body, Routes


class Node(Protocol):
    context: NodeContext


ROUTES = Routes[Node]()


@ROUTES.post("/v1/reindex", Body)
async def _reindex(node: Node, _body: Body) -> object:
    index = node.context.archive.text
    await node.context.executor.write(index.remove)
    return {"pending": await node.context.executor.read(index.pending)}
