"""`connect` and `Node`: the methods of the Python client, each a use of the admin API."""

import re
import sys
import warnings
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import date, datetime
from io import BytesIO
from os import PathLike
from pathlib import Path
from typing import Literal, get_args

from pydicom import Dataset, dcmread
from pydicom.config import disable_value_validation
from pydicom.datadict import tag_for_keyword
from pydicom.valuerep import PersonName

from meshpacs.admin_client import completeness
from meshpacs.admin_client.studies import all_matches, study_files
from meshpacs.admin_client.transport import FIND_S, Client, Json
from meshpacs.admin_client.wording import plural
from meshpacs.client.results import Health, Match, Peer, Prior, Results, StoreReport
from meshpacs.client.upload import Source, Upload
from meshpacs.common.errors import IncompleteWarning, LocalFault, Unavailable
from meshpacs.dataset.attributes import ATTRIBUTES
from meshpacs.node.core.home import Home, locate
from meshpacs.query.parser import clean_key

Level = Literal["patient", "study", "series", "image"]

KeyValue = str | int | date | PersonName | Sequence[str | int | date]

_SEARCH_KEYS = frozenset(attribute.keyword for attribute in ATTRIBUTES)


def connect(home: str | PathLike[str] | None = None) -> "Node":
    """Connect to the node that runs on this host.

    `home` is its data directory; the default is that of the commands.

    Raises:
        LocalFault: no node runs there, or this user may not use it.
    """
    with _python_remedies():
        return Node(Home(locate(None if home is None else Path(home)).absolute()))


class Node:
    """A running node, as `connect` returns it. It keeps no connection, so it needs no closing."""

    def __init__(self, home: Home) -> None:
        has_terminal = sys.stdin is not None and sys.stdin.isatty()
        self._home = home
        self._client = Client(home, may_prompt=has_terminal)
        self._name: str = self._client.get("/v1/status")["name"]

    def __repr__(self) -> str:
        return f"<meshpacs node {self._name} in {self._home.folder}>"

    def find(
        self, *, level: Level = "study", ttl: int | None = None, **keys: KeyValue
    ) -> Results[Match]:
        """Search all clinics, or those within `ttl` hops. Warns if matches can be missing.

        `keys` are DICOM keywords: `find(PatientName="Meier*", StudyDate="20240101-")`. An empty
        string only requests the attribute.

        Raises:
            LocalFault: a keyword, a value, the level or the TTL is wrong.
        """
        if level.lower() not in get_args(Level):
            raise LocalFault(
                f"There is no level {level!r}.", "Use patient, study, series or image."
            )
        body = {
            "keys": [_key(keyword, value) for keyword, value in keys.items()],
            "level": level.upper(),
            "ball": ttl,
            "dicom_json": True,
        }
        with _python_remedies():
            found = all_matches(self._client, body)
        members = found["report"]["members"]
        results = Results(
            map(_match, found["matches"]),
            answered=[member["name"] for member in members if completeness.has_answered(member)],
            unheard=[member["name"] for member in members if not completeness.has_answered(member)],
            gaps=completeness.search_gaps(found),
        )
        _warn(results.gaps)
        return results

    def fetch(self, study: str | Dataset) -> Generator[Dataset, None, None]:
        """Have the node fetch a study, and then yield its instances one at a time.

        `study` is a Study Instance UID, or a data set that has one. A match of a series or an
        image yields only that part. Warns if a clinic that has not answered may have more of the
        study.

        Raises:
            Unavailable: no clinic shows the study, or some of its instances cannot be fetched.
        """
        study_uid = _study_uid(study)
        done = self._client.follow("/v1/fetch", {"study_uid": study_uid})
        if done["partial"]:
            raise completeness.missing_instances(done)
        _warn(completeness.fetch_gaps(done))
        return self._instances(study_uid, _part_uids(study))

    def _instances(self, study_uid: str, part: dict[str, str]) -> Generator[Dataset, None, None]:
        is_found = False
        with study_files(self._client, study_uid) as files:
            for _, content in files:
                instance = dcmread(BytesIO(content.read()))
                if all(instance.get(keyword) == uid for keyword, uid in part.items()):
                    is_found = True
                    yield instance
        if part and not is_found:
            raise Unavailable(
                f"This series or image of the study {study_uid} is no longer available.",
                "Repeat the search.",
            )

    def store(self, instances: Source | Iterable[Source]) -> StoreReport:
        """Store a data set, a file, a folder or a zip file, or several. Warns if any is refused.

        As with STOW-RS, a result in another clinic's study becomes an addition to that study.

        Raises:
            LocalFault: a path is in a node's home, backup or export, which must be imported.
        """
        upload = Upload(self._client, self._home)
        for source in [instances] if isinstance(instances, str | PathLike | Dataset) else instances:
            upload.send(source)
        if refused := upload.report.refused:
            _, reason = refused[0]
            _warn([f"{plural(len(refused), 'instance')} refused. The first reason: {reason}"])
        return upload.report

    def priors(self, study: str | Dataset) -> Results[Prior]:
        """List the other studies of a study's patient, newest first. Warns if some can be missing.

        Only those whose `relation` is `same` are certainly of this patient.

        Raises:
            Unavailable: no clinic shows the study.
        """
        study_uid = _study_uid(study)
        body = {"study_uid": study_uid}
        with _python_remedies():
            found = self._client.post("/v1/patients/priors", body, answer_s=FIND_S)
        priors = [
            _prior(view)
            for view in found["studies"]
            if view["study_uid"] != study_uid and view["relation"] not in ("rejected", "other")
        ]
        results = Results(
            priors,
            answered={self._name, *found["answered"]},
            unheard=found["missing"],
            gaps=completeness.prior_gaps(found),
        )
        _warn(results.gaps)
        return results

    def peers(self) -> list[Peer]:
        """List the other members, and whether they can be reached."""
        return [
            Peer(
                name=peer["name"],
                verdict=peer["verdict"],
                role=peer["role"],
                version=peer["version"],
            )
            for peer in self._client.get("/v1/peers")["peers"]
        ]

    def health(self) -> list[Health]:
        """List the health of all clinics, this one first."""
        view = self._client.get("/v1/health/all")
        own, *others = view["clinics"]
        names = {clinic["name"] for clinic in others}
        general = [problem for problem in view["troubles"] if problem["clinic"] not in names]
        clinics = [_health(own, view["own_troubles"] + general)]
        for clinic in others:
            problems = [
                problem for problem in view["troubles"] if problem["clinic"] == clinic["name"]
            ]
            clinics.append(_health(clinic, problems))
        return clinics


