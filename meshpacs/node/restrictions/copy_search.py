"""`CopySearch`: asks the members for this clinic's studies of restricted patients.

It finds studies that were deleted here, or received after the backup that was restored. The
manifests of the holders also name the other owners of a study.

A holder shows a study with two owners under only one of their Patient IDs. So if such a study was
deleted here, its Patient ID is read from the header of this clinic's version at a holder.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import filterfalse
from typing import NamedTuple

import trio

from meshpacs.archive.index.instance_header import WANTED
from meshpacs.archive.index.stored_corrections import Rule, find_rule
from meshpacs.common.errors import PeerFault, Refused, Unavailable
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import DIGEST_BYTES, InstanceEntry, content_root, leaf, leaf_count
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, Mutable, field, replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    Record,
    stripped_text,
)
from meshpacs.dataset.byte_stream import window_for
from meshpacs.dataset.character_sets import default_codec
from meshpacs.dataset.header_scanner import ScannerUpToPixels
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.fetching.manifest import StudyManifests, shares
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.protocol.messages import Chunk, Leaves
from meshpacs.mesh.signed_notes.study_notes import SignedNote
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import ask_members
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.person import patient_id_in
from meshpacs.node.search.finder import ask_for_own_studies
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.query import Query, QueryPurpose, Status

AT_ONCE = 32
"""Values in one query, and studies in one request for manifests."""

MANIFESTS_S = 10.0
"""Seconds that holders have to send their manifests."""

HEADER_CHUNKS = 64
"""Chunks that are read to find the end of an instance's header."""


class FoundCopies(Mutable):
    """The result of a search."""

    studies: set[tuple[str, PatientId, NodeId]] = field(default_factory=set)
    """Each study, its Patient ID, and its origin: this node or a predecessor."""
    foreign: set[tuple[PatientId, NodeId]] = field(default_factory=set)
    """Patient ID and origin of the studies that only other clinics own."""
    unheard: set[NodeId] = field(default_factory=set)


class _Shown(NamedTuple):
    """A study as a holder shows it."""

    holder: NodeId
    study_uid: str
    patient: PatientId


class _Version(NamedTuple):
    """This clinic's version of a study, and the instance whose header stands for it."""

    study_uid: str
    origin: NodeId
    entry: InstanceEntry


