"""Checks the instances of each storage commitment request, and reports the result (PS3.4 J.3.3).

Each transaction has a task until its requestor has acknowledged the report. The report is sent on
the association of the request if that is still open; else on a new one to the AE that has the
requestor's title in the AE registry, repeatedly for up to a day.

The pauses grow from a minute to an hour, and end at once if the AE list changes or the request is
repeated.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from weakref import WeakValueDictionary

import trio

from meshpacs.common import quoting
from meshpacs.common.errors import LocalFault, MeshError, PeerFault, Unavailable
from meshpacs.common.instances import InstanceReference
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Component, Mutable, field
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.dataset.uids import STORAGE_COMMITMENT, Service, service_of
from meshpacs.dicom.ae_registry import AeRegistry, RemoteAe
from meshpacs.dicom.protocol import statuses, storage_commitment
from meshpacs.dicom.protocol.messages import Response
from meshpacs.dicom.protocol.pdu import RoleSelection
from meshpacs.dicom.protocol.statuses import is_warning
from meshpacs.dicom.scu.requestor import Requestor, endpoint_of, open_association
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.node.service import NodeService
from meshpacs.node.storage_commitment import GIVEN_UP, CommitmentResult, CommitmentTransaction

RESPONSE_S = 60.0
"""Seconds to acknowledge a report. Some requestors store it first."""

POLL_S = 5.0
"""Seconds between two checks whether the AE registry has changed for a waiting transaction."""

DATABASE_RETRY_S = 60.0
"""Seconds until a transaction is retried after its row could not be read or written."""

COPIES_S = 12 * 3600.0
"""Seconds after the request within which other clinics must have copies, if these are required.

After that the instances fail, so that the requestor keeps them.
"""

CHECKED_AT_ONCE = 4
"""Maximum transactions whose instances are checked at the same time."""

LOGGED_TITLES = 1024
"""Maximum unknown requestors that are logged, each once."""

FAILURE_REASONS: Mapping[CommitmentResult, int] = {
    CommitmentResult.ABSENT: statuses.NO_SUCH_INSTANCE,
    CommitmentResult.OTHER_CLASS: statuses.CLASS_INSTANCE_CONFLICT,
    CommitmentResult.IN_CONFLICT: statuses.PROCESSING_FAILURE,
    CommitmentResult.NO_ROOM: statuses.RESOURCE_LIMITATION,
    CommitmentResult.FAILED: statuses.PROCESSING_FAILURE,
}
"""The Failure Reasons of a report (PS3.4 J.3.3.1.1, PS3.3 C.14.1.1)."""

SCP_ROLE = RoleSelection(STORAGE_COMMITMENT, scu=False, scp=True)
"""The AE that opens an association to report is the SCP on it (PS3.4 J.3.3, PS3.7 D.3.3.4)."""

SendReport = Callable[[storage_commitment.CommitmentReport], Awaitable[None]]
"""Sends a report on the association of its request, until it is acknowledged.

Raises `Unavailable` or `PeerFault`."""


class _OpenTransaction(Mutable):
    """A transaction whose report was not acknowledged yet."""

    transaction: CommitmentTransaction
    send_report: SendReport | None
    """Sends the report on the request's association; None if that has ended or was tried."""
    began_s: float
    hashed: bool = False
    """Whether the bytes of its instances were read since this start of the node."""
    uncopied: frozenset[str] = frozenset()
    """SOP Instance UIDs that too few clinics hold."""
    attempted: bool = False
    last_entry: RemoteAe | None = None
    """The requestor's registry entry at the last attempt."""
    requested_again: trio.Event = field(default_factory=trio.Event)


