"""The table `added_series`: the manifests' marks of additions (PROTOCOL 11.11), for use in SQL.

The signed manifests are the only source. The rows are made whenever a manifest is stored.
"""

import json
import sqlite3
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

import msgspec

from meshpacs.archive.index.instance_header import Header, unpack
from meshpacs.archive.index.program_results import mark_results
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.attributes import Record


def is_received(*, study: str = "studies", node: str = "?2") -> str:
    """SQL condition: an instance was received here, and is not an addition.

    The query must join `instances` and `series`. `study` is its name for the table of studies, and
    `node` is an SQL expression for this node's id. `node/ownership/ownership.py` has the rules.
    """
    return (
        f"own AND NOT EXISTS (SELECT 1 FROM added_series a WHERE a.study_uid = {study}.study_uid"  # noqa: S608
        f" AND signer = {node} AND a.series_uid = series.series_uid AND owner IS NOT NULL)"
    )


IS_RECEIVED = is_received()
"""The condition for a query of `INSTANCES` in which parameter 2 is this node."""

INSTANCES = "studies JOIN series USING (study) JOIN instances USING (series)"


class _Manifest(msgspec.Struct, array_like=True):
    """The encoding of `mesh.fetching.manifest.Manifest`, of which only the marks are decoded."""

    origin: msgspec.Raw
    study_uid: msgspec.Raw
    version: msgspec.Raw
    previous: msgspec.Raw
    roster_head: msgspec.Raw
    entries: msgspec.Raw
    additions: "list[_Mark] | None" = None
    results: list[bytes] | None = None


class _Mark(msgspec.Struct, array_like=True):
    series_uid: str
    owners: list[tuple[bytes, int]]


class _Signed(msgspec.Struct, array_like=True):
    """The encoding of `mesh.fetching.competing_manifests.write_stored`."""

    manifest: bytes
    signature: bytes = b""
    competing: tuple[bytes, ...] = ()


def _versions(signed: bytes) -> list[_Manifest]:
    """Decode a stored manifest and its competing versions, the newest first."""
    decode = msgspec.msgpack.decode
    newest = decode(signed, type=_Signed)
    versions = newest, *(decode(version, type=_Signed) for version in newest.competing)
    return [decode(version.manifest, type=_Manifest) for version in versions]


def index_marks(con: sqlite3.Connection, study_uid: str, signer: bytes, signed: bytes) -> None:
    """Add the rows of a manifest that has just been stored. Triggers remove the former ones.

    Each series has the mark of the newest version that lists or marks it.
    """
    decode = msgspec.msgpack.decode
    entries = list[InstanceEntry]()
    found = dict[str, _Mark]()
    try:
        manifests = _versions(signed)
        if results := [root for manifest in manifests for root in manifest.results or ()]:
            mark_results(con, study_uid, results, signer)
        if not any(manifest.additions for manifest in manifests):
            return
        for manifest in manifests:
            known = {*found, *(entry.series_uid for entry in entries)}
            found |= {
                added.series_uid: added
                for added in manifest.additions or ()
                if added.series_uid not in known
            }
            entries += decode(manifest.entries, type=list[InstanceEntry])
    except msgspec.DecodeError:
        return  # its readers report a damaged manifest
    added = {mark.series_uid for mark in found.values() if mark.owners}
    is_all = bool(added) and all(entry.series_uid in added for entry in entries)
    rows = [
        (study_uid, signer, mark.series_uid, owner, is_all)
        for mark in found.values()
        for owner in dict(mark.owners) or [None]
    ]
    con.executemany("INSERT INTO added_series VALUES (?, ?, ?, ?, ?)", rows)


def listed_origins(con: sqlite3.Connection, study_uid: str) -> tuple[NodeId, ...]:
    """The origins that a study belongs to according to its stored manifests, sorted."""
    rows = con.execute("SELECT origin FROM origins WHERE study_uid = ?", (study_uid,))
    return tuple(sorted({NodeId(origin) for (origin,) in rows}))


