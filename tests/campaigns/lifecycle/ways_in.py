"""Asks a clinic for a Patient ID by each way in, and compares the answers."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import date
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import AsyncMock, patch

from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level, first_text
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.local_accounts import Account
from meshpacs.dicom.scp import retrieved_studies
from meshpacs.dicom.scp.sub_operations import RetrievalFailed
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.readers.patient_naming import without_names
from meshpacs.node.search.study_search import search_all_clinics
from meshpacs.query.typed_search import read_search
from meshpacs.web.dicomweb.app import dicomweb_app
from meshpacs.web.tokens import TokenRole
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.world import Rule, World
from tests.dicom.running_server import FakeAeRegistry, running_server
from tests.dicom.scp.test_c_find import find
from tests.web.known_callers import callers_with_token

REGISTRY = FakeAeRegistry(RemoteAe("ARCHIVE", "*"), RemoteAe("VIEWER", "*", local_ids=True))

LEFT_OUT_BY_ORDER = "differs in name from the order"
"""A search fails with this instead of listing nothing, which the other ways must then do."""


class Answers(NamedTuple):
    """The Study Instance UIDs that a Patient ID finds."""

    stored: set[str]
    """By a DICOM key: the patient's studies with that ID."""
    labelled: set[str]
    """By a workstation: also the confirmed priors that get that ID."""
    typed: set[str]
    """By the search field: also all confirmed priors, under their own IDs."""
    retrieved: set[str] | None
    """By C-GET or C-MOVE of the patient; None if that is refused."""


async def check_ways_in(world: World, clinic: Clinic, number: str) -> Answers:
    """All ways of one kind give one answer, and each kind has what the narrower one has."""
    async with _without_new_grants(clinic):
        by_key = {
            "C-FIND": await _c_find(clinic, "ARCHIVE", number),
            "C-FIND with a wildcard": await _c_find(clinic, "ARCHIVE", f"{number}*"),
            "C-FIND with a list": await _c_find(clinic, "ARCHIVE", number, "unused"),
            "QIDO-RS": await _qido(clinic, number),
        }
        labelled = await _c_find(clinic, "VIEWER", number)
        by_python = await _api(clinic, {"keys": [f"PatientID={number}"]})
        by_command = await _api(clinic, {"text": number})
        by_page = await _page(clinic, number)
        retrieved = await _retrieved(clinic, number)
        means_somebody = bool(await clinic.service.local_patients.with_id(number))
    stored = by_key["C-FIND"]
    # A user also finds the patient whose ID it was, as long as it is nobody else's.
    equal = by_python == stored if means_somebody else by_python >= stored
    what = f"at {clinic}, {number} finds {by_key}, and {by_python} by Python"
    world.require(Rule.ONE_PERSON, equal and all(map(stored.__eq__, by_key.values())), what)
    what = f"at {clinic}, {number} finds {by_page} on the page, and {by_command} by the command"
    world.require(Rule.ONE_PERSON, by_page == by_command, what)
    what = f"at {clinic}, the page lacks some of {by_python} or {labelled} for {number}"
    world.require(Rule.ONE_PERSON, by_python | labelled <= by_page, what)
    what = f"at {clinic}, {number} retrieves {retrieved}, but finds {stored}"
    world.require(Rule.ONE_PERSON, (retrieved or set()) <= stored, what)
    return Answers(stored, labelled, by_page, retrieved)


@asynccontextmanager
async def _without_new_grants(clinic: Clinic) -> AsyncIterator[None]:
    """Asking must not change what the clinic may read at separate practices."""
    patients = clinic.service.patients

    async def granted(named, **_options):
        return patients.granted(named)

    with on(clinic.host), without_names(), patch.object(patients, "name", granted):
        yield


async def _c_find(clinic: Clinic, title: str, *numbers: str) -> set[str]:
    keys = [(STUDY_INSTANCE_UID, ()), (PATIENT_ID, numbers)]
    issuer = clinic.service.patients.own_issuer
    with patch(
        "meshpacs.dicom.server.account_of", lambda _: Account.OTHER
    ):  # the sockets are simulated
        async with (
            running_server(clinic.service, ae_registry=REGISTRY, issuer=issuer) as server,
            server.associate(calling=title) as requestor,
        ):
            rows, _, _ = await find(requestor, Level.STUDY, sorted(keys))
    return {first_text(row, STUDY_INSTANCE_UID) for row in rows}


async def _qido(clinic: Clinic, number: str) -> set[str]:
    folder = clinic.folder / "qido"
    (folder / "tokens.json").unlink(missing_ok=True)
    callers, token = callers_with_token(folder, TokenRole.STAFF)
    app = dicomweb_app(clinic.service, callers)
    _, body = await clinic.request(app, token, "GET", f"/dicomweb/studies?PatientID={number}")
    if LEFT_OUT_BY_ORDER in body.decode():
        return set()
    return {row["0020000D"]["Value"][0] for row in json.loads(body)}


async def _api(clinic: Clinic, body: dict[str, object]) -> set[str]:
    found = await clinic.api("/v1/find", body)
    if LEFT_OUT_BY_ORDER in found.get("what", ""):
        return set()
    return {row["attributes"]["StudyInstanceUID"] for row in found["matches"]}


async def _page(clinic: Clinic, number: str) -> set[str]:
    shown = []

    async def show(found):
        shown.append(found)

    search = await clinic.service.id_searches.by_text(read_search(number, (), date(2027, 1, 1)))
    await search_all_clinics(clinic.service.finder, search, show)
    return set(map(study_uid_of, shown[-1].matches))


async def _retrieved(clinic: Clinic, number: str) -> set[str] | None:
    """The studies that a retrieval selects. Sending them would fetch them."""
    service = clinic.service
    issuer = service.patients.own_issuer
    caller = SimpleNamespace(
        node_service=service,
        issuer=issuer,
        calling_title="ARCHIVE",
        gap_comment=AsyncMock(return_value=""),
    )
    with suppress(RetrievalFailed):
        found = await retrieved_studies._studies_of_patient(caller, number, "", with_priors=False)
        return set(found.uids)
    return None
