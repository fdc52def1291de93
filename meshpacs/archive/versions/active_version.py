"""Versions of a study's images: lists them side by side, and uses those that a user has chosen.

An image has several versions after a duplicate instance with other content. Which one is newer
follows from the order in which they were received. Versions that are not used are kept until a user
removes them.
"""

import sqlite3
import time
from collections.abc import Collection, Mapping
from functools import partial

from meshpacs.archive.context import Storage
from meshpacs.archive.deletion import remove_unused_contents
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.instance_header import Header, header_of, unpack
from meshpacs.archive.index.reader import entries, entries_of
from meshpacs.archive.index.stored_corrections import corrected_header, unpack_correction
from meshpacs.archive.index.writer import entry_of
from meshpacs.archive.versions.comparison import (
    REAL,
    UNDECIDED,
    Conflict,
    differing_elements,
    read_conflicts,
    read_version,
)
from meshpacs.archive.versions.conflicts import correct_study, mark_all_settled, settle
from meshpacs.archive.versions.exchange import exchange
from meshpacs.archive.versions.new_pixels import replace_pixels
from meshpacs.archive.versions.reindexing import reindex_study
from meshpacs.archive.versions.version_order import LAST_UNORDERED
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest, Micros
from meshpacs.common.instances import Content, VersionPair
from meshpacs.common.structs import Frozen, Mutable
from meshpacs.dataset.attributes import Value, stripped_text, tag_of
from meshpacs.dataset.header_scanner import PIXELS
from meshpacs.transcoding.corrections import is_same_image

COMPARE_S = 5.0
"""Seconds that `list_versions` may spend comparing versions, one image of each study."""

_NAMES = "SeriesNumber", "SeriesDescription", "InstanceNumber"

_WAITS = (
    "(conflict IN (SELECT conflict FROM new_versions)"
    " OR NOT EXISTS (SELECT 1 FROM settled WHERE sop_uid = c.sop_uid AND root = a.root))"
)


class Difference(Frozen):
    """An attribute that differs between two versions."""

    tag: int
    used: Value
    other: Value


class StudyVersions(Mutable):
    """The versions of one study's images."""

    study_uid: str
    undecided: int = 0
    """Images that wait for a decision."""
    kept: int = 0
    """Other versions that are kept after a decision."""
    replaced: int = 0
    """Those of the kept versions that new pixels have replaced, unless a user has chosen since."""
    unordered: bool = False
    """Whether it is unknown which of two versions is the newer one."""
    corrected: bool = False
    """Whether the study is shown with other metadata than its files have."""
    came_from: str = ""
    arrived_us: Micros = 0
    """When the first of the other versions arrived, or the correction."""
    same_image: bool | None = None
    """Whether only the metadata differs, in the first image; None if they were not compared."""
    differences: tuple[Difference, ...] = ()


def list_versions(storage: Storage) -> tuple[StudyVersions, ...]:
    """The studies whose images have several versions, or whose metadata was corrected."""
    with storage.index.reading() as con:
        found, first = _find(con)
    until = time.monotonic() + COMPARE_S
    for conflict in reversed(first.values()):  # the latest are the most interesting
        if time.monotonic() > until:
            break
        _compare(storage, found[conflict.study_uid], conflict)
    return tuple(found.values())


def _find(con: sqlite3.Connection) -> tuple[dict[str, StudyVersions], dict[str, Conflict]]:
    """The studies with several versions, and for each one undecided conflict."""
    settled = set(con.execute("SELECT sop_uid, root FROM settled"))
    found: dict[str, StudyVersions] = {}
    senders = dict(con.execute("SELECT conflict, came_from FROM new_versions WHERE is_activated"))
    first: dict[str, Conflict] = {}
    (last_unordered,) = con.execute(f"SELECT {LAST_UNORDERED}").fetchone()
    for conflict in read_conflicts(con, f"{REAL} ORDER BY conflict"):
        study_uid = conflict.study_uid
        study = found.setdefault(study_uid, StudyVersions(study_uid))
        study.unordered |= max(conflict.aside.number, conflict.visible.number) <= last_unordered
        if not study.arrived_us:
            study.came_from = conflict.came_from
            study.arrived_us = conflict.arrived_us
        if (conflict.sop_uid, conflict.aside.content.root) in settled:
            study.kept += 1
            if conflict.number in senders:
                study.replaced += 1
                study.came_from = senders[conflict.number]
                study.arrived_us = conflict.arrived_us
        else:
            study.undecided += 1
            first.setdefault(study_uid, conflict)
    for study_uid, conflict in first.items():
        found[study_uid].came_from = conflict.came_from
        found[study_uid].arrived_us = conflict.arrived_us
    rows = con.execute(
        "SELECT study_uid, correction, came_from, at_us FROM corrections WHERE applies"
        " AND EXISTS (SELECT 1 FROM studies WHERE study_uid = corrections.study_uid)"
        " ORDER BY at_us"
    )
    for study_uid, packed, came_from, at_us in rows:
        study = found.setdefault(study_uid, StudyVersions(study_uid))
        study.corrected = True
        if not (study.undecided or study.replaced):
            study.came_from = came_from
            study.arrived_us = at_us
            study.same_image = True
            rule = unpack_correction(packed)[0]
            study.differences = tuple(
                Difference(tag, new, old)
                for tag, old, new in rule.changes
                if old != new and tag in rule.old_values
            )
    return found, first


