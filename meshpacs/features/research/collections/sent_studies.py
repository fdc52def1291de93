"""`SentStudies`: which readers of collections have pseudonymised copies of a clinic's studies.

Only the source knows which study went where: a note about single studies would let a clinic that
reads the collection identify patients. So the source's note names only the reader, which a
successor needs to know.
"""

import hashlib
from collections.abc import Collection as Some
from collections.abc import Iterator

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component
from meshpacs.features.research.collections.cohorts import Cohorts
from meshpacs.features.research.collections.collection_archive import Collection
from meshpacs.features.research.collections.registry import Registry
from meshpacs.features.research.collections.state import Offer
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote
from meshpacs.node.core.released_studies import Laboratories
from meshpacs.node.signed_notes.exchange import NoteExchange

Sent = list[tuple[Offer, NodeId, bool]]


class SentStudies(Component):
    _registry: Registry
    _cohorts: Cohorts
    _exchange: NoteExchange

    def __post_init__(self) -> None:
        self._context = self._registry.shared.context
        self._store = self._exchange.store

    async def of(self, collection: Collection) -> Sent:
        """Each study sent to a reader, even in part, and whether its deletion is confirmed."""
        select = "SELECT study_uid, reader FROM sent WHERE collection = ?"
        state = collection.state
        rows = await self._registry.store.execute(select, collection.id)
        return [
            (offer, reader, 0 < offer.withdrawn <= state.receipts.get(reader.hex(), 0))
            for uid, reader in rows
            if (offer := state.offers.get(uid))
        ]

    async def laboratories(
        self, study_uids: Some[str], *, is_planned: bool = False
    ) -> dict[str, Laboratories]:
        """The readers that must delete each study, or would if its erasure `is_planned`."""
        sent = {
            collection: await self.of(collection)
            for collection in self._registry.all()
            if study_uids
        }

        def read() -> dict[str, Laboratories]:
            owing: dict[str, set[str]] = {uid: set() for uid in study_uids}
            for collection, rows in sent.items():
                for offer, reader, is_deleted in rows:
                    original = offer.original
                    key = collection.state.key
                    if is_deleted or original is None or original.study_uid not in owing:
                        continue
                    if is_planned or offer.withdrawn or self._cohorts.has_changed(original, key):
                        name = f"{self._context.name_of(reader)} ({collection.definition.name})"
                        owing[original.study_uid].add(name)
            return {
                uid: Laboratories(tuple(sorted(names)), self.unreachable([uid]))
                for uid, names in owing.items()
            }

        return await self._context.executor.read(read)

    async def problems(self) -> list[Problem]:
        """A notice for each collection whose readers have not confirmed a withdrawal."""
        return [
            Problem(
                Health.FINE,
                "No confirmation yet from {names} of deletions in the collection {name}.",
                "That node deletes the studies when it is online. If it stays off, ask its "
                "operator.",
            ).format(name=collection.definition.name, names=", ".join(owing))
            for collection in self._registry.all()
            if (owing := await self.owing(collection))
        ]

    async def owing(self, collection: Collection) -> tuple[str, ...]:
        """The readers that have received a withdrawn study, and not confirmed its deletion."""
        rows = await self.of(collection)
        return self._names(node for offer, node, is_gone in rows if offer.withdrawn and not is_gone)

    def _names(self, nodes: Iterator[bytes]) -> tuple[str, ...]:
        return tuple(sorted(map(self._context.name_of, set(nodes))))

    # ------------------------------------------------------------ notes, for a successor

    def _notes(self) -> list[SignedNote]:
        notes = self._store.table.notes
        return [note for note in notes.all(Act.RELEASED) if not notes.ends(note)]

    def readers_of(self, source: NodeId) -> tuple[str, ...]:
        """The readers to which a member has released studies."""
        return self._names(
            signed.note.about for signed in self._notes() if signed.note.by == source
        )

    def unreachable(self, study_uids: Some[str]) -> tuple[str, ...]:
        """The readers of the former owners of these studies. For worker threads."""
        former = [
            signed.note for signed in self._notes() if self._store.has_left(NodeId(signed.note.by))
        ]
        if not former or not study_uids:
            return ()
        owners = {node for uid in study_uids for node in self._cohorts.ownership.ever_owned_by(uid)}
        was_ours = self._cohorts.opt_outs.resolver.is_this_clinic
        return self._names(note.about for note in former if note.by in owners or was_ours(note.by))

    async def sign(self, collection: Collection, *, is_ended: bool = False) -> None:
        """Sign and end notes, so that one is open for each reader of this source's studies.

        A reader counts while it has studies of the collection from this source, or can get them.
        The notes tell a successor which readers there are.
        """
        offers = collection.state.offers.values()
        if not offers:  # even if they were lost, so no note is ended
            return
        readers: set[bytes] = set()
        if not is_ended:
            if all(offer.withdrawn for offer in offers):
                rows = await self.of(collection)
                readers.update(reader for _, reader, is_gone in rows if not is_gone)
            else:
                readers.update(set(collection.definition.readers) - {self._context.node})
        name = hashlib.sha256(collection.id.encode()).digest()[:8]
        own = [
            signed
            for signed in self._notes()
            if (signed.note.by, signed.note.sealed) == (self._context.node, name)
        ]
        for reader in sorted(readers.difference(signed.note.about for signed in own)):
            await self._store.write(Act.RELEASED, Digest(reader), sealed=name)
            self._exchange.contact()
        for signed in own:
            if signed.note.about not in readers:
                await self._store.write(Act.END, signed.digest)
                self._exchange.contact()
