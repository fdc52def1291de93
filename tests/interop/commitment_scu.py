"""A modality made with pynetdicom, which requests storage commitment and receives the reports."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from pydicom.dataset import Dataset
from pydicom.uid import UID
from pynetdicom import AE, evt
from pynetdicom.pdu import P_DATA_TF

from meshpacs.common.instances import InstanceReference
from meshpacs.dataset.uids import STORAGE_COMMITMENT
from meshpacs.dicom.protocol.storage_commitment import PUSH_MODEL_INSTANCE
from tests.interop.peer import REPORT_LIMIT_S


@dataclass
class CommitmentReport:
    """A received N-EVENT-REPORT."""

    event_type: int
    uid: str
    committed: list[str]
    failed: dict[str, int]
    retrieve_title: str


@dataclass
class Modality:
    """A modality with an AE title."""

    title: str = "PYNET"
    answer: int = 0
    """The status of its responses to reports."""
    reports: list[CommitmentReport] = field(default_factory=list)
    roles: list[bool | None] = field(default_factory=list)
    """The SCP role that the node proposed on each association; None without role selection."""
    port: int = 0
    _news: threading.Condition = field(default_factory=threading.Condition)

    def ask(
        self,
        host: str,
        port: int,
        *references: InstanceReference,
        uid: str = "1.2.3.4",
        stay: bool = False,
        called: str = "MESHPACS",
        **odd: Any,
    ) -> tuple[int, str]:
        """Send a request, and return status and Error Comment. `stay` waits for the report."""
        ae = AE(self.title)
        ae.add_requested_context(STORAGE_COMMITMENT)
        opened: list[Any] = []
        before = len(self.reports)
        answered = threading.Event()

        def sent(event: Any) -> None:
            # pynetdicom fails if the association is released between a report and its response.
            if isinstance(event.pdu, P_DATA_TF) and len(self.reports) > before:
                answered.set()

        handlers: list[Any] = [
            (evt.EVT_N_EVENT_REPORT, self.receive_report),
            (evt.EVT_CONN_OPEN, collect_sockets(opened)),
            (evt.EVT_PDU_SENT, sent),
        ]
        association = ae.associate(host, port, ae_title=called, evt_handlers=handlers)
        assert association.is_established
        status, _ = association.send_n_action(
            odd.get("information", request(uid, *references)),
            odd.get("action_type", 1),
            STORAGE_COMMITMENT,
            odd.get("instance", PUSH_MODEL_INSTANCE),
        )
        if stay and status.Status == 0:
            self.wait_reports(before + 1)
            assert answered.wait(REPORT_LIMIT_S), "no answer to the report"
        association.release()
        association.join(REPORT_LIMIT_S)
        close(opened)
        return int(status.Status), str(status.get("ErrorComment", ""))

    def wait_reports(self, count: int) -> list[CommitmentReport]:
        """Wait for so many reports."""
        with self._news:
            assert self._news.wait_for(lambda: len(self.reports) >= count, REPORT_LIMIT_S), (
                "no report"
            )
        return self.reports

    @contextmanager
    def listening(self, *, scp_role: bool | None = True, serves: bool = True) -> Iterator[None]:
        """Listen, for reports on associations that the node opens.

        `scp_role` is the answer to role selection; None does not support it.
        """
        opened: list[Any] = []
        ae = AE(self.title)
        if serves:
            scu_role = None if scp_role is None else False
            ae.add_supported_context(STORAGE_COMMITMENT, scu_role=scu_role, scp_role=scp_role)
        else:
            ae.add_supported_context("1.2.840.10008.1.1")
        handlers: list[Any] = [
            (evt.EVT_N_EVENT_REPORT, self.receive_report),
            (evt.EVT_REQUESTED, self._requested),
            (evt.EVT_CONN_OPEN, collect_sockets(opened)),
        ]
        server: Any = ae.start_server(("127.0.0.1", self.port), block=False, evt_handlers=handlers)
        self.port = server.socket.getsockname()[1]
        try:
            yield
        finally:
            end(server, opened)

    def _requested(self, event: Any) -> None:
        roles = event.assoc.requestor.role_selection
        item = roles.get(STORAGE_COMMITMENT)
        self.roles.append(None if item is None else bool(item.scp_role))

    def receive_report(self, event: Any) -> tuple[int, None]:
        """Handles EVT_N_EVENT_REPORT."""
        data = event.event_information
        told = CommitmentReport(
            event.event_type,
            data.TransactionUID,
            [item.ReferencedSOPInstanceUID for item in data.get("ReferencedSOPSequence", [])],
            {
                item.ReferencedSOPInstanceUID: item.FailureReason
                for item in data.get("FailedSOPSequence", [])
            },
            data.get("RetrieveAETitle", ""),
        )
        with self._news:
            self.reports.append(told)
            self._news.notify_all()
        return self.answer, None


def collect_sockets(opened: list[Any]) -> Callable[[Any], None]:
    """A handler of EVT_CONN_OPEN that collects sockets: pynetdicom leaves some of them open."""
    return lambda event: opened.append(event.assoc.dul.socket.socket)


def close(opened: list[Any]) -> None:
    """Close collected sockets; some may be closed already."""
    for socket in opened:
        if socket is not None:
            socket.close()


def end(server: Any, opened: list[Any]) -> None:
    """Stop a server. It waits until all clients have disconnected, so call it in another thread."""
    for association in server.active_associations:
        association.join(REPORT_LIMIT_S)
    server.shutdown()
    close(opened)


def request(uid: str, *references: InstanceReference) -> Dataset:
    """The action information of a commitment request."""
    data = Dataset()
    data.TransactionUID = UID(uid)
    data.ReferencedSOPSequence = []
    for reference in references:
        item = Dataset()
        item.ReferencedSOPClassUID = UID(reference.sop_class)
        item.ReferencedSOPInstanceUID = UID(reference.sop_uid)
        data.ReferencedSOPSequence.append(item)
    return data
