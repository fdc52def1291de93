"""Asks a clinic for a patient by each way in.

`check_ways_in` compares the studies that the ways find. A `User` notes all that each way shows.
"""

import html
import json
import re
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import date
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch
from urllib.parse import urlencode

from pydicom import uid as uids

from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level, first_text, tag_of
from meshpacs.dataset.encoding import read_data_set
from meshpacs.dataset.uids import PATIENT_ROOT_GET, STUDY_ROOT_FIND
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.local_accounts import Account
from meshpacs.dicom.protocol.pdu import RoleSelection
from meshpacs.dicom.scp import retrieved_studies
from meshpacs.dicom.scp.accepted_association import AcceptedAssociation
from meshpacs.dicom.scp.sub_operations import RetrievalFailed
from meshpacs.dicom.scu.requestor import Requestor
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.readers.patient_naming import without_names
from meshpacs.node.search.study_search import search_all_clinics
from meshpacs.query.typed_search import read_search
from meshpacs.web.app import web_app
from meshpacs.web.callers import Callers
from meshpacs.web.dicomweb.app import dicomweb_app
from meshpacs.web.tokens import TokenFile, TokenRole
from meshpacs.web.users import UserFile
from tests.campaigns.lifecycle.clinic import Clinic, Json
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.world import Rule, World
from tests.dicom.running_server import CT, PLAIN, FakeAeRegistry, running_server
from tests.dicom.scp.retrieving_client import GET_PAIRS, get
from tests.dicom.scp.test_c_find import find
from tests.web.asgi_client import Reply, ask
from tests.web.known_callers import callers_with_token

REGISTRY = FakeAeRegistry(RemoteAe("ARCHIVE", "*"), RemoteAe("VIEWER", "*", local_ids=True))

LEFT_OUT_BY_ORDER = "differs in name from the order"
"""A search fails with this instead of listing nothing, which the other ways must then do."""

STORED_CLASSES = (
    uids.SecondaryCaptureImageStorage,
    uids.EncapsulatedPDFStorage,
    uids.BasicTextSRStorage,
    uids.GrayscaleSoftcopyPresentationStateStorage,
)

PAUSE_S = 1

SENTENCE_END = r"(?<=\.)\s|</(?:p|a|b|span|button)>"

LABELS = (
    "StudyInstanceUID", "PatientID", "IssuerOfPatientID", "PatientName", "PatientBirthDate",
    "StudyDate", "AccessionNumber",
)  # fmt: skip
CONTENTS = "StudyInstanceUID", "NumberOfStudyRelatedInstances", "ModalitiesInStudy"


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


@asynccontextmanager
async def association(clinic: Clinic, title: str) -> AsyncIterator[Requestor]:
    """An association of one of the clinic's AEs, for C-FIND and C-GET."""
    issuer = clinic.service.patients.own_issuer
    pairs = (STUDY_ROOT_FIND, PLAIN), *GET_PAIRS, *((uid, PLAIN[:1]) for uid in STORED_CLASSES)
    roles = tuple(RoleSelection(uid, scu=False, scp=True) for uid in (CT, *STORED_CLASSES))
    # The sockets are simulated.
    with on(clinic.host), patch("meshpacs.dicom.server.account_of", lambda _: Account.OTHER):
        async with (
            running_server(clinic.service, ae_registry=REGISTRY, issuer=issuer) as server,
            server.associate(calling=title, pairs=pairs, roles=roles) as requestor,
        ):
            yield requestor


async def _c_find(clinic: Clinic, title: str, *numbers: str) -> set[str]:
    keys = [(STUDY_INSTANCE_UID, ()), (PATIENT_ID, numbers)]
    async with association(clinic, title) as requestor:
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
    caller = AcceptedAssociation(
        None, service, "ARCHIVE", "", "", REGISTRY, "", (), issuer=service.patients.own_issuer
    )
    with suppress(RetrievalFailed):
        found = await retrieved_studies._studies_of_patient(caller, number, "", with_priors=False)
        return set(found.uids)
    return None


