"""`Publishing`: a doctor drafts a case, reviews it, and publishes or withdraws it.

A draft is kept in its review, so it is not backed up, and expires with the review.
"""

import hashlib
from collections.abc import Iterator
from functools import partial

import msgspec

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.common.limits import MAX_DIAGNOSIS_CHARACTERS, MAX_DISCUSSION_CHARACTERS
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.dataset.words import word_spans
from meshpacs.deidentification import rules
from meshpacs.deidentification.elements import read_attributes
from meshpacs.deidentification.free_text import WordFilter
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.deidentification.views import ReviewView
from meshpacs.features.research.collections.collection_archive import Collection
from meshpacs.features.research.collections.collections import Collections
from meshpacs.features.research.reviews.reviews import (
    CASE_REVIEW,
    INTERRUPTED,
    Reviews,
    Subject,
    no_review,
)
from meshpacs.features.research.teaching.case import (
    Case,
    case_file,
    describing,
    read_case,
    rendered,
)
from meshpacs.features.research.teaching.case_search import community_named, own_study
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import text_in
from meshpacs.node.outgoing.gate import CollectionReader, OpenStudy
from meshpacs.node.restrictions.recipients import No
from meshpacs.transcoding.jobs import Rendering

THUMBNAIL_SIDE = 256
THUMBNAIL_QUALITY = 75


class Draft(Frozen, forbid_unknown_fields=True):
    """A case before its review. Its UIDs are those of the original."""

    community: str
    study_uid: str
    diagnosis: str = ""
    discussion: str = ""
    series: tuple[str, ...] = ()
    """The series to publish; empty for all. The key image's series is always included."""
    image: str = ""
    """The key image. Empty: the middle of the largest series."""
    frame: int = 1


class SeriesChoice(Frozen):
    """A series that may be published."""

    series_uid: str
    title: str
    instances: int
    images: tuple[tuple[str, int], ...]
    """The SOP Instance UID and number of each frame, by Instance Number."""


class OwnCase(Frozen):
    """A case of this clinic."""

    community: str
    study_uid: str
    original: str
    diagnosis: str
    """The diagnosis; empty if its files are gone, as after a restore. Nobody finds it then."""