class CommitmentReporter(Component):
    """Reports on all transactions of one node.

    `_private_classes` are stored in addition to the standard's.

    `_credentials` are this node's current TLS key and certificates, if it has any. At least
    `_commit_copies` clinics must hold an instance before it is committed.
    """

    _node_service: NodeService
    _ae_registry: AeRegistry
    _private_classes: Callable[[], tuple[str, ...]]
    _credentials: Callable[[], TlsCredentials | None] = lambda: None
    _commit_copies: Callable[[], int] = lambda: 1

    def __post_init__(self) -> None:
        self.worker = Worker("storage_commitment", self._resume, UNTIL_WOKEN)
        self._open: dict[int, _OpenTransaction] = {}
        self._checks = trio.CapacityLimiter(CHECKED_AT_ONCE)
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        """A lock per AE title: one report at a time, because some AEs accept a single
        association."""
        self._logged_titles: set[str] = set()

    async def _resume(self) -> None:
        """Resume the transactions of the last start."""
        stored = await self._node_service.commitments.open_requests()
        if transactions := [request for request in stored if request.number not in self._open]:
            for transaction in transactions:
                self.begin(transaction, None)
            log.info("commitments_resumed", transactions=len(transactions))

    def begin(self, transaction: CommitmentTransaction, send_report: SendReport | None) -> None:
        """Start reporting on a stored transaction; if it is waiting already, retry at once."""
        current = self._open.get(transaction.number)
        if current is not None:
            current.send_report = send_report
            current.requested_again.set()
        elif self.worker.is_running:
            current = _OpenTransaction(transaction, send_report, trio.current_time())
            self._open[transaction.number] = current
            self.worker.start_soon(self._run_transaction, current)

    async def _run_transaction(self, current: _OpenTransaction) -> None:
        try:
            while True:
                try:
                    await self._until_due(current)
                    await self._until_copied(current)
                    if await self._attempt(current):
                        return
                except MeshError as fault:  # of the database; `_attempt` handles the requestor's
                    log.warning("commitment_stuck", what=fault.what, mend=fault.mend)
                    await trio.sleep(DATABASE_RETRY_S)
        finally:  # after a bug, the next start of the node resumes it
            del self._open[current.transaction.number]

    async def _until_due(self, current: _OpenTransaction) -> None:
        """Wait for the next attempt, a changed registry entry, or the same request again."""
        commitments = self._node_service.commitments
        while current.attempted and not current.requested_again.is_set():
            entry = self._entry(current.transaction)
            if current.last_entry != entry:
                break
            due = commitments.until_given_up_s if entry is None else commitments.left_s
            left_s = due(current.transaction)
            if left_s <= 0:
                break
            with trio.move_on_after(min(left_s, POLL_S)):
                await current.requested_again.wait()
        current.requested_again = trio.Event()

    async def _until_copied(self, current: _OpenTransaction) -> None:
        """Wait until enough clinics hold the instances, or it has taken too long."""
        commitments = self._node_service.commitments
        copies = self._commit_copies()
        current.uncopied = frozenset()
        if copies <= 1 or current.transaction.duplicate:
            return
        while references := await commitments.references(current.transaction):
            sop_uids = [reference.sop_uid for reference in references]
            current.uncopied = await self._node_service.copies.uncopied(sop_uids, copies)
            late = commitments.age_s(current.transaction) > COPIES_S
            # Restricted instances get no copies: they fail at once, and the modality keeps them.
            restricted = await self._node_service.copies.restricted(current.uncopied)
            if current.uncopied <= restricted or late:
                return
            current.transaction = await commitments.waits(
                current.transaction,
                f"Fewer than {copies} clinics hold some of its images.",
                "They are copied automatically; `meshpacs copies` shows what is planned.",
            )
            await trio.sleep(POLL_S)

    async def _attempt(self, current: _OpenTransaction) -> bool:
        """Check the instances and report. Returns whether the transaction has ended.

        Raises:
            MeshError: the database cannot be read or written.
        """
        commitments = self._node_service.commitments
        transaction = current.transaction
        send_report = current.send_report
        current.send_report = None
        if send_report is not None:
            report = await self._check(current)
            if report is None:
                return True  # it was acknowledged while the same request came again
            try:
                await send_report(report)
            except (Unavailable, PeerFault):
                pass  # a new association is tried next
            else:
                await self._reported(current, report, "same association")
                return True
        entry = self._entry(transaction)
        current.attempted = True
        current.last_entry = entry
        if entry is None:
            what, mend = self._unknown_requestor(transaction)
            if commitments.until_given_up_s(transaction) > 0:
                current.transaction = await commitments.waits(transaction, what, mend)
                return False
        else:
            try:
                async with self._locks.setdefault(transaction.title, trio.Lock()):
                    # After the lock, which may take long, so that the report is current.
                    report = await self._check(current)
                    if report is None:
                        return True
                    await deliver_report(entry, transaction.called, report, self._credentials())
            except (Unavailable, PeerFault) as fault:
                what = fault.what
                mend = fault.mend
            else:
                await self._reported(current, report, "new association")
                return True
        return await self._not_delivered(current, what, mend)

    async def _not_delivered(self, current: _OpenTransaction, what: str, mend: str) -> bool:
        """Note a failed attempt. Returns whether it was the last one."""
        after = await self._node_service.commitments.attempt_failed(current.transaction, what, mend)
        current.transaction = after
        given_up = after.state == GIVEN_UP
        log.warning(
            "commitment_given_up" if given_up else "commitment_not_delivered",
            calling=after.title,
            transaction=after.uid,
            attempts=after.attempts,
            what=what,
            mend=mend,
        )
        return given_up

    async def _reported(
        self, current: _OpenTransaction, report: storage_commitment.CommitmentReport, how: str
    ) -> None:
        await self._node_service.commitments.reported(current.transaction)
        log.info(
            "commitment_reported",
            calling=current.transaction.title,
            transaction=current.transaction.uid,
            committed=len(report.committed),
            failed=len(report.failed),
            how=how,
            took_s=round(trio.current_time() - current.began_s, 3),
        )

    async def _check(self, current: _OpenTransaction) -> storage_commitment.CommitmentReport | None:
        """Check every instance: its bytes once, the index each time.

        Returns None if the transaction has ended.
        """
        transaction = current.transaction
        committed: list[InstanceReference] = []
        failed: list[tuple[InstanceReference, int]] = []
        async with self._checks:
            # Read within the limit: all transactions together may name millions of instances.
            references = await self._node_service.commitments.references(transaction)
            if references is None:
                return None
            for reference in references:
                if transaction.duplicate:
                    failed.append((reference, statuses.DUPLICATE_TRANSACTION))
                    continue
                commitment_result = await self._node_service.commitment_check.commitment_result(
                    reference, reread=not current.hashed
                )
                if commitment_result is CommitmentResult.COMMITTED:
                    if reference.sop_uid in current.uncopied:
                        failed.append((reference, statuses.RESOURCE_LIMITATION))
                        continue
                    committed.append(reference)
                else:
                    failed.append((reference, self._failure_reason(commitment_result, reference)))
        current.hashed = True
        return storage_commitment.CommitmentReport(
            transaction.uid, tuple(committed), tuple(failed), transaction.called
        )

    def _failure_reason(
        self, commitment_result: CommitmentResult, reference: InstanceReference
    ) -> int:
        if commitment_result is CommitmentResult.ABSENT:
            service = service_of(reference.sop_class, self._private_classes())
            return (
                statuses.NO_SUCH_INSTANCE
                if service is Service.STORE
                else statuses.SOP_CLASS_NOT_SUPPORTED
            )
        return FAILURE_REASONS[commitment_result]

    def _entry(self, transaction: CommitmentTransaction) -> RemoteAe | None:
        """The requestor's entry in the AE registry.

        If several entries have its title, the one with its address is used.
        """
        found = self._ae_registry.destination(transaction.title)
        if len(found) > 1:
            found = tuple(entry for entry in found if entry.host == transaction.host)
        return found[0] if len(found) == 1 else None

    def _unknown_requestor(self, transaction: CommitmentTransaction) -> tuple[str, str]:
        """The problem and its remedy, for `meshpacs status`. Logged once for each title."""
        title = transaction.title
        host = transaction.host
        what = f"The AE registry has no port to which reports for {title} can be sent."
        address = f"[{host}]:PORT" if ":" in host else f"{host}:PORT"
        mend = f"meshpacs dicom ae add {quoting.quote(title)} {address}"
        if title not in self._logged_titles and len(self._logged_titles) < LOGGED_TITLES:
            self._logged_titles.add(title)
            log.warning("commitment_requestor_unknown", calling=title, what=what, mend=mend)
        return what, mend


