"""`CollectionStatusReporter`: reports the state of collections and opt-outs.

The state follows from the recorded transfers and from the readers' receipts.
"""

from collections import Counter, defaultdict
from collections.abc import Collection as Some
from collections.abc import Mapping, Sequence
from itertools import chain

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.features.research.collections.collection_archive import Collection
from meshpacs.features.research.collections.counts import check_terms
from meshpacs.features.research.collections.registry import Registry
from meshpacs.features.research.collections.sent_studies import Sent, SentStudies
from meshpacs.features.research.collections.sources import Sources, review_name
from meshpacs.features.research.collections.state import Answer
from meshpacs.features.research.collections.views import (
    CollectionView,
    OptOutView,
    OwnPartView,
    Receipt,
    SourceView,
)
from meshpacs.node.restrictions.patient_studies import Coverage
from meshpacs.node.restrictions.table import Objection


class CollectionStatusReporter:
    def __init__(self, registry: Registry, sources: Sources, sent: SentStudies) -> None:
        self._sent = sent
        self._registry = registry
        self._sources = sources
        self._context = registry.shared.context

    async def collection(self, collection: Collection, *, matches: bool = True) -> CollectionView:
        """The view of a collection. Only with `matches` does a source search its archive."""
        context = self._context
        definition = collection.definition
        others = [n for n in definition.sources if n != context.node and collection.is_reader]
        own = None
        failure = collection.failure
        if collection.is_source:
            found: tuple[int, int, tuple[str, ...], bool] = 0, 0, (), False
            if matches and not definition.community:
                try:
                    found = await context.executor.read(self._matches, collection)
                except LocalFault as fault:  # the text index is off
                    failure = str(fault)
            own = await self._own_part(collection, *found[:3], is_partial=found[3])
        return CollectionView(
            id=collection.id,
            name=definition.name,
            community=definition.community,
            creator=context.name_of(definition.creator),
            is_creator=definition.creator == context.node,
            created_us=definition.created_us,
            purpose=definition.purpose,
            permit=definition.permit,
            query=definition.query,
            until=definition.until,
            members=tuple(map(context.name_of, definition.sources)),
            sources=tuple(self._source(collection, node) for node in others),
            own=own,
            failure=failure,
        )

    def _source(self, collection: Collection, node: NodeId) -> SourceView:
        answer = collection.state.answers.get(node.hex(), Answer("unasked"))
        signed = collection.releases.get(node)
        taken = [study for source, study in collection.offered.values() if source == node]
        return SourceView(
            clinic=self._context.name_of(node),
            status=answer.status if node in self._context.roster.members() else "left",
            reason=answer.reason,
            is_silent=node in collection.silent,
            release=signed.release.number if signed else 0,
            studies=len(taken),
            fetched=sum(collection.complete.get(study.study_uid) == study.root for study in taken),
            withdrawn=len(signed.release.withdrawn) if signed else 0,
        )

    def _matches(self, collection: Collection) -> tuple[int, int, tuple[str, ...], bool]:
        found = self._sources.new_matches(collection)
        index = self._context.archive.text
        patients = set(map(self._sources.cohorts.identity, found.values()))
        words = check_terms(collection.definition.query)
        rare = tuple(sorted(words - index.frequent(words)))
        return len(patients), len(found), rare, index.pending() > 0

    async def _own_part(
        self,
        collection: Collection,
        patients: int,
        studies: int,
        rare: tuple[str, ...],
        *,
        is_partial: bool,
    ) -> OwnPartView:
        state = collection.state
        withdrawn = sum(bool(offer.withdrawn) for offer in state.offers.values())
        done, total = await self._sources.progress(collection)
        return OwnPartView(
            decision=state.decision,
            reason=state.reason,
            work=state.work,
            done=done,
            total=total,
            review=review_name(collection),
            release=max(state.issued.values(), default=0),
            studies=len(state.offers) - withdrawn,
            withdrawn=withdrawn,
            left_out=len(state.left_out),
            unconfirmed=await self._sent.owing(collection),
            new_patients=patients,
            new_studies=studies,
            rare_words=rare,
            is_partial=is_partial,
        )

    async def opt_outs(self, of: Sequence[PatientId] | None = None) -> list[OptOutView]:
        """All opt-outs, the newest first, or those of some Patient IDs."""
        opt_outs = self._sources.cohorts.opt_outs
        found = await self._context.executor.read(opt_outs.read)
        wanted = {
            patient
            for patient_id in of or ()
            for patient in (patient_id, *found.covering(patient_id))
        }
        chosen = [
            entry for entry in reversed(opt_outs.entries()) if of is None or entry.patient in wanted
        ]
        sent = (
            {collection: await self._sent.of(collection) for collection in self._registry.all()}
            if chosen
            else {}
        )

        def read() -> list[OptOutView]:
            studies = defaultdict(set)
            numbers = defaultdict(set)
            for uid, patients in (*found.patients.items(), *found.foreign.items()):
                for patient in patients:
                    studies[patient].add(uid)
            for patient_id, patient in chain.from_iterable(found.ids.values()):
                numbers[patient].add(patient_id.number)
            uids = set[str]().union(*studies.values())
            rows = {
                collection: self._rows_of(collection, sent[collection], uids, found.ids)
                for collection in sent
            }
            return [
                self._opt_out(entry, numbers[entry.patient], studies[entry.patient], found, rows)
                for entry in chosen
            ]

        return await self._context.executor.read(read)

    def _rows_of(
        self, collection: Collection, rows: Sent, studies: Some[str], numbers: Some[str]
    ) -> Sent:
        """The rows about these originals, and about absent ones with these Patient IDs."""
        absent = self._sources.absent_of(collection, (offer for offer, _, _ in rows), numbers)
        uids = absent.union(studies)
        return [row for row in rows if row[0].original and row[0].original.study_uid in uids]

    def _opt_out(
        self,
        entry: Objection,
        numbers: set[str],
        studies: set[str],
        found: Coverage,
        sent: Mapping[Collection, Sent],
    ) -> OptOutView:
        context = self._context
        own = [uid for uid in studies if uid in found.studies]
        owners = [self._sources.cohorts.ownership.remaining_owners(uid) for uid in studies]
        received = Counter[tuple[str, str]]()
        deleted = Counter[tuple[str, str]]()
        for collection, rows in sent.items():
            for _, reader, is_deleted in self._rows_of(collection, rows, studies, numbers):
                key = collection.definition.name, context.name_of(reader)
                received[key] += 1
                if is_deleted:
                    deleted[key] += 1
        waiting, unsupporting = self._sources.cohorts.opt_outs.unbound(own)
        return OptOutView(
            patient=entry.patient,
            by=entry.by,
            at_us=entry.at_us,
            names=context.archive.patient_names(own),
            studies=len(own),
            other_owners=tuple(
                sorted({context.name_of(n) for nodes in owners for n in nodes - {context.node}})
            ),
            receipts=tuple(Receipt(*key, n, deleted[key]) for key, n in received.items()),
            waiting=waiting,
            unsupporting=unsupporting,
            unreachable=self._sent.unreachable(own),
        )
