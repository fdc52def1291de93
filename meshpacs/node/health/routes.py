"""Routes of the admin API for status, health, peers and query traces."""

from collections.abc import Mapping
from typing import Protocol

from meshpacs.common.ids import NodeId
from meshpacs.node.core.routes import Body, Parameters, Routes
from meshpacs.node.core.view_json import Json, member_json, to_json
from meshpacs.node.health.alerts import Notifier
from meshpacs.node.health.health_checks import HealthReporter
from meshpacs.node.health.history import MeshHistory
from meshpacs.node.health.query_path import QueryPath
from meshpacs.node.health.status_report import StatusReporter
from meshpacs.node.health.views import QueryTraceView


class Node(Protocol):
    status: StatusReporter
    health: HealthReporter
    notifier: Notifier
    history: MeshHistory
    query_path: QueryPath

    def names(self) -> Mapping[NodeId, str]: ...


ROUTES = Routes[Node]()


@ROUTES.get("/v1/status")
async def _status(node: Node, _parameters: Parameters) -> object:
    return await node.status.report()


@ROUTES.get("/v1/health")
async def _health(node: Node, _parameters: Parameters) -> object:
    return await node.health.report()


@ROUTES.get("/v1/peers")
async def _peers(node: Node, _parameters: Parameters) -> object:
    return {"peers": await node.status.peers()}


@ROUTES.get("/v1/counters")
async def _counters(node: Node, _parameters: Parameters) -> object:
    return {"counters": node.status.counters()}


@ROUTES.get("/v1/trails")
async def _traces(node: Node, parameters: Parameters) -> object:
    trails = await node.status.trails(parameters.get("query", ""))
    names = node.names()
    return {"trails": [trace_json(trace, names) for trace in trails]}


@ROUTES.get("/v1/peers/history")
async def _history(node: Node, _parameters: Parameters) -> object:
    return await node.history.view()


@ROUTES.post("/v1/trails/test", Body)
async def _test(node: Node, _body: Body) -> object:
    return await node.query_path.test()


@ROUTES.post("/v1/notify", Body)
async def _notify(node: Node, _body: Body) -> object:
    await node.notifier.send_test()
    return {"sent": True}


def trace_json(view: QueryTraceView, names: Mapping[NodeId, str]) -> Json:
    """Return a query trace."""
    document: Json = to_json(view)
    document["origin"] = member_json(view.origin, names)
    document["duplicates"] = [member_json(node, names) for node in view.duplicates]
    for step, step_json in zip(view.passes, document["passes"], strict=True):
        step_json["parent"] = None if step.parent is None else member_json(step.parent, names)
        step_json["children"] = [member_json(node, names) for node in step.children]
        step_json["unreached"] = [member_json(node, names) for node in step.unreached]
    return document
