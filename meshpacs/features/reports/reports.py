"""`Reports`: lists, drafts, signs and receives the reports of a study.

Each user has their own draft, and sees who else has one. If a colleague signs first, the text is
offered as an addendum. Signing stops if the study has changed since it was shown, and warns if MPPS
has announced more images than have arrived.
"""

from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from itertools import zip_longest

import trio

from meshpacs.common.acting_user import acting_user
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.attributes import (
    SERIES_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    Level,
    first_text,
)
from meshpacs.dataset.uids import uid_from
from meshpacs.features.attachments.attachments import Attachments, is_pdf_file
from meshpacs.features.reports.absent_owners import AbsentOwners
from meshpacs.features.reports.archived import following
from meshpacs.features.reports.documents import (
    check_size,
    read_reports,
    report_text,
    unknown_key_image,
)
from meshpacs.features.reports.included import (
    IncludedReports,
    by_uid,
    included_reports,
    key_image_uids,
    with_lost_images,
)
from meshpacs.features.reports.marks import KeyViews
from meshpacs.features.reports.measurements import Measurements
from meshpacs.features.reports.needs import ReportNeeds
from meshpacs.features.reports.store import StudyOrigin
from meshpacs.features.reports.study_digest import (
    MODALITY,
    STUDY_TAGS,
    check_unchanged,
    series_and_modalities,
)
from meshpacs.features.reports.submissions import Submissions
from meshpacs.features.reports.versions import Lineage
from meshpacs.features.reports.views import (
    DraftView,
    KeyImages,
    ReportSource,
    ReportView,
    StudyReports,
)
from meshpacs.json_xml.keywords import text_in
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import SIGNED, Event
from meshpacs.node.core.hooks import Listeners
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.outgoing.gate import Gate, LocalUser, Withheld
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.ownership.holder_manifests import ask_manifests
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patients import Patients
from meshpacs.node.readers.patient_naming import PatientNaming, without_names
from meshpacs.node.search.finder import PATIENT_WAIT_S, Finder
from meshpacs.node.search.match_pages import all_matches
from meshpacs.query.delivery import is_uid
from meshpacs.query.merge import Match
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import Query, Status
from meshpacs.query.reported_images import (
    NO_IMAGES,
    NOT_READ,
    NOTES,
    REPORT_MODALITIES,
    coverage_of,
    late_images,
)

DELIVERY_S = 3.0
"""Seconds that a signer waits for the study's owner. Delivery then goes on in the background."""

FETCH_S = 5.0
"""Seconds that a reader waits for the files of reports. The next reading continues the fetch."""


