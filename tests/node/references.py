"""The references between the parts of a running node."""

import gc
from collections import deque
from collections.abc import Iterator
from types import CodeType, FunctionType, MethodType, ModuleType

import networkx as nx

from meshpacs.common.workers import Worker
from meshpacs.node.service import NodeService


def references(node: NodeService, *, follows_node: bool) -> nx.DiGraph:
    """The node's attributes that are objects of meshpacs, and which of them holds which.

    A part holds whatever it reaches through other objects, methods and closures. An edge's `path`
    says how. Only the context, workers and lists of listeners are not followed. With
    `follows_node`, a part that holds the node holds all parts.

    The graph lists the parts in the order of their creation.
    """
    left_out = set(map(id, (*_context_of(node), *_listeners_of(node))))
    if not follows_node:
        left_out.add(id(node))
    names = {
        id(value): name
        for name, value in vars(node).items()
        if _is_ours(value) and id(value) not in left_out
    }
    graph = nx.DiGraph()
    graph.add_nodes_from(names.values())
    for part, name in names.items():
        seen = {part, *left_out}
        queue = deque([(getattr(node, name), name)])
        while queue:
            value, path = queue.popleft()
            for step, held in _held_by(value, node):
                if id(held) in names and id(held) not in seen:
                    graph.add_edge(name, names[id(held)], path=path + step)
                elif id(held) not in seen and not _is_runtime(held):
                    queue.append((held, path + step))
                seen.add(id(held))
    return graph


def _context_of(node: NodeService) -> Iterator[object]:
    """The context with its fields, the archive and the network, which it is made of."""
    context = node.context
    yield from (context, context.archive, node.network)
    yield from (getattr(context, field) for field in context.__struct_fields__)
    yield from vars(context.archive).values()
    yield from (value for value in vars(node.network).values() if value is not node.membership)


def _listeners_of(node: NodeService) -> tuple[object, ...]:
    return (
        node.context.requests.handlers, node.note_exchange._listeners, node.gate.pending,
        node.decisions._stores, node.decisions._others, node.awaited_notes.on_begin,
        node.hooks.on_failed_transfer,
    )  # fmt: skip


def _is_ours(value: object) -> bool:
    return type(value).__module__.startswith("meshpacs.")


def _is_runtime(value: object) -> bool:
    """Workers and trio's objects lead to running tasks, and the others to the whole program."""
    is_trios = type(value).__module__.startswith("trio")
    return is_trios or isinstance(value, Worker | ModuleType | type | CodeType)


def _held_by(value: object, node: NodeService) -> Iterator[tuple[str, object]]:
    if isinstance(value, FunctionType | MethodType):
        cells = (cell.cell_contents for cell in getattr(value, "__closure__", None) or ())
        for held in (*cells, getattr(value, "__self__", None)):
            if held is node:  # it holds only the parts that its code names
                used = vars(node).keys() & value.__code__.co_names
                yield from ((f".{name}", getattr(node, name)) for name in used)
            else:
                yield "", held
    elif _is_ours(value) and hasattr(value, "__dict__"):
        for name in (*getattr(value, "__struct_fields__", ()), *vars(value)):
            yield f".{name}", getattr(value, name)
    else:
        yield from (("", held) for held in gc.get_referents(value))
