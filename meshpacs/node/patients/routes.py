"""Routes of the admin API for priors, and for the decisions of staff about matches."""

from collections.abc import Mapping
from typing import Literal, Protocol

from meshpacs.common.ids import NodeId, short
from meshpacs.node.core.routes import Body, Parameters, Routes
from meshpacs.node.patients.identity import InUse, Patients, parse_patient_id
from meshpacs.node.patients.timeline import find_timeline
from meshpacs.node.patients.views import StudyPatient


class Node(Protocol):
    patients: Patients

    def names(self) -> Mapping[NodeId, str]: ...


ROUTES = Routes[Node]()


class LinkBody(Body):
    numbers: tuple[str, str]
    """Each like 4711^^^CLINIC-NORTH. An ID without issuer is this clinic's."""
    by: str
    """Who links them."""
    confirmed: bool = False
    """If false, this is a dry run that returns the patients."""


class UnlinkBody(Body):
    number: str
    by: str


class PriorsBody(Body):
    study_uid: str


class MatchBody(Body):
    study_uids: tuple[str, str]
    by: str = ""
    decision: Literal["confirm", "reject", "undo"] | None = None
    """Without one, this is a dry run that returns the patients."""


class CheckBody(Body):
    patient_id: str
    patient_name: str
    birth_date: str = ""
    accession: str = ""


@ROUTES.post("/v1/patients/check", CheckBody)
async def _check(node: Node, body: CheckBody) -> object:
    patient = StudyPatient(body.patient_id, "", body.patient_name, body.birth_date)
    try:
        await node.patients.check_unused(patient, body.accession)
    except InUse as fault:
        return {"warning": str(fault)}
    return {"warning": ""}


@ROUTES.post("/v1/patients/priors", PriorsBody)
async def _priors(node: Node, body: PriorsBody) -> object:
    timeline, names = await find_timeline(node.patients, body.study_uid), node.names()
    missing = [names.get(member) or short(member) for member in timeline.missing]
    return {"studies": list(timeline.views(names)), "missing": missing}


@ROUTES.post("/v1/patients/match", MatchBody)
async def _match(node: Node, body: MatchBody) -> object:
    if body.decision is None:
        return await node.patients.match(*body.study_uids)
    same = {"confirm": True, "reject": False}.get(body.decision)
    return await node.patients.decide(*body.study_uids, body.by, same=same)


@ROUTES.get("/v1/patients/links")
async def _patient_links(node: Node, _parameters: Parameters) -> object:
    decisions = node.patients.decisions
    return {"links": decisions.all(), "rejected": decisions.rejected()}


@ROUTES.post("/v1/patients/link", LinkBody)
async def _link_patients(node: Node, body: LinkBody) -> object:
    first, second = map(parse_patient_id, body.numbers)
    patients = node.patients
    return await patients.link(first, second, body.by, confirmed=body.confirmed)


@ROUTES.post("/v1/patients/unlink", UnlinkBody)
async def _unlink_patient(node: Node, body: UnlinkBody) -> object:
    patient_id = parse_patient_id(body.number)
    return {"removed": await node.patients.unlink(patient_id, body.by)}
