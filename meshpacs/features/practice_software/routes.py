"""The routes of `meshpacs practice`."""

from meshpacs.features.practice_software import proposals, waiting
from meshpacs.features.practice_software.hl7 import departments
from meshpacs.features.practice_software.set_up import PracticeSoftware
from meshpacs.node.core.routes import Routes
from meshpacs.node.service import NodeService

ROUTES = Routes()


@ROUTES.add("GET /v1/practice")
async def _waiting(node: NodeService, practice_software: PracticeSoftware) -> object:
    return await waiting.waiting(node, practice_software.hl7_senders)


@ROUTES.add("POST /v1/practice/retry")
async def _retry(node: NodeService, *, names: list[str], study_uid: str = "") -> object:
    return await waiting.retry(node, names, study_uid)


@ROUTES.add("POST /v1/practice/department")
async def _department(
    node: NodeService, *, code: str, decision: str, sender: str | None = None, modality: str = ""
) -> object:
    return await departments.decide(node, code, decision, sender=sender, modality=modality)


@ROUTES.add("POST /v1/practice/dismiss")
async def _dismiss(node: NodeService, *, names: list[str]) -> object:
    return await waiting.dismiss(node, names)


@ROUTES.add("POST /v1/practice/confirm")
async def _confirm(node: NodeService, *, name: str) -> object:
    return await proposals.confirm(node, name)
