"""Links from the practice's software: IHE Invoke Image Display (RAD-106), and GDT's 6311.

Their addresses contain patient data, as the standard requires. So the browser is redirected at once
to an address that only names the request.
"""

import re
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from urllib.parse import quote, urlencode

from cachetools import FIFOCache
from starlette.requests import Request
from starlette.responses import Response

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.limits import MAX_KEPT_VALUES
from meshpacs.common.patient_id import parse_patient_id
from meshpacs.dataset.attributes import tag_of
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.query.merge import Match
from meshpacs.query.order import moment_of
from meshpacs.query.same_person import Demographics
from meshpacs.query.typed_names import is_in_name
from meshpacs.query.typed_search import typed_words
from meshpacs.web.page.view_base import PageWriter, Views, get, redirect

MAX_ADDRESS_BYTES = 4096
"""The maximum size of a link's query string."""

MAX_LISTED = 20
"""Maximum UIDs or accession numbers in a link. Each may be a query to the mesh."""

MAX_SELECTED = 50
"""Studies that an address selects in the patient's view. If more match, it shows all."""

PARAMETERS = (
    "requestType", "studyUID", "accessionNumber", "patientID", "patientName", "patientBirthDate",
    "modalitiesInStudy", "lowerDateTime", "upperDateTime", "mostRecentResults",
)  # fmt: skip
"""The parameters that have an effect. There is one viewer, with all images in full quality."""

_BY_LOWER_CASE = {name.lower(): name for name in PARAMETERS}
"""The parameters by their lower case, as clients capitalize them differently."""

Asked = Mapping[str, str]


class ImageDisplay(Views):
    """Shows the images that another program asks for."""

    def __init__(self, writer: PageWriter) -> None:
        super().__init__(writer)
        self._patients = writer.node.patients
        self._asked: FIFOCache[str, Asked] = FIFOCache(MAX_KEPT_VALUES)
        """The recent requests, which are kept because the user may have to sign in first."""

    @get("/IHEInvokeImageDisplay", role=None)
    async def remember(self, request: Request) -> Response:
        """Remember a link's request, and redirect the browser to a URL without patient data."""
        if len(request.url.query) > MAX_ADDRESS_BYTES:
            raise LocalFault("The address is too long.", "Ask for fewer studies.")
        asked: dict[str, str] = {}
        for written, value in request.query_params.multi_items():
            if (name := _BY_LOWER_CASE.get(written.lower())) and value.strip():
                asked[name] = f"{asked[name]},{value}" if name in asked else value.strip()
        return self._remembered(request, asked)

    @get("/gdt/show", role=None)
    async def remember_gdt(self, request: Request) -> Response:
        """Remember the pending GDT request to show a patient, and redirect the browser.

        This happens before the sign-in, because another request may arrive in the meantime.
        """
        if not self._node.context.config.config.gdt_folder:
            raise LocalFault(
                "GDT is turned off.", "An administrator can change that under Settings."
            )
        gdt = self._node.practice_software.gdt
        patient = await gdt.patient_to_show(request.query_params.get("from", ""))
        asked = {"patientID": str(patient.patient_id), "patientName": patient.patient_name}
        return self._remembered(request, asked | {"patientBirthDate": patient.birth_date})

    def _remembered(self, request: Request, asked: Asked) -> Response:
        name = secrets.token_urlsafe(9)
        self._asked[name] = asked
        return redirect(request, f"/display/{name}")

    @get("/display/{name}")
    async def show(self, request: Request) -> Response:
        """Show the images of the request with this name.

        Raises:
            LocalFault: it is incomplete, or nobody has such studies.
        """
        asked = self._asked.get(request.path_params["name"])
        if asked is None:
            raise LocalFault(
                "This link has expired.", "Open the images again from your practice software."
            )
        uids = _listed(re.sub(r"[;\s]", ",", asked.get("studyUID", "")))
        if 0 < len(uids) <= 2:  # the viewer shows one study, or two side by side
            return redirect(request, _viewer(uids))
        absent = 0
        of_patient = asked.get("requestType", "").upper() == "PATIENT"
        if uids or ("accessionNumber" in asked and not of_patient):
            studies, absent = await self._listed_studies(uids, asked)
            is_selection = True
        elif "patientID" in asked:
            every = await self._studies_of_patient(asked)
            studies = _filtered(every, asked)
            is_selection = len(studies) < len(every)
        else:
            raise LocalFault(
                "The link names neither a patient nor a study.",
                "It needs patientID, studyUID or accessionNumber.",
            )
        studies.sort(key=lambda match: moment_of(match.record), reverse=True)
        count = asked.get("mostRecentResults", "")
        most = int(count) if re.fullmatch("[0-9]{1,9}", count) else 0
        uids = list(dict.fromkeys(map(study_uid_of, studies)))[: most or None]
        # The patient's view is addressed by a study, which must have one patient.
        mixed = {
            study_uid_of(study) for study in studies if self._patients.is_mixed(study.patients)
        }
        addressed_by = next((uid for uid in uids if uid not in mixed), uids[0])
        view = f"/patients/{quote(addressed_by)}"
        if not (is_selection or most) or len(uids) > MAX_SELECTED:
            return redirect(request, view)
        if len(uids) <= 2 and not absent:
            return redirect(request, _viewer(uids))
        only = urlencode({"only": uids} | ({"absent": ["1"]} if absent else {}), doseq=True)
        return redirect(request, f"{view}?{only}")

    async def _studies_of_patient(self, asked: Asked) -> Sequence[Match]:
        """All studies of the link's Patient ID. A link that describes a stranger is refused."""
        wanted = parse_patient_id(asked["patientID"])
        described = Demographics(asked.get("patientName", ""), asked.get("patientBirthDate", ""))
        person = await self._patients.person_with(wanted, names_patient=True, described=described)
        # A link with a merged Patient ID has the name from before the merge, too.
        named = (patient for patient in person.described if patient.number == wanted.number)
        _check_patient(next(named, person.patient), asked)
        found = await self._patients.studies(person, names_patient=True)
        return found.matches or (person.study,)

    async def _listed_studies(self, uids: Sequence[str], asked: Asked) -> tuple[list[Match], int]:
        """The studies with these UIDs or else accession numbers, and how many were not found."""
        patients = self._patients
        written = asked.get("accessionNumber", "")
        patient_id = parse_patient_id(asked["patientID"]) if "patientID" in asked else None
        studies: list[Match] = []
        faults: list[MeshError] = []
        if not uids and "," in written and len(written) <= 16:  # one number can have a comma
            with suppress(LocalFault):
                return list(await patients.studies_with_accession(written, patient_id)), 0
        for name in uids or _listed(written) or [written]:
            try:
                if uids:
                    studies.append((await patients.person_of(name)).study)
                else:
                    studies += await patients.studies_with_accession(name, patient_id)
            except (LocalFault, NoHolderFound) as fault:
                faults.append(fault)
        if not studies:
            raise faults[0]
        if not all(map(patients.person(studies[0]).has, studies)):
            raise LocalFault("The link names studies of several patients.", "Open each by itself.")
        return studies, len(faults)