class User:
    """Uses a running clinic by each way in, and notes what is shown.

    A fact is a line: `clinic | question | way | aspect: value`.
    """

    def __init__(self, clinic: Clinic, users_file: Path) -> None:
        self.clinic, self.facts, self._question = clinic, set[str](), ""
        users = UserFile(users_file)
        callers = Callers(TokenFile(clinic.home.tokens_file), users, clinic.node)
        secret = callers.sessions.begin("eva", users.find("eva").secrets)
        self._app = web_app(clinic.service, callers)
        self._headers = {
            "authorization": "",
            "cookie": f"{callers.cookie}={secret}",
            "sec-fetch-site": "same-origin",
        }

    def _note(self, way: str, aspect: str, *values: object) -> None:
        value = " ".join(map(str, values))
        self.facts.add(f"{self.clinic} | {self._question} | {way} | {aspect}: {value}".strip())

    def _note_text(self, way: str, aspect: str, markup: str) -> None:
        for sentence in filter(None, map(_text, re.split(SENTENCE_END, markup))):
            self._note(way, aspect, sentence)

    def _note_studies(self, way: str, studies: Iterable[Mapping[str, object]]) -> None:
        for study in studies:
            self._note(way, "study", *(study.get(keyword) for keyword in LABELS))
            self._note(way, "contents", *(study.get(keyword) for keyword in CONTENTS))

    async def web(self, path: str, body: bytes | None = None) -> Reply:
        """A GET, or with a body a POST, of a user who is signed in."""
        with on(self.clinic.host):
            method = "GET" if body is None else "POST"
            return await ask(self._app, method, path, raw=body, headers=self._headers)

    async def search_id(self, number: str) -> None:
        await self._search(number, {"PatientID": number}, "ARCHIVE", "VIEWER")
        await self._search_by_qido({"PatientID": number})
        found = await self.clinic.api("/v1/find", {"text": number})
        self._note_text("find", "status", found.get("what", ""))
        self._note_studies("find", (match["attributes"] for match in found.get("matches", ())))
        self._note_shortfalls("find", found)

    async def search_name(self, name: str, born: str) -> None:
        keys = {"PatientName": name, "PatientBirthDate": born}
        await self._search(typed(name, born), keys, "VIEWER")

    async def _search(self, text: str, keys: dict[str, str], *titles: str) -> None:
        """Search on the page, and by C-FIND. A node limits the rate of its queries."""
        await self.clinic.simulation.jump(PAUSE_S)
        await self.list_studies(text=text)
        asked = dict.fromkeys((*LABELS, *CONTENTS), "") | keys
        identifier = sorted((tag_of(key), (v,) if v else ()) for key, v in asked.items())
        for title in titles:
            async with association(self.clinic, title) as requestor:
                rows, _, end = await find(requestor, Level.STUDY, identifier)
            way = f"C-FIND of {title}"
            self._note_studies(way, ({key: row.get(tag_of(key)) for key in asked} for row in rows))
            self._note(way, "status", f"{end.status:04X}")
            self._note_text(way, "warning", end.comment or "")

    async def _search_by_qido(self, keys: Mapping[str, str]) -> None:
        reply = await self.web(f"/dicomweb/studies?{urlencode(keys)}&includefield=all")
        self._note("QIDO-RS", "status", reply.status)
        self._note_text("QIDO-RS", "warning", reply.headers.get("warning", "").rstrip('"'))
        tags = {keyword: f"{tag_of(keyword):08X}" for keyword in (*LABELS, *CONTENTS)}
        for row in reply.json if reply.status == 200 else ():
            study = {keyword: row.get(tag, {}).get("Value") for keyword, tag in tags.items()}
            self._note_studies("QIDO-RS", [study])

    def _note_shortfalls(self, way: str, document: Json) -> None:
        for shortfall in document.get("shortfalls", ()):
            self._note(way, "warning", shortfall["reason"], shortfall["clinic"])

    async def list_studies(self, **form: str) -> None:
        """The view *Studies*, once its search has ended."""
        self._question = " ".join(form.values())
        path = (await self.web("/studies", urlencode(form).encode())).headers["location"]
        found = (await self.web(path.replace("/studies", "/studies/found"))).lines[-1]
        self._note_text("page", "warning", re.sub(r"\d+ stud(y|ies)\.", "", found["state"]))
        for uid, row in re.findall(r'(?s)<tr id="study-(.*?)">(.*?)</tr>', found["rows"]):
            cells = dict(re.findall(r'(?s)<td class="(\w+)">(.*?)</td>', row))
            contents, *state = re.split(r'(?=<a class="reading)', cells["what"])
            labels = (_text(cells[name]) for name in ("who", "number", "accession"))
            self._note("page", "study", uid, *labels)
            self._note("page", "contents", uid, _text(contents))
            self._note("page", "report state", uid, *map(_text, state))
            for tag in cells["where"].split("</span>")[:-1]:
                self._note("page", "stored", uid, _text(tag))
                if 'class="owner"' in tag:
                    self._note("page", "owner", uid, _text(tag).split()[0])

    async def read_priors(self, study_uid: str) -> None:
        """The priors of a study, on the page and by the command."""
        self._question = f"priors of {study_uid}"
        timeline = (await self.web(f"/timeline/{study_uid}")).body.decode()
        card = r'(?s)<li .*?data-uid="(.*?)".*?>(.*?)</li>'
        for uid, markup in re.findall(card, timeline):
            label, _, state = markup.partition("</small>")
            self._note("page", "study", uid, _text(label))
            self._note("page", "report state", uid, _text(state))
        self._note_text("page", "warning", re.sub(card, "", timeline))
        priors = await self.clinic.api("/v1/patients/priors", {"study_uid": study_uid})
        self._note_text("priors", "status", priors.get("what", ""))
        for study in priors.get("studies", ()):
            self._note("priors", "study", study["study_uid"], study["relation"], study["patient"])
        self._note_shortfalls("priors", priors)

    async def read_reports(self, study_uid: str) -> None:
        self._question = f"reports of {study_uid}"
        shown = await self.clinic.api("/v1/reports", {"study_uid": study_uid})
        self._note_text("report show", "status", shown.get("what", ""))
        for report in shown.get("reports", ()):
            self._note("report show", "report", report["text"], report["status"])
            self._note_text(
                "report show", "warning", " ".join(shown["warnings"].get(report["uid"], ()))
            )
        for warning in filter(shown.get, ("unheard", "has_late_images", "has_replaced_images")):
            self._note("report show", "warning", warning, shown[warning])

    async def retrieve(self, number: str) -> None:
        """A workstation's C-GET of a patient. It leaves her studies in the cache."""
        self._question = number
        async with association(self.clinic, "VIEWER") as requestor:
            keys = [(PATIENT_ID, (number,))]
            got = await get(requestor, keys, level=Level.PATIENT, root=PATIENT_ROOT_GET)
        self._note("C-GET", "status", f"{got.end.status:04X}", got.end.comment or "")
        for uid, data in got.instances.items():
            record = read_data_set(data, explicit=True, default="ascii").record
            labels = [first_text(record, tag_of(keyword)) for keyword in LABELS]
            self._note("C-GET", "study", *labels)
            self._note("C-GET", "contents", labels[0], uid)

    async def look_at_clinic(self) -> None:
        """The reading lists, *To do* and `health`."""
        await self.list_studies(where="ours")
        await self.list_studies(where="all", report="unread")
        self._question = "clinic"
        todo = (await self.web("/todo")).body.decode().partition('<div id="todo"')[2]
        for item in re.findall(r"(?s)<li\b.*?</li>", todo.partition("</main>")[0]):
            # Any study of a patient may stand for her, and two patients may come in any order.
            lines = re.split("</div>|</a>", re.sub(r'<a href="/images/.*?</a>', "", item))
            self._note("page", "to do", *sorted(filter(None, map(_text, lines))))
        with on(self.clinic.host):
            health = await self.clinic.service.health.report()
        self._note("health", "level", health.level.name)
        for problem in health.troubles:
            self._note("health", "problem", problem.identity)


def typed(name: str, born: str) -> str:
    """A patient as users type her."""
    return f"{name.replace('^', ' ')} {born[:4]}-{born[4:6]}-{born[6:]}"


def _text(markup: str) -> str:
    """What a browser shows."""
    return " ".join(html.unescape(re.sub(r"<[^>]*>|[\u2068\u2069]", " ", markup)).split())
