"""`KeyRequests`: asks members for the keys of a study's corrections (PROTOCOL 11.12)."""

import hmac
from collections.abc import Collection
from contextlib import suppress

from meshpacs.common.errors import MeshError, PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MIB
from meshpacs.common.structs import Component
from meshpacs.mesh.protocol.messages import StudyKeys, WantKeys
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import NoAnswer, ask_members, request
from meshpacs.node.corrections.correction_notes import unread_corrections
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.outgoing.gate import pixel_digest
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.query.reported_images import NOT_READ

ANSWER_S = 10.0
"""Seconds that a member has for each study. It may have to ask a coordinator about an offer."""

MAX_KEYS = 64
"""Keys in one answer. A study has one for each signer, and a further one after a `rekey`."""

MAX_PROOFS = 3

MAX_PROVEN_BYTES = 64 * MIB
"""The largest image that is read for a proof."""


class KeyRequests(Component):
    _context: NodeContext
    _exchange: NoteExchange
    _corrections: Corrections

    def __post_init__(self) -> None:
        self._store = self._exchange.store

    async def ask_holder(self, study_uid: str, holder: NodeId) -> None:
        """Get the keys that a fetch needs, before its first image."""
        if self._store.table.notes.uses_study_keys and await self._lacks_key(study_uid):
            await self.ask(holder, [study_uid])

    async def ask(self, member: NodeId, study_uids: Collection[str]) -> bool:
        """Ask a member for keys, and apply the notes that they open. False if it is silent."""

        async def work(link: Link) -> None:
            for study_uid in study_uids:
                if await self._lacks_key(study_uid):
                    message = WantKeys(study_uid, await self._proofs(study_uid, member))
                    await self._keep(study_uid, (await request(link, message, StudyKeys)).keys)

        within_s = ANSWER_S * len(study_uids)
        connections = self._context.connections
        answers = await ask_members(connections, [member], work, within_s, "keys_not_sent")
        return answers[member] is not NoAnswer.SILENT

    async def _lacks_key(self, study_uid: str) -> bool:
        return bool(await self._context.executor.read(unread_corrections, self._store, study_uid))

    async def _keep(self, study_uid: str, sent: Collection[bytes]) -> None:
        if len(sent) > MAX_KEYS:
            raise PeerFault("It has sent too many keys for one study.")
        store = self._store

        def new_keys() -> set[bytes]:
            return {*store.correction_keys(study_uid, sent)} - {*store.correction_keys(study_uid)}

        if sent and (keys := await self._context.executor.read(new_keys)):
            await store.keep_keys([(store.digest(study_uid), key) for key in keys])
            if not await self.is_absent(study_uid):  # a fetch applies them with its manifests
                await self._corrections.apply_to_study(study_uid)

    async def is_absent(self, study_uid: str) -> bool:
        context = self._context
        return bool(await context.executor.read(context.archive.absent_studies, [study_uid]))

    async def _proofs(self, study_uid: str, member: NodeId) -> tuple[tuple[str, bytes], ...]:
        """Proofs for some of this clinic's own images, spread over the study."""
        if study_uid not in self._corrections.unread:
            return ()
        context = self._context
        own = await context.executor.read(self._corrections.ownership.our_instances, study_uid)
        images = [entry for entry in await self.images(study_uid) if entry in own]
        chosen = images[:: max(1, len(images) // MAX_PROOFS)][:MAX_PROOFS]
        return tuple(
            [
                (entry.sop_uid, await self.proof(entry, asker=context.node, asked=member))
                for entry in chosen
            ]
        )

    async def images(self, study_uid: str) -> list[InstanceEntry]:
        entries = await self._context.executor.read(self._context.archive.study_entries, study_uid)
        return [
            entry
            for entry in entries
            if entry.modality not in NOT_READ and entry.size_bytes <= MAX_PROVEN_BYTES
        ]

    async def proof(self, image: InstanceEntry, *, asker: NodeId, asked: NodeId) -> bytes:
        """Empty if the image has no pixels that can be read."""
        with suppress(MeshError):
            if pixels := await pixel_digest(self._context.executor, image):
                return hmac.digest(pixels, asker + asked, "sha256")
        return b""
