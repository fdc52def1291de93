"""Keeps a backup's good copy of a file that cannot be made again.

| the file in the home is | the backup has |
|---|---|
| missing or damaged | its last good copy, under the file's name |
| good, but recreated after it was lost | both; the former one in `former/` |

A damaged file of the node's identity is not looked for here: it makes the whole backup fail.
"""

import json
from collections.abc import Collection
from contextlib import closing
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from meshpacs.archive.s3.encryption import BucketKey
from meshpacs.common import quoting
from meshpacs.common.errors import LocalFault
from meshpacs.common.home_layout import HomeFile, InBackup, home_file
from meshpacs.common.text_files import decoded, parse_toml, read_text
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.folder import BackupFolder, BackupRecord, open_index


class FileState(StrEnum):
    """Why a backup's copy of a file differs from the home's."""

    MISSING = "missing"
    DAMAGED = "damaged"
    OFFLINE = "offline"
    """The file is missing, but it is one that users may take out of the home."""
    REPLACED = "replaced"


class KeptFile(NamedTuple):
    """A protected file of which the home has no good version."""

    name: str
    state: FileState
    copy: Path | None
    """The good version in the backup, if it has one."""

    @property
    def is_problem(self) -> bool:
        return self.state in (FileState.MISSING, FileState.DAMAGED)

    def fault(self, *, is_encrypted: bool) -> LocalFault:
        """The problem of a missing or damaged file, and how to get it back."""
        if self.copy is None:
            return LocalFault(
                "{name} in the home is damaged, and the backup has no good copy.",
                "Correct it, or copy it from another backup.",
            ).format(name=self.name)
        return LocalFault(
            "{name} in the home is missing or damaged. The backup keeps its last good copy.",
            "Stop the node, and get it with `meshpacs restore FOLDER --decrypt HOME --file "
            "{quoted}`. If it was removed on purpose, run "
            "`meshpacs backup FOLDER --forget {quoted}`."
            if is_encrypted
            else "Stop the node, and copy {copy} there. If it was removed on purpose, run "
            "`meshpacs backup FOLDER --forget {quoted}`.",
        ).format(name=self.name, quoted=quoting.quote(self.name), copy=self.copy)


def keep_good_copies(
    backup: BackupFolder, previous: BackupRecord, files: dict[str, str], forget: Collection[str]
) -> list[KeptFile]:
    """Correct `files`, the digests of a new backup by name, with those of the previous one.

    Nothing is kept of the files and folders in `forget`.
    """
    kept = []
    for name in sorted({*previous.files, *files}):
        row = home_file(name)
        if row is None or not row.is_protected:
            continue
        old = previous.files.get(name)
        new = files.get(name)
        is_good = new is not None and _is_readable(row, backup, new)
        if is_good and old in (None, new):
            continue
        is_wanted = not any(map(Path(name).is_relative_to, forget))
        if not (old and is_wanted and backup.is_intact(old) and _is_readable(row, backup, old)):
            kept += [KeptFile(name, FileState.DAMAGED, None)] if new and not is_good else []
            continue
        copy = backup.stored_file(old)
        if not is_good:
            files[name] = old
            kept.append(KeptFile(name, FileState.DAMAGED if new else _absence(row), copy))
        elif name in previous.kept or not _continues(
            row, backup.plain_file(old), backup.plain_file(files[name])
        ):
            former = f"{Home.former.name}{name}.{old[:8]}"
            files[former] = old
            kept.append(KeptFile(former, FileState.REPLACED, copy))
    return kept


def _absence(row: HomeFile) -> FileState:
    if row is Home.former:
        return FileState.REPLACED
    return FileState.OFFLINE if row.backup is InBackup.KEPT_OFFLINE else FileState.MISSING


def _is_readable(row: HomeFile, backup: BackupFolder, digest: str) -> bool:
    """Whether the copy of a file has the right format. Databases were checked when copied."""

    def read() -> bytes:  # not by a path: a key that is kept offline must not reach the home's disk
        with backup.open_file(digest) as file:
            return file.read()

    try:
        if row is Home.s3_key:
            BucketKey.parse(decoded(read(), row.name))
        elif row is Home.config:
            load_config(backup.plain_file(digest), {})
        elif row in (Home.tls_key, Home.authority_key, Home.page_authority_key):
            if b"ENCRYPTED" not in (data := read()):
                load_pem_private_key(data, None)
        elif row.name.endswith(".pem"):
            x509.load_pem_x509_certificates(data := read())  # skips one that is cut short
            return data.count(b"-----BEGIN") == data.count(b"-----END")
        elif row.name.endswith(".toml"):
            parse_toml(read_text(backup.plain_file(digest)), row.name)
            return bool(read())
        elif row.name.endswith(".json"):
            return isinstance(json.loads(read()), dict)
    except (LocalFault, ValueError):
        return False
    return True


def _continues(row: HomeFile, old: Path, new: Path) -> bool:
    """Whether a changed file is a later state of the old file, rather than a recreated one."""
    if row is Home.audit_log:
        complete_lines, _, _ = old.read_bytes().rpartition(b"\n")
        return new.read_bytes().startswith(complete_lines)
    if row.name.endswith(".sqlite"):
        return _store_id(old) == _store_id(new)
    return row is not Home.s3_key


def _store_id(copy: Path) -> int:
    """The id that `open_sqlite` gives a new database; 0 up to release 0.3.0."""
    with closing(open_index(copy)) as con:
        return int(con.execute("PRAGMA application_id").fetchone()[0])
