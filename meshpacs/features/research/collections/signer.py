"""`Signer`: signs a source's releases and withdrawals, in a form that its readers can read."""

from collections.abc import Iterable
from contextlib import suppress

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import MAX_OLDER_RELEASE_BYTES
from meshpacs.common.structs import Component
from meshpacs.features.research.collections.collection_archive import Collection
from meshpacs.features.research.collections.documents import (
    OfferedStudy,
    Release,
    SignedRelease,
    Withdrawal,
    read_release,
    sign,
)
from meshpacs.features.research.collections.state import Offer
from meshpacs.mesh.protocol.codec import pack
from meshpacs.node.core.context import NodeContext


def next_number(collection: Collection) -> int:
    """The number of this source's next release or withdrawal."""
    return max(collection.state.issued.values(), default=0) + 1


class Signer(Component):
    """Signs releases and withdrawals. Callers must hold `Collection.changing`.

    Readers get a signed document even if the disk is too full to store it.
    """

    _context: NodeContext

    def check_readable(self, collection: Collection, added: Iterable[OfferedStudy]) -> None:
        """Raise `LocalFault` if a reader could not read a release with these further studies."""
        members = self._context.roster.members()
        readers = collection.definition.readers
        older = [
            node
            for node in readers
            if node in members
            and not members[node].takes_large_releases
            and not members[node].outdated
        ]
        if older and len(pack(self._release(collection, added))) > MAX_OLDER_RELEASE_BYTES:
            raise LocalFault(
                "Nothing was released: meshpacs 0.3.0 at {names} reads only about 300 studies of "
                "one clinic in a collection.",
                "Ask that clinic to update, and release again.",
            ).format(names=", ".join(sorted(map(self._context.name_of, older))))

    async def sign_release(self, collection: Collection) -> None:
        """Sign all present offers."""
        await self._issue(collection, read_release(self._sign(self._release(collection))))

    async def sign_withdrawal(self, collection: Collection) -> None:
        """Sign which studies of the newest release are withdrawn."""
        if (own := collection.releases.get(self._context.node)) is None:
            await collection.save()
            return
        offers = collection.state.offers
        now = self._context.clock.wall()
        uids = tuple(
            study.study_uid for study in own.base.offered if offers[study.study_uid].withdrawn
        )
        withdrawal = Withdrawal(own.base_digest, next_number(collection), now, uids)
        await self._issue(collection, own.with_withdrawal(self._sign(withdrawal)))

    async def restate(self, collection: Collection) -> None:
        """Sign a release and its withdrawal as one release, which 0.3.0 can read."""
        if (own := collection.releases.get(self._context.node)) and own.withdrawal:
            with suppress(MeshError):  # the next round saves it
                await self._issue(collection, read_release(self._sign(own.release)))

    def _release(self, collection: Collection, added: Iterable[OfferedStudy] = ()) -> Release:
        new = {study.study_uid: Offer(study, None) for study in added}
        offers = sorted((collection.state.offers | new).items())
        return Release(
            collection.id, next_number(collection), self._context.clock.wall(),
            self._context.config.config.name,
            tuple(offer.study for _, offer in offers if not offer.withdrawn),
            tuple(uid for uid, offer in offers if offer.withdrawn),
        )  # fmt: skip

    def _sign(self, document: Release | Withdrawal) -> bytes:
        return sign(document, self._context.stored_identity.identity, self._context.roster.mesh)

    async def _issue(self, collection: Collection, signed: SignedRelease) -> None:
        collection.state.issued[signed.digest.hex()] = signed.release.number
        collection.use_releases([signed])
        collection.has_news = True
        await collection.save()
        collection.worker.wake()
