"""Routes of the admin API for deletion, erasure and legal holds."""

from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.routes import Routes, SendEvents
from meshpacs.node.core.view_json import Json, counts_json, member_json, to_json
from meshpacs.node.erasure.copies_removal import CopiesRemoval
from meshpacs.node.erasure.erasure_list import ErasureList
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.erasure.expired_studies import ExpiredStudies
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.local_deletion import LocalDeletion
from meshpacs.node.erasure.reasons import EraseReason, HoldReason
from meshpacs.node.erasure.views import DeleteView, EraseView
from meshpacs.node.ownership.ownership import Ownership

ROUTES = Routes()
ROUTES.call("POST /v1/erasures/stop", "erasures", Erasures.stop, "erasures")
ROUTES.call("POST /v1/erasures/approve", "erasures", Erasures.approve, "erasures")
ROUTES.call("POST /v1/erasures/keep", "erasures", Erasures.keep, "erasures")
ROUTES.call("GET /v1/holds", "holds", LegalHolds.holds, "holds")


@ROUTES.add("GET /v1/erasures")
async def _erasures(erasure_list: ErasureList, *, study_uid: str = "") -> object:
    """If over 1,000 studies were erased as expired, one entry stands for a batch of `studies`."""
    return {"erasures": await erasure_list.erasures(study_uid)}


@ROUTES.add("POST /v1/erasures/stop-all")
async def _stop_all(erasures: Erasures, *, who: str) -> object:
    return await erasures.member_stops.stop_all(who)


@ROUTES.add("POST /v1/erasures/allow")
async def _allow(erasures: Erasures, *, who: str) -> object:
    return await erasures.member_stops.allow(who)


@ROUTES.add("POST /v1/delete")
async def _delete(
    deletion: LocalDeletion, *, study_uid: str, confirmed: bool = False, even_if_last: bool = False
) -> object:
    view = await deletion.delete(study_uid, even_if_last=even_if_last, confirmed=confirmed)
    return delete_json(view)


@ROUTES.add("POST /v1/copies/remove", last_event="removed")
async def _remove_copies(
    context: NodeContext,
    ownership: Ownership,
    deletion: LocalDeletion,
    send: SendEvents,
    *,
    confirmed: bool = False,
) -> object:
    async def report(done: int, studies: int) -> None:
        await send({"event": "progress", "done": done, "studies": studies})

    return await CopiesRemoval(context, ownership, deletion).run(report, confirmed=confirmed)


@ROUTES.add("GET /v1/expired")
async def _expired(deletion: LocalDeletion) -> object:
    return await deletion.retention.expired()


@ROUTES.add("POST /v1/expired/erase")
async def _erase_expired(expired: ExpiredStudies, *, studies: tuple[str, ...]) -> object:
    return await expired.erase(studies)


@ROUTES.add("POST /v1/erase")
async def _erase(
    erasures: Erasures,
    *,
    study_uid: str,
    reason: EraseReason,
    series: tuple[str, ...] = (),
    instances: tuple[str, ...] = (),
    confirmed: bool = False,
) -> object:
    view = await erasures.erase(
        study_uid, reason, series=series, instances=instances, confirmed=confirmed
    )
    return delete_json(view)


@ROUTES.add("POST /v1/hold")
async def _hold(
    holds: LegalHolds,
    *,
    study_uid: str,
    reason: HoldReason = HoldReason.RETENTION,
    off: bool = False,
) -> object:
    if off:
        return {"holds": await holds.end_hold(study_uid)}
    return {"holds": [await holds.hold(study_uid, reason)]}


def delete_json(view: DeleteView | EraseView) -> Json:
    """Return the result of a deletion or erasure, or of its dry run."""
    document: Json = to_json(view)
    del document["names"]
    document["copies"] = counts_json(view.copies, view.names)
    document["unheard"] = [member_json(node, view.names) for node in view.unheard]
    if isinstance(view, EraseView):
        document["unsupporting"] = [member_json(node, view.names) for node in view.unsupporting]
    return document
