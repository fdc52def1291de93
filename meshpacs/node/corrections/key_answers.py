"""`KeyAnswers`: gives members the keys of a study's corrections (PROTOCOL 11.12).

A member gets them if it may have the study's images, or has them as an owner. An importer of a CD
may be unknown to the other owner, so it proves that it has the pixels. A proof of the patient's
name would not do: whoever received it could try names until one fits.

Recompressed pixels prove nothing. Their importer gets the key only as a known owner; otherwise its
version stays uncorrected, and *To do* does not list the correction.
"""

import hmac
from collections.abc import Awaitable, Callable

from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.common.workers import logged
from meshpacs.mesh.protocol.messages import StudyKeys, WantKeys
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.corrections.key_requests import MAX_KEYS, MAX_PROOFS, KeyRequests
from meshpacs.node.outgoing.gate import Gate, OtherMember, Withheld
from meshpacs.node.signed_notes.exchange import NoteExchange


class KeyAnswers(Component):
    _context: NodeContext
    _exchange: NoteExchange
    _corrections: Corrections
    _requests: KeyRequests
    _gate: Gate
    _may_copy: Callable[[NodeId, str], Awaitable[bool]]
    """`OfferCheck.may_copy`."""

    def __post_init__(self) -> None:
        self._store = self._exchange.store
        self._context.requests.serve(WantKeys, self._answer)

    async def _answer(self, peer: NodeId, message: WantKeys) -> StudyKeys:
        if len(message.proofs) > MAX_PROOFS:
            raise PeerFault("It has sent too many proofs for one study.")
        await self._exchange.catch_up_for_members()
        keys = await self._context.executor.read(self._store.correction_keys, message.study_uid)
        with logged("keys_withheld"):
            if keys and await self._is_entitled(peer, message):
                return StudyKeys(tuple(keys[:MAX_KEYS]))
        return StudyKeys(())

    async def _is_entitled(self, peer: NodeId, message: WantKeys) -> bool:
        uid = message.study_uid
        ownership = self._corrections.ownership
        return (
            peer in await self._context.executor.read(ownership.remaining_owners, uid)
            or await self._may_read(peer, uid)
            or await self._has_pixels(peer, message)
            or await self._may_copy(peer, uid)
        )

    async def _may_read(self, peer: NodeId, study_uid: str) -> bool:
        """Whether a member may read the study here, which must have its corrected patient."""
        if await self._requests.is_absent(study_uid):
            return False  # the gate would leave the decision to the holders
        await self._corrections.apply_to_study(study_uid)
        try:
            await self._gate.open(OtherMember(peer), study_uid, None)
        except (Withheld, Unavailable):
            return False
        return True

    async def _has_pixels(self, peer: NodeId, message: WantKeys) -> bool:
        proofs = dict(message.proofs)
        for image in await self._requests.images(message.study_uid) if proofs else ():
            if proof := proofs.get(image.sop_uid):
                expected = await self._requests.proof(image, asker=peer, asked=self._context.node)
                if hmac.compare_digest(proof, expected):
                    return True
        return False
