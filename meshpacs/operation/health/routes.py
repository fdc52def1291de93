"""Routes of the admin API for status, health, peers and query traces."""

from collections.abc import Mapping

from meshpacs.common.ids import NodeId
from meshpacs.node.core.routes import Routes
from meshpacs.node.core.view_json import Json, Names, member_json, to_json
from meshpacs.node.ownership.handovers import Handovers
from meshpacs.node.restored.restored_home import RestoredHome
from meshpacs.node.restored.set_back import SetBack
from meshpacs.node.search.gaps import Gaps
from meshpacs.operation.health.clinics_health import ClinicsHealth
from meshpacs.operation.health.health_reporter import HealthReporter
from meshpacs.operation.health.history import MeshHistory
from meshpacs.operation.health.notifier import Notifier
from meshpacs.operation.health.ping import Pinger
from meshpacs.operation.health.query_path import QueryPath
from meshpacs.operation.health.status_reporter import StatusReporter
from meshpacs.operation.health.views import QueryTraceView

ROUTES = Routes()
ROUTES.call("GET /v1/status", "health", HealthReporter.status)
ROUTES.call("GET /v1/health", "health", HealthReporter.report)
ROUTES.call("GET /v1/health/all", "clinics", ClinicsHealth.ask)
ROUTES.call("GET /v1/peers/history", "history", MeshHistory.view)
ROUTES.call("GET /v1/counters", "status", StatusReporter.counters, "counters")
ROUTES.call("POST /v1/trails/test", "query_path", QueryPath.test)
ROUTES.call("POST /v1/ping", "pinger", Pinger.ping)


@ROUTES.add("POST /v1/health/acknowledge")
async def _acknowledge(
    set_back: SetBack, restored_home: RestoredHome, handovers: Handovers, gaps: Gaps
) -> object:
    # `health` reports a lost period only after the wait, so this ends what the user has seen.
    wait_ended = await restored_home.acknowledge()
    restore = wait_ended or await set_back.acknowledge()
    handover = not restore and await handovers.acknowledge()
    absent = [] if restore or handover else await gaps.acknowledge()
    return {
        "acknowledged": restore or handover or bool(absent),
        "wait_ended": wait_ended,
        "handover": handover,
        "gaps": absent,
    }


@ROUTES.add("GET /v1/peers")
async def _peers(status: StatusReporter) -> object:
    return {"peers": await status.peers(), "troubles": await status.mesh_problems()}


@ROUTES.add("GET /v1/peers/all")
async def _overlay(status: StatusReporter, clinics: ClinicsHealth) -> object:
    return to_json(await status.overlay()) | {"health": await clinics.ask()}


@ROUTES.add("GET /v1/trails")
async def _traces(status: StatusReporter, names: Names, *, query: str = "") -> object:
    return {"trails": [trace_json(trace, names()) for trace in await status.trails(query)]}


@ROUTES.add("POST /v1/notify")
async def _notify(notifier: Notifier) -> object:
    await notifier.send_test()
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
