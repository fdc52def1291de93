"""gdcmscu, GDCM's command line tool.

The version of Debian 12 (3.0.21) aborts ("ProtocolStream as nullptr is invalid") after each
association, with any server. The data has been transferred by then, but it prints no rows, and its
exit code means nothing. So the status is read from its debug output.
"""

import signal
from collections.abc import Mapping, Sequence
from pathlib import Path

from pydicom.datadict import tag_for_keyword

from testbed.nodes import free_ports
from tests.interop.peer import (
    Address,
    Files,
    FindResult,
    NodeAddresses,
    NotSupported,
    Peer,
    PeerError,
    installed,
    lines_with,
    run,
    version_in,
)
from tests.interop.samples import Row, by_uid

ABORTED = -signal.SIGABRT.value

NO_ROWS = "gdcmscu 3.0.21 of Debian 12 aborts before it prints rows, with any server"

NO_SCP = "gdcmscu is not an SCP"


class Gdcm(Peer):
    """An SCU, which listens only during a C-MOVE."""

    name, title = "gdcmscu", "GDCM"
    package = "Debian, libgdcm-tools"
    verbatim = frozenset()
    compressed = frozenset()
    preferred_syntax = "1.2.840.10008.1.2"
    shows = "`gdcmscu --find -D`"

    def __init__(self, folder: Path, node: NodeAddresses) -> None:
        installed("gdcmscu", "libgdcm-tools")
        super().__init__(folder, node)
        self._move_port = free_ports(1)[0]

    def version(self) -> str:
        return version_in(run("gdcmscu", "--version"))

    def _ask(self, *words: str | Path, at: Address | None = None) -> str:
        at = at or self.node
        where = "--aetitle", self.title, "--call", at.title, at.host, str(at.port)
        output = run("gdcmscu", "-D", *where, *words, codes=(0, ABORTED))
        statuses = [line for line in output.splitlines() if line.startswith("(0000,0900)")]
        if not statuses or "(US) 0 " not in statuses[-1]:
            raise PeerError(f"gdcmscu has received {statuses[-1:]}")
        return output

    def echo(self) -> None:
        self._ask("--echo")

    def store(self, files: Sequence[Path]) -> None:
        for file in files:
            self._ask("--store", "-i", file)

    def find(self, level: str, keys: Mapping[str, str], at: Address | None = None) -> FindResult:
        raise NotSupported(NO_ROWS)

    def show_answer(self, keys: Mapping[str, str], at: Address) -> FindResult:
        tags = {f"{tag_for_keyword(key):08X}": value for key, value in keys.items()}
        options = [
            word
            for tag, value in tags.items()
            for word in ("--key", f"{tag[:4]},{tag[4:]}={value}")
        ]
        output = self._ask("--find", "--studyroot", "--study", *options, at=at)
        comment = lines_with(output, "(0000,0902)").rpartition("; ")[2]  # of the last response
        return FindResult([], comment, shows_rows=False)

    def worklist(self) -> list[Row]:
        raise NotSupported(NO_ROWS)

    def get(self, study: str) -> Files:
        raise NotSupported("gdcmscu has an option for C-GET that does nothing")

    @property
    def tls_address(self) -> Address:
        raise NotSupported(NO_SCP)

    @property
    def store_address(self) -> Address:
        raise NotSupported(NO_SCP)

    @property
    def commit_address(self) -> Address:
        raise NotSupported(NO_SCP)

    @property
    def address(self) -> Address:
        return Address(self.title, self._move_port)

    @property
    def archive_address(self) -> Address:
        raise NotSupported(NO_SCP)

    def move(self, study: str) -> Files:
        folder = self.folder / f"moved-{study}"
        folder.mkdir()
        self._ask(
            *("--move", "--studyroot", "--study", "--key", f"20,d={study}"),
            *("--port-scp", str(self._move_port), "-o", folder),
        )
        return by_uid(folder.iterdir())
