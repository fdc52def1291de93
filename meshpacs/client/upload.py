"""Sends the data sets and files of one `Node.store` to the node, and counts the outcomes.

The next files are sent before the first is answered, so that the node commits several together.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from itertools import chain
from os import PathLike
from pathlib import Path
from typing import NamedTuple, Self

from pydicom import Dataset

from meshpacs.admin_client.transport import Client, Json
from meshpacs.client.encoding import encode
from meshpacs.client.results import StoreReport
from meshpacs.common.decision_rows import find_tables, read_decisions
from meshpacs.common.errors import LocalFault, Refused
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.node.core.home import Home

Source = Dataset | str | PathLike[str]

UNANSWERED = 8
"""Files that may wait for their answers. The node has as many threads that write."""

CONFLICT = (
    "The node has other content with this SOP Instance UID, and keeps this version inactive: see "
    "`meshpacs conflicts`. Give a changed data set a new UID."
)


class _Request(NamedTuple):
    name: str
    sop_uid: str
    events: Iterator[Json]


class Upload:
    """Reads files as the caller, because a node that runs as a service cannot open them."""

    def __init__(self, client: Client, home: Home) -> None:
        self._client = client
        self._home = home
        self._unanswered = deque[_Request]()
        self.report = StoreReport()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with ExitStack() as answers:  # closes each connection, even if the node has stopped
            for _ in self._unanswered:
                answers.callback(self._count_next)

    def wait_for_answers(self, *, but: int = 0) -> None:
        """Count the outcomes of the files that were sent, `but` so many of the last ones."""
        while len(self._unanswered) > but:
            self._count_next()

    def send(self, source: Source) -> None:
        if isinstance(source, Dataset):
            self._send_dataset(source)
        else:
            self._send_path(Path(source).expanduser().absolute())

    def _send_dataset(self, dataset: Dataset) -> None:
        name = str(dataset.get("SOPInstanceUID", ""))
        try:
            content = encode(dataset)
        except (AttributeError, OSError, TypeError, ValueError) as error:
            reason = str(error).partition("\nTraceback")[0]
            self._refuse(name, f"pydicom cannot write the data set: {reason}")
        else:
            self._send_file(name, [content])

    def _send_path(self, path: Path) -> None:
        from meshpacs.node.incoming.tar_import import FilePacker, Package  # slow to import

        if any(map(read_decisions, find_tables([path]))):
            raise LocalFault(
                f"{path} has images of an export with decisions, such as restrictions.",
                "Use `meshpacs import`, which applies them.",
            )
        with FilePacker([path], self._home.folder) as packer:
            for found in packer:
                if isinstance(found, Package):
                    for name, content in zip(found.names, found.contents, strict=True):
                        self._send_file(name, content)
                    continue
                is_named = found.name == str(path) and path.name.upper() != "DICOMDIR"
                if found.taken.value == "refused" or found.incomplete_medium or is_named:
                    self._refuse(found.name, found.reason)
                else:
                    self.report.skipped += 1

    def _send_file(self, name: str, content: Iterable[bytes]) -> None:
        pieces = iter(content)
        try:
            head = next(pieces)
            meta = read_file_meta(head, whole=False)
            sop_uid = meta.media_uid if meta else ""
            # Of two versions of an instance, the first must be stored first.
            is_repeated = any(request.sop_uid == sop_uid for request in self._unanswered)
            self.wait_for_answers(but=0 if is_repeated else UNANSWERED - 1)
            events = self._client.lines("/v1/store", chain([head], pieces))
        except Refused as refusal:  # a large file cannot be read further
            self._refuse(name, str(refusal))
        else:
            self._unanswered.append(_Request(name, sop_uid, events))

    def _refuse(self, name: str, reason: str) -> None:
        self.wait_for_answers()  # so that the report is in order
        self.report.refused.append((name, reason))

    def _count_next(self) -> None:
        name, _, events = self._unanswered.popleft()
        (answer,) = events
        match answer["outcome"]:
            case "stored":
                self.report.stored += 1
            case "unchanged":
                self.report.unchanged += 1
            case "conflict":
                self.report.refused.append((name, CONFLICT))
            case _:
                self.report.refused.append((name, answer["reason"]))
