"""Routes of the admin API for deletion, erasure and legal holds."""

from typing import Protocol

from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.routes import Body, Parameters, Routes, SendEvents
from meshpacs.node.core.view_json import Json, counts_json, member_json, to_json
from meshpacs.node.erasure.leave_mesh import CopiesRemoval
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.local_deletion import StudyDeletion
from meshpacs.node.erasure.mesh_erasure import Erasures
from meshpacs.node.erasure.views import DeleteView, EraseReason, EraseView, HoldReason
from meshpacs.node.ownership.owners import Ownership


class Node(Protocol):
    context: NodeContext
    ownership: Ownership
    deletion: StudyDeletion
    erasures: Erasures
    holds: LegalHolds


ROUTES = Routes[Node]()


class DeleteBody(Body):
    study_uid: str
    confirmed: bool = False
    """If false, this is a dry run that also lists the other copies."""
    even_if_last: bool = False
    """Delete also instances of which no other member that answered has a copy."""


class RemoveCopiesBody(Body):
    confirmed: bool = False
    """If false, this is a dry run that only counts the studies of other clinics."""


class EraseBody(Body):
    study_uid: str
    reason: EraseReason
    series: tuple[str, ...] = ()
    """Only these Series Instance UIDs."""
    instances: tuple[str, ...] = ()
    """Only these SOP Instance UIDs."""
    confirmed: bool = False
    """If false, this is a dry run."""


class ExpiredBody(Body):
    studies: tuple[str, ...]
    """Study Instance UIDs that `GET /v1/expired` has listed."""


class ErasureBody(Body):
    which: str
    """A Study Instance UID, or the id of an erasure."""


class HoldBody(Body):
    study_uid: str
    reason: HoldReason = HoldReason.RETENTION
    off: bool = False
    """End the hold."""


@ROUTES.post("/v1/delete", DeleteBody)
async def _delete(node: Node, body: DeleteBody) -> object:
    view = await node.deletion.delete(
        body.study_uid, even_if_last=body.even_if_last, confirmed=body.confirmed
    )
    return delete_json(view)


@ROUTES.stream("/v1/copies/remove", RemoveCopiesBody)
async def _remove_copies(node: Node, body: RemoveCopiesBody, send_events: SendEvents) -> None:
    async def report(done: int, studies: int) -> None:
        await send_events({"event": "progress", "done": done, "studies": studies})

    removal = CopiesRemoval(node.context, node.ownership, node.deletion)
    view = await removal.run(report, confirmed=body.confirmed)
    await send_events({"event": "removed", **to_json(view)})


@ROUTES.get("/v1/expired")
async def _expired(node: Node, _parameters: Parameters) -> object:
    return {"studies": await node.deletion.retention.expired()}


@ROUTES.post("/v1/expired/erase", ExpiredBody)
async def _erase_expired(node: Node, body: ExpiredBody) -> object:
    return await node.erasures.erase_expired(body.studies)


@ROUTES.post("/v1/erase", EraseBody)
async def _erase(node: Node, body: EraseBody) -> object:
    view = await node.erasures.erase(
        body.study_uid,
        body.reason,
        series=body.series,
        instances=body.instances,
        confirmed=body.confirmed,
    )
    return delete_json(view)


@ROUTES.get("/v1/erasures")
async def _erasures(node: Node, _parameters: Parameters) -> object:
    return {"erasures": await node.erasures.erasures()}


@ROUTES.post("/v1/erasures/stop", ErasureBody)
async def _stop_erasure(node: Node, body: ErasureBody) -> object:
    return {"erasures": await node.erasures.stop(body.which)}


@ROUTES.post("/v1/erasures/approve", ErasureBody)
async def _approve_erasure(node: Node, body: ErasureBody) -> object:
    return {"erasures": await node.erasures.approve(body.which)}


@ROUTES.post("/v1/hold", HoldBody)
async def _hold(node: Node, body: HoldBody) -> object:
    if body.off:
        holds = await node.holds.end_hold(body.study_uid)
    else:
        holds = (await node.holds.hold(body.study_uid, body.reason),)
    return {"holds": holds}


@ROUTES.get("/v1/holds")
async def _holds(node: Node, _parameters: Parameters) -> object:
    return {"holds": await node.holds.holds()}


def delete_json(view: DeleteView | EraseView) -> Json:
    """Return the result of a deletion or erasure, or of its dry run."""
    document: Json = to_json(view)
    del document["names"]
    document["copies"] = counts_json(view.copies, view.names)
    document["unheard"] = [member_json(node, view.names) for node in view.unheard]
    if isinstance(view, EraseView):
        document["unsupporting"] = [member_json(node, view.names) for node in view.unsupporting]
    return document
