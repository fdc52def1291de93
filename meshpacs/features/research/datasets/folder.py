"""Writes a data set into a folder, and verifies one. Commands run this, as the folder's user.

An export owns only the files that `SHA256SUMS` lists, and those in the journal of an interrupted
one. It removes a file because a release has withdrawn or replaced its study, never because the node
lacks it: the node may come from a backup.

The user's own files in the folder of a withdrawn study stay, and are listed. An edited table is
kept under a name such as `series-edited-1.csv`.
"""

import os
import re
import shutil
import tarfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from hashlib import sha256
from io import BytesIO
from itertools import groupby
from pathlib import Path
from typing import IO, NamedTuple

from meshpacs.common.disk import disk_faults, owner_only, remove_file, replace_file, write_durably
from meshpacs.common.errors import LocalFault, Refused, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry, LeafDigests, study_root
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.table_files import set_aside
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.features.research.datasets.lists import (
    DEFINITION,
    DERIVED,
    RELEASED,
    SignedDocuments,
    folder_name,
    study_folder,
    write_lists,
)
from meshpacs.features.research.datasets.views import (
    ExportView,
    SeriesView,
    Signer,
    VerificationView,
)

SUMS = "SHA256SUMS"
JOURNAL = ".unfinished"

_NAME = r"/\w[\w.-]*"
_IMAGE = re.compile(rf"({RELEASED}|{DERIVED})({_NAME}){{4}}\.dcm", re.ASCII)
_LISTED = re.compile(r"([0-9a-f]{64}) [ *]((\w[\w.-]*/)*\w[\w.-]*)", re.ASCII)

Progress = Callable[[int, int], None]
"""A progress callback, which gets the number of finished files and the total."""

OpenTar = Callable[[str], AbstractContextManager[IO[bytes]]]
"""Returns the files of a study."""


class _Hashed(NamedTuple):
    digest: str
    entry: InstanceEntry | None
    """The file's entry in the root of its study, if it is a DICOM file."""


def _hash(file: Path) -> _Hashed | None:
    """Hash a file; None if it does not exist."""
    if not file.is_file():
        return None
    whole = sha256()
    leaves = LeafDigests()
    meta = None
    with file.open("rb") as opened:
        piece = opened.read(LEAF_BYTES)
        with suppress(Refused):
            meta = read_file_meta(piece, whole=True)
        skipped = meta.offset if meta else 0
        while piece:
            whole.update(piece)
            leaves.update(memoryview(piece)[skipped:])
            piece = opened.read(LEAF_BYTES)
            skipped = 0
    if meta is None:
        return _Hashed(whole.hexdigest(), None)
    entry = InstanceEntry(meta.media_uid, "", "", "", meta.transfer_syntax, 0, leaves.finish()[1])
    return _Hashed(whole.hexdigest(), entry)


def _read_sums(file: Path) -> dict[str, str]:
    """Digests by path. A path that could lead out of the folder is left out."""
    lines = file.read_text("ascii", "replace").splitlines() if file.exists() else []
    return {found[2]: found[1] for found in map(_LISTED.fullmatch, lines) if found}


def _sums(digests: Mapping[str, str]) -> bytes:
    return "".join(f"{digests[path]}  {path}\n" for path in sorted(digests)).encode()


def _write(target: Path, content: IO[bytes]) -> None:
    """Write a file whole or not at all."""
    target.parent.mkdir(parents=True, exist_ok=True)
    (part := _part(target)).unlink(missing_ok=True)
    try:
        with open(part, "xb", opener=owner_only) as out:
            shutil.copyfileobj(content, out, LEAF_BYTES)
        replace_file(part, target)
    finally:
        remove_file(part, missing_ok=True)


def _part(target: Path) -> Path:
    return target.with_name(f".{target.name}.part")


def _study_of(path: str) -> str:
    return path.split("/")[2]


def _files_in(folder: Path, below: Path) -> Iterator[str]:
    for parent, _, names in os.walk(below):
        yield from (Path(parent, name).relative_to(folder).as_posix() for name in names)


# ---------------------------------------------------------------- export


