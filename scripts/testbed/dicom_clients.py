"""DICOM clients for benchmarks: a minimal one for C-FIND, and DCMTK's command line tools."""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter
from types import MappingProxyType

from meshpacs.common.limits import MAX_PDU_BYTES
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, STUDY_INSTANCE_UID, Level
from meshpacs.dataset.uids import IMPLEMENTATION_CLASS, IMPLICIT_LITTLE, STUDY_ROOT_FIND
from meshpacs.dicom.protocol.identifiers import write_request_identifier
from meshpacs.dicom.protocol.messages import (
    FindRequest,
    FindResponse,
    MessageReader,
    ReceivedCommand,
    command_pdus,
    data_pdus,
)
from meshpacs.dicom.protocol.negotiation import IMPLEMENTATION_VERSION, propose, read_acceptance
from meshpacs.dicom.protocol.pdu import (
    AssociateAccept,
    AssociateRequest,
    Pdu,
    PdvFragment,
    ReleaseRequest,
    UserInformation,
    encode,
)
from meshpacs.dicom.protocol.pdu_reader import PduReader
from meshpacs.dicom.protocol.statuses import SUCCESS, is_pending
from testbed.nodes import Broken, free_ports, wait_listening

STUDY_DATE, MODALITIES, ACCESSION, COUNT = 0x0008_0020, 0x0008_0061, 0x0008_0050, 0x0020_1208
RETURNED = (PATIENT_NAME, STUDY_INSTANCE_UID, STUDY_DATE, ACCESSION, MODALITIES, COUNT)
"""The attributes in a viewer's list of studies."""

ANSWER_LIMIT_S = 60.0

TOOL_LIMIT_S = 600.0
"""Far above what the slowest tool takes."""


# ---------------------------------------------------------------- C-FIND


@dataclass
class FindClient:
    """Sends one C-FIND after another on one association.

    It does as little as a client can, so that the time is the archive's. It uses meshpacs's own
    encoders for every archive.
    """

    connection: socket.socket
    reader: PduReader
    assembly: MessageReader
    context: int
    largest_pdu: int
    message_id: int = 0

    def count_studies(self, patient_id: str) -> int:
        """The number of studies with this Patient ID.

        Raises:
            Broken: the response is no success.
        """
        self.message_id = self.message_id % 65_535 + 1
        request = FindRequest(has_data=True, message_id=self.message_id, sop_class=STUDY_ROOT_FIND)
        keys = ((PATIENT_ID, (patient_id,)), *((tag, ()) for tag in RETURNED))
        data = write_request_identifier(Level.STUDY, keys, explicit=False)
        pieces = [command_pdus(self.context, request, self.largest_pdu)]
        pieces += [head + body for head, body in data_pdus(self.context, data, self.largest_pdu)]
        self.connection.sendall(b"".join(pieces))
        rows = 0
        while True:
            for received in receive(self.connection, self.reader):
                if not isinstance(received, PdvFragment):
                    raise Broken("The archive has ended the association.")
                message = self.assembly.take(received)
                if not isinstance(message, ReceivedCommand):
                    continue
                response = message.command
                if not isinstance(response, FindResponse):
                    raise Broken("The response to a C-FIND is of another service.")
                if is_pending(response.status):
                    rows += 1
                elif response.status == SUCCESS:
                    return rows
                else:
                    raise Broken(f"The status of a C-FIND is {response.status:04X}.")


@contextmanager
def find_client(port: int, called: str, calling: str = "FINDSCU") -> Iterator[FindClient]:
    """An association for C-FIND.

    Raises:
        Broken: it is not accepted.
    """
    with socket.create_connection(("127.0.0.1", port), ANSWER_LIMIT_S) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        request = AssociateRequest(
            called,
            calling,
            propose(((STUDY_ROOT_FIND, (IMPLICIT_LITTLE,)),)),
            UserInformation(MAX_PDU_BYTES, IMPLEMENTATION_CLASS, IMPLEMENTATION_VERSION),
        )
        connection.sendall(encode(request))
        reader = PduReader()
        received: Sequence[Pdu | PdvFragment] = ()
        while not received:
            received = receive(connection, reader)
        if not isinstance(received[0], AssociateAccept):
            raise Broken(f"{called} does not accept the association.")
        agreement = read_acceptance(request, received[0])
        context, *_ = agreement.of(STUDY_ROOT_FIND)
        yield FindClient(connection, reader, MessageReader(agreement.contexts), context.id, 16_000)
        connection.sendall(encode(ReleaseRequest()))
        connection.recv(64)