def _warn(sentences: Sequence[str]) -> None:
    """Warn at the line that has called a method of `Node`, unless there is nothing to say."""
    if sentences:
        warnings.warn(" ".join(sentences), IncompleteWarning, stacklevel=3)


@contextmanager
def _python_remedies() -> Iterator[None]:
    """Reword the remedies of errors for a caller in Python."""
    try:
        yield
    except (LocalFault, Unavailable) as error:
        remedy = _in_python_syntax(error.mend)
        if remedy == error.mend:
            raise
        raise type(error)(error.what, remedy) from None


def _in_python_syntax(remedy: str) -> str:
    """Replace the commands' options and the page's list in a remedy by this client's calls."""
    remedy = remedy.replace("--home chooses", "connect(home=FOLDER) chooses")
    remedy = remedy.replace("Search for it in the list.", "Search for it with find().")
    return re.sub(r"--level (\w+)", lambda option: f'level="{option[1].lower()}"', remedy)


def _key(keyword: str, value: object) -> str:
    """Write a key as `meshpacs find` sends it."""
    if keyword not in _SEARCH_KEYS and tag_for_keyword(keyword) is not None:
        raise LocalFault(
            f"{keyword} is not a search key.",
            "Read it from the fetched instances. `meshpacs help conformance` lists the keys.",
        )
    match value:
        case None | []:  # as an empty key, it would match all patients
            raise LocalFault(
                f"{keyword} has no value.", 'Give one, or "" to request the attribute.'
            )
        case tuple([date(), date()]):
            raise LocalFault(
                f"The pair of dates for {keyword} is ambiguous.",
                'Write a range as "20240101-20241231", or alternatives as a list.',
            )
        case str() | PersonName():
            text = str(value)
        case Sequence():
            text = "\\".join(map(_text, value))
        case Iterable():
            return _key(keyword, list(value))
        case _:
            text = _text(value)
    return clean_key(f"{keyword}={text}", datetime.now().astimezone().date())


def _text(value: object) -> str:
    return f"{value:%Y%m%d}" if isinstance(value, date) else str(value)


def _part_uids(study: str | Dataset) -> dict[str, str]:
    """The UIDs, by keyword, with which a match names a series or an image of its study."""
    if not isinstance(study, Match):
        return {}
    keywords = ("SeriesInstanceUID", "SOPInstanceUID")
    return {keyword: uid for keyword in keywords if (uid := study.get(keyword))}


def _study_uid(study: str | Dataset) -> str:
    uid = study.get("StudyInstanceUID") if isinstance(study, Dataset) else study
    if not isinstance(uid, str) or not uid:
        raise LocalFault(
            "No study is named.", "Give one Study Instance UID, or one data set that has it."
        )
    return uid


def _match(found: Json) -> Match:
    with disable_value_validation():  # the caller cannot fix the values of an archive
        match = Match(Dataset.from_json(found["dicom_json"]))
    match.holders = tuple(sorted(holder["name"] for holder in found["holders"]))
    return match


def _prior(view: Json) -> Prior:
    prior = Prior()
    with disable_value_validation():
        prior.PatientName = view["patient"]["patient_name"]
        prior.PatientID = view["patient"]["number"]
        prior.IssuerOfPatientID = view["patient"]["issuer"]
        prior.PatientBirthDate = view["patient"]["birth_date"]
        prior.StudyInstanceUID = view["study_uid"]
        prior.StudyDate = view["date"]
        prior.StudyTime = view["time"]
        prior.StudyDescription = view["description"]
        prior.ModalitiesInStudy = view["modalities"]
    prior.holders = tuple(sorted(view["holders"]))
    prior.relation = view["relation"]
    return prior


def _health(clinic: Json, problems: list[Json]) -> Health:
    sentences = [f"{problem['what']} {problem['mend']}".strip() for problem in problems]
    if clinic["level"] != "fine" and not sentences:
        sentences = [clinic["summary"]]
    return Health(
        name=clinic["name"], level=clinic["level"] or "unknown", problems=tuple(sentences)
    )