def export(
    folder: Path,
    signed: SignedDocuments,
    series: Sequence[SeriesView],
    open_tar: OpenTar,
    progress: Progress,
) -> ExportView:
    """Write a data set, or bring an earlier or interrupted export up to date.

    Raises:
        LocalFault: the folder has another data set, or other files with the same names.
        MeshError: the disk is full or failing, or the node has stopped.
    """
    lists = write_lists(signed, series)
    roots = {
        f"{study_folder(row)}/{name}": root for row in series for name, root in row.files.items()
    }
    uids = {folder_name(row.study_uid): row.study_uid for row in series}
    withdrawn = set(map(folder_name, signed.withdrawn))
    with disk_faults(folder):
        earlier = _begin(folder, lists, roots)
        # An image that is no longer listed goes if its study is withdrawn, or if it is a released
        # file of a study that is exported now. Others stay: their study may just not be fetched.
        old = {path for path in earlier if _IMAGE.fullmatch(path) and path not in roots}
        gone = {
            path
            for path in old
            if _study_of(path) in withdrawn
            or (_study_of(path) in uids and path.startswith(RELEASED))
        }
        removed = sum(_remove(folder, path) for path in sorted(gone))
        digests = dict[str, str]()
        written = 0
        for name, paths in groupby(sorted(roots, key=_study_of), _study_of):
            wanted = {path: roots[path] for path in paths}
            written += _write_study(folder, uids[name], wanted, earlier, digests, open_tar)
            progress(len(digests), len(roots))
        # Files that stay keep their recorded digest. Only a zero in the journal is filled in.
        for path in earlier.keys() - gone - digests.keys() - lists.keys():
            if found := _hash(folder / path):
                digests[path] = earlier[path] if int(earlier[path], 16) else found.digest
        aside = [_write_list(folder, path, lists[path], earlier, digests) for path in lists]
        _write(folder / SUMS, BytesIO(_sums(digests)))
        remove_file(folder / JOURNAL)
        # Whatever else is in a withdrawn study's folder is reported, not removed.
        left = [
            file
            for top in (RELEASED, DERIVED)
            for study in (folder / top).glob("*/*")
            if study.name in withdrawn
            for file in _files_in(folder, study)
        ]
    not_fetched = {study.study_uid for study in signed.offered} - set(uids.values())
    return ExportView(
        studies=len(uids),
        series=len(series),
        files=len(roots),
        written=written,
        removed=removed,
        not_fetched=tuple(sorted(not_fetched)),
        left_behind=tuple(sorted(left)),
        set_aside=tuple(filter(None, aside)),
        digest=sha256(_sums(digests)).hexdigest(),
    )


def _begin(folder: Path, lists: Mapping[str, bytes], paths: Iterable[str]) -> dict[str, str]:
    """Journal the files to be written. Returns the files that the export owns, with digests."""
    earlier = _read_sums(folder / JOURNAL) or _read_sums(folder / SUMS)
    digest = sha256(lists[DEFINITION]).hexdigest()
    if DEFINITION not in earlier:
        names = {SUMS, RELEASED, DERIVED, *(path.partition("/")[0] for path in lists)}
        if taken := sorted(name for name in names if os.path.lexists(folder / name)):
            raise LocalFault(
                f"{folder / taken[0]} exists, and does not belong to an export.",
                "Choose another folder.",
            )
    elif earlier[DEFINITION] != digest:
        raise LocalFault(f"{folder} has another collection's data set.", "Choose another folder.")
    earlier = dict.fromkeys(paths, "0" * 64) | earlier | {DEFINITION: digest}
    folder.mkdir(parents=True, exist_ok=True)
    write_durably(folder / JOURNAL, _sums(earlier))
    return earlier


def _remove(folder: Path, path: str) -> bool:
    file = folder / path
    was_there = file.is_file()
    for version in (file, _part(file)):
        remove_file(version, missing_ok=True)
    with suppress(OSError):  # the folder has other files
        for parent in file.parents[:4]:
            parent.rmdir()
    return was_there


