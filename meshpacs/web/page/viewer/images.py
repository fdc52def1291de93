"""The quick look: shows the images of a study in the browser, also beside those of priors."""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import trio
from pydicom.uid import UID
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.ids import SECOND, Micros, NodeId, short
from meshpacs.common.logger import log
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, Record, first_text, stripped_text, tag_of
from meshpacs.dataset.person_names import readable_names
from meshpacs.dataset.uids import uid_from
from meshpacs.features.reports.documents import ADDENDUM, DESCRIPTIONS, WITHDRAWN_ADDENDUM
from meshpacs.features.reports.study_digest import (
    PATIENT_TAGS,
    patient_digest,
    study_digest,
    versions_digest,
)
from meshpacs.features.research.datasets.studies import CollectionStudies
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.routes import SendEvents
from meshpacs.node.core.view_json import Json
from meshpacs.node.patients.person import patient_id_in
from meshpacs.node.search.match_pages import all_matches
from meshpacs.query.delivery import is_uid
from meshpacs.query.merge import Match, QueryResult, reading_order
from meshpacs.query.order import NEWEST_FIRST, moment_of
from meshpacs.query.query import Query
from meshpacs.query.reported_images import REPORT_MODALITIES, images_to_read, late_images
from meshpacs.web.admin_json import EventStream
from meshpacs.web.page.mesh.copies_drawing import draw_holders
from meshpacs.web.page.study_rows import (
    clinic_names,
    find_owners,
    find_study,
    issuer_name,
    study_row,
)
from meshpacs.web.page.texts import Texts
from meshpacs.web.page.view_base import (
    HEADERS,
    Effect,
    PageWriter,
    Views,
    get,
    post,
    texts_of,
    unsearched_in,
)
from meshpacs.web.page.viewer.annotations import MAX_STATES, STATE_CLASSES, read_states
from meshpacs.web.page.viewer.early_listing import EarlyListings
from meshpacs.web.page.viewer.stacks import SOP_CLASS, Kind, Stack, arrange, main_stack, text

RETURNED = tuple(
    sorted(
        tag_of(keyword)
        for keyword in (
            "PatientName", "PatientID", "IssuerOfPatientID", "PatientBirthDate", "PatientSex",
            "StudyDate", "StudyDescription", "SeriesInstanceUID", "SeriesNumber", "Modality",
            "SeriesDescription", "FrameOfReferenceUID", "SOPClassUID", "SOPInstanceUID",
            "InstanceNumber", "Rows", "NumberOfFrames", "ImagePositionPatient",
            "ImageOrientationPatient", "ContentLabel", "DocumentTitle", "ImageType", "StudyTime",
            "ImageComments",
        )
    )
)  # fmt: skip

OF_PATIENT = tuple(
    attribute.tag
    for attribute in attributes.attributes_to(Level.PATIENT)
    if attribute.tag in RETURNED
)

FIRST_ANSWERS_US: Micros = SECOND // 2
"""Images are shown once the clinics that answer in this time have done so."""

MAX_PRIORS = 3
"""Studies beside the opened one: the viewer has up to four panes."""

INSTANCES = tag_of("NumberOfStudyRelatedInstances")

REPORT_NAMES = {
    **{description: status.value for status, description in DESCRIPTIONS.items()},
    ADDENDUM[2]: "addendum",
    WITHDRAWN_ADDENDUM: "withdrawn",
}
"""The names of the texts for the Series Descriptions that meshpacs gives to reports."""


