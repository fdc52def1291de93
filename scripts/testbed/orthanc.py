"""Runs Orthanc as a process on loopback, and controls it by its REST API.

Its configuration has only what a test needs. All else are Orthanc's defaults. Tests use the
installed Orthanc, and benchmarks a tuned 1.12.
"""

import contextlib
import json
import os
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from testbed.nodes import Broken, NotHere, free_ports

PROGRAM = "Orthanc"

UNPACKED = Path(__file__).resolve().parents[2] / "build" / "orthanc"
"""Where `scripts/setup --peers` puts Orthanc 1.12."""

PLUGINS = UNPACKED / "usr/share/orthanc/plugins"

TUNED: Mapping[str, object] = {
    "Plugins": [str(PLUGINS / "libOrthancDicomWeb.so")],
    "MaximumPduLength": 131_072,
    "StorageAccessOnFind": "Never",
    "HttpCompressionEnabled": False,
    "KeepAliveTimeout": 60,
    "StableAge": 86_400,  # or it prepares metadata while something else is measured
}

READY_S = 60.0
END_S = 15.0
REQUEST_S = 60.0
"""Limits for a start, a stop and a request."""

PORTS_TRIED = 3
"""Another program may take a port before Orthanc does."""


def program() -> str:
    """The path of the program.

    Raises:
        NotHere: it is not installed.
    """
    found = shutil.which(PROGRAM) or shutil.which(PROGRAM, path="/usr/sbin:/usr/local/sbin")
    if found is None:
        raise NotHere(f"{PROGRAM} is not installed; on Debian: apt-get install orthanc.")
    return found


def unpacked_program() -> str:
    """The path of Orthanc 1.12.

    Raises:
        NotHere: it is not unpacked.
    """
    if not (path := UNPACKED / PROGRAM).exists():
        raise NotHere("Orthanc 1.12 is not here; on Debian, `scripts/setup --peers` gets it.")
    return str(path)


@dataclass
class Orthanc:
    """A running Orthanc."""

    folder: Path
    title: str
    dicom_port: int
    http_port: int
    process: subprocess.Popen[bytes] = field(repr=False)

    @property
    def log(self) -> str:
        """Its output so far."""
        return (self.folder / "log").read_text(encoding="utf-8", errors="replace")

    def ask(self, path: str, body: object = None, *, method: str = "") -> Any:
        """Send a request, and return the JSON of its response, or None if that is empty.

        The method is GET without a body and POST with one, unless another is given.

        Raises:
            Broken: the response is an error.
        """
        response = self.fetch(path, body, method=method)
        return json.loads(response) if response else None

    def fetch(self, path: str, body: object = None, *, method: str = "") -> bytes:
        """Send a request with JSON or bytes, and return the bytes of its response."""
        data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.http_port}{path}", data, method=method or None
        )
        try:
            with urllib.request.urlopen(request, timeout=REQUEST_S) as response:
                content: bytes = response.read()
        except urllib.error.HTTPError as error:
            text = error.read().decode("utf-8", "replace")
            raise Broken(f"Orthanc answers {path} with {error.code}: {text}") from error
        return content

    def add_modality(self, name: str, title: str, host: str, port: int, **options: object) -> None:
        """Add an AE; `options` are those of its `DicomModalities`."""
        self.ask(
            f"/modalities/{name}",
            {"AET": title, "Host": host, "Port": port, **options},
            method="PUT",
        )

    def import_files(self, *files: Path) -> list[str]:
        """Import files, and return Orthanc's IDs of the instances."""
        return [str(self.ask("/instances", file.read_bytes())["ID"]) for file in files]

    def wait_ready(self) -> bool:
        """Wait until it answers. False if it has ended, or takes too long."""
        until = time.monotonic() + READY_S
        while time.monotonic() < until and self.process.poll() is None:
            with contextlib.suppress(OSError):
                return bool(self.ask("/system"))
            time.sleep(0.05)
        return False


@contextmanager
def orthanc(
    folder: Path,
    *,
    title: str = "ORTHANC",
    options: Mapping[str, object] | None = None,
    env: Mapping[str, str] | None = None,
    verbose: bool = True,
    path: str = "",
) -> Iterator[Orthanc]:
    """Run an Orthanc in a folder that is empty, or where one has run before.

    `options` are added to its configuration, and `env` to its environment. Benchmarks need
    `verbose=False`, as its log of each message takes time. `path` names another program than the
    installed one.

    Raises:
        NotHere: it is not installed.
        Broken: it does not start.
    """
    path = path or program()
    folder.mkdir(parents=True, exist_ok=True)
    output = ""
    for _ in range(PORTS_TRIED):
        dicom_port, http_port = free_ports(2)
        file = _write_configuration(folder, title, dicom_port, http_port, options or {})
        with (folder / "log").open("wb") as log:
            process = subprocess.Popen(
                [path, *(["--verbose"] if verbose else []), str(file)],
                stdout=log, stderr=subprocess.STDOUT, cwd=folder, env={**os.environ, **(env or {})},
            )  # fmt: skip
        server = Orthanc(folder, title, dicom_port, http_port, process)
        try:
            if server.wait_ready():
                yield server
                return
            output = server.log[-500:]
        finally:
            _end(process)
    raise Broken(f"Orthanc did not start: {output}")


def tuned_orthanc(
    folder: Path, *, options: Mapping[str, object] | None = None
) -> AbstractContextManager[Orthanc]:
    """Run the peer of the benchmarks: Orthanc 1.12 with DICOMweb, without Nagle's algorithm."""
    return orthanc(
        folder, options={**TUNED, **(options or {})}, env={"TCP_NODELAY": "1"}, verbose=False,
        path=unpacked_program(),
    )  # fmt: skip


def _write_configuration(
    folder: Path, title: str, dicom_port: int, http_port: int, options: Mapping[str, object]
) -> Path:
    configuration = {
        "Name": title,
        "StorageDirectory": str(folder / "storage"),
        "IndexDirectory": str(folder / "storage"),
        "DicomAet": title,
        "DicomPort": dicom_port,
        "HttpPort": http_port,
        "RemoteAccessAllowed": False,
        "AuthenticationEnabled": False,
        "HttpDescribeErrors": True,
        "SaveJobs": False,
        **options,
    }
    file = folder / "orthanc.json"
    file.write_text(json.dumps(configuration, indent=1), encoding="utf-8")
    return file


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(END_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
