"""Sends the data sets and files of one `Node.store` to the node, and counts the outcomes."""

from collections.abc import Iterable
from os import PathLike
from pathlib import Path

from pydicom import Dataset

from meshpacs.admin_client.transport import Client
from meshpacs.client.encoding import encode
from meshpacs.client.results import StoreReport
from meshpacs.common.decision_rows import find_tables, read_decisions
from meshpacs.common.errors import LocalFault, Refused
from meshpacs.node.core.home import Home

Source = Dataset | str | PathLike[str]

CONFLICT = (
    "The node has other content with this SOP Instance UID, and keeps this version inactive: see "
    "`meshpacs conflicts`. Give a changed data set a new UID."
)


class Upload:
    """Reads files as the caller, because a node that runs as a service cannot open them."""

    def __init__(self, client: Client, home: Home) -> None:
        self._client = client
        self._home = home
        self.report = StoreReport()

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
            self.report.refused.append((name, f"pydicom cannot write the data set: {reason}"))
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
                    self.report.refused.append((found.name, found.reason))
                else:
                    self.report.skipped += 1

    def _send_file(self, name: str, content: Iterable[bytes]) -> None:
        try:
            answer = self._client.follow("/v1/store", content)
        except Refused as refusal:  # a large file cannot be read further
            self.report.refused.append((name, str(refusal)))
            return
        match answer["outcome"]:
            case "stored":
                self.report.stored += 1
            case "unchanged":
                self.report.unchanged += 1
            case "conflict":
                self.report.refused.append((name, CONFLICT))
            case _:
                self.report.refused.append((name, answer["reason"]))