class Images(Views):
    def __init__(self, writer: PageWriter) -> None:
        """`writer` writes the view; the images in it are drawn by `static/images/`."""
        super().__init__(writer)
        self._served: WholeNode | CollectionStudies = writer.node
        self._early = EarlyListings()

    @get("/images/{study}/copies")
    async def copies(self, request: Request) -> Response:
        """The state of a study: its owners and holders, and the decisions about it."""
        state = await self._node.study_states.of(check_uid(request.path_params["study"]))
        figure = draw_holders(texts_of(request), state.copies, state.unheard)
        found = await find_study(self._node, state.study_uid)
        rows = [study_row(self._node, match, self._node.names()) for match in found]
        return self._writer.page(
            request, "study_copies.html", rows=rows, state=state, figure=figure
        )

    @get("/images/{study}")
    async def show(self, request: Request) -> Response:
        """Show the quick look's page. Its images are loaded separately."""
        studies = [check_uid(uid) for uid in (request.path_params["study"], *priors_of(request))]
        for uid in studies:
            await self._prepare(uid)
            self._early.note_opened(uid)
        return self._writer.page(
            request,
            "images.html",
            studies=studies,
            revision=self._node.revision.now(),
            has_question=self._node.questions.has_about(studies[0]),
            unsearched=unsearched_in(request),
            reading_list=request.query_params.get("search", ""),
        )

    @post("/images/{study}/prepare", effect=Effect.READS)
    async def prepare(self, request: Request) -> Response:
        """Start listing a study as soon as the user presses the mouse button on a link to it."""
        study = check_uid(request.path_params["study"])
        texts = texts_of(request)

        async def find() -> QueryResult:
            if await self._node.retrievals.prepare_viewing(study):
                return await self.find(study, {"budget_us": FIRST_ANSWERS_US})
            return await self._node.retrievals.list_instances(study, RETURNED)

        async def begin_viewing(result: QueryResult) -> None:
            if result.report is not None:  # it is elsewhere
                await self._begin_viewing(study, self.describe(texts, result))

        await self._early.run(study, find, begin_viewing)
        return Response(status_code=204, headers=HEADERS)

    async def _prepare(self, study: str) -> None:
        with suppress(MeshError):  # the request for its contents reports the error
            await self._node.retrievals.prepare_viewing(study)

    @get("/images/{study}/count")
    async def count(self, request: Request) -> Response:
        """Return what an open viewer polls to notice late images, and decisions.

        `withdrawn` says that images may be gone because of a decision, and not only out of reach.
        `versions` changes when an image is replaced here, and `differing` when that is still due.
        """
        study = check_uid(request.path_params["study"])
        revision = self._node.revision.now()
        found = await self._find_study(study)
        limits = found.report and found.report.limits
        context = self._node.context
        newer = await context.executor.read(context.archive.versions.newer, study)
        document = {
            "count": _count(found),
            "versions": versions_digest(newer.values()),
            "differing": any(match.differing for match in found.matches),
            "patient": patient_digest(found.matches),
            "missing": self._missing(found),
            "withdrawn": self._node.erasures.is_erased(study) or bool(limits and limits.blocked_by),
            "revision": revision,
            "awaited": await awaited(self._node, study),
            "waiting": sum(match.waiting_versions for match in found.matches),
        }
        return JSONResponse(document, headers=HEADERS)

    async def count_here(self, study: str) -> int:
        """The number of instances of a study in this archive."""
        return _count(await self._find_study(study, local_only=True))

    async def _find_study(self, study: str, *, local_only: bool = False) -> QueryResult:
        keys = ((attributes.STUDY_INSTANCE_UID, (study,)),)
        query = Query(Level.STUDY, keys, tuple(sorted((*PATIENT_TAGS, INSTANCES))))
        return await self._node.finder.find_quickly(
            query, local_only=local_only, names_patient=True
        )

    @get("/images/{study}/contents")
    async def contents(self, request: Request) -> ASGIApp:
        """Stream a study's series: first from the clinics that answer quickly, then from all.

        The annotations on its images follow; those in this archive are sent at once. The query
        parameter `later` says that the view was loaded earlier, or without this study. Owners
        that this node does not know are asked for at the end.
        """
        study = check_uid(request.path_params["study"])
        texts = texts_of(request)
        if "later" in request.query_params:
            await self._prepare(study)

        async def work(send: SendEvents) -> None:
            sent: Json = {}
            early = await self._early.take(study)
            listed = early or await self._node.retrievals.list_instances(study, RETURNED)
            owners = await self._node.study_states.known_owners(study)
            late = Counter[str]()

            async def send_annotations(result: QueryResult, *, here: bool = False) -> None:
                marks = await self.annotations(texts, study, result, here=here)
                if marks["states"] or not marks["complete"]:
                    await send({"event": "marks", **marks})

            async def send_contents(result: QueryResult) -> None:
                nonlocal sent
                if not result.matches:
                    return
                if (found := await self._with_versions(texts, study, result, late)) != sent:
                    await self._begin_viewing(study, found)
                    await send({"event": "contents", **found, **self._owned_by(owners)})
                    sent = found
                    await send_annotations(result, here=True)

            await send_contents(listed)
            result = await self._ask_members(study, listed, send_contents)
            if owners != {self._node.node}:
                is_differing = any(match.differing for match in result.matches)
                with suppress(MeshError):  # *Sign* reports the error
                    late = await self._late_at_owner(study, result)
                    if is_differing:
                        await self._node.retrievals.update_versions(study)
                if late or is_differing:
                    await send_contents(result)
            absence = await self._absence(study, result)
            await send({"event": "end", "missing": self._missing(result), **absence})
            if result.matches and not owners and (owners := await find_owners(self._node, study)):
                await send({"event": "owners", **self._owned_by(owners)})
            # The states at other clinics come last, as the answer may take long.
            if any(_is_state(match) and not self._is_here(match) for match in result.matches):
                await send_annotations(result)

        return EventStream(work)

    async def _ask_members(
        self, study: str, result: QueryResult, show: Callable[[QueryResult], Awaitable[None]]
    ) -> QueryResult:
        """Complete a list of instances, and `show` each new one on the way.

        Most clinics answer soon, and one that is off never. A list from this archive only needs to
        be confirmed.
        """
        is_own = bool(result.matches) and result.report is None
        confirm = self._node.finder.confirm_listed
        for budget_us in (FIRST_ANSWERS_US, None):
            if result.report is not None and result.complete:
                break
            if is_own and (confirmed := await confirm(study, RETURNED, result, budget_us)):
                result = confirmed
            else:
                result = await self.find(study, {"budget_us": budget_us})
                is_own = False
                await show(result)
        return result

    async def _with_versions(
        self, texts: Texts, study: str, result: QueryResult, late_at_owner: Counter[str]
    ) -> Json:
        """Like `describe`, with the images that were replaced here, and the digest for *Sign*."""
        archive = self._node.context.archive
        newer, reopening = await self._node.context.executor.read(
            lambda: (archive.versions.newer(study), archive.reopening_images(study))
        )
        return self.describe(texts, result, reopening | late_at_owner) | {
            "replaced": {uid: newer[uid].hex() for uid in newer.keys() & map(_uid, result.matches)},
            "versions": versions_digest(newer.values()),
            "digest": study_digest(result.matches, newer.values()),
        }

    async def _late_at_owner(self, study: str, listed: QueryResult) -> Counter[str]:
        """For each series, how many images have reopened a reported study where they arrived."""
        if not any(text(match.record, "Modality") in REPORT_MODALITIES for match in listed.matches):
            return Counter()
        keys = ((attributes.STUDY_INSTANCE_UID, (study,)),)
        found = await self._node.finder.find_quickly(Query(Level.STUDY, keys, order=NEWEST_FIRST))
        if not any(match.has_late_images for match in found.matches):
            return Counter()
        late = (match for match in (await self.find(study, {})).matches if match.has_late_images)
        return Counter(text(match.record, "SeriesInstanceUID") for match in late)

    def _owned_by(self, owners: set[NodeId]) -> Json:
        """The part of an event that names a study's owners; empty if they are unknown."""
        if not owners:
            return {}
        is_ours = owners == {self._node.node}
        return {"owners": {"names": clinic_names(self._node, owners), "is_ours": is_ours}}

    async def _begin_viewing(self, study: str, contents: Json) -> None:
        """Tell the node the order of the images, and which one the viewer will show first."""
        order = [
            instance["uid"] for series in contents["series"] for instance in series["instances"]
        ]
        with suppress(MeshError):  # the request for the image reports the error
            await self._node.retrievals.begin_viewing(study, order, contents["first"])

    async def find(self, study: str, options: Mapping[str, Any]) -> QueryResult:
        """All instances of a study; `options` are those of `Finder.find_pages`."""
        query = Query(Level.IMAGE, ((attributes.STUDY_INSTANCE_UID, (study,)),), RETURNED)
        async with self._served.finder.find_pages(
            query, None, names_patient=True, **options
        ) as pages:
            return await all_matches(pages.next)

    async def _absence(self, study: str, result: QueryResult) -> Json:
        """Those reasons for which instances of a study may be missing that apply."""
        announced = await awaited(self._node, study)
        context = self._node.context
        waiting = await context.executor.read(context.archive.waiting_versions, study)
        report = result.report
        erasures = self._node.erasures
        is_withdrawn = not result.matches and erasures.is_erased(study)
        blocking = (
            report.limits.blocked_by if report and report.limits and not result.matches else ()
        )
        silent = {member.node for member in (report.asked if report else ()) if member.is_missing}
        reasons = {
            "lost": any(member.lost for member in (report.members if report else ())),
            "limited": bool(set(result.withholding) - silent),
            "erased": is_withdrawn and not erasures.is_restricted(study),
            "restricted": is_withdrawn and erasures.is_restricted(study),
            "blocked_by": clinic_names(self._node, blocking),
            "awaited": announced,
            "waiting": waiting.total() if result.matches else 0,
        }
        return {name: value for name, value in reasons.items() if value}

    def _missing(self, result: QueryResult) -> list[str]:
        """The clinics that may have more of the study."""
        members = () if result.report is None else result.report.asked
        names = self._node.names()
        return [
            names.get(member.node) or short(member.node) for member in members if member.is_missing
        ]

    # ------------------------------------------------------------ what is shown

    def describe(
        self, texts: Texts, result: QueryResult, reopening: Counter[str] | None = None
    ) -> Json:
        """All series, and the patients that they show: normally one.

        `reopening` counts the late images of each series that their owner has recorded.
        """
        # The annotations of presentation states are on the images; alone, the states are listed.
        shown = [match for match in result.matches if not _is_state(match)] or result.matches
        by_uid = {_uid(match): match for match in shown}
        stacks = arrange(match.record for match in shown)
        late = _late_images([match.record for match in result.matches]) | (reopening or Counter())
        people: list[Json] = []
        series = []
        for stack in stacks:
            matches = [by_uid[entry.uid] for entry in stack.entries]
            places = self._place_patients(texts, matches, people)
            series.append(_series(texts, stack, places) | self._location(matches))
        record = stacks[0].entries[0].record
        main = main_stack(stacks, late)
        return {
            "title": text(record, "StudyDescription"),
            "day": texts.day_time(text(record, "StudyDate"), text(record, "StudyTime")),
            "moment": moment_of(record),
            "count": len(result.matches),
            "main": main,
            "first": _first_image(stacks[main]),
            "people": people,
            "series": series,
        } | ({"late": late} if late else {})

    def _place_patients(self, texts: Texts, matches: list[Match], people: list[Json]) -> list[int]:
        """Add new patients to `people`; returns the index of each instance's patient there."""
        keys = [(match.origin, *map(match.record.get, OF_PATIENT)) for match in matches]
        places = {}
        # Each patient is described once, not for each instance.
        for key, match in dict(zip(keys, matches, strict=True)).items():
            if (person := self._person(texts, match)) not in people:
                people.append(person)
            places[key] = people.index(person)
        return [places[key] for key in keys]

    def _location(self, matches: list[Match]) -> Json:
        """Whether all these instances are here, and the other clinics that hold any of them."""
        names = self._node.names()
        holders = {match.holders for match in matches}
        others = {node for some in holders for node in some} - {self._node.node}
        return {
            "here": all(self._node.node in some for some in holders),
            "clinics": [names.get(node) or short(node) for node in sorted(others)],
        }

    async def annotations(
        self, texts: Texts, study: str, result: QueryResult, *, here: bool = False
    ) -> Json:
        """The annotations on the images of a study, as `static/images/annotations.js` draws them.

        `result` has the images and presentation states. `here`: only those in this archive count.
        """
        states = [
            match
            for match in result.matches
            if _is_state(match) and (not here or self._is_here(match))
        ]
        if not states:
            return {"states": [], "complete": True}
        states.sort(key=reading_order)
        people = {_uid(match): self._node.patients.person(match) for match in states[:MAX_STATES]}
        images = {_uid(match): match for match in result.matches}

        of_others = set()

        def is_shown(state: str, image: str) -> bool:
            if state not in people or image not in images:
                return False
            if not people[state].has(images[image]):
                of_others.add(state)
            return state not in of_others

        try:
            found = await self._served.retrievals.find_metadata(study, instances=frozenset(people))
            marks = await trio.to_thread.run_sync(read_states, found.documents(), is_shown)
        except MeshError as fault:
            log.info("marks_not_read", cause=fault.what)
            known = (
                {"states": []} if here else await self.annotations(texts, study, result, here=True)
            )
            return {**known, "complete": False}
        for state in marks["states"]:
            state["day"] = texts.day(state["day"])
        if found.missing or of_others or len(states) > MAX_STATES:
            marks["complete"] = False
        return marks

    def _is_here(self, match: Match) -> bool:
        return self._node.node in match.holders

    def _person(self, texts: Texts, match: Match) -> Json:
        """The patient of an instance, and the issuer of the Patient ID."""
        patient_id = patient_id_in(match.record)
        clinic = issuer_name(self._node, patient_id, match.origin, self._node.names())
        clinic = clinic or texts("studies.other_clinic")
        written = texts(
            "studies.number_at", number=f"\u2068{patient_id.number}\u2069", clinic=clinic
        )
        return {
            "names": readable_names(first_text(match.record, attributes.PATIENT_NAME)),
            "born": texts.day(text(match.record, "PatientBirthDate")),
            "sex": text(match.record, "PatientSex"),
            "number": written if patient_id.number else texts("studies.no_number"),
        }