def _compare(storage: Storage, study: StudyVersions, conflict: Conflict) -> None:
    """Compare the versions of one image, and record how they differ."""
    differing = differing_elements(storage, conflict)
    used, other = (
        read_version(storage, conflict, version) for version in (conflict.visible, conflict.aside)
    )
    if differing is None or used is None or other is None:
        return
    with storage.index.reading() as con:
        used = corrected_header(con, used)
        other = corrected_header(con, other)
    study.same_image = is_same_image(differing)
    study.differences = tuple(
        Difference(tag, used.record.get(tag, ()), other.record.get(tag, ()))
        for tag in sorted(differing & (used.record.keys() | other.record.keys()))
    )


def _open_to_choice(con: sqlite3.Connection, study_uid: str) -> tuple[list[Conflict], bool]:
    """The conflicts that a choice is about, and whether they wait for it.

    Earlier choices in a study stay while any conflict waits. Otherwise a choice revises them.
    """
    of_study = f"study_uid = ? AND {REAL}"
    waiting = read_conflicts(con, f"{of_study} AND {_WAITS} ORDER BY conflict", study_uid)
    return waiting or read_conflicts(con, f"{of_study} ORDER BY conflict", study_uid), bool(waiting)


def version_pairs(con: sqlite3.Connection, study_uid: str) -> list[VersionPair]:
    """The versions between which `use_versions` chooses."""
    pairs = []
    undecided = read_conflicts(con, f"study_uid = ? AND {UNDECIDED}", study_uid)
    numbers = {conflict.number for conflict in undecided}
    for conflict in _open_to_choice(con, study_uid)[0]:
        series, image, other = con.execute(
            "SELECT s.record, i.record, c.record FROM conflicts c JOIN instances i USING (sop_uid)"
            " JOIN series s USING (series) WHERE conflict = ?",
            (conflict.number,),
        ).fetchone()
        (active,) = entries_of(con, study_uid, [conflict.sop_uid])
        inactive = entry_of(header_of(unpack(other)), conflict.aside.content)
        record = {**unpack(series), **unpack(image)}
        names = {keyword: stripped_text(record, tag_of(keyword)) for keyword in _NAMES}
        pairs.append(
            VersionPair(
                names,
                active,
                inactive,
                is_first_active=not conflict.is_earlier,
                is_undecided=conflict.number in numbers,
            )
        )
    return pairs


def use_versions(
    storage: Storage, study_uid: str, *, newer: bool, only: Collection[Digest] = ()
) -> int:
    """Use the newest or the first versions of a study's images; returns the number of images.

    `only` limits the choice to the conflicts whose inactive versions have these roots.

    A choice among duplicate instances keeps the study's correction, unless newer metadata replaces
    it. If there is no such choice to make, the correction counts as the newer version.

    Raises:
        LocalFault: there is only one version.
    """
    with storage.index.reading() as con:
        conflicts, are_waiting = _open_to_choice(con, study_uid)
        corrected = con.execute(
            "SELECT 1 FROM corrections WHERE study_uid = ?", (study_uid,)
        ).fetchone()
    if not conflicts and corrected is None:
        raise LocalFault(
            "There is only one version of the study {uid}.",
            "`meshpacs conflicts` lists studies with several.",
        ).format(uid=study_uid)
    if only:
        conflicts = [conflict for conflict in conflicts if conflict.aside.content.root in only]
    chosen = _to_activate(conflicts, newer=newer)
    replaced: Collection[Conflict] = chosen.values()
    if newer and _is_whole(storage, study_uid, chosen) and correct_study(storage, replaced):
        older = [conflict for conflict in conflicts if conflict != chosen.get(conflict.sop_uid)]
        storage.index.write(partial(_note_chosen, older))
        return len(chosen)

    with_other_pixels = {
        conflict for conflict in replaced if _may_differ_in_pixels(storage, conflict)
    }
    keeps_correction = are_waiting or bool(only) or (bool(replaced) and not newer)

    def change(tx: IndexTransaction, headers: Mapping[int, Header]) -> None:
        if not keeps_correction:
            tx.con.execute(
                "UPDATE corrections SET applies = ?, at_us = ?, published = 0 WHERE study_uid = ?",
                (newer, wall_us(), study_uid),
            )
        _note_chosen(conflicts, tx)
        for conflict in replaced:
            activate = replace_pixels if conflict in with_other_pixels else exchange
            activate(storage, tx, conflict, headers)

    reindex_study(storage, study_uid, change)
    return len({conflict.sop_uid for conflict in conflicts})