def origins_of_instances(
    con: sqlite3.Connection, study_uid: str, sop_uids: set[str]
) -> set[NodeId]:
    """A study's `listed_origins`, except those whose manifests have none of these instances."""
    origins = set(listed_origins(con, study_uid))
    manifests = "SELECT origin, signed FROM manifests WHERE study_uid = ?"
    for origin, signed in con.execute(manifests, (study_uid,)).fetchall():
        with suppress(msgspec.DecodeError):  # its readers report a damaged manifest
            if sop_uids.isdisjoint(_listed_uids(signed)):
                origins.discard(origin)
    return origins


def _listed_uids(signed: bytes) -> set[str]:
    return {
        entry.sop_uid
        for manifest in _versions(signed)
        for entry in msgspec.msgpack.decode(manifest.entries, type=list[InstanceEntry])
    }


def is_added(con: sqlite3.Connection, header: Header) -> bool:
    """Whether any manifest marks an instance's series as an addition."""
    query = "SELECT 1 FROM added_series WHERE study_uid = ? AND series_uid = ? AND owner NOT NULL"
    return con.execute(query, (header.study_uid, header.series_uid)).fetchone() is not None


class Marks(NamedTuple):
    """The UIDs of the series that one node has marked in a study."""

    added: frozenset[str]
    undecided: frozenset[str]


def marks(con: sqlite3.Connection, study_uid: str, signer: NodeId) -> Marks:
    rows = con.execute(
        "SELECT series_uid, owner FROM added_series WHERE study_uid = ? AND signer = ?",
        (study_uid, signer),
    ).fetchall()
    return Marks(
        added=frozenset(uid for uid, owner in rows if owner),
        undecided=frozenset(uid for uid, owner in rows if not owner),
    )


def studies_added_by(con: sqlite3.Connection, signer: NodeId) -> list[str]:
    """The studies in which a node has marked additions, even if they are no longer here."""
    query = "SELECT DISTINCT study_uid FROM added_series WHERE signer = ? AND owner IS NOT NULL"
    return [uid for (uid,) in con.execute(query, (signer,))]


def undecided_studies(
    con: sqlite3.Connection, most: int, among: Iterable[str] | None = None, *, node: NodeId
) -> list[str]:
    """The newest studies here in which this node has undecided series, the oldest first."""
    chosen = "?3 IS NULL" if among is None else "study_uid IN (SELECT value FROM json_each(?3))"
    rows = con.execute(
        "SELECT study_uid FROM added_series CROSS JOIN studies USING (study_uid)"  # noqa: S608
        f" WHERE signer = ?1 AND owner IS NULL AND {chosen}"
        " GROUP BY study_uid ORDER BY max(study) DESC LIMIT ?2",
        (node, most, None if among is None else json.dumps(list(among))),
    ).fetchall()
    return [uid for (uid,) in reversed(rows)]


class Traces(NamedTuple):
    """The signs in the index that a received instance may not be this clinic's."""

    manifests: str
    """The versions of the other nodes' manifests of its study; empty if there are none."""
    has_marks: bool
    is_staged: bool
    """Whether the instance is part of a fetch that has not ended."""


def traces(con: sqlite3.Connection, study_uid: str, sop_uid: str, node: NodeId) -> Traces:
    manifests, has_marks, is_staged = con.execute(
        "SELECT (SELECT group_concat(version) FROM manifests"
        "  WHERE study_uid = ?1 AND origin != ?2),"
        " EXISTS (SELECT 1 FROM added_series WHERE study_uid = ?1 AND signer = ?2),"
        " EXISTS (SELECT 1 FROM stages CROSS JOIN staged USING (selection) WHERE sop_uid = ?3)",
        (study_uid, node, sop_uid),
    ).fetchone()
    return Traces(manifests or "", bool(has_marks), bool(is_staged))


def copied_records(con: sqlite3.Connection, study_uid: str) -> list[Record]:
    """The image-level attributes of each instance of a study that is here as a copy."""
    query = f"SELECT instances.record FROM {INSTANCES} WHERE study_uid = ? AND NOT own"  # noqa: S608
    return [unpack(record) for (record,) in con.execute(query, (study_uid,))]
