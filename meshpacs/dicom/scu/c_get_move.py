"""C-GET and C-MOVE as SCU: has another archive send instances (PS3.4 C.4.2, C.4.3).

The instances of a C-GET come on the same association. It has room for 127 storage contexts, and the
sender chooses one transfer syntax for each. So the archive is first asked for the SOP classes of
the studies. These are proposed uncompressed, and each compressed transfer syntax in a context of
its own: then instances come as they are stored. With uncompressed contexts alone they would be
decoded, and the mesh would have two versions of one instance.

Not all archives know the SOP classes. So for instances that are still missing, further associations
propose every storage class of the standard, first uncompressed and then compressed.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

import trio

from meshpacs.common.errors import Unavailable
from meshpacs.common.limits import MAX_PRESENTATION_CONTEXTS
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, Value
from meshpacs.dataset.encoding import read_data_set
from meshpacs.dataset.uids import (
    LITTLE_ENDIAN_SYNTAXES,
    PATIENT_ROOT_GET,
    PATIENT_ROOT_MOVE,
    STUDY_ROOT_GET,
    STUDY_ROOT_MOVE,
    SYNTAX_KEYWORDS,
    is_storage,
)
from meshpacs.dicom.protocol import messages
from meshpacs.dicom.protocol.identifiers import FAILED_UIDS, write_request_identifier
from meshpacs.dicom.protocol.negotiation import Context
from meshpacs.dicom.protocol.pdu import RoleSelection
from meshpacs.dicom.protocol.statuses import STORE_STATUSES, SUCCESS, MalformedMessage, is_pending
from meshpacs.dicom.scu.c_find import sop_classes_of
from meshpacs.dicom.scu.requestor import AeEndpoint, Pair, Requestor, open_association
from meshpacs.node.incoming.views import InstanceNotStored

if TYPE_CHECKING:
    from meshpacs.node.incoming.receiver import InstanceReceiver


RESPONSE_S = 300.0
"""Maximum seconds between two messages.

