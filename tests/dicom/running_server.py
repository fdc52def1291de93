"""Runs a DICOM server for tests, over a real or a simulated node, and DCMTK against it."""

import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar

import pytest
import trio

from meshpacs.common.addresses import parse_address
from meshpacs.dataset.uids import (
    EXPLICIT_LITTLE,
    IMPLICIT_LITTLE,
    PATIENT_ROOT_FIND,
    STUDY_ROOT_FIND,
    VERIFICATION,
)
from meshpacs.dicom.access_control import AccessControl
from meshpacs.dicom.ae_registry import AeRegistry, RemoteAe
from meshpacs.dicom.protocol.pdu import RoleSelection
from meshpacs.dicom.scp.acceptor import ScpContext
from meshpacs.dicom.scp.commitment_reporter import CommitmentReporter
from meshpacs.dicom.scp.modality_worklist import Worklist
from meshpacs.dicom.scu.requestor import AeEndpoint, Requestor, open_association
from meshpacs.dicom.scu.storage_commitment import CommitmentRequests
from meshpacs.dicom.server import DicomServer
from meshpacs.dicom.tls_key_store import read_credentials
from meshpacs.node.core.home import Home

CT = "1.2.840.10008.5.1.4.1.1.2"
MR = "1.2.840.10008.5.1.4.1.1.4"
PLAIN = (EXPLICIT_LITTLE, IMPLICIT_LITTLE)
PRIVATE = "1.2.276.0.19.55.1.5.1.1.1"
"""A private SOP class that the server is configured to store."""


class FakeAeRegistry(AeRegistry):
    """An AE registry with the given entries, without a file."""

    _entries: tuple[RemoteAe, ...] = ()
    _addresses: ClassVar[dict[str, frozenset[str]]] = {}
    fault = None

    def __init__(self, *entries: RemoteAe) -> None:
        self._entries = entries

    async def refresh(self) -> None:
        await trio.lowlevel.checkpoint()


@dataclass
class RunningServer:
    """A DICOM server that listens on loopback."""

    dicom_server: DicomServer
    host: str
    port: int
    pairs: tuple[tuple[str, tuple[str, ...]], ...] = field(
        default=(
            (VERIFICATION, PLAIN),
            (CT, PLAIN),
            (STUDY_ROOT_FIND, PLAIN),
            (PATIENT_ROOT_FIND, PLAIN),
        )
    )

    @asynccontextmanager
    async def associate(
        self,
        *,
        called: str = "MESHPACS",
        calling: str = "TEST",
        pairs: tuple[tuple[str, tuple[str, ...]], ...] | None = None,
        roles: tuple[RoleSelection, ...] = (),
    ) -> AsyncIterator[Requestor]:
        """Open an association with it."""
        async with open_association(
            AeEndpoint(self.host, self.port, called, calling), *(pairs or self.pairs), roles=roles
        ) as requestor:
            yield requestor

    @asynccontextmanager
    async def socket(self) -> AsyncIterator[trio.SocketStream]:
        """Open a TCP connection to it."""
        stream = await trio.open_tcp_stream(self.host, self.port)
        async with stream:
            yield stream


@asynccontextmanager
async def running_server(
    mesh,
    *titles: str,
    ae_registry: AeRegistry | None = None,
    worklist: Path | None = None,
    requests: CommitmentRequests | None = None,
    issuer: str = "",
    entries: Path | None = None,
    performed: Path | None = None,
    tls: Home | None = None,
) -> AsyncIterator[RunningServer]:
    """Run a server until the context ends; over TLS if `tls` is a home with credentials."""
    registry = ae_registry or FakeAeRegistry()
    credentials = read_credentials(tls) if tls else None
    reporter = CommitmentReporter(mesh, registry, lambda: (PRIVATE,), lambda: credentials)
    server = DicomServer(
        ScpContext(
            mesh,
            AccessControl(lambda: titles or ("MESHPACS",), registry),
            lambda: "ISO_IR 100",
            lambda: (PRIVATE,),
            Worklist(worklist or Path("no such folder"), "ISO_IR 100", entries, performed),
            reporter,
            requests or CommitmentRequests(),
            lambda: credentials,
            issuer=issuer,
        )
    )
    stop = trio.Event()
    async with trio.open_nursery() as nursery:
        await nursery.start(reporter.worker.run)
        serve = server.serve_tls if tls else server.serve
        (address,) = await nursery.start(serve, ("127.0.0.1:0",), stop)
        try:
            yield RunningServer(server, *parse_address(address))
        finally:
            stop.set()
            nursery.cancel_scope.cancel()


def tool(name: str) -> str:
    """Find a program of DCMTK, or skip the test."""
    found = shutil.which(name)
    if found is None:
        pytest.skip(f"{name} is not installed; on Debian: apt-get install dcmtk")
    return found


async def run_dcmtk(name: str, server: RunningServer, *words: str, cwd: Path | None = None) -> str:
    """Run a program of DCMTK against the server and return its output; it must succeed."""
    done = await run_failing_dcmtk(name, server, *words, cwd=cwd)
    assert done.returncode == 0, done.stdout
    return str(done.stdout)


async def run_failing_dcmtk(
    name: str, server: RunningServer, *words: str, cwd: Path | None = None
) -> "subprocess.CompletedProcess[str]":
    """Run a program of DCMTK, which may fail."""
    with trio.fail_after(60):
        done = await trio.run_process(
            [tool(name), "-v", "-aec", "MESHPACS", server.host, str(server.port), *words],
            capture_stdout=True,
            stderr=subprocess.STDOUT,
            check=False,
            cwd=cwd,
        )
    output = done.stdout.decode("latin_1")
    return subprocess.CompletedProcess(done.args, done.returncode, output, "")