def _viewer(uids: Sequence[str]) -> str:
    return f"/images/{quote(uids[0])}" + (f"?with={quote(uids[1])}" if uids[1:] else "")


def _listed(text: str) -> list[str]:
    values = list(dict.fromkeys(filter(None, map(str.strip, text.split(",")))))
    if len(values) > MAX_LISTED:
        raise LocalFault("The address is too long.", "Ask for fewer studies.")
    return values


def _check_patient(patient: StudyPatient, asked: Asked) -> None:
    """Refuse a link if neither its name nor its birth date is the patient's."""
    born = re.sub("[-.]", "", asked.get("patientBirthDate", ""))[:8]
    agrees = [born == patient.birth_date] if born and patient.birth_date else []
    if (words := typed_words(asked.get("patientName", ""))) and patient.patient_name:
        agrees.append(all(is_in_name(word, patient.patient_name) for word in words[:2]))
    if agrees and not any(agrees):
        raise LocalFault("Another patient in the archive has this Patient ID.", "Search by name.")


def _filtered(studies: Sequence[Match], asked: Asked) -> list[Match]:
    """The studies within the link's period that have one of its modalities."""
    first = _bound(asked, "lowerDateTime", "0")
    last = _bound(asked, "upperDateTime", "9")
    wanted = set(_listed(asked.get("modalitiesInStudy", "").upper().replace("\\", ",")))
    found = [
        match
        for match in studies
        if first <= moment_of(match.record) <= last
        and (not wanted or wanted.intersection(match.record.get(tag_of("ModalitiesInStudy"), ())))
    ]
    if not found:
        raise LocalFault(
            "The patient has no study of the period and modalities that the link names.",
            "Search by name.",
        )
    return found


def _bound(asked: Asked, name: str, fill: str) -> str:
    """Convert an XML Schema or DICOM time to local YYYYMMDDHHMMSS, padded with `fill`."""
    # A plus that is not escaped has become a blank.
    text = re.sub(r"(T\S+) (?=\d)", r"\1+", asked.get(name, ""))
    try:
        if not re.fullmatch("[0-9]*", text.replace("-", "")):
            moment = datetime.fromisoformat(text)
            text = f"{moment.astimezone() if moment.tzinfo else moment:%Y%m%d%H%M%S}"
    except (ValueError, OverflowError):
        raise LocalFault(
            "The link has an invalid date.", "Write it like 2027-01-31T09:30:00."
        ) from None
    return text.replace("-", "").ljust(14, fill)