def priors_of(request: Request) -> list[str]:
    """The UIDs of the studies to show beside the opened one, from the query parameter `with`."""
    priors = dict.fromkeys(request.query_params.getlist("with"))
    return [uid for uid in priors if uid not in ("", request.path_params["study"])][:MAX_PRIORS]


async def awaited(node: WholeNode, study_uid: str) -> int:
    """The number of instances that a modality has announced by MPPS, and not sent."""
    steps = node.performed_steps
    return sum([(await steps.view(step)).missing for step in await steps.of_studies([study_uid])])


def check_uid(uid: str) -> str:
    """Refuse a value in an address that is not a study's UID; it may be a patient's name."""
    if not is_uid(uid) or not any(map(str.isdigit, uid)):
        raise LocalFault("The address names no study.", "Open one from the list of studies.")
    return uid


def _count(studies: QueryResult) -> int:
    counts = (first_text(match.record, INSTANCES) for match in studies.matches)
    return sum(map(int, filter(str.isdecimal, counts)))


def _uid(match: Match) -> str:
    return first_text(match.record, attributes.SOP_INSTANCE_UID)


def _late_images(records: Sequence[Record]) -> Counter[str]:
    """For each series, how many images no report covers, by the reports' Image Comments."""
    reports = (record for record in records if text(record, "Modality") in REPORT_MODALITIES)
    if not (comments := [text(report, "ImageComments") for report in reports]):
        return Counter()
    kinds = (
        (text(record, "SeriesInstanceUID"), text(record, "Modality"), text(record, "SOPClassUID"),
         record.get(tag_of("ImageType"), ()))
        for record in records
    )  # fmt: skip
    return late_images(images_to_read(kinds), comments)