async def deliver_report(
    entry: RemoteAe,
    calling_title: str,
    report: storage_commitment.CommitmentReport,
    credentials: TlsCredentials | None = None,
) -> None:
    """Send a report on a new association.

    The role of the SCP is proposed first. Requestors that do not support role negotiation accept
    the second association, without it.

    Raises:
        Unavailable: the AE cannot be reached, or does not acknowledge the report.
        PeerFault: it breaks the protocol.
    """
    try:
        endpoint = endpoint_of(entry, calling_title, credentials)
    except LocalFault as fault:
        raise Unavailable(fault.what, fault.mend) from fault
    for roles in ((SCP_ROLE,), ()):
        async with open_association(endpoint, STORAGE_COMMITMENT, roles=roles) as requestor:
            if requestor.agreement.of(STORAGE_COMMITMENT):
                await _send_report(requestor, report)
                return
    raise Unavailable(
        "{title} accepts the association, but not storage commitment reports on it.",
        "Check that it receives its reports on this port.",
    ).format(title=entry.title)


async def _send_report(requestor: Requestor, report: storage_commitment.CommitmentReport) -> None:
    context = requestor.agreement.of(STORAGE_COMMITMENT)[0]
    data = await trio.to_thread.run_sync(
        partial(storage_commitment.write_commitment_report, report, explicit=context.explicit)
    )
    request = storage_commitment.event_report_request(requestor.next_id(), report.event_type)
    response: Response | None = None
    with trio.move_on_after(RESPONSE_S):
        response = await requestor.ask(context.id, request, data)
    check_response(response)


def check_response(response: Response | None) -> None:
    """Check that a report was acknowledged. A response of None means that none came in time.

    Raises:
        Unavailable: the report was not acknowledged.
    """
    if response is None:
        what = phrase("It has not answered the report within {seconds:.0f} s.", seconds=RESPONSE_S)
    elif response.status != statuses.SUCCESS and not is_warning(response.status):
        what = phrase("It answers the report with the status {status:04X}.", status=response.status)
    else:
        return
    raise Unavailable(what, "Its own log may say why.")
