"""`Collections`: creates and ends collections, and keeps each up to date in the background.

Releases are signed, and are transferred within the `copies.limits` of both nodes. The audit log
records counts, requests, decisions and each transfer.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from functools import partial

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.members import Role
from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.workers import RETRY, UNTIL_WOKEN, Worker, logged
from meshpacs.features.research.collections.cohorts import Cohorts
from meshpacs.features.research.collections.collection_archive import Collection, Shared
from meshpacs.features.research.collections.counts import Counts, check_terms
from meshpacs.features.research.collections.documents import Definition, sign
from meshpacs.features.research.collections.pseudonym_tables import PseudonymTables
from meshpacs.features.research.collections.readers import Readers, ask_all
from meshpacs.features.research.collections.registry import CLOSE_S, Registry
from meshpacs.features.research.collections.sent_studies import SentStudies
from meshpacs.features.research.collections.server import CollectionServer
from meshpacs.features.research.collections.sources import Sources, review_name
from meshpacs.features.research.collections.state import State
from meshpacs.features.research.collections.status_reporter import CollectionStatusReporter
from meshpacs.features.research.collections.views import OptOutView
from meshpacs.features.research.reviews.reviews import Reviews
from meshpacs.mesh.protocol.messages import OpenCollection, WantCount
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.clinic_names import find_clinic
from meshpacs.node.core.member_requests import NoAnswer
from meshpacs.node.decisions.resolver import Resolver
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.query.typed_text import clean_text
from meshpacs.typed.days import read_day
from meshpacs.typed.lists import read_list

ROUND_S = 3600.0

RETRY_S = Backoff(5.0, ROUND_S)
"""The pauses after rounds in which a member has not answered."""

LEAST_PAUSE_S = 0.5
"""The minimum pause after a failed round, even with news: a faulty source may always have some."""

WATCH_S = 60.0

RECEIPTS_S = 3.0

END_NOTICE = timedelta(days=30)


class Collections(Registry):
    """The collections of a node, with the parts that work on them."""

    def __init__(
        self, shared: Shared, cohorts: Cohorts, reviews: Reviews, exchange: NoteExchange
    ) -> None:
        super().__init__(shared)
        context = self._context = shared.context
        self._reviews = reviews
        self.opt_outs = cohorts.opt_outs
        self.sources = Sources(self, cohorts, reviews, exchange.store)
        self.pseudonym_tables = PseudonymTables(context, shared.audit, cohorts, reviews)
        self.readers = Readers(self)
        self.counts = Counts(self, cohorts)
        self.sent = SentStudies(self, cohorts, exchange)
        self.status = CollectionStatusReporter(self, self.sources, self.sent)
        self.notify: Callable[[Iterable[Problem]], Awaitable[None]] | None = None
        """Sends an alert to the administrator."""
        context.requests.serve_opened(WantCount, self.counts.serve)
        context.requests.serve_opened(OpenCollection, CollectionServer(self, self.sources).serve)
        context.events.deleted.add(self.sources.withdraw_deleted)
        self._ended: list[Collection] = []
        self._remover = Worker("collection_removal", self._remove_ended, UNTIL_WOKEN)

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        try:
            async with trio.open_nursery() as self.nursery:
                with logged("collections_not_opened"):
                    await self.load()
                task_status.started()
                await self._context.workers.run(self._remover)
        finally:
            with trio.move_on_after(CLOSE_S, shield=True):
                await self.store.close()

    async def look_again(self, _resolver: Resolver | None = None) -> None:
        """Let each source check for studies that it must withdraw."""
        for collection in self.all():
            if collection.state.offers:
                collection.worker.wake()

    def _today(self) -> date:
        return datetime.fromtimestamp(self._context.clock.wall_s(), UTC).date()

    # ------------------------------------------------------------ operations

    async def create(
        self,
        name: str,
        clinics: Sequence[str],
        *,
        community: bool = False,
        query: str = "",
        purpose: str = "",
        permit: str = "",
        until: str = "",
    ) -> Collection:
        """Define a project or a community, and ask its clinics.

        Raises:
            LocalFault: a value is missing or wrong.
        """
        context = self._context
        role = self._context.roster.members().get(self._context.node)
        if role is None or role.role not in (
            Role.MEMBER,
            *(() if community else [Role.RESEARCHER]),
        ):
            raise LocalFault(
                "The role of this node does not allow that.",
                "Clinics form communities. Clinics and researchers ask for projects.",
            )
        names = context.names().values()
        listed = (name for text in clinics for name in read_list(text, names=names))
        sources = [*([context.node] if community else ()), *map(self._clinic, listed)]
        until = until and str(read_day(until, self._today(), ahead=True))
        purpose, permit, query = (" ".join(text.split()) for text in (purpose, permit, query))
        query = query and clean_text(query)
        definition = Definition(
            name.strip(), context.node, context.clock.wall(), community,
            tuple(dict.fromkeys(sources)), purpose, permit, query, until,
        )  # fmt: skip
        definition.check()
        if not community:
            check_terms(definition.query)
        if definition.has_ended(self._today()):
            raise LocalFault("The end of the collection is in the past.", "Give a later --until.")
        if any(other.definition.name.casefold() == name.strip().casefold() for other in self.all()):
            raise LocalFault("A collection with this name already exists.", "Choose another one.")
        signed = sign(definition, context.stored_identity.identity, context.roster.mesh)
        collection = await self.add(State(signed, "accepted", is_notified=True))
        self.shared.audit.note(Event.CHANGED, detail=f"collection {definition.name}: created")
        await self.readers.ask(collection)
        return collection

    def _clinic(self, name: str) -> NodeId:
        members = self._context.roster.members().values()
        clinics = {member.node: member.name for member in members if member.role is Role.MEMBER}
        return find_clinic(name, clinics, phrase("clinic with an archive"))

    async def act(self, collection: Collection, action: str, reason: str = "") -> None:
        """Carry out the action that a command or a button of the page names."""
        match action:
            case "show" | "ask" if collection.is_source and not collection.is_reader:
                await self.sources.refresh(collection)
            case "accept":
                await self.sources.accept(collection)
                with trio.move_on_after(RECEIPTS_S):  # to show who else takes part
                    await self.readers.ask(collection)
            case "prepare" | "prepare_all":
                await self.sources.prepare(collection, everything=action == "prepare_all")
            case "release":
                await self.sources.begin_release(collection)
            case "decline":
                await self.sources.decline(collection, reason)
            case "ask" if collection.is_reader and collection.state.decision != "waiting":
                await self.readers.ask(collection)
                if len(collection.complete) < len(collection.offered) and collection.failure:
                    collection.worker.wake()

    async def end(self, collection: Collection) -> list[str]:
        """Delete a collection everywhere. Returns the clinics that are still to be told.

        Raises:
            LocalFault: another node has created it, unless it is a project whose reader has left.
        """
        creator = collection.definition.creator
        members = self._context.roster.members()
        if creator != self._context.node and (
            collection.definition.community or creator in members
        ):
            raise LocalFault(
                "Only its creator can end a collection.",
                "`meshpacs collection decline NAME` withdraws this clinic's studies.",
            )
        collection.state.is_ended = True
        await collection.save()
        self.shared.audit.note(
            Event.CHANGED, detail=f"collection {collection.definition.name}: ended"
        )
        collection.worker.wake()
        silent = await self._carry_out_end(collection)
        if not silent:
            await self.remove(collection)
        return sorted(map(self._context.name_of, silent))

    async def _carry_out_end(self, collection: Collection) -> list[NodeId]:
        """Delete an ended collection's studies, and tell the sources.

        Returns the sources that have not answered.
        """
        async with collection.asking:
            if collection.scope.cancel_called:
                return []
            for tell in self.on_withdrawn:
                await tell(collection, tuple(collection.offered))
            collection.offered = {}
            for uid in await collection.executor.read(collection.archive.study_uids):
                await collection.remove_study(uid)
            if not (silent := await self._tell(collection, collection.definition.sources)):
                self._remove_soon(collection)
            return silent

    def _remove_soon(self, collection: Collection) -> None:
        collection.scope.cancel()
        self._ended.append(collection)
        self._remover.wake()

    async def _remove_ended(self) -> None:
        while self._ended:
            await self.remove(self._ended.pop(0))

    async def remove(self, collection: Collection) -> None:
        collection.scope.cancel()
        await self._reviews.discard(review_name(collection))
        with logged("collection_not_updated"):
            await self.sent.sign(collection, is_ended=True)
        await super().remove(collection)

    async def opt_out(self, patient: PatientId, *, is_on: bool = True) -> list[OptOutView]:
        """Begin or end an opt-out. Readers that are online get a moment to confirm."""
        patient = await self.opt_outs.resolver.as_stored(patient)
        try:
            await (self.opt_outs.add([patient]) if is_on else self.opt_outs.end(patient))
        finally:
            with trio.move_on_after(RECEIPTS_S, shield=True):
                await self.look_again()  # even if this call fails or is cancelled
        for collection in self.all():
            await self.sources.refresh(collection)
        if is_on and self.unopened:
            cause, remedy = self._not_open()
            raise LocalFault("The opt-out is entered. {cause}", remedy).format(cause=cause)
        if is_on:
            with trio.move_on_after(RECEIPTS_S), suppress(MeshError):  # a worker repeats it
                await self.opt_outs.search(patient)
        views = await self.status.opt_outs([patient])
        with trio.move_on_after(RECEIPTS_S):
            while any(
                v.waiting or any(receipt.deleted < receipt.studies for receipt in v.receipts)
                for v in views
            ):
                await trio.sleep(RECEIPTS_S / 20)
                views = await self.status.opt_outs([patient])
        return views

    # ------------------------------------------------------------ in the background

    def create_workers(self, collection: Collection) -> Iterator[Worker]:
        collection.preparation = Worker(
            "collection_preparation", partial(self.sources.continue_work, collection), UNTIL_WOKEN
        )
        collection.worker = Worker(
            "collection", partial(self._keep_up, collection), ROUND_S,
            retry_s=RETRY_S, prepare=partial(self._check, collection),
        )  # fmt: skip
        yield from (collection.preparation, collection.worker)
        seen: object = None

        async def poll_originals() -> None:
            """Refresh the offers if the state of the cohorts has changed.

            Corrections and links have no event, so they are polled. Until this sees them, the gate
            withholds the studies.
            """
            nonlocal seen
            if seen != (now := self.sources.cohorts.state()):
                await self.sources.refresh(collection)
                seen = now

        if collection.is_source:
            yield Worker("collection_originals", poll_originals, WATCH_S, delay_s=WATCH_S)

    async def _check(self, collection: Collection) -> None:
        with logged("collection_not_read"):
            await self.readers.find_complete(collection)
            await collection.executor.check()

    async def _keep_up(self, collection: Collection) -> object:
        if collection.definition.has_ended(self._today()):
            self._remove_soon(collection)
        elif not await self._round(collection):
            await trio.sleep(LEAST_PAUSE_S)
            return RETRY
        return None

    async def _round(self, collection: Collection) -> bool:
        """Update a collection once; return whether nothing is left to retry."""
        state = collection.state
        definition = collection.definition
        if state.is_ended:
            return not await self._carry_out_end(collection)
        is_done = False
        with logged("collection_not_updated"):  # withdrawals travel even if this fails
            await self.sources.refresh(collection)
            if not collection.is_saved:
                await collection.save()
            await self.sent.sign(collection)
            is_done = True
        if collection.is_source:
            await self._notify(collection)
            if collection.has_news:
                collection.has_news = False
                await self._tell(collection, definition.readers)
        if not collection.is_reader or state.decision == "waiting":
            return is_done
        is_done &= await self.readers.ask(collection)
        return (definition.community or await self.readers.fetch_all(collection)) and is_done

    async def _tell(self, collection: Collection, nodes: Iterable[NodeId]) -> list[NodeId]:
        """Tell members that there is news. Returns those that have not answered."""
        answers = await ask_all(self._context, collection, nodes, news=True)
        return [node for node, answer in answers.items() if answer is NoAnswer.SILENT]

    async def _notify(self, collection: Collection) -> None:
        if self.notify and not collection.state.is_notified:
            with suppress(MeshError):  # nobody is notified, or it is tried again in the next round
                if problems := list(self._problems_of(collection)):
                    await self.notify(problems)
                collection.state.is_notified = True
                await collection.save()

    def waiting(self) -> list[Collection]:
        """The requests about which this clinic has not decided."""
        return [
            collection
            for collection in self.all()
            if collection.is_source and collection.state.decision == "waiting"
        ]

    def problems(self) -> Iterator[Problem]:
        for collection in self.all():
            yield from self._problems_of(collection)
        if self.unopened:
            yield Problem(Health.DEGRADED, *self._not_open())

    def _not_open(self) -> tuple[str, str]:
        folder = self._context.home.collections / min(self.unopened)
        return (
            phrase(
                "The collection in {folder} is not open, so nothing is withdrawn from it.",
                folder=folder,
            ),
            "The log says why. Restart after a repair; if it has ended, delete that folder first.",
        )

    def _problems_of(self, collection: Collection) -> Iterator[Problem]:
        definition = collection.definition
        name = definition.name
        asker = self._context.name_of(definition.creator)
        if collection in self.waiting():
            yield Problem(
                Health.FINE,
                "{asker} asks this clinic to take part in the collection {name}.",
                "`meshpacs collection list` and the Requests page show it.",
            ).format(asker=asker, name=name)
        if collection.is_reader and definition.has_ended(self._today() + END_NOTICE):
            yield Problem(
                Health.FINE, "The collection {name} is deleted after {until}, with its labels."
            ).format(name=name, until=definition.until)