class Reports(Component):
    _finder: Finder
    submissions: Submissions
    _ownership: Ownership
    _gate: Gate
    _retrievals: Retrievals
    _attachments: Attachments
    _audit: AuditLog
    _decisions: NodeDecisions
    _naming: PatientNaming
    _manifests: ManifestStore
    needs: ReportNeeds
    _patients: Patients

    def __post_init__(self) -> None:
        self._context = self._finder.context
        self.store = self.submissions.store
        self._archived = self.submissions.archived
        self.measurements = Measurements(self.store, self._origin, self._erased)
        self._context.events.moved.add(self.measurements.follow_move)
        self.absent_owners = AbsentOwners(
            self._finder, self._ownership, self._manifests, self._archived
        )
        self._signing = trio.Lock()
        self.signed = Listeners[ReportView]()
        """A user of this clinic has signed a report. It is durable, but may be undelivered."""

    # ------------------------------------------------------------ reading

    async def stored(self, study_uid: str) -> list[ReportView]:
        """A study's reports in this archive, the oldest first. Nothing is audited."""
        return await self._archived.of_study(study_uid)

    async def lost(self, study_uid: str) -> frozenset[str]:
        """The UIDs of a study's instances that this archive has lost, and that may be reports."""
        return await self._context.executor.read(self._archived.lost, study_uid)

    async def whole(self, study_uid: str) -> IncludedReports:
        """Like `of_study`, with key images and warnings: for whatever shows a report to a user.

        Late and replaced images are known if this archive has them, or their owner answers. No
        image is called late while the archive lacks a report, which may cover it.
        """
        found = await self.of_study(study_uid)
        reports = found.reports
        read = self._context.executor.read
        here = IncludedReports()
        images = {}
        with suppress(Withheld):  # this clinic's undelivered reports are shown all the same
            study = await self._gate.open(LocalUser(upkeep=True), study_uid, None)
            here = await read(lambda: included_reports(study, study.entries())) if reports else here
        if uids := key_image_uids(reports):
            with suppress(MeshError):  # the report then says that they are not available
                metadata = await self._retrievals.find_metadata(study_uid, instances=uids)
                images = by_uid(metadata.documents())
        entries = await read(self._archived.entries, study_uid) if reports else {}
        instances = [(entry.series_uid, entry.modality) for entry in entries.values()]
        is_late = here.has_late_images or (found.is_reopened and bool(reports))
        if not is_late and late_images(instances, (report.coverage for report in reports)):
            is_late = await self.is_reopened_elsewhere(study_uid)
        return IncludedReports(
            reports=reports,
            images=images,
            unheard=found.unheard,
            lost=await self.lost(study_uid),
            has_no_images=found.has_no_images,
            with_lost_images=with_lost_images(reports, entries.values()),
            with_replaced_images=here.with_replaced_images,
            has_late_images=is_late and len(here.reports) >= len(reports),
        )

    async def is_reopened_elsewhere(self, study_uid: str) -> bool:
        """Whether another clinic's study has new images. Only its owner knows a series' sender."""
        if not await self._context.executor.read(self._ownership.owns_images, study_uid):
            query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),), order=NEWEST_FIRST)
            with suppress(MeshError), without_names():
                found = await self._finder.find_quickly(query)
                return any(match.has_late_images for match in found.matches)
        return False

    async def of_study(self, study_uid: str) -> StudyReports:
        """A study's reports at the clinics that answer, and then the undelivered ones.

        They are fetched, so that they stay available like images that were viewed.

        Raises:
            Withheld: no clinic shows the study, and this one has written nothing about it.
        """
        found = await self._find(study_uid)
        if lacking := await self._not_here(study_uid, found.reports):
            await self.submissions.fetch(study_uid, lacking, FETCH_S)
        return found

    async def update_copy(self, study_uid: str) -> tuple[str, ...]:
        """Fetch a study's later reports from other clinics, for a reader of this archive alone.

        Returns the names of the clinics that may have reports which are still not here, or that
        have yet to store one which was signed here.
        """
        if not (others := await self.absent_owners.others(study_uid)):
            return ()
        with suppress(MeshError), without_names():
            try:
                found = await self.of_study(study_uid)
            except Withheld:  # this clinic may read only its own part
                return await self.absent_owners.ask(study_uid)
            if not await self._not_here(study_uid, found.reports):
                waiting = {report.waits_for for report in found.reports if not report.refusal}
                return tuple(sorted({*found.unheard, *waiting} - {""}))
        return others

    async def _not_here(self, study_uid: str, reports: Sequence[ReportView]) -> frozenset[str]:
        """The UIDs of those reports that their owner has stored, and this archive lacks."""
        if not (uids := frozenset(report.uid for report in reports if not report.waits_for)):
            return uids
        here = await self._context.executor.read(self._context.archive.entries_of, study_uid, uids)
        return uids - {entry.sop_uid for entry in here}

    async def _find(self, study_uid: str) -> StudyReports:
        """Like `of_study`, but without a fetch."""
        if not is_uid(study_uid):
            raise LocalFault("This is not a Study Instance UID.", "Copy one from a search.")
        waiting = await self.store.signed(study_uid)
        has_written = bool(await self.store.origins(study_uid))
        query = Query(Level.SERIES, ((STUDY_INSTANCE_UID, (study_uid,)),), (MODALITY,))
        found = await self._finder.find_quickly(query)
        reports = list[ReportView]()
        failing = set[NodeId]()
        try:
            reports, failing = await self._in_series(study_uid, found.matches)
        except Withheld:
            if not has_written:
                raise
        known = {report.uid for report in reports}
        submitted = [self.submissions.view(row) for row in waiting if row.report.uid not in known]
        modalities = {first_text(match.record, MODALITY) for match in found.matches}
        absent = await self.absent_owners.in_result(study_uid, found, reports)
        return StudyReports(
            reports=reports + submitted,
            unheard=tuple(sorted({*absent, *map(self._context.name_of, failing)})),
            has_no_images=bool(modalities) and modalities <= NO_IMAGES,
            is_reopened=any(match.has_late_images for match in found.matches),
        )

    async def _in_series(
        self, study_uid: str, found: Sequence[Match]
    ) -> tuple[list[ReportView], set[NodeId]]:
        """Read the reports in the series that a query has found, here or at their holders.

        Also returns the holders of the series that nobody has sent.
        """
        if not found:
            raise Withheld
        series = [
            match for match in found if first_text(match.record, MODALITY) in REPORT_MODALITIES
        ]
        own = self._context.node
        if all(own in match.holders and own not in match.partial for match in series):
            await self._gate.open(LocalUser(), study_uid, Event.OPENED if series else None)
            return await self.stored(study_uid), set()
        uids = frozenset(first_text(match.record, SERIES_INSTANCE_UID) for match in series)
        metadata = await self._retrievals.find_metadata(study_uid, series=uids)
        documents = await trio.to_thread.run_sync(by_uid, metadata.documents())
        sent = {text_in(document, "SeriesInstanceUID") for document in documents.values()}
        unsent = [m for m in series if first_text(m.record, SERIES_INSTANCE_UID) not in sent]
        failing = {node for match in unsent for node in match.holders} - {own}
        reports = await trio.to_thread.run_sync(read_reports, metadata.documents())
        if not any(report.is_program_result for report in reports):
            return reports, failing
        # Only the manifests say whether an older release has stored such a document as final.
        holders = {node for match in series for node in match.holders} - {own}
        await ask_manifests(self._context, self._manifests, study_uid, sorted(holders), own=False)
        unmarked = await self._context.executor.read(self._archived.unmarked, study_uid)
        return await trio.to_thread.run_sync(read_reports, metadata.documents(), unmarked), failing

    # ------------------------------------------------------------ writing

    async def save_draft(self, draft: DraftView) -> DraftView:
        """Store a draft durably; see `ReportStore.save`. Only a first draft needs the study."""
        check_size(draft.text, draft.key_images, draft.key_views)
        known = await self.store.origins(draft.study_uid)
        origin = known[0] if known else await self._origin(draft.study_uid)
        return await self.store.save(draft, origin)

    async def discard(self, study_uid: str, name: str) -> None:
        """Remove a draft, or a signed report that the study's owner has not accepted."""
        refused = [
            row.report.uid for row in await self.store.signed(study_uid) if row.report.refusal
        ]
        names = [*refused, *(draft.id for draft in await self.store.drafts(study_uid))]
        if name not in names or not await self.store.remove(study_uid, name):
            raise LocalFault("The study has no such draft or refused report.")
        self._audit.note(Event.CHANGED, study_uid, detail="discarded a draft or refused report")

    async def sign(
        self,
        study_uid: str,
        text: str,
        *,
        signer: str,
        key: str = "",
        key_images: KeyImages = (),
        key_views: KeyViews = (),
        seen: Sequence[str] | None = None,
        digest: str = "",
    ) -> ReportView:
        """Sign a report, or an addendum if the study has one. It is durable when this returns.

        The same content, signer and `key` give the same report again. `seen` are the UIDs of the
        reports that the signer knows, and `digest` is the `study_digest` of what the signer saw.

        Raises:
            MeshError: nothing was signed.
        """
        context = self._context
        text = report_text(text)
        shown = dict.fromkeys(zip_longest(key_images, key_views[: len(key_images)]))
        key_images = tuple(image for image, _ in shown)
        key_views = tuple(view for _, view in shown) if any(key_views) else ()
        check_size(text, key_images, key_views)
        uid = uid_from(ascii((context.node, study_uid, key, signer, text, key_images, *key_views)))
        async with self._signing, self._unnamed(study_uid):
            earlier = {report.uid: report for report in (await self._find(study_uid)).reports}
            if uid in earlier:
                return earlier[uid]
            if seen is not None and earlier.keys() - set(seen):
                raise LocalFault(
                    "Another report was added to the study in the meantime.",
                    "Read it, and then sign again.",
                )
            origin = await self._origin(study_uid)
            entries = await context.executor.read(self._archived.entries, study_uid)
            if any(
                uid not in entries or entries[uid].modality in NO_IMAGES for uid, _ in key_images
            ):
                raise unknown_key_image()
            had = [(entry.series_uid, entry.modality) for entry in entries.values()]
            if digest:  # a copy here may lack a correction that its owner has just made
                await self._decisions.hear_from(self._ownership.owner_of(origin.origin))
                had = series_and_modalities(await self._unchanged(study_uid, digest))
            report = ReportView(
                uid=uid,
                study_uid=study_uid,
                text=text,
                signer=signer,
                clinic=context.config.config.name,
                signed_us=wall_us(),
                key_images=key_images,
                key_views=key_views,
                coverage=coverage_of(had),
            )
            report = following(report, earlier.values())
            if is_ours := self._ownership.is_ours(origin.origin):
                if context.seen_states.of(study_uid):  # another clinic has other instances
                    await self._patients.check_one_patient(study_uid)
                await self._archived.add(report)
            elif self._ownership.has_left(self._ownership.owner_of(origin.origin)):
                raise LocalFault(
                    "The clinic that owns this study has left the mesh.",
                    "A clinic must first take over its studies.",
                )
            else:
                # Refuse a study with two patients now. Otherwise the report would stay queued,
                # and the owner would accept it once the study has been repaired.
                await self._patients.check_one_patient(study_uid)
                await self.store.sign(report, acting_user().name, origin)
        self._audit.note(Event.IMPORTED, study_uid, detail=SIGNED)
        await self.signed.tell(report)
        return await (self._archived.get(study_uid, uid) if is_ours else self._submitted(report))

    @asynccontextmanager
    async def _unnamed(self, study_uid: str) -> AsyncIterator[None]:
        """Keep the patient's name out of the queries for a signature.

        Only if an owner has missed the search that named her is the name repeated, once. That
        owner would otherwise hide its newer images and reports, and refuse this one.
        """
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),))
        if self._naming.is_needed and is_uid(study_uid) and await self._lacks_grant(study_uid):
            await self._finder.find_quickly(query)
        with without_names():
            yield

    async def _lacks_grant(self, study_uid: str) -> bool:
        """Whether nobody shows a study without a name, or an owner answers without showing it."""
        if study_uid in await self._finder.restricted():
            return False
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),), named=())
        found = await self._finder.find_quickly(query)
        if not (holders := {node for match in found.matches for node in match.holders}):
            return True
        with without_names(), suppress(MeshError):  # signing reports the error
            await self._attachments.learn_owners(study_uid)
        owners = await self._context.executor.read(self._ownership.remaining_owners, study_uid)
        others = owners - holders
        asked = found.report.asked if found.report else ()
        return any(member.node in others and member.status is Status.ANSWERED for member in asked)

    async def _unchanged(self, study_uid: str, digest: str) -> Sequence[Match]:
        """A study's instances. Raises `LocalFault` unless they are those of the digest."""
        query = Query(Level.IMAGE, ((STUDY_INSTANCE_UID, (study_uid,)),), STUDY_TAGS)
        async with self._finder.find_pages(query, None, budget_us=PATIENT_WAIT_S * SECOND) as pages:
            instances = await all_matches(pages.next)
        if any(instance.differing for instance in instances.matches):
            await self._retrievals.update_versions(study_uid)
        here = await self._finder.list_here(study_uid, STUDY_TAGS)
        correction = await self._context.executor.read(
            self._context.archive.corrections.of, study_uid
        )
        newer = await self._context.executor.read(self._context.archive.versions.newer, study_uid)
        check_unchanged(
            digest, instances, here.matches, is_corrected=bool(correction), newer=newer.values()
        )
        return instances.matches

    async def _submitted(self, report: ReportView) -> ReportView:
        with trio.move_on_after(DELIVERY_S):
            await self.submissions.worker.catch_up()
        for submission in await self.store.signed(report.study_uid):
            if submission.report.uid == report.uid:
                return self.submissions.view(submission)
        return replace(report, series_uid=uid_from(report.uid))

    async def receive(
        self,
        study_uid: str,
        key: str,
        content: str | bytes,
        version: ReportView | None = None,
        lineage: Lineage | None = None,
    ) -> str:
        """Store a text or PDF document of practice software as a report, durably.

        `version` has its status, signer, times and `document_uid`; by default it is final and new.
        The same `key`, content and status give the same report again. Returns the report's UID, or
        "" if it changes nothing: it was withdrawn before it came, or it withdraws nothing. It
        covers the images that are here, or all if it has waited for the first of them.

        Raises:
            LocalFault: the content cannot be used, or the study is not this clinic's.
        """
        text, pdf = (report_text(content), b"") if isinstance(content, str) else ("", content)
        check_size(text, ())
        if not text and not is_pdf_file(pdf):
            raise LocalFault("The report is not a PDF document.")
        version = version or ReportView(
            uid="", study_uid="", text="", signer="", clinic="", signed_us=wall_us()
        )
        kind = version.status.value + (" addendum" if version.is_addendum else "")
        report = replace(
            version, uid=uid_from(ascii((study_uid, key, kind, text, sha256(pdf).hexdigest()))),
            study_uid=study_uid, text=text, clinic=self._context.config.config.name,
            source=ReportSource.RECEIVED, is_pdf=bool(pdf),
        )  # fmt: skip
        if version.status.is_final and not (lineage and lineage.has_waited):
            entries = await self._context.executor.read(self._archived.entries, study_uid)
            had = ((entry.series_uid, entry.modality) for entry in entries.values())
            report = replace(report, coverage=coverage_of(had))
        uid, is_new = await self._archived.add(report, pdf, lineage or Lineage())
        if is_new:
            self._audit.note(Event.IMPORTED, study_uid, detail="received a report")
        return uid

    async def _erased(self, study_uid: str, images: Collection[str]) -> set[str]:
        return await self._context.executor.read(self._ownership.erased_among, study_uid, images)

    async def _origin(self, study_uid: str) -> StudyOrigin:
        """The origin that a report belongs to: the one with the most images, ours in a tie.

        Attachments and measurements do not count as images.
        """
        await self._gate.check_reader(LocalUser(), study_uid)
        await self._attachments.learn_owners(study_uid)
        origins = await self._context.executor.read(self._ownership.origins, study_uid)
        if not origins:
            raise Unavailable("No clinic that has the study answers.", "Try again later.")

        def rank(node: NodeId) -> tuple[int, bool, NodeId]:
            images = sum(entry.modality not in NOT_READ for entry in origins[node])
            return images, self._ownership.is_ours(node), node

        origin = max(origins, key=rank)
        restricting = self._ownership.restricting(study_uid) - {self._ownership.owner_of(origin)}
        if not rank(origin)[0] and (
            restricting or {entry.modality for entry in origins[origin]} <= NOTES
        ):
            raise Withheld  # the images are erased or restricted, and only additions are left
        return await self.submissions.begin_writing(study_uid, origin)
