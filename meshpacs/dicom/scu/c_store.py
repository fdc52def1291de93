"""C-STORE as SCU: sends instances from the mesh or from files (PS3.4 annex B).

An instance is sent as it is stored if its receiver accepts that transfer syntax; else it is
converted to one that was accepted, with the same values and UIDs. An instance of odd length, which
no fragment may have (PS3.8 E.1), is converted to the same syntax, which pads its values. So is an
instance whose metadata was corrected.
"""

from collections.abc import Iterable
from contextlib import AsyncExitStack
from itertools import chain
from typing import TYPE_CHECKING, TypeAlias

import trio

from meshpacs.common.errors import MeshError, PeerFault, Refused, Unavailable
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_PRESENTATION_CONTEXTS
from meshpacs.common.structs import Frozen
from meshpacs.dataset import uids
from meshpacs.dicom.connection import DicomConnection
from meshpacs.dicom.protocol import messages
from meshpacs.dicom.protocol.negotiation import Agreement, Context
from meshpacs.dicom.protocol.statuses import MalformedMessage
from meshpacs.dicom.scu.c_store_thread import CStoreThread, SentInstance
from meshpacs.dicom.scu.requestor import AeEndpoint, Pair, Requestor, open_association

if TYPE_CHECKING:
    from meshpacs.node.outgoing.data_set import Piece
    from meshpacs.node.outgoing.instance_stream import InstanceStream
    from meshpacs.node.outgoing.instances_from_files import InstancesFromFiles


SUB_OPERATION_S = 120.0
"""Seconds to answer one C-STORE. Some receivers write to slow network shares."""

ATTEMPTS = 2
"""Attempts per instance: the receiver may have ended the association while this node waited for the
mesh. Orthanc does so by default after 30 s without a message."""

FAILED_ASSOCIATIONS = 4
"""Consecutive associations that may fail without an answer before the receiver is given up.

This equals the attempts for two instances.
"""

InstanceSource: TypeAlias = "InstanceStream | InstancesFromFiles"


class CannotSend(Exception):
    """An instance cannot be sent. Nothing of it was sent, and the association is still usable."""

    @property
    def is_refusal(self) -> bool:
        """Whether the receiver accepts no form of the instance that this node can make."""
        return isinstance(self, NotAccepted) or isinstance(self.__cause__, Refused)


class NotAccepted(CannotSend):
    """The receiver has accepted no presentation context for an instance."""


class Originator(Frozen):
    """The C-MOVE that an instance is sent for (PS3.7 9.1.1.1); empty if there is none."""

    title: str = ""
    message_id: int = 0


NO_ORIGINATOR = Originator()


