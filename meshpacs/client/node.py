"""`connect` and `Node`: the methods of the Python client, each a use of the admin API."""

import re
import sys
import warnings
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import cached_property, partial
from io import BytesIO
from numbers import Integral
from os import PathLike
from pathlib import Path
from typing import Literal, get_args

from pydicom import Dataset, dcmread
from pydicom.config import disable_value_validation

from meshpacs.admin_client import completeness
from meshpacs.admin_client.search_hints import empty_result_hint, shared_id_hint
from meshpacs.admin_client.studies import all_matches, first_matches, study_files
from meshpacs.admin_client.transport import FIND_S, Client, Json
from meshpacs.admin_client.wording import plural, safe
from meshpacs.client.keys import KeyValue, search_key
from meshpacs.client.progress import Progress, follow_fetch
from meshpacs.client.results import Health, Match, Peer, Prior, Results, StoreReport
from meshpacs.client.upload import Source, Upload
from meshpacs.common.errors import IncompleteWarning, LocalFault, SharedIdWarning, Unavailable
from meshpacs.node.core.home import Home, locate

Level = Literal["patient", "study", "series", "image"]

_PART_KEYS = {"series_uid": "SeriesInstanceUID", "sop_uid": "SOPInstanceUID"}
"""The keys of `/v1/export` that select a part of a study, with their attributes."""