def _write_study(
    folder: Path,
    study_uid: str,
    roots: Mapping[str, str],
    earlier: Mapping[str, str],
    digests: dict[str, str],
    open_tar: OpenTar,
) -> int:
    """Write a study's missing or differing files, and add all its files to `digests`."""

    def is_right(path: str, digest: str = "0") -> bool:
        found = _hash(folder / path)
        if not found or not found.entry or found.entry.root.hex() != roots[path]:
            return False
        digests[path] = found.digest
        return not int(digest, 16) or digest == found.digest

    wanted = {path.split("/", 3)[3]: path for path in roots if not is_right(path, earlier[path])}
    lacking = dict(wanted)
    if wanted:
        with (
            suppress(tarfile.TarError, ConnectionError),
            open_tar(study_uid) as packed,
            tarfile.open(fileobj=packed, mode="r|") as files,
        ):
            for member in files:
                if (path := wanted.get(member.name)) and (content := files.extractfile(member)):
                    _write(folder / path, content)
                    if is_right(path):
                        del lacking[member.name]
    if lacking:
        raise Unavailable(
            f"The node has not sent all files of the study {study_uid}.",
            "Repeat the command: it continues here. If that fails, the node's log says why.",
        )
    return len(wanted)


def _write_list(
    folder: Path, path: str, content: bytes, earlier: Mapping[str, str], digests: dict[str, str]
) -> str:
    """Write a list file. If the user has edited it, rename that first and return the new name."""
    file = folder / path
    aside = ""
    digests[path] = sha256(content).hexdigest()
    found = None if path.startswith("signed/") else _hash(file)
    if found and found.digest not in (digests[path], earlier.get(path)):
        aside = set_aside(file)
    _write(file, BytesIO(content))
    return aside


# ---------------------------------------------------------------- verification


def verify(folder: Path, progress: Progress) -> VerificationView:
    """Compare all files with `SHA256SUMS`, and each study with its signed release.

    Raises:
        LocalFault: it is no finished export, or a signature is wrong.
    """
    with disk_faults(folder):
        if (folder / JOURNAL).exists():
            raise LocalFault(f"The export into {folder} was interrupted.", "Repeat it.")
        if lacking := [name for name in (SUMS, DEFINITION) if not (folder / name).is_file()]:
            raise LocalFault(
                f"{folder / lacking[0]} is missing.",
                "Name a folder that `meshpacs collection export` has written.",
            )
        documents = (folder / DEFINITION, *(folder / "signed").glob("release-*.bin"))
        signed = SignedDocuments(*(file.read_bytes() for file in documents))
        listed = _read_sums(folder / SUMS)
        found = dict[str, _Hashed | None]()
        for path in listed:
            found[path] = _hash(folder / path)
            progress(len(found), len(listed))
        extra = set(_files_in(folder, folder)) - {*listed, SUMS}
        digest = sha256((folder / SUMS).read_bytes()).hexdigest()
    # Anybody can rewrite the sums, so each study's files must also give the root that was signed.
    studies: dict[str, list[InstanceEntry | None]] = {}
    for path, hashed in found.items():
        if path.startswith(f"{RELEASED}/"):
            study_path = "/".join(path.split("/")[:3])  # with the patient's and the study's folder
            studies.setdefault(study_path, []).append(hashed and hashed.entry)
    released: set[tuple[str, Digest]] = {
        (f"{RELEASED}/{folder_name(study.pseudonym)}/{folder_name(study.study_uid)}", study.root)
        for study in signed.offered
    }
    wrong = [
        path
        for path, entries in studies.items()
        if not all(entries) or (path, study_root(filter(None, entries))) not in released
    ]
    here = {path.rpartition("/")[2] for path in studies}
    absent = {folder_name(study.study_uid) for study in signed.offered} - here
    return VerificationView(
        id=signed.id,
        name=signed.definition.name,
        until=signed.definition.until,
        digest=digest,
        creator=signed.definition.creator.hex(),
        signers=tuple(
            Signer(
                item.source.hex(),
                item.release.clinic,
                item.release.number,
                len(item.release.offered),
            )
            for item in signed.releases
        ),
        files=len(listed),
        studies=tuple(sorted(here)),
        missing=tuple(path for path, hashed in found.items() if hashed is None),
        changed=tuple(
            path for path, hashed in found.items() if hashed and hashed.digest != listed[path]
        ),
        extra=tuple(sorted(extra)),
        not_as_signed=tuple(wrong),
        absent=tuple(sorted(absent)),
    )
