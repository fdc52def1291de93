"""pynetdicom, a library that runs in this process."""

import ssl
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pydicom
import pynetdicom
from pydicom.dataset import Dataset
from pydicom.uid import generate_uid
from pynetdicom import AE, evt
from pynetdicom.presentation import build_role

from meshpacs.common import instances
from tests.interop.commitment_scu import Modality
from tests.interop.peer import (
    Address,
    Files,
    FindResult,
    NodeAddresses,
    Peer,
    PeerError,
    Reference,
    Report,
)
from tests.interop.samples import (
    CLASSES,
    ROW,
    SYNTAXES,
    Row,
    by_uid,
    identifier,
    of_study,
    row_of,
    text,
)

VERIFICATION = "1.2.840.10008.1.1"
FIND = "1.2.840.10008.5.1.4.1.2.2.1"
MOVE = "1.2.840.10008.5.1.4.1.2.2.2"
GET = "1.2.840.10008.5.1.4.1.2.2.3"
COMMITMENT = "1.2.840.10008.1.20.1"
COMMITMENT_INSTANCE = "1.2.840.10008.1.20.1.1"
WORKLIST = "1.2.840.10008.5.1.4.31"


class Pynetdicom(Peer):
    """Its archive is a list of files."""

    name, title = "pynetdicom", "PYNETDICOM"
    package = "PyPI, pynetdicom"
    shows = "the status data set that `send_c_find` yields"

    def __init__(self, folder: Path, node: NodeAddresses) -> None:
        super().__init__(folder, node)
        self._archived: list[Path] = []
        self._servers: list[Any] = []
        self._modality = Modality(self.title)
        (folder / "received").mkdir()

    def version(self) -> str:
        return str(pynetdicom.__version__)

    def start(self) -> None:
        ae = AE(self.title)
        ae.add_supported_context(VERIFICATION)
        for model in (FIND, MOVE, GET):
            ae.add_supported_context(model)
        for uid in CLASSES:
            ae.add_supported_context(uid, SYNTAXES, scu_role=True, scp_role=True)
            for syntax in SYNTAXES:
                ae.add_requested_context(uid, syntax)
        ae.add_supported_context(COMMITMENT, scu_role=False, scp_role=True)
        handlers: list[Any] = [
            (evt.EVT_N_ACTION, self._answer_commitment),
            (evt.EVT_N_EVENT_REPORT, self._modality.receive_report),
            (evt.EVT_C_STORE, self._store, [self.folder / "received"]),
            (evt.EVT_C_FIND, self._answer_find),
            (evt.EVT_C_GET, self._answer_get),
            (evt.EVT_C_MOVE, self._answer_move),
        ]
        self._listen(ae, handlers)
        self.port = self._servers[-1].socket.getsockname()[1]
        self._listen(ae, handlers, ssl_context=self._context(ssl.Purpose.CLIENT_AUTH))
        self.tls_port = self._servers[-1].socket.getsockname()[1]

    def _listen(self, ae: AE, handlers: list[Any], **options: Any) -> None:
        at = "127.0.0.1", 0
        self._servers.append(ae.start_server(at, block=False, evt_handlers=handlers, **options))

    def _context(self, purpose: ssl.Purpose) -> ssl.SSLContext:
        context = ssl.create_default_context(purpose, cafile=str(self.tls_files.authority))
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_cert_chain(self.tls_files.chain, self.tls_files.key)
        return context

    def end(self) -> None:
        for server in self._servers:
            server.shutdown()

    # ---------------------------------------------------------------- SCU

    def _associate(self, *models: str, at: Address | None = None, **options: Any) -> Any:
        ae = AE(self.title)
        for model in models:
            ae.add_requested_context(model, SYNTAXES if model in CLASSES else None)
        return self._open(ae, at, **options)

    def _open(self, ae: AE, at: Address | None = None, **options: Any) -> Any:
        at = at or self.node
        association = ae.associate(at.host, at.port, ae_title=at.title, **options)
        if not association.is_established:
            raise PeerError("no association")
        return association

    def echo(self) -> None:
        association = self._associate(VERIFICATION)
        _check(association.send_c_echo().Status)
        association.release()

    def echo_tls(self) -> None:
        tls = self._context(ssl.Purpose.SERVER_AUTH), self.node_tls.host
        association = self._associate(VERIFICATION, at=self.node_tls, tls_args=tls)
        _check(association.send_c_echo().Status)
        association.release()

    def commit(self, references: Sequence[Reference], *, stay: bool) -> Report:
        before = len(self._modality.reports)
        at = self.node
        requested = [instances.InstanceReference(*reference) for reference in references]
        try:
            status, _ = self._modality.ask(
                at.host, at.port, *requested, uid=generate_uid(), stay=stay, called=at.title
            )
            _check(status)
            report = self._modality.wait_reports(before + 1)[before]
        except AssertionError as error:
            raise PeerError(str(error)) from error
        return Report(frozenset(report.committed), report.failed)

    def store(self, files: Sequence[Path]) -> None:
        ae = AE(self.title)
        heads = [pydicom.dcmread(file, stop_before_pixels=True) for file in files]
        for kind in sorted({(h.SOPClassUID, h.file_meta.TransferSyntaxUID) for h in heads}):
            ae.add_requested_context(*kind)
        association = self._open(ae)
        for file in files:
            _check(association.send_c_store(file).Status)
        association.release()

    def find(self, level: str, keys: Mapping[str, str], at: Address | None = None) -> FindResult:
        association = self._associate(FIND, at=at)
        data = Dataset()
        data.QueryRetrieveLevel = level
        for key in ROW[level]:
            setattr(data, key, keys.get(key, ""))
        *pending, (last, _) = association.send_c_find(data, FIND)
        association.release()
        _check(last.Status)
        rows = [{key: text(row, key) for key in ROW[level]} for _, row in pending]
        return FindResult(rows, str(last.get("ErrorComment", "")))

    def worklist(self) -> list[Row]:
        association = self._associate(WORKLIST)
        *pending, (last, _) = association.send_c_find(identifier(), WORKLIST)
        association.release()
        _check(last.Status)
        return [row_of(row) for _, row in pending]

    def get(self, study: str) -> Files:
        folder = self.folder / f"got-{study}"
        folder.mkdir()
        ae = AE(self.title)
        ae.add_requested_context(GET)
        for uid in CLASSES:
            # A context for each syntax, because the acceptor chooses only one of each context.
            for syntax in SYNTAXES:
                ae.add_requested_context(uid, syntax)
        association = self._open(
            ae,
            ext_neg=[build_role(uid, scp_role=True) for uid in CLASSES],
            evt_handlers=[(evt.EVT_C_STORE, self._store, [folder])],
        )
        *_, (last, _) = association.send_c_get(_study(study), GET)
        association.release()
        _check(last.Status)
        return by_uid(folder.iterdir())

    def move(self, study: str) -> Files:
        association = self._associate(MOVE)
        *_, (last, _) = association.send_c_move(_study(study), self.title, MOVE)
        association.release()
        _check(last.Status)
        return self.received_files(study)

    # ---------------------------------------------------------------- SCP

    def add_to_archive(self, files: Sequence[Path]) -> None:
        self._archived += files

    def received_files(self, study: str) -> Files:
        return of_study(self.folder / "received", study)

    def _store(self, event: Any, folder: Path) -> int:
        (folder / event.request.AffectedSOPInstanceUID).write_bytes(event.encoded_dataset())
        return 0

    def _matching(self, wanted: Dataset) -> list[Dataset]:
        """The instances that match a query with single values."""
        held = [pydicom.dcmread(file) for file in self._archived]
        keys = ("PatientID", "StudyInstanceUID", "SeriesInstanceUID", "SOPInstanceUID")
        return [h for h in held if all(wanted.get(k, "") in ("", None, h[k].value) for k in keys)]

    def _answer_find(self, event: Any) -> Iterator[tuple[int, Dataset]]:
        wanted = event.identifier
        level = wanted.QueryRetrieveLevel
        matching = self._matching(wanted)
        unique = "StudyInstanceUID" if level == "STUDY" else "SeriesInstanceUID"
        for uid in sorted({head[unique].value for head in matching}):
            heads = [head for head in matching if head[unique].value == uid]
            row = Dataset()
            row.SpecificCharacterSet = "ISO_IR 100"
            row.QueryRetrieveLevel = level
            for element in wanted:
                if element.keyword in heads[0]:
                    setattr(row, element.keyword, heads[0][element.keyword].value)
            row.ModalitiesInStudy = sorted({head.Modality for head in heads})
            row.NumberOfStudyRelatedInstances = len(heads)
            yield 0xFF00, row

    @property
    def commit_address(self) -> Address:
        return self.address

    def _answer_commitment(self, event: Any) -> tuple[int, None]:
        asked = event.action_information
        held = {str(pydicom.dcmread(file).SOPInstanceUID) for file in self._archived}
        report = Dataset()
        report.TransactionUID = asked.TransactionUID
        items = asked.ReferencedSOPSequence
        good = [item for item in items if item.ReferencedSOPInstanceUID in held]
        bad = [item for item in items if item.ReferencedSOPInstanceUID not in held]
        report.ReferencedSOPSequence = good
        for item in bad:
            item.FailureReason = 0x0112
        if bad:
            report.FailedSOPSequence = bad
        threading.Thread(target=self._report, args=[report, 2 if bad else 1]).start()
        return 0, None

    def _report(self, report: Dataset, event: int) -> None:
        role = build_role(COMMITMENT, scp_role=True)
        association = self._associate(COMMITMENT, ext_neg=[role])
        association.send_n_event_report(report, event, COMMITMENT, COMMITMENT_INSTANCE)
        association.release()

    def _answer_get(self, event: Any) -> Iterator[Any]:
        found = self._matching(event.identifier)
        yield len(found)
        for data in found:
            yield 0xFF00, data

    def _answer_move(self, event: Any) -> Iterator[Any]:
        assert event.move_destination == self.node.title
        yield self.node.host, self.node.port, {"ae_title": self.node.title}
        yield from self._answer_get(event)


def _study(uid: str) -> Dataset:
    data = Dataset()
    data.QueryRetrieveLevel, data.StudyInstanceUID = "STUDY", uid
    return data


def _check(status: int) -> None:
    if status != 0:
        raise PeerError(f"the status is {status:04X}")
