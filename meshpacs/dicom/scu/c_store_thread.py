"""Sends a series by C-STORE from one worker thread, which reads, sends and takes the responses.

The thread handles only the usual case: instances of one chunk that are here, need no conversion,
and are answered quickly. Timeouts, errors and all other messages are left to the event loop.

So are all instances with TLS, with an S3 bucket, and on Windows.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from meshpacs.common.errors import Unavailable
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen, Mutable, field, replace
from meshpacs.dicom.connection import DicomConnection, ThreadConnection
from meshpacs.dicom.protocol import messages
from meshpacs.dicom.protocol.negotiation import Context
from meshpacs.dicom.protocol.statuses import MalformedMessage

if TYPE_CHECKING:
    from meshpacs.node.outgoing.instance_stream import InstanceStream

THREAD_S = 0.5
"""Seconds until the thread gives the association back, so that pending responses can be sent."""

RESPONSE_S = 0.1
"""Seconds that the thread waits for a response."""


class SentInstance(Frozen):
    """A C-STORE request that was sent with its data set."""

    entry: InstanceEntry
    context: Context
    request: messages.StoreRequest


class CStoreThread(Mutable):
    """One turn of a thread, and its result."""

    _source: "InstanceStream"
    _is_cancelled: Callable[[], bool]
    answered: list[tuple[InstanceEntry, int]] = field(default_factory=list)
    """The instances that were sent, with the status of their responses."""
    unanswered: SentInstance | None = None
    """The last instance that was sent, if any. The caller must receive its response."""

    async def run(
        self, connection: DicomConnection, last: SentInstance, next_id: Callable[[], int]
    ) -> None:
        """Send the source's next instances that are like `last`, the last one answered.

        Nothing is sent if no thread is free. No task may receive meanwhile.
        """
        if (
            last.context.transfer_syntax != last.entry.transfer_syntax
            or not connection.usable_by_thread
            or connection.messages.mid_message
            or not (entries := await self._source.ready_like(last.entry))
        ):
            return
        with suppress(Unavailable):  # whoever uses the association next finds that it has ended
            async with connection.used_by_thread(THREAD_S) as thread:
                await self._source.in_association_thread(
                    lambda: self._send(thread, entries, last, next_id)
                )
        sent = len(self.answered)
        if self.unanswered is not None:
            sent += 1
        self._source.skip(sent)

    def _send(
        self,
        thread: ThreadConnection,
        entries: Sequence[InstanceEntry],
        last: SentInstance,
        next_id: Callable[[], int],
    ) -> None:
        # Each instance is read while the receiver stores the one before.
        for entry, data in self._source.whole_data_sets(entries):
            if self._is_cancelled():
                return
            if self.unanswered is not None:
                if (status := _status(thread, self.unanswered)) is None:
                    return
                self.answered.append((self.unanswered.entry, status))
            request = replace(last.request, message_id=next_id(), sop_uid=entry.sop_uid)
            self.unanswered = SentInstance(entry, last.context, request)
            thread.send(last.context.id, request, data)
            if thread.unsent:
                return


def _status(thread: ThreadConnection, sent: SentInstance) -> int | None:
    """Return the response's status, if the response is the next fragment and comes soon.

    Otherwise nothing is consumed, and the result is None.
    """
    if (fragment := thread.receive(RESPONSE_S)) is None:
        return None
    if fragment.command and fragment.last and fragment.context == sent.context.id:
        with suppress(MalformedMessage):
            response = messages.decode(fragment.data)
            if (
                isinstance(response, messages.StoreResponse)
                and response.responded_id == sent.request.message_id
                and not response.has_data
            ):
                return response.status
    thread.put_back(fragment)
    return None