def receive(connection: socket.socket, reader: PduReader) -> Sequence[Pdu | PdvFragment]:
    """The messages that have arrived completely.

    Raises:
        Broken: the archive has closed the connection.
    """
    data = connection.recv(65_536)
    if not data:
        raise Broken("The archive has closed the connection.")
    return tuple(reader.feed(memoryview(data)))


# ---------------------------------------------------------------- DCMTK


TOOLS = ("storescu", "getscu", "movescu", "storescp")

DEFAULT: Mapping[str, str] = MappingProxyType({})
NODELAY: Mapping[str, str] = MappingProxyType({"TCP_NODELAY": "1"})
"""Environments of DCMTK's tools: by default they use Nagle's algorithm, which this turns off."""

LARGE_PDUS, RAW_FILES = ("-pdu", "131072"), ("+B",)
"""With NODELAY, DCMTK's fastest settings: its largest PDUs, and files that are written as they
arrive instead of parsed."""


def missing_tools() -> list[str]:
    """The tools that are not installed."""
    return [tool for tool in TOOLS if shutil.which(tool) is None]


def store(
    port: int,
    called: str,
    folders: Sequence[Path],
    env: Mapping[str, str] = DEFAULT,
    options: Sequence[str] = (),
) -> float:
    """Seconds until all instances are acknowledged. Each folder has an association of its own."""
    return _run_together(
        [
            ["storescu", *options, "-aec", called, "+sd", "127.0.0.1", str(port), str(folder)]
            for folder in folders
        ],
        env,
    )


def get(port: int, called: str, study: str, target: Path, host: str = "127.0.0.1") -> None:
    """Retrieve a study by C-GET into a folder, with the fastest settings."""
    _run_together(
        [["getscu", *LARGE_PDUS, *RAW_FILES, "-S", "-aet", "GETSCU", "-aec", called,
          "-od", str(target), *_study_keys(study), host, str(port)]],
        NODELAY,
    )  # fmt: skip


def move(port: int, called: str, study: str, destination: str) -> None:
    """Have a study sent to another AE by C-MOVE."""
    _run_together(
        [["movescu", "-S", "-aet", "MOVESCU", "-aec", called, "-aem", destination,
          *_study_keys(study), "127.0.0.1", str(port)]],
        NODELAY,
    )  # fmt: skip


@contextmanager
def storescp(
    folder: Path, env: Mapping[str, str] = DEFAULT, options: Sequence[str] = ()
) -> Iterator[int]:
    """Run a storescp that writes into a new folder. Yields its port."""
    folder.mkdir()
    (port,) = free_ports(1)
    process = subprocess.Popen(
        ["storescp", *options, "-od", str(folder), str(port)],
        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env={**os.environ, **env},
    )  # fmt: skip
    try:
        wait_listening(port, process)
        yield port
    finally:
        process.terminate()
        process.wait()


def _study_keys(uid: str) -> list[str]:
    return ["-k", "QueryRetrieveLevel=STUDY", "-k", f"StudyInstanceUID={uid}"]


def _run_together(commands: Sequence[Sequence[str]], env: Mapping[str, str]) -> float:
    """Seconds until all of them have ended.

    Raises:
        Broken: one has failed.
    """
    began = perf_counter()
    processes = [
        subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, env={**os.environ, **env}
        )
        for command in commands
    ]
    try:
        for process, command in zip(processes, commands, strict=True):
            _, errors = process.communicate(timeout=TOOL_LIMIT_S)
            if process.returncode:
                text = errors.decode(errors="replace").strip()
                raise Broken(
                    f"`{' '.join(command)}` ended with {process.returncode}: {text[-300:]}"
                )
        return perf_counter() - began
    finally:
        for process in processes:
            if process.poll() is None:
                process.kill()
                process.wait()