def _to_activate(conflicts: Collection[Conflict], *, newer: bool) -> dict[str, Conflict]:
    """The conflict with each image's newest or first version, if that is inactive, by its UID."""
    chosen: dict[str, Conflict] = {}
    for conflict in conflicts:
        best = chosen.get(conflict.sop_uid)
        used = conflict.visible.number if best is None else best.aside.number
        if (conflict.aside.number > used) is newer:
            chosen[conflict.sop_uid] = conflict
    return chosen


def _note_chosen(conflicts: Collection[Conflict], tx: IndexTransaction) -> None:
    mark_all_settled(conflicts, tx)
    numbers = [(conflict.number,) for conflict in conflicts]
    tx.con.executemany("DELETE FROM new_versions WHERE conflict = ?", numbers)


def _may_differ_in_pixels(storage: Storage, conflict: Conflict) -> bool:
    differing = differing_elements(storage, conflict)
    return differing is None or not differing.isdisjoint(PIXELS)


def _is_whole(storage: Storage, study_uid: str, sop_uids: Collection[str]) -> bool:
    """Whether these are all instances of a study."""
    with storage.index.reading() as con:
        return {entry.sop_uid for entry in entries(con, study_uid)} == set(sop_uids)


def follow_manifests(
    storage: Storage,
    study_uid: str,
    listed: Collection[tuple[str, Content]],
    others: Collection[tuple[str, Content]],
) -> int:
    """Activate the versions that the owners of a study use.

    Returns how many changed, without those that need no decision anyway.

    `listed` are SOP Instance UIDs with the contents that the manifests make valid (protocol 9.2).
    `others` are the contents that lost against them. Instances that were received directly stay as
    they are.
    """
    with storage.index.reading() as con:
        conflicts = [
            conflict
            for conflict in read_conflicts(
                con, f"study_uid = ? AND NOT i.own AND {REAL}", study_uid
            )
            if (conflict.sop_uid, conflict.aside.content) in listed
        ]

    def change(tx: IndexTransaction, headers: Mapping[int, Header]) -> None:
        for conflict in conflicts:
            exchange(storage, tx, conflict, headers)
            if (conflict.sop_uid, conflict.visible.content) in others:  # some clinic still uses it
                tx.con.execute(
                    "DELETE FROM settled WHERE sop_uid = ? AND root = ?",
                    (conflict.sop_uid, conflict.visible.content.root),
                )

    if conflicts:
        reindex_study(storage, study_uid, change)
    former = ((conflict.sop_uid, conflict.visible.content) for conflict in conflicts)
    return len(conflicts) - len(settle(storage, filter(others.__contains__, former)))


def remove_versions(storage: Storage, study_uid: str) -> int:
    """Remove the versions of a study's images that are not used; returns their number.

    Raises:
        LocalFault: some images wait for a decision.
    """

    def remove(tx: IndexTransaction) -> int:
        conflicts = read_conflicts(tx.con, f"study_uid = ? AND {REAL}", study_uid)
        settled = set(tx.con.execute("SELECT sop_uid, root FROM settled"))
        if not settled.issuperset(
            (conflict.sop_uid, conflict.aside.content.root) for conflict in conflicts
        ):
            raise LocalFault(
                "The study {uid} has duplicate instances for which no version was chosen.",
                "Choose first, with `--use newer` or `--use first`.",
            ).format(uid=study_uid)
        numbers = [(conflict.number,) for conflict in conflicts]
        tx.con.executemany("DELETE FROM conflicts WHERE conflict = ?", numbers)
        remove_unused_contents(tx, storage.blobs, [conflict.aside.number for conflict in conflicts])
        return len(conflicts)

    return storage.index.write(remove)