def _is_state(match: Match) -> bool:
    """Whether a match is a presentation state whose annotations are drawn."""
    return stripped_text(match.record, SOP_CLASS) in STATE_CLASSES


def _series(texts: Texts, stack: Stack, places: list[int]) -> Json:
    """A series as the viewer lists it. `places` has the index of each instance's patient."""
    record = stack.entries[0].record
    return {
        "uid": stack.uid,
        "kind": stack.kind,
        "clip": stack.clip,
        "title": _title(texts, stack),
        "modality": text(record, "Modality"),
        "frame_of_reference": text(record, "FrameOfReferenceUID"),
        "normal": stack.normal,
        "instances": [
            {
                "uid": entry.uid,
                "number": entry.number,
                "frames": entry.frames,
                "position": entry.position,
                "person": place,
            }
            for entry, place in zip(stack.entries, places, strict=True)
        ],
    }


def _first_image(stack: Stack) -> tuple[str, str] | None:
    """The UIDs of a series and of its middle image, if each instance is one image."""
    if stack.kind is not Kind.IMAGE or any(entry.frames > 1 for entry in stack.entries):
        return None
    return stack.uid, stack.entries[(len(stack.entries) - 1) // 2].uid


def _title(texts: Texts, stack: Stack) -> str:
    """The title of a series; for one without images it includes the kind."""
    record = stack.entries[0].record
    own = text(record, "SeriesDescription")
    if stack.kind == "image":
        return own
    if own in REPORT_NAMES and stack.uid == uid_from(stack.entries[0].uid):  # see `report_file`
        return texts(f"reports.{REPORT_NAMES[own]}")
    named = text(record, "DocumentTitle") or text(record, "ContentLabel") or own
    if named and stack.kind in ("pdf", "ecg"):
        return named
    sop_class = UID(text(record, "SOPClassUID")).name.removesuffix(" Storage")
    return f"{named} ({sop_class})" if named else sop_class