class Publishing:
    """The operations on this clinic's cases."""

    def __init__(self, collections: Collections, reviews: Reviews) -> None:
        self._collections = collections
        self._reviews = reviews
        self._sources = collections.sources
        self._context = collections.shared.context

    def _subject(self, study_uid: str) -> Subject:
        """A study as a review's subject. For threads. Raises `LocalFault` if not publishable."""
        cohorts = self._sources.cohorts
        if subjects := cohorts.subjects([study_uid]):
            return subjects[0]
        why = cohorts.recipients.why(CollectionReader(), study_uid)
        if why is No.NO_CONSENT:
            raise LocalFault("The patient's consent is not recorded.")
        if why is No.OPTED_OUT:
            raise LocalFault("The patient has opted out of research and teaching.")
        if why is not None:
            raise LocalFault(
                "A restricted study cannot be published.",
                "Nor can a migrated one before its release.",
            )
        study = self._context.archive.study_patients([study_uid]).get(study_uid)
        if study is not None and len(study.records) > 1:
            raise LocalFault(
                "The study's images differ in patient data, but a pseudonym needs one identity.",
                "Correct the study first, even if all images are of one person.",
            )
        raise LocalFault(
            "This clinic does not own the study.", "The clinic that received it can publish it."
        )

    async def outline(self, study_uid: str) -> tuple[Subject, list[SeriesChoice], set[str]]:
        """The series of a study that may be published, and its patient's names and IDs."""
        read = self._context.executor.read
        subject = await read(partial(self._subject, study_uid))
        study = await self._collections.shared.gate.open(CollectionReader(), study_uid, None)
        return subject, *await read(partial(_outline, study, subject))

    async def _checked(self, draft: Draft) -> tuple[Draft, Subject]:
        subject, choices, own = await self.outline(draft.study_uid)
        if not set(draft.series) <= set(subject.series):
            raise LocalFault("This clinic has no such series in the study.")
        chosen = [
            series for series in choices if not draft.series or series.series_uid in draft.series
        ]
        key = draft.image, draft.frame
        if not draft.image and (images := max((series.images for series in chosen), key=len)):
            key = images[len(images) // 2]
        if not (with_key := [series for series in choices if key in series.images]):
            raise LocalFault("A case needs a key image.", "Choose an image of the study.")
        diagnosis = " ".join(draft.diagnosis.split())
        discussion = "\n".join(" ".join(line.split()) for line in draft.discussion.splitlines())
        if not diagnosis:
            raise LocalFault("A case needs a diagnosis.")
        _check_text(phrase("diagnosis"), diagnosis, MAX_DIAGNOSIS_CHARACTERS, own)
        _check_text(phrase("discussion"), discussion, MAX_DISCUSSION_CHARACTERS, own)
        series = tuple(sorted({series.series_uid for series in (*chosen, *with_key)}))
        draft = Draft(draft.community, draft.study_uid, diagnosis, discussion.strip(), series, *key)
        return draft, replace(subject, series=series)

    async def prepare(self, draft: Draft) -> str:
        """Begin the review of a case, and return its name. Earlier decisions stay.

        Raises:
            LocalFault: the study may not be published, or the draft is wrong.
        """
        community = community_named(self._collections, draft.community)
        draft, subject = await self._checked(replace(draft, community=community.id))
        name = _review_prefix(draft.study_uid) + community.id
        key = await self._sources.key(community)
        await self._reviews.start(name, key, [subject], CollectionReader(), "staff")
        await self._reviews.keep_draft(name, msgspec.msgpack.encode(draft))
        return name

    async def review(self, name: str) -> tuple[Draft, ReviewView]:
        """A draft with its review. If the review's preparation has stopped, it is resumed."""
        if not name.startswith(CASE_REVIEW) or not (packed := await self._reviews.draft(name)):
            raise no_review()
        draft = msgspec.msgpack.decode(packed, type=Draft)
        if (await self._reviews.view(name)).fault == INTERRUPTED:
            await self.prepare(draft)
        return draft, await self._reviews.view(name)

    async def publish(self, name: str) -> OwnCase:
        """Release a reviewed case, in place of an earlier one of its study.

        Raises:
            LocalFault: the study may not be published any more, or its key image is left out.
        """
        draft, view = await self.review(name)
        community = community_named(self._collections, draft.community)
        draft, _ = await self._checked(draft)
        if not view.is_ready:
            raise LocalFault("The review is not ready.", "Wait until it has finished.")
        entries = partial(self._context.archive.entries_of, draft.study_uid, {draft.image})
        with_key = {entry.series_uid for entry in await self._context.executor.read(entries)}
        if all(series.why for series in view.series if series.series_uid in with_key):
            raise _key_left_out()
        _, subjects = await self._reviews.subjects(name)
        await self._sources.release(community, name, subjects, partial(self._sr, community, draft))
        await self._reviews.discard(name, keep_decisions=True)
        uid = Pseudonyms(community.state.key).uid(draft.study_uid)
        return OwnCase(community.definition.name, uid, draft.study_uid, draft.diagnosis)

    async def _sr(self, community: Collection, draft: Draft, _: str, first: bytes) -> list[bytes]:
        """The case's SR. Descriptor and thumbnail come from the de-identified key image."""
        new = Pseudonyms(community.state.key).uid
        transcoder = self._collections.shared.transcoder
        study = OpenStudy(new(draft.study_uid), community.executor, transcoder)
        entries = await community.executor.read(study.entries)
        key = next((entry for entry in entries if entry.sop_uid == new(draft.image)), None)
        if key is None:
            raise _key_left_out()
        now_s = self._context.clock.wall() // SECOND
        case = Case(draft.diagnosis, draft.discussion, key.sop_uid, draft.frame, now_s)
        if transcoder.renderable:
            small = Rendering(
                frames=(draft.frame,), viewport=(THUMBNAIL_SIDE,) * 2, quality=THUMBNAIL_QUALITY
            )
            descriptor = await rendered(study, key, describing(draft.frame))
            case = replace(case, descriptor=descriptor, thumbnail=await rendered(study, key, small))
        meta = file_meta_of(first)
        values = read_attributes(first[meta.offset :], EXPLICIT_LITTLE, "utf_8")
        async with study.frames(key) as frames:
            return [case_file(case, values, key, has_frames=frames.count > 1)]

    async def draft_of(self, community: Collection, study_uid: str) -> Draft | None:
        """The unfinished draft of an original study, or else its published case."""
        if packed := await self._reviews.draft(_review_prefix(study_uid) + community.id):
            return msgspec.msgpack.decode(packed, type=Draft)
        new = Pseudonyms(await self._sources.key(community)).uid
        study = await own_study(community, new(study_uid))
        if study is None or not (found := await community.executor.read(read_case, study)):
            return None
        case = found[0]
        published = await community.executor.read(study.entries)
        entries = await self._context.executor.read(self._context.archive.study_entries, study_uid)
        uids = {entry.sop_uid for entry in published}
        series = tuple({entry.series_uid for entry in entries if new(entry.sop_uid) in uids})
        image = next((entry.sop_uid for entry in entries if new(entry.sop_uid) == case.image), "")
        return Draft(
            community.id, study_uid, case.diagnosis, case.discussion, series, image, case.frame
        )

    async def own(self) -> list[OwnCase]:
        """All cases of this clinic."""
        cases = []
        for community in (
            collection for collection in self._collections.all() if collection.definition.community
        ):
            for uid, offer in tuple(community.state.offers.items()):
                if study := await own_study(community, uid):
                    found = await community.executor.read(read_case, study)
                    original = offer.original.study_uid if offer.original else ""
                    diagnosis = found[0].diagnosis if found else ""
                    cases.append(OwnCase(community.definition.name, uid, original, diagnosis))
        return cases

    async def withdraw(self, name: str, study_uid: str) -> None:
        """Withdraw a case, by its Study Instance UID or by that of its original."""
        community = community_named(self._collections, name)
        uids = study_uid, Pseudonyms(await self._sources.key(community)).uid(study_uid)
        if not await self._sources.withdraw(community, uids):
            raise LocalFault("This clinic has no such case.", "`meshpacs case list` shows all.")


def _review_prefix(study_uid: str) -> str:
    return f"{CASE_REVIEW}{hashlib.sha256(study_uid.encode()).hexdigest()[:16]}-"


def _key_left_out() -> LocalFault:
    return LocalFault(
        "The review leaves the key image out.", "Look at its series there, or choose another one."
    )


def _outline(study: OpenStudy, subject: Subject) -> tuple[list[SeriesChoice], set[str]]:
    def number(document: Json, keyword: str) -> int:
        return int(text) if (text := text_in(document, keyword)).isdecimal() else 0

    choices = []
    own = set[str]()
    for uid in subject.series:
        instances = []
        order = 0
        title = ""
        for sop_uid, line in study.series_metadata(uid).instances():
            instance = msgspec.json.decode(line)
            own.update(_own_values(instance))
            frames = (
                min(number(instance, "NumberOfFrames") or 1, 2**16)
                if number(instance, "Rows")
                else 0
            )
            instances.append((number(instance, "InstanceNumber"), sop_uid, frames))
            about = text_in(instance, "Modality"), text_in(instance, "SeriesDescription")
            order = number(instance, "SeriesNumber")
            title = " · ".join(filter(None, about))
        images = tuple((sop, n + 1) for _, sop, count in sorted(instances) for n in range(count))
        choices.append((order, uid, SeriesChoice(uid, title, len(instances), images)))
    return [choice for _, _, choice in sorted(choices)], own


def _own_values(document: Json) -> Iterator[str]:
    """The patient's names and IDs at any depth, which includes those before a correction."""
    for tag, attribute in document.items():
        for value in filter(None, attribute.get("Value", ())):
            if attribute["vr"] == "SQ":
                yield from _own_values(value)
            elif int(tag, 16) in rules.OWN:
                yield from value.values() if isinstance(value, dict) else [str(value)]


def _check_text(field: str, text: str, most: int, own: set[str]) -> None:
    """Refuse text that the de-identifier would never pass. Only the author may replace it."""
    if len(text) > most or any(char < " " for char in text.replace("\n", "")):
        raise LocalFault("The {field} may have up to {most} characters of plain text.").format(
            field=field, most=most
        )
    patient = WordFilter(own, ())
    anybody = WordFilter((), ())
    found: list[tuple[int, int]] = []
    for start, end, word in word_spans(text):
        if patient.is_own(word):  # a name in a script without spaces is several words
            found.append((found.pop()[0] if found and found[-1][1] == start else start, end))
    # An initial, or the 12 of an Accession Number like 12-3456, names nobody.
    words = (text[start:end] for start, end in found)
    if named := [word for word in words if len(word) > (2 if word.isdecimal() else 1)]:
        raise LocalFault(
            "The {field} has a name or number of the patient: {words}.",
            "Remove it from the text.",
        ).format(field=field, words=", ".join(dict.fromkeys(named)))
    if (cleaned := anybody.clean(text, "", None)) != text:
        pairs = zip(text.split(), [*cleaned.split(), ""], strict=False)
        place = next(typed for typed, left in pairs if typed != left).strip(".,;()")
        raise LocalFault(
            "The {field} has a date, a very high age or a long number, which can identify the "
            "patient: {place}.",
            "Write intervals instead of dates, very high ages as 90+, and large numbers like "
            "15,000.",
        ).format(field=field, place=place)
