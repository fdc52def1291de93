"""DICOM clients for benchmarks: a minimal one, and DCMTK's command line tools."""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from time import perf_counter
from types import MappingProxyType

from meshpacs.common.limits import MAX_PDU_BYTES
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, STUDY_INSTANCE_UID, Level
from meshpacs.dataset.uids import IMPLEMENTATION_CLASS, IMPLICIT_LITTLE, STUDY_ROOT_FIND
from meshpacs.dicom.protocol.identifiers import write_request_identifier
from meshpacs.dicom.protocol.messages import (
    FindRequest,
    MessageReader,
    ReceivedCommand,
    Request,
    Response,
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

PDV_HEADER_BYTES = 6

TOOL_LIMIT_S = 600.0
"""Far above what the slowest tool takes."""


# ---------------------------------------------------------------- the minimal client


@dataclass
class Association:
    """Sends one request after another, all of one SOP class.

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
        return self.send(request, write_request_identifier(Level.STUDY, keys, explicit=False))

    def send(self, request: Request, data: bytes = b"") -> int:
        """Send a request, wait for its end, and return the number of pending responses.

        Raises:
            Broken: the response is no success.
        """
        pieces: list[bytes | memoryview] = [command_pdus(self.context, request, self.largest_pdu)]
        if request.has_data:
            pieces += chain.from_iterable(data_pdus(self.context, data, self.largest_pdu))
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
                if not isinstance(response, Response):
                    raise Broken("The archive has sent a request instead of a response.")
                if is_pending(response.status):
                    rows += 1
                elif response.status == SUCCESS:
                    return rows
                else:
                    raise Broken(f"The status of a response is {response.status:04X}.")


def find_client(
    port: int, called: str, calling: str = "FINDSCU"
) -> AbstractContextManager[Association]:
    """An association for C-FIND."""
    return association(port, called, calling, STUDY_ROOT_FIND)


@contextmanager
def association(
    port: int, called: str, calling: str, sop_class: str, syntax: str = IMPLICIT_LITTLE
) -> Iterator[Association]:
    """An association for one SOP class and transfer syntax.

    Raises:
        Broken: it is not accepted.
    """
    with socket.create_connection(("127.0.0.1", port), ANSWER_LIMIT_S) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        request = AssociateRequest(
            called,
            calling,
            propose(((sop_class, (syntax,)),)),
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
        context, *_ = agreement.of(sop_class)
        messages, largest_pdu = MessageReader(agreement.contexts), agreement.max_length or 16_384
        yield Association(connection, reader, messages, context.id, largest_pdu - PDV_HEADER_BYTES)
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


TOOLS = ("storescu", "getscu", "movescu", "findscu", "storescp", "dcmcjpeg", "dcmcjpls")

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


def find(port: int, called: str, model: str, keys: Sequence[str]) -> int:
    """The number of matches of a C-FIND. `model` is findscu's option, such as `-S`."""
    options = [word for key in keys for word in ("-k", key)]
    done = subprocess.run(
        ["findscu", *LARGE_PDUS, "-v", "--hide-responses", model, "-aec", called, *options,
         "127.0.0.1", str(port)],
        capture_output=True, env={**os.environ, **NODELAY}, timeout=TOOL_LIMIT_S, check=False,
    )  # fmt: skip
    if b"Final Find Response (Success)" not in done.stderr:
        raise Broken(f"A C-FIND at {called} failed: {done.stderr[-300:].decode(errors='replace')}")
    return done.stderr.count(b"(Pending")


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