class CopySearch(Component):
    """Finds copies, and stores the manifests of their other owners."""

    _context: NodeContext
    _manifests: ManifestStore
    _ownership: Ownership
    _notes: NoteStore
    _rules_in_force: Callable[[str], Sequence[tuple[SignedNote, Rule]]]
    """Returns the corrections of a study, which need not be here."""

    def __post_init__(self) -> None:
        self._headers: dict[Digest, Record] = {}
        """By root, the headers that were read for `_versions`."""

    async def find(self, numbers: Sequence[str], study_uids: Sequence[str] = ()) -> FoundCopies:
        """Find this clinic's studies with these Patient IDs or UIDs at other members.

        Raises:
            Unavailable: the mesh could not be asked.
        """
        context = self._context
        found = FoundCopies()
        held: dict[NodeId, dict[str, PatientId]] = {}
        deleted = await context.executor.read(self._deleted)
        shown = await self._shown(PATIENT_ID, numbers, found)
        shown += await self._shown(STUDY_INSTANCE_UID, study_uids, found)
        for row in await self._shown(STUDY_INSTANCE_UID, deleted, found, ISSUER_OF_PATIENT_ID):
            if not row.patient.issuer or row.patient.issuer != context.config.config.issuer:
                shown.append(row)  # it may have an owner that this node has never heard of
        for holder, uid, patient in shown:
            held.setdefault(holder, {}).setdefault(uid, patient)
        ask = partial(self._ask, held, found)
        failed = await ask_members(context.connections, held, ask, MANIFESTS_S, "holder_silent")
        found.unheard |= {node for node in failed if failed[node] is not None}
        versions = await context.executor.read(self._versions, deleted)
        found.unheard |= await self._fetch_headers(versions, held)
        for uid, origin, entry in versions:
            if (header := self._headers.get(entry.root)) is not None:
                patient = await context.executor.read(self._corrected_id, uid, header)
                if patient.number in numbers:
                    found.studies.add((uid, patient, origin))
        found.unheard.discard(context.node)
        return found

    async def _shown(
        self, tag: int, values: Sequence[str], found: FoundCopies, *returns: int
    ) -> list[_Shown]:
        """The other members' studies with one of these values. Adds to `found.unheard`."""
        context = self._context
        shown = []
        for at in range(0, len(values), AT_ONCE):
            if found.unheard.issuperset(context.other_archives()):
                break
            key = tag, tuple(values[at : at + AT_ONCE])
            query = Query(Level.STUDY, (key,), returns=(PATIENT_ID, *returns))
            if tag == STUDY_INSTANCE_UID:  # also where another owner lets nobody browse
                query = replace(query, purpose=QueryPurpose.ADMIN)
            rows, report = await ask_for_own_studies(context, query)
            found.unheard |= {m.node for m in report.asked if m.status is not Status.ANSWERED}
            for holder in rows.keys() - {context.node}:
                for record in (row.record for row in rows[holder]):
                    uid = stripped_text(record, STUDY_INSTANCE_UID)
                    shown.append(_Shown(holder, uid, patient_id_in(record)))
        return shown

    # ------------------------------------------------------------ deleted studies with two owners

    def _deleted(self) -> list[str]:
        """This clinic's absent studies, unless it has erased or restricted them. For threads."""
        archive = self._context.archive
        notes = self._notes.table.notes
        ours = self._context.node, *archive.visibility.predecessors()

        def is_withdrawn(uid: str) -> bool:
            study = self._notes.digest(uid)
            erasures = filter(None, (notes.erased(study, origin) for origin in ours))
            return any(erasure.whole or erasure.version for erasure in erasures) or any(
                signed.note.by in ours for signed in notes.restrictions(study)
            )

        return sorted(filterfalse(is_withdrawn, archive.absent_studies_from(ours)))

    def _versions(self, study_uids: Sequence[str]) -> list[_Version]:
        """This clinic's versions of those studies that have a second origin. For worker threads."""
        ownership = self._ownership
        return [
            _Version(uid, origin, min(entries, key=lambda entry: entry.size_bytes))
            for uid in study_uids
            if len(ownership.listed_origins(uid)) > 1
            for origin, entries in ownership.origins(uid).items()
            if ownership.is_ours(origin)
        ]

    async def _fetch_headers(
        self, versions: Sequence[_Version], held: Mapping[NodeId, Collection[str]]
    ) -> set[NodeId]:
        """Get the headers that are not known yet. Returns the holders that still owe one."""

        def lacking(holder: NodeId) -> list[InstanceEntry]:
            entries = (version.entry for version in versions if version.study_uid in held[holder])
            return [entry for entry in entries if entry.root not in self._headers]

        async def read(link: Link) -> None:
            client = BulkClient(link)
            codec = default_codec(self._context.config.config.default_charset)
            for entry in lacking(link.peer):
                if header := await _read_header(client, entry, codec):
                    self._headers[entry.root] = header

        roots = {version.entry.root for version in versions}
        self._headers = {root: self._headers[root] for root in roots & self._headers.keys()}
        holders = list(filter(lacking, held))
        connections = self._context.connections
        failed = await ask_members(connections, holders, read, MANIFESTS_S, "holder_silent")
        return {holder for holder in holders if failed[holder] is not None and lacking(holder)}

    def _corrected_id(self, study_uid: str, header: Record) -> PatientId:
        """The Patient ID in a header, after this clinic's corrections. For worker threads."""
        own = [
            (signed.note, rule)
            for signed, rule in self._rules_in_force(study_uid)
            if signed.by_founder or self._ownership.is_ours(signed.note.by)
        ]
        own.sort(key=lambda pair: (pair[0].at_s, pair[0].number), reverse=True)
        rule = find_rule(tuple(rule for _, rule in own), header)
        return patient_id_in(header if rule is None else header | rule.values)

    # ------------------------------------------------------------ manifests

    async def _ask(
        self, held: Mapping[NodeId, Mapping[str, PatientId]], found: FoundCopies, link: Link
    ) -> None:
        client = BulkClient(link)
        patients = held[link.peer]
        for at in range(0, len(patients), AT_ONCE):
            uids = list(patients)[at : at + AT_ONCE]
            for uid, received in zip(uids, await client.manifests(uids), strict=True):
                origins = await trio.to_thread.run_sync(self._keep, link.peer, uid, received)
                if ours := list(filter(self._ownership.is_ours, origins)):
                    found.studies |= {(uid, patients[uid], origin) for origin in ours}
                else:
                    found.foreign |= {(patients[uid], origin) for origin in origins}

    def _keep(self, holder: NodeId, uid: str, received: StudyManifests) -> Collection[NodeId]:
        """Store a study's manifests if this clinic owns it, and return its origins.

        This node's own manifest is left out, or the study would count as deleted here on purpose.
        """
        manifests = self._manifests.check(uid, received, holder).manifests
        origins = {
            *(
                share.origin
                for manifest in manifests
                for share in shares(manifest)
                if share.entries
            ),
            *self._ownership.origins(uid),
        }
        if any(map(self._ownership.is_ours, origins)):
            others = [signed for signed in received.signed if not self._manifests.is_own(signed)]
            self._manifests.keep(uid, [others])
        return origins


async def _read_header(client: BulkClient, entry: InstanceEntry, codec: str) -> Record | None:
    """Read an instance's header at a holder, without storing it. None if it has no such instance.

    Raises:
        Unavailable: the holder has the instance, but it cannot be read.
    """
    await client.want_leaves([entry.root])
    listed = await client.next()
    if not isinstance(listed, Leaves) or not listed.leaves:
        return None
    if content_root(entry.size_bytes, listed.leaves) != entry.root:
        raise PeerFault("A list of leaves does not fit its root.")
    data = bytearray()

    def scan() -> Record:
        def read(offset: int, count: int) -> bytes:
            return bytes(data[offset : offset + count])

        window = window_for(entry.transfer_syntax, read, len(data))
        return ScannerUpToPixels(window, codec).run(WANTED, entry.transfer_syntax)

    for index in range(min(leaf_count(entry.size_bytes), HEADER_CHUNKS)):
        await client.want_chunks([(entry.root, index, 1)])
        if not isinstance(chunk := await client.next(), Chunk):
            break
        if leaf(chunk.data) != listed.leaves[index * DIGEST_BYTES : (index + 1) * DIGEST_BYTES]:
            raise PeerFault("A chunk does not fit its digest.")
        data += chunk.data
        with suppress(Refused):  # the header goes on
            return await trio.to_thread.run_sync(scan)
    raise Unavailable("A holder has not sent the header of an instance.")