An archive may send nothing for a long time while it fetches from tapes or other clinics.
"""

CANCEL_S = 10.0
"""Seconds for the SCP to end after a C-CANCEL."""

STUDY_KEYS = frozenset(
    {attributes.PATIENT_ID, attributes.ISSUER_OF_PATIENT_ID, attributes.STUDY_INSTANCE_UID}
)
"""Keys that select studies; others select parts of them."""


class RetrieveOrder(Frozen):
    """The request of a C-GET or C-MOVE to another archive."""

    level: Level
    keys: tuple[tuple[int, Value], ...]
    """The unique keys down to the level, and Issuer of Patient ID."""

    @property
    def of_patient(self) -> bool:
        """Whether the request needs the Patient Root information model."""
        return any(tag == attributes.PATIENT_ID for tag, _ in self.keys)


class RetrieveResult(Mutable):
    """Progress and result of a C-GET or C-MOVE."""

    status: int = SUCCESS
    comment: str = ""
    remaining: int | None = None
    completed: int = 0
    failed: int = 0
    warning: int = 0
    """Sub-operations as the peer counts them."""
    failed_uids: tuple[str, ...] = ()
    stored: set[str] = field(default_factory=set)
    """SOP Instance UIDs that a C-GET has stored here."""
    refused: dict[str, str] = field(default_factory=dict)
    """SOP Instance UIDs that a C-GET has sent and this node has refused, with the reason."""
    studies: dict[str, None] = field(default_factory=dict)
    """Study Instance UIDs of the stored instances, in order."""

    @property
    def nothing(self) -> bool:
        """Whether the peer has none of the requested instances."""
        counted = self.completed + self.failed + self.warning
        return self.status == SUCCESS and not counted and not self.stored and not self.refused

    @property
    def missing(self) -> int:
        """Instances that failed in the last C-GET and came on no other association either."""
        received = self.stored | self.refused.keys()
        if self.failed_uids:
            return len(set(self.failed_uids) - received)
        total = self.completed + self.failed + self.warning
        return max(0, total - len(received)) if self.failed else 0


ReportProgress = Callable[[RetrieveResult], None]
"""Called after each change of a `RetrieveResult`."""

OpenReceiver = Callable[[str, str, str, str], "AbstractAsyncContextManager[InstanceReceiver]"]
"""Opens a receiver for an instance: SOP class, SOP instance, transfer syntax, calling AE title."""


async def move(
    endpoint: AeEndpoint,
    order: RetrieveOrder,
    destination: str,
    report: ReportProgress,
    cancel: trio.Event,
) -> RetrieveResult:
    """Have an archive send to the destination that it knows by the AE title `destination`.

    Raises:
        Unavailable: it cannot be reached, does not support C-MOVE, or does not answer.
        PeerFault: it breaks the protocol.
    """
    sop_class = PATIENT_ROOT_MOVE if order.of_patient else STUDY_ROOT_MOVE
    async with open_association(endpoint, sop_class) as requestor:
        context = requestor.context_for(sop_class, "C-MOVE")
        request = messages.MoveRequest(
            has_data=True,
            message_id=requestor.next_id(),
            sop_class=sop_class,
            destination=destination,
        )
        delivered = RetrieveResult()
        retrieval = _Retrieval(requestor, delivered, None, endpoint.called, report)
        await retrieval.run(context, request, order, cancel)
        return delivered


async def get(
    endpoint: AeEndpoint,
    order: RetrieveOrder,
    open_receiver: OpenReceiver,
    report: ReportProgress,
    cancel: trio.Event,
    private_classes: Sequence[str] = (),
) -> RetrieveResult:
    """Have an archive send instances here by C-GET.

    As many associations are opened as it needs, up to the number that `proposals` yields.

    Raises:
        Unavailable: it cannot be reached, does not support C-GET, or does not answer.
        PeerFault: it breaks the protocol.
    """
    sop_class = PATIENT_ROOT_GET if order.of_patient else STUDY_ROOT_GET
    study_keys = [key for key in order.keys if key[0] in STUDY_KEYS]
    delivered = RetrieveResult()
    can_send = agreed = False
    for pairs in proposals(await sop_classes_of(endpoint, study_keys, sop_class), private_classes):
        storage_classes = dict.fromkeys(abstract_syntax for abstract_syntax, _ in pairs)
        roles = tuple(RoleSelection(uid, scu=False, scp=True) for uid in storage_classes)
        async with open_association(endpoint, sop_class, *pairs, roles=roles) as requestor:
            context = requestor.context_for(sop_class, "C-GET")
            storage = [
                accepted
                for accepted in requestor.agreement.contexts.values()
                if accepted.abstract_syntax in storage_classes
            ]
            if not storage:
                continue  # it sends none of the proposed classes
            can_send = True
            # Some archives answer no role selection and send nevertheless (pynetdicom issue 559).
            agreed = agreed or any(accepted.scp for accepted in storage)
            request = messages.GetRequest(
                has_data=True, message_id=requestor.next_id(), sop_class=sop_class
            )
            retrieval = _Retrieval(requestor, delivered, open_receiver, endpoint.called, report)
            await retrieval.run(context, request, order, cancel)
        if cancel.is_set() or not delivered.missing:
            break
    if not can_send:
        raise Unavailable(
            "It accepts a C-GET, but sends no storage class that way.", "Try `meshpacs dicom move`."
        )
    if not agreed and not delivered.stored and not delivered.nothing and not cancel.is_set():
        raise Unavailable(
            "It has sent nothing, and has not agreed to the role that a C-GET needs.",
            "Try `meshpacs dicom move`.",
        )
    return delivered


class _Retrieval(Frozen):
    """One C-GET or C-MOVE request, to its final response."""

    _requestor: Requestor
    _delivered: RetrieveResult
    _open_receiver: OpenReceiver | None
    """Opens a receiver for each instance of a C-GET; None for a C-MOVE."""
    _called_title: str
    _report: ReportProgress

    async def run(
        self,
        context: Context,
        request: messages.GetRequest | messages.MoveRequest,
        order: RetrieveOrder,
        cancel: trio.Event,
    ) -> None:
        """Send the request and handle all messages; send a C-CANCEL when `cancel` is set."""
        connection = self._requestor.connection
        identifier = write_request_identifier(order.level, order.keys, explicit=context.explicit)
        await connection.send(context.id, request, identifier)
        async with trio.open_nursery() as nursery:

            async def send_cancel() -> None:
                await cancel.wait()
                await connection.send(
                    context.id, messages.CancelRequest(responded_id=request.message_id)
                )
                await trio.sleep(CANCEL_S)
                nursery.cancel_scope.cancel()  # it continues nevertheless: end the association

            nursery.start_soon(send_cancel)
            await self._receive_responses(request.message_id, explicit=context.explicit)
            nursery.cancel_scope.cancel()

    async def _receive_responses(self, message_id: int, *, explicit: bool) -> None:
        while True:
            with trio.move_on_after(RESPONSE_S) as timeout:
                begun = await self._requestor.receive_part()
            if timeout.cancelled_caught:
                raise Unavailable("It has sent nothing for {seconds:.0f} s.").format(
                    seconds=RESPONSE_S
                )
            assert isinstance(begun, messages.ReceivedCommand), (
                "the previous message was received completely"
            )
            match begun.command:
                case messages.StoreRequest() as request if self._open_receiver is not None:
                    await self._store(self._open_receiver, begun.context, request)
                case messages.RetrieveResponse(responded_id=responded) as response if (
                    responded == message_id
                ):
                    data = b""
                    if response.has_data:
                        data = await self._requestor.receive_data_set()
                    self._take_counts(response, data, explicit=explicit)
                    if not is_pending(response.status):
                        return
                case _:
                    raise MalformedMessage("A message came without a request.")
            self._report(self._delivered)

    def _take_counts(
        self, response: messages.RetrieveResponse, data: bytes, *, explicit: bool
    ) -> None:
        delivered = self._delivered
        delivered.status = response.status
        delivered.comment = response.comment
        delivered.remaining = response.remaining
        delivered.completed = response.completed or 0
        delivered.failed = response.failed or 0
        delivered.warning = response.warning or 0
        delivered.failed_uids = ()
        if data:
            record = read_data_set(data, explicit=explicit, default="ascii").record
            uids = record.get(FAILED_UIDS, ())
            delivered.failed_uids = tuple(uid for uid in uids if isinstance(uid, str))

    async def _store(
        self, open_receiver: OpenReceiver, context_id: int, request: messages.StoreRequest
    ) -> None:
        """Receive the instance of one sub-operation and answer it."""
        requestor = self._requestor
        delivered = self._delivered
        syntax = requestor.agreement.contexts[context_id].transfer_syntax
        complete = False
        status = SUCCESS
        try:
            async with open_receiver(
                request.sop_class, request.sop_uid, syntax, self._called_title
            ) as receiver:
                while not complete:
                    piece = await requestor.receive_piece()
                    complete = piece.last
                    await receiver.write(piece.data)
                kept = await receiver.commit()
            delivered.stored.add(request.sop_uid)
            delivered.studies[kept.study_uid] = None
        except InstanceNotStored as fault:
            while not complete:
                complete = (await requestor.receive_piece()).last
            status = STORE_STATUSES[fault.why]
            delivered.refused[request.sop_uid] = fault.what
        response = messages.StoreResponse(
            responded_id=request.message_id,
            status=status,
            sop_class=request.sop_class,
            sop_uid=request.sop_uid,
        )
        await requestor.connection.send(context_id, response)


# ---------------------------------------------------------------- Storage classes for a C-GET

_BASE = "1.2.840.10008.5.1.4.1.1."

IMAGES = tuple(
    _BASE + end
    for end in (
        "2", "4", "1", "1.1", "1.2", "3.1", "6.1", "7", "12.1", "12.2", "20", "128", "2.1", "4.1",
        "130", "1.1.1", "1.2.1", "1.3", "13.1.3", "13.1.1", "7.1", "7.2", "7.3", "7.4", "77.1.1",
        "77.1.2", "77.1.4", "77.1.5.1", "77.1.6", "481.1", "77.1.1.1", "77.1.2.1", "77.1.4.1",
    )
)  # fmt: skip
"""SOP classes of images: CT, MR, CR, DX, MG, US, XA and so on (PS3.6 A-1), by estimated frequency.
The order only decides which are proposed first."""

NOT_IMAGES = tuple(
    _BASE + end
    for end in (
        "88.11", "88.22", "88.33", "88.34", "88.40", "88.50", "88.59", "88.65", "88.67", "88.68",
        "88.69", "11.1", "11.2", "11.3", "11.4", "11.5", "66", "66.1", "66.2", "66.3", "66.4",
        "66.5", "66.7", "67", "104.1", "104.2", "104.3", "481.2", "481.3", "481.4", "481.5",
        "481.6", "481.7", "481.8", "481.9", "9.1.1", "9.1.2", "9.1.3", "9.2.1", "9.3.1", "9.4.1",
        "9.4.2", "4.2", "30", "12.1.1", "12.2.1",
    )
)  # fmt: skip
"""Other instances of a study: reports, key objects, dose, presentation states, raw data,
registrations, segmentations, documents, radiotherapy, waveforms. They are proposed together with
the images, because some senders end a C-GET at the first instance without a presentation context
(Orthanc 1.10, as tried)."""

_FREQUENT = tuple(
    f"1.2.840.10008.1.2.{end}"
    for end in ("4.90", "4.70", "4.80", "5", "4.57", "4.91", "4.50", "4.51", "4.81", "4.201",
                "4.202", "4.203", "4.100", "4.101", "4.102", "4.103")
)  # fmt: skip
"""JPEG 2000, JPEG lossless, JPEG-LS, RLE, then lossy syntaxes, HTJ2K and MPEG (PS3.6 A-1)."""

COMPRESSED = tuple(
    syntax
    for syntax in dict.fromkeys((*_FREQUENT, *SYNTAX_KEYWORDS.values()))
    if syntax not in LITTLE_ENDIAN_SYNTAXES
)
"""All transfer syntaxes other than the two that every AE supports, the most frequent first."""

SEGMENTATIONS = (_BASE + "66.4", _BASE + "66.7")
"""Segmentation and Label Map Segmentation, which may be compressed, too."""


def proposals(
    sop_classes: Sequence[str] = (), private: Sequence[str] = ()
) -> Iterator[tuple[Pair, ...]]:
    """Yield the storage contexts to propose, for one association after another.

    `sop_classes` are those of the studies, if they are known. The `private` SOP classes are
    proposed too.
    """
    size = MAX_PRESENTATION_CONTEXTS - 1  # one is for the C-GET itself
    known = [uid for uid in dict.fromkeys(sop_classes) if is_storage(uid) or uid in private]
    compressible = (*IMAGES, *SEGMENTATIONS, *private)
    # Uncompressed first, so that they fit. The sender prefers the stored syntax in any order.
    pairs = _uncompressed(known) + _compressed([uid for uid in known if uid in compressible])
    if pairs:
        yield tuple(pairs[:size])
    for pairs in (_uncompressed((*private, *_storage_classes())), _compressed(compressible)):
        for at in range(0, len(pairs), size):
            yield tuple(pairs[at : at + size])


def _uncompressed(sop_classes: Sequence[str]) -> list[Pair]:
    return [(uid, LITTLE_ENDIAN_SYNTAXES) for uid in sop_classes]


def _compressed(sop_classes: Sequence[str]) -> list[Pair]:
    return [(uid, (syntax,)) for syntax in COMPRESSED for uid in sop_classes]


def _storage_classes() -> tuple[str, ...]:
    """All storage SOP classes of the standard, the most frequent first."""
    from pydicom import uid as uids

    known = [
        str(uid)
        for uid in vars(uids).values()
        if isinstance(uid, uids.UID) and is_storage(uid) and uid.type == "SOP Class"
    ]
    return tuple(dict.fromkeys((*IMAGES, *NOT_IMAGES, *known)))