class InstanceSender:
    """Sends instances to one AE, on as many associations as their presentation contexts need.

    Each association has up to 128 contexts and is opened when an instance needs it.
    """

    def __init__(
        self,
        endpoint: AeEndpoint,
        entries: Iterable[InstanceEntry],
        stack: AsyncExitStack,
        *,
        priority: int = messages.MEDIUM,
        originator: Originator = NO_ORIGINATOR,
        decodable: frozenset[str] = frozenset(),
    ) -> None:
        """`entries` are all instances to send. The associations end with `stack`.

        `decodable` are the compressed transfer syntaxes that the source can decode.
        """
        self._endpoint = endpoint
        self._priority = priority
        self._originator = originator
        self._stack = stack
        self._decodable = decodable
        self._prefer = uids.syntax_uid(endpoint.prefer)
        pairs = pairs_for(entries, decodable, self._prefer)
        size = MAX_PRESENTATION_CONTEXTS
        self._batches = [pairs[at : at + size] for at in range(0, len(pairs), size)]
        """The presentation contexts of each association."""
        self._batch_of = {pair: number // size for number, pair in enumerate(pairs)}
        self._open: dict[int, tuple[Requestor, AsyncExitStack]] = {}
        self._last: tuple[Requestor, SentInstance] | None = None
        """The last instance that was answered."""
        self._unanswered: SentInstance | None = None
        """The last instance that a thread has sent, kept until `store` is called for it."""
        self._failures = 0
        self._given_up = ""
        """Why no more instances are sent."""

    @property
    def has_given_up(self) -> bool:
        return bool(self._given_up)

    async def begin(self) -> None:
        """Open the first association, so that an unreachable AE is noticed at once.

        Raises:
            Unavailable, PeerFault: the error says what is wrong.
        """
        await self._association(0)

    async def store(self, source: InstanceSource, entry: InstanceEntry) -> int:
        """Send one instance and return the status of the response.

        Raises:
            CannotSend: it cannot be sent, or the AE was given up.
        """
        reason = ""
        for _ in range(ATTEMPTS):
            if self._given_up:
                raise CannotSend(self._given_up)
            try:
                requestor, context = await self._context_for(entry)
            except (Unavailable, PeerFault) as fault:
                self._given_up = fault.what
                raise CannotSend(fault.what) from fault
            try:
                status = await self._send(requestor, context, source, entry)
            except (Unavailable, PeerFault, trio.TooSlowError) as fault:
                reason = str(fault) or f"No answer within {SUB_OPERATION_S:.0f} s."
                self._failures += 1
                if self._failures >= FAILED_ASSOCIATIONS or isinstance(fault, trio.TooSlowError):
                    self._given_up = f"The destination is given up: {reason}"
                await self._abort(requestor)
            else:
                self._failures = 0
                return status
        raise CannotSend(reason)

    async def continue_in(self, thread: CStoreThread) -> None:
        """Let a thread send the next instances, after `store` has returned.

        Then call `store` for the thread's unanswered instance.
        """
        assert self._last is not None
        requestor, last = self._last
        await thread.run(requestor.connection, last, requestor.next_id)
        self._unanswered = thread.unanswered

    async def _association(self, batch: int) -> Requestor:
        if batch not in self._open:
            stack = await self._stack.enter_async_context(AsyncExitStack())
            association = open_association(self._endpoint, *self._batches[batch])
            self._open[batch] = await stack.enter_async_context(association), stack
        return self._open[batch][0]

    async def _abort(self, requestor: Requestor) -> None:
        """Abort, so that the receiver does not mistake a partial instance for a whole one."""
        await requestor.connection.abort()
        for batch, (known, stack) in tuple(self._open.items()):
            if known is requestor:
                del self._open[batch]
                await stack.aclose()

    async def _context_for(self, entry: InstanceEntry) -> tuple[Requestor, Context]:
        """The best accepted context, on the first association that has one."""
        refusal = CannotSend("No presentation context was proposed for it.")
        pairs = _pairs_of(entry, self._decodable, self._prefer)
        for batch in dict.fromkeys(self._batch_of[pair] for pair in pairs):
            requestor = await self._association(batch)
            try:
                return requestor, context_for(
                    entry,
                    requestor.agreement,
                    to_scp=False,
                    decodable=self._decodable,
                    prefer=self._prefer,
                )
            except CannotSend as fault:
                refusal = fault
        raise refusal

    async def _send(
        self, requestor: Requestor, context: Context, source: InstanceSource, entry: InstanceEntry
    ) -> int:
        sent = self._unanswered
        self._unanswered = None
        if sent is None:
            request = messages.StoreRequest(
                has_data=True,
                message_id=requestor.next_id(),
                sop_class=entry.sop_class,
                sop_uid=entry.sop_uid,
                priority=self._priority,
                originator=self._originator.title,
                originator_id=self._originator.message_id,
            )
            await send_instance(requestor.connection, context, request, source, entry)
            sent = SentInstance(entry, context, request)
        with trio.fail_after(SUB_OPERATION_S):
            response = await requestor.receive_response(sent.request)
        if not isinstance(response, messages.StoreResponse):
            raise MalformedMessage("A C-STORE was answered with another response.")
        self._last = requestor, sent
        return response.status


# ---------------------------------------------------------------- Presentation contexts


def syntaxes_for(
    entry: InstanceEntry, decodable: frozenset[str], prefer: str | None
) -> tuple[str, ...]:
    """The transfer syntaxes that an instance can be sent in, the best first."""
    stored = entry.transfer_syntax
    converted = (
        uids.UNCOMPRESSED_SYNTAXES
        if stored in uids.UNCOMPRESSED_SYNTAXES or stored in decodable
        else ()
    )
    syntaxes = (stored, *converted)
    return tuple(dict.fromkeys((prefer, *syntaxes) if prefer and prefer in syntaxes else syntaxes))


def pairs_for(
    entries: Iterable[InstanceEntry],
    decodable: frozenset[str] = frozenset(),
    prefer: str | None = None,
) -> tuple[Pair, ...]:
    """The presentation contexts to propose for these instances."""
    return tuple(
        dict.fromkeys(
            pair
            for entry in sorted(entries, key=lambda entry: entry.sop_class)
            for pair in _pairs_of(entry, decodable, prefer)
        )
    )


def _pairs_of(
    entry: InstanceEntry, decodable: frozenset[str], prefer: str | None
) -> tuple[Pair, ...]:
    """The contexts for one instance, the best first. The best syntax is proposed alone, or the
    acceptor might choose another.
    """
    syntaxes = syntaxes_for(entry, decodable, prefer)
    proposed: list[tuple[str, ...]] = [(syntaxes[0],), (entry.transfer_syntax,)]
    if len(syntaxes) > 1:
        proposed.append(uids.UNCOMPRESSED_SYNTAXES)
    return tuple((entry.sop_class, choice) for choice in dict.fromkeys(proposed))


def context_for(
    entry: InstanceEntry,
    agreement: Agreement,
    *,
    to_scp: bool,
    decodable: frozenset[str] = frozenset(),
    prefer: str | None = None,
) -> Context:
    """The best accepted context for an instance.

    `to_scp` means that the association's requestor receives the instance as SCP, in a C-GET.

    Raises:
        NotAccepted: none was accepted.
    """
    usable = [c for c in agreement.of(entry.sop_class) if c.scp or not to_scp]
    for syntax in syntaxes_for(entry, decodable, prefer):
        for context in usable:
            if context.transfer_syntax == syntax:
                return context
    accepted = sorted({uids.syntax_keyword(context.transfer_syntax) for context in usable})
    reason = (
        f"It is stored in {uids.syntax_keyword(entry.transfer_syntax)}; for its SOP class "
        f"{entry.sop_class} {', '.join(accepted) or 'nothing'} was accepted."
    )
    if not decodable and entry.transfer_syntax in uids.DECODABLE_SYNTAXES:
        reason += " `pip install 'meshpacs[pixel]'` enables this node to decode such images."
    raise NotAccepted(reason)


# ---------------------------------------------------------------- One C-STORE request


async def send_instance(
    connection: DicomConnection,
    context: Context,
    request: messages.StoreRequest,
    source: InstanceSource,
    entry: InstanceEntry,
) -> None:
    """Send a C-STORE request with its data set. The caller waits for the response.

    Raises:
        CannotSend: the instance cannot be read or converted. Nothing was sent.
        Unavailable: the association has ended, or must be aborted.
    """

    async def read(piece: "Piece") -> bytes | memoryview:
        return piece if isinstance(piece, memoryview) else await source.leaf(*piece)

    async with AsyncExitStack() as stack:
        try:
            data_set = source.data_set(entry, context.transfer_syntax, even=True)
            pieces = (await stack.enter_async_context(data_set)).pieces or [memoryview(b"")]
            data = await read(pieces[0])
        except MeshError as fault:
            raise CannotSend(str(fault)) from fault
        unsent = messages.command_pdus(context.id, request, connection.max_fragment)
        async with connection.sending() as send:
            for index, piece in enumerate(pieces):
                if index:
                    try:
                        data = await read(piece)
                    except MeshError as fault:
                        # The request cannot be taken back, only the association aborted.
                        reason = "An instance could not be read to its end: {cause}"
                        raise Unavailable(reason).format(cause=fault.what) from fault
                last = index == len(pieces) - 1
                pdus = messages.data_pdus(context.id, data, connection.max_fragment, last=last)
                await send(unsent, *chain.from_iterable(pdus))
                unsent = b""
