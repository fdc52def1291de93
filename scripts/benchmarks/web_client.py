"""One DICOMweb client for the node and for Orthanc, which does as little as a client can."""

import http.client
import ssl
import subprocess
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter

from benchmarks.comparison import NODE, ORTHANC
from benchmarks.measurement import Unmeasurable
from meshpacs.node.core.home import Home
from testbed.nodes import NodeProcess
from testbed.orthanc import Orthanc

JSON = "application/dicom+json"
FILES = 'multipart/related; type="application/dicom"; transfer-syntax=*'
FRAMES = 'multipart/related; type="application/octet-stream"; transfer-syntax=*'


@dataclass(frozen=True, slots=True)
class Server:
    """A DICOMweb server."""

    name: str
    pid: int
    storage: Path
    address: str
    root: str
    token: str = ""
    tls: ssl.SSLContext | None = None

    def get(self, paths: Iterable[str], accept: str, least_bytes: float = 0) -> int:
        """Request one path after another on a new connection; returns the size of the answers.

        Raises:
            Unmeasurable: a request has failed, or all answers together have too few bytes.
        """
        buffer, size = memoryview(bytearray(1024 * 1024)), 0
        with closing(self.connect()) as connection:
            for path in paths:
                connection.request("GET", self.root + path, headers=self.headers(accept))
                response = connection.getresponse()
                if response.status not in (http.client.OK, http.client.NO_CONTENT):
                    raise Unmeasurable(f"{self.name} answers {path} with {response.status}.")
                while count := response.readinto(buffer):
                    size += count
        if size < least_bytes:
            raise Unmeasurable(f"{self.name} has sent only {size} bytes.")
        return size

    def time_first_bytes(self, path: str, accept: str, count: int) -> float:
        """The seconds until so many bytes of an answer have arrived, which may have a warning.

        Raises:
            Unmeasurable: the request has failed.
        """
        began_s = perf_counter()
        with closing(self.connect()) as connection:
            connection.request("GET", self.root + path, headers=self.headers(accept))
            response = connection.getresponse()
            if response.status not in (http.client.OK, http.client.PARTIAL_CONTENT):
                raise Unmeasurable(f"{self.name} answers {path} with {response.status}.")
            response.read(count)
            took_s = perf_counter() - began_s
            response.read()
        return took_s

    def headers(self, accept: str) -> dict[str, str]:
        """The headers of a request for this media type."""
        token = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        return {"Accept": accept, **token}

    def connect(self) -> http.client.HTTPConnection:
        """A new connection, which opens with its first request."""
        if self.tls:
            return http.client.HTTPSConnection(self.address, timeout=300, context=self.tls)
        return http.client.HTTPConnection(self.address, timeout=300)


def node_server(node: NodeProcess, role: str = "viewer") -> Server:
    """The server of a running node, with a new token."""
    command = node.command("token", "add", "bench", "--role", role)
    token = subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    running = Home(node.home).running()
    assert running is not None
    address = f"127.0.0.1:{running['web'].rpartition(':')[2]}"
    return Server(NODE, node.pid, node.archive, address, "/dicomweb", token)


def orthanc_server(peer: Orthanc) -> Server:
    """The server of Orthanc's plug-in."""
    address = f"127.0.0.1:{peer.http_port}"
    return Server(ORTHANC, peer.process.pid, peer.folder, address, "/dicom-web")
