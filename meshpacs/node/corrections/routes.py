"""Routes of the admin API for duplicate instances and corrections."""

from typing import Literal, Protocol

from meshpacs.node.core.routes import Body, Parameters, Routes
from meshpacs.node.corrections.moves import SeriesMoves
from meshpacs.node.corrections.patient_corrections import (
    PatientCorrections,
    StudyPart,
    typed_values,
)
from meshpacs.node.corrections.study_corrections import Corrections


class Node(Protocol):
    corrections: Corrections
    patient_corrections: PatientCorrections
    moves: SeriesMoves


ROUTES = Routes[Node]()


class ChooseBody(Body):
    study_uid: str
    use: Literal["newer", "first"]


class StudyBody(Body):
    study_uid: str


class CorrectBody(Body):
    study_uid: str = ""
    patient: str = ""
    """A Patient ID. With a study, only this patient's images in it are corrected."""
    series: tuple[str, ...] = ()
    instances: tuple[str, ...] = ()
    """With one of these two, only that part of the study is corrected."""
    name: str | None = None
    number: str | None = None
    birth_date: str | None = None
    sex: str | None = None
    undo: bool = False
    """Withdraws the corrections; the four values do not count then."""
    confirmed: bool = False
    """If false, this is a dry run."""


class MoveBody(Body):
    study_uid: str
    to_study: str
    series: tuple[str, ...] = ()
    instances: tuple[str, ...] = ()
    undo: bool = False
    confirmed: bool = False


@ROUTES.post("/v1/correct/move", MoveBody)
async def _move(node: Node, body: MoveBody) -> object:
    work = node.moves.undo if body.undo else node.moves.move
    part = StudyPart(body.series, body.instances)
    return await work(body.study_uid, part, body.to_study, confirmed=body.confirmed)


@ROUTES.get("/v1/conflicts")
async def _conflicts(node: Node, _parameters: Parameters) -> object:
    conflicts = await node.corrections.conflicts()
    studies = await node.corrections.studies()
    return {"conflicts": conflicts, "studies": studies}


@ROUTES.post("/v1/conflicts/use", ChooseBody)
async def _use_versions(node: Node, body: ChooseBody) -> object:
    images = await node.corrections.use(body.study_uid, newer=body.use == "newer")
    return {"study_uid": body.study_uid, "images": images}


@ROUTES.post("/v1/conflicts/remove", StudyBody)
async def _remove_versions(node: Node, body: StudyBody) -> object:
    removed = await node.corrections.remove(body.study_uid)
    return {"study_uid": body.study_uid, "removed": removed}


@ROUTES.post("/v1/correct", CorrectBody)
async def _correct(node: Node, body: CorrectBody) -> object:
    typed = (body.name, body.number, body.birth_date, body.sex)
    return await node.patient_corrections.correct(
        body.study_uid,
        body.patient,
        None if body.undo else typed_values(*typed),
        StudyPart(body.series, body.instances),
        confirmed=body.confirmed,
    )