_UTF_8 = "ISO_IR 192"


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
        self._client.get("/v1/counters")  # shows that it answers; its status takes much longer

    @cached_property
    def _name(self) -> str:
        return str(self._client.get("/v1/status")["name"])

    def __repr__(self) -> str:
        return f"<meshpacs node in {self._home.folder}>"

    def find(
        self,
        *,
        level: Level = "study",
        ttl: int | None = None,
        text: str | None = None,
        limit: int | None = None,
        **keys: KeyValue,
    ) -> Results[Match]:
        """Search all clinics, or those within `ttl` hops. Warns if matches can be missing.

        `keys` are DICOM keywords: `find(PatientName="Meier*", StudyDate="20240101-")`. An empty
        string only requests the attribute. `text` is a query for all attributes and reports, and
        `limit` the highest number of matches; beyond it, counts and holders are incomplete too.

        Each Patient ID means this clinic's patient, if it has one with that ID. Warns if different
        people in the result still share an ID of the search. Clinics beyond `ttl` are `unheard`,
        but cause no warning.

        Raises:
            LocalFault: a keyword, a value, the level, the TTL, the text or the limit is wrong.
        """
        _check_options(level=level, text=text, limit=limit)
        search_keys = [search_key(keyword, value) for keyword, value in keys.items()]
        body = {
            "keys": search_keys,
            "all_text": text,
            "level": level.upper(),
            "ball": ttl,
            "dicom_json": True,
        }
        with _python_remedies():
            found = self._search(body, limit)
        if limit is not None and found["is_cut"]:
            gaps = completeness.limited_search_gaps(found, limit)
        else:
            gaps = completeness.search_gaps(found)
        members = found["report"]["members"]
        results = Results(
            map(_match, found["matches"]),
            answered=[member["name"] for member in members if completeness.has_answered(member)],
            unheard=[member["name"] for member in members if not completeness.has_answered(member)],
            gaps=gaps,
            hint=empty_result_hint(found, search_keys, _python_key),
        )
        if shared := shared_id_hint(found):
            warnings.warn(safe(shared), SharedIdWarning, stacklevel=2)
        _warn(results.gaps)
        return results

    def _search(self, body: Json, limit: int | None) -> Json:
        search = all_matches if limit is None else partial(first_matches, limit=int(limit))
        return search(self._client, body)

    def fetch(
        self, study: str | Dataset, *, progress: Progress | None = None
    ) -> Generator[Dataset, None, None]:
        """Have the node fetch a study, and then yield its instances one at a time.

        `study` is a Study Instance UID, or a data set that has one. A match of a series or an
        image yields only that part. Warns if a clinic that has not answered may have more of the
        study. `progress=tqdm` shows how many instances the node has fetched. The data sets are
        those that workstations get, so a corrected study has nothing of a former patient.

        The generator keeps one instance in memory, and has a connection to the node until it ends
        or is closed. The study stays in the node's cache. A `progress(steps, total=n)` of your own
        must return an iterable over `steps`.

        Raises:
            Unavailable: no clinic shows the study, or some of its instances cannot be fetched.
        """
        study_uid = _study_uid(study)
        body = {"study_uid": study_uid}
        if progress is None:
            done = self._client.follow("/v1/fetch", body)
        else:
            with closing(self._client.lines("/v1/fetch", body)) as events:
                done = follow_fetch(events, progress)
        if done["partial"]:
            raise completeness.missing_instances(done)
        _warn(completeness.fetch_gaps(done))
        return self._instances(study_uid, _part_uids(study))

    def _instances(self, study_uid: str, part: dict[str, str]) -> Generator[Dataset, None, None]:
        """Read a study or its part."""
        is_found = False
        with study_files(self._client, study_uid, evidence=False, **part) as files:
            for _, content in files:
                is_found = True
                yield dcmread(BytesIO(content.read()))
        if part and not is_found:
            raise Unavailable(
                f"This series or image of the study {study_uid} is no longer available.",
                "Repeat the search.",
            )

    def store(self, instances: Source | Iterable[Source]) -> StoreReport:
        """Store a data set, a file, a folder or a zip file, or several. Warns if any is refused.

        As with STOW-RS, a result in another clinic's study becomes an addition to that study.
        A generator is slower than a list: each item is stored before the next is requested.
        A data set without `file_meta` is written as Explicit VR Little Endian. It is refused if
        that would change its pixels, or if its character set lacks one of its letters.

        Raises:
            LocalFault: a path is in a node's home, backup or export, which must be imported.
        """
        sources = [instances] if isinstance(instances, str | PathLike | Dataset) else instances
        with Upload(self._client, self._home) as upload:
            for source in sources:
                upload.send(source)
                if not isinstance(sources, Collection):  # a generator may rely on its last item
                    upload.flush()
        if refused := upload.report.refused:
            _, reason = refused[0]
            _warn([f"{plural(len(refused), 'instance')} refused. The first reason: {reason}"])
        return upload.report

    def priors(self, study: str | Dataset) -> Results[Prior]:
        """List the other studies of a study's patient, newest first. Warns if some can be missing.

        Only those whose `relation` is `same` are certainly of this patient. Priors that staff have
        rejected are left out. Each has the patient, and the study's UID, date, time, description
        and modalities.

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
        """List the health of all clinics, this one first.

        A level is `unknown` if the clinic is off, or does not share its health with this one. A
        clinic's problems include those that it sees in the mesh, such as an absent clinic.
        """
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


def _check_options(*, level: str, text: object, limit: object) -> None:
    if level.lower() not in get_args(Level):
        raise LocalFault(f"There is no level {level!r}.", "Use patient, study, series or image.")
    if text is not None and not (isinstance(text, str) and text.strip()):
        raise LocalFault(f"{text!r} is not a text query.", "Give words, or leave out `text`.")
    if limit is not None and not (isinstance(limit, Integral) and int(limit) >= 1):
        raise LocalFault(f"A limit of {limit!r} is not possible.", "Use a positive integer.")


def _python_key(keyword: str, value: str) -> str:
    return f"{keyword}={value!r}"


def _part_uids(study: str | Dataset) -> dict[str, str]:
    """The UIDs with which a match names a series or an image, by the keys of `/v1/export`."""
    if not isinstance(study, Match):
        return {}
    return {key: uid for key, keyword in _PART_KEYS.items() if (uid := study.get(keyword))}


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
    match.SpecificCharacterSet = _UTF_8
    match.holders = tuple(sorted(holder["name"] for holder in found["holders"]))
    return match


def _prior(view: Json) -> Prior:
    prior = Prior()
    prior.SpecificCharacterSet = _UTF_8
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
        kinds = clinic["kinds"] if clinic["level"] else ()
        sentences = [kind["label"] for kind in kinds] or [clinic["summary"]]
    return Health(
        name=clinic["name"], level=clinic["level"] or "unknown", problems=tuple(sentences)
    )
