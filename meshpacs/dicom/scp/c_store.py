"""C-STORE as SCP (PS3.4 annex B).

Each instance is written to the archive while it arrives, and answered with success once it is
durable.

As long as a sender keeps sending, one worker thread reads its socket, writes, syncs and answers:
switching between the event loop and threads for each instance takes longer than the disk. The event
loop continues when the sender pauses or sends another kind of message. It also does the reading if
no thread is free, and with TLS; then each write needs a switch to a thread.
"""

from functools import partial

import trio

from meshpacs.common.logger import log
from meshpacs.dataset.uids import Service
from meshpacs.dicom.connection import ThreadConnection
from meshpacs.dicom.protocol.messages import DataSetFragment, StoreRequest, StoreResponse
from meshpacs.dicom.protocol.negotiation import Context
from meshpacs.dicom.protocol.statuses import SOP_CLASS_NOT_SUPPORTED, STORE_STATUSES, SUCCESS
from meshpacs.dicom.scp.accepted_association import AcceptedAssociation, refusal_comment
from meshpacs.node.incoming.receiver import InstanceReceiver
from meshpacs.node.incoming.views import InstanceNotStored, InstanceStored, NotStoredReason

PAUSE_S = 0.05
"""Seconds without data after which a thread returns the association to the event loop. Senders read
their next file in a few milliseconds; a stop of the node may have to wait as long."""

THREAD_S = 2.0
"""Seconds after which a thread returns the association, so that other associations get a thread."""

DISCARD_S = 5.0
"""Seconds to remove an incomplete instance whose sender is gone."""

WRONG_CLASS = "Another SOP class was negotiated for this context."


class StoreService:
    """Serves the C-STORE requests of one association, one after the other."""

    def __init__(self, association: AcceptedAssociation) -> None:
        self._association = association
        self._incoming: _IncomingInstance | None = None

    async def serve(self, context: Context, request: StoreRequest) -> None:
        """Store an instance, and those that follow directly."""
        self._incoming = _IncomingInstance(self._association, context, request)
        try:
            while self._incoming is not None:
                if self._association.connection.usable_by_thread:
                    await self._receive_in_thread()
                if self._incoming is not None:
                    await self._receive_piece(self._incoming)
        finally:
            if self._incoming is not None:
                with trio.move_on_after(DISCARD_S, shield=True):
                    await self._incoming.discard()

    async def _receive_in_thread(self) -> None:
        """Receive in a thread until the sender pauses; do nothing if no thread is free."""
        association = self._association
        async with association.connection.used_by_thread(THREAD_S) as thread:
            await association.node_service.run_in_store_thread(partial(self._run_in_thread, thread))
        association.last_received_s = trio.current_time()

    def _run_in_thread(self, thread: ThreadConnection) -> None:
        association = self._association
        while (found := association.receive_part_in_thread(thread, PAUSE_S)) is not None:
            if isinstance(found, DataSetFragment):
                assert self._incoming is not None, "a data set follows its command"
                self._incoming.write_in_thread(found)
                if found.last:
                    stored = self._incoming
                    self._incoming = None
                    thread.send(stored.context.id, stored.response())
                continue
            context = association.context(found.context)
            if (
                not isinstance(found.command, StoreRequest)
                or association.service_on(context) is not Service.STORE
            ):
                association.unread(found)
                return
            self._incoming = _IncomingInstance(association, context, found.command)

    async def _receive_piece(self, incoming: "_IncomingInstance") -> None:
        piece = await self._association.receive_piece()
        await incoming.write(piece)
        if piece.last:
            self._incoming = None
            await self._association.connection.send(incoming.context.id, incoming.response())


class _IncomingInstance:
    """One C-STORE request, from its command to its response."""

    def __init__(
        self, association: AcceptedAssociation, context: Context, request: StoreRequest
    ) -> None:
        self.context = context
        self._association = association
        self._request = request
        self._status = SUCCESS
        self._comment = ""
        self._reason = ""
        """The reason that is logged for a refusal; the response has the status and comment."""
        self._receiver: InstanceReceiver | None = None
        """The receiver of the data set; None once the instance was stored or refused.

        The rest of the data set is then ignored.
        """
        if request.sop_class == context.abstract_syntax:
            self._receiver = association.node_service.receive_instance(
                request.sop_class,
                request.sop_uid,
                context.transfer_syntax,
                association.calling_title,
                is_sub_operation=bool(request.originator),
                has_local_ids=association.has_local_ids,
            )
        else:
            self._status = SOP_CLASS_NOT_SUPPORTED
            self._comment = self._reason = WRONG_CLASS
            association.not_stored_reason = NotStoredReason.MISMATCH

    async def write(self, piece: DataSetFragment) -> None:
        """Write a part of the data set. After the last one the instance is durable or refused."""
        receiver = self._receiver
        if receiver is None:
            return
        try:
            await receiver.write(piece.data)
            if piece.last:
                self._stored(await receiver.commit())
        except InstanceNotStored as fault:
            await receiver.discard()
            self._refused(fault)

    def write_in_thread(self, piece: DataSetFragment) -> None:
        """Like `write`, for a worker thread."""
        receiver = self._receiver
        if receiver is None:
            return
        try:
            receiver.write_in_thread(piece.data)
            if piece.last:
                self._stored(receiver.commit_in_thread())
        except InstanceNotStored as fault:
            receiver.discard_in_thread()
            self._refused(fault)

    def _stored(self, kept: InstanceStored) -> None:
        self._receiver = None
        if kept.outcome != "stored":
            self._association.counts[kept.outcome] += 1
        if kept.study_uid != self._association.new_study and kept.outcome == "stored":
            self._association.new_study = kept.study_uid
            if not self._request.originator:  # a C-MOVE sends from an archive
                self._association.node_service.note_stored(kept.study_uid)

    def _refused(self, fault: InstanceNotStored) -> None:
        self._receiver = None
        self._status = STORE_STATUSES[fault.why]
        self._comment = refusal_comment(fault)
        self._reason = fault.what
        self._association.not_stored_reason = fault.why
        if (hook := self._association.node_service.hooks.store_hook) is not None:
            hook.note_refused(self._request.sop_uid, fault)

    async def discard(self) -> None:
        """Remove the data written for an incomplete instance."""
        if self._receiver is not None:
            await self._receiver.discard()

    def response(self) -> StoreResponse:
        """Build the response, count it, and log it if it is a refusal."""
        request = self._request
        association = self._association
        if self._status == SUCCESS:
            association.counts["stored"] += 1
        else:
            association.counts["not_stored"] += 1
            association.not_stored_detail = self._reason
            log.warning(
                "dicom_instance_refused",
                sop_instance=request.sop_uid,
                calling=association.calling_title,
                host=association.host,
                status=f"{self._status:04X}",
                what=self._reason,
            )
        return StoreResponse(
            responded_id=request.message_id,
            status=self._status,
            comment=self._comment,
            sop_class=request.sop_class,
            sop_uid=request.sop_uid,
        )
