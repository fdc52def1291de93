"""Finds the metadata of a study at all clinics, without fetching the images.

It comes from the index, or from other holders.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import chain
from math import inf
from typing import Any

import msgspec
import trio

from meshpacs.archive.metadata import SeriesMetadata, read_lines
from meshpacs.common.errors import PeerFault, Refused
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Component, Frozen
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID, stripped_text
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_plan import ASSUMED_BYTES_S
from meshpacs.mesh.fetching.metadata_client import request_metadata
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import NoAnswer, ask_members
from meshpacs.node.outgoing.entry_cache import EntryCache
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.node.outgoing.late_series_checks import HolderChecks
from meshpacs.node.outgoing.local_studies import LocalStudies
from meshpacs.query.merge import holders_in_order
from meshpacs.query.query import CompletenessReport, Row
from meshpacs.transcoding.relabelling import Label

Holdings = dict[NodeId, tuple[InstanceEntry, ...]]

SMALL_BYTES = 16 * 1024
"""Compressed metadata of fewer bytes is read without a thread."""


_ID_KEY = f"{PATIENT_ID:08X}"
_ISSUER_KEY = f"{ISSUER_OF_PATIENT_ID:08X}"


class StudyMetadata(Frozen):
    """The metadata of the selected images of a study."""

    own: tuple[SeriesMetadata, ...]
    received: tuple[bytes, ...]
    """Compressed metadata that other members have sent."""
    wanted: frozenset[str]
    """SOP Instance UIDs of the images."""
    report: CompletenessReport | None = None
    """The members that were asked; None if none had to be."""
    not_sent: frozenset[str] = frozenset()
    """Images at other members for which neither the metadata nor the file has arrived."""
    issuers: Sequence[Label] = ()
    """The labels that give a stranger's images their issuer."""

    @property
    def reasons(self) -> dict[str, str]:
        """Why images are left out, by their SOP Instance UIDs."""
        found = dict.fromkeys(sorted(self.not_sent), "It could not be fetched from any member.")
        return found | {uid: why for series in self.own for uid, why in series.reasons.items()}

    @property
    def is_small(self) -> bool:
        """Whether reading all documents is so quick that it needs no thread."""
        return not self.received and sum(len(block.compressed) for block in self.own) < SMALL_BYTES

    @property
    def missing(self) -> int:
        """Number of images that are left out."""
        return len(self.reasons)

    def documents(self) -> Iterator[bytes]:
        """Each image once, as DICOM JSON. A `BulkDataURI` is relative to the study's address."""
        documents = self._stored_documents()
        return map(self._with_issuer, documents) if self.issuers else documents

    def _with_issuer(self, document: bytes) -> bytes:
        image = msgspec.json.decode(document, type=dict[str, Any])
        for label in self.issuers:
            has_id = image.get(_ID_KEY, {}).get("Value") == list(label.stored[PATIENT_ID])
            if has_id and not image.get(_ISSUER_KEY, {}).get("Value"):
                image[_ISSUER_KEY] = {"vr": "LO", "Value": label.stored[ISSUER_OF_PATIENT_ID]}
        return msgspec.json.encode(dict(sorted(image.items())))

    def _stored_documents(self) -> Iterator[bytes]:
        left = set(self.wanted)
        for series in self.own:
            for sop_uid, document in series.instances():
                if sop_uid in left:
                    left.remove(sop_uid)
                    yield document
        for compressed in self.received:
            for sop_uid, document in read_lines(compressed):
                if sop_uid in left:
                    left.remove(sop_uid)
                    # Encoded again, so that it is valid, and addresses can be recognized.
                    yield msgspec.json.encode(msgspec.json.decode(document, type=dict[str, object]))


class MetadataFinder(Component):
    _context: NodeContext
    _local_studies: LocalStudies
    _checks: HolderChecks
    _fetcher: FetchManager
    """Gets the images from holders that send no metadata."""
    _entry_cache: EntryCache

    async def find(
        self,
        open_study: Callable[[], Awaitable[OpenStudy]],
        selection: Selection,
        *,
        can_warn: bool,
        for_client: bool,
    ) -> StudyMetadata:
        """The metadata of a study, or of some of its series or instances.

        Raises:
            NoHolderFound: no member that answered holds any.
            MeshError: the index cannot be read, or the mesh cannot be asked.
        """
        if selection.instances:
            # Read before the archive, because a fetch may end in between.
            staged = self._fetcher.staged(selection)
            for here in (await self._own(selection), staged):
                if len(here) == len(selection.instances):
                    return await self._result(open_study, selection, here, {}, (), None)
        elif self._context.is_only_member and (own := await self._own(selection)):
            return await self._result(open_study, selection, own, {}, (), None)
        study = selection.study_uid
        local = await self._local_studies.get(study)
        with (
            nullcontext() if local.has_all(selection) else self._context.connections.pacer.slowed()
        ):
            checked, local = await self._checks.check(
                local, selection, can_warn=can_warn, for_client=for_client
            )
            holdings = await self._holdings(study, tuple(checked.differing))
        report = (await self._checks.with_holdings(checked, local, holdings)).report
        own = selection.of(local.stored)
        lacking, holders = _lacking(selection, own, holdings)
        elsewhere = dict(lacking)
        received: list[bytes] = []
        of_our_version = self._with_our_patient(checked.rows, holders)
        for holder, entries in holders.items():
            if holder not in of_our_version:
                continue
            series = sorted({entry.series_uid for entry in entries if entry.sop_uid in lacking})
            if series:
                received += await self._receive(holder, study, series, lacking)
        if lacking or not (own or received):
            await self._fetch(selection, lacking.values())
            own = await self._own(selection)

        async def open_with_rows() -> OpenStudy:
            opened = await open_study()
            opened.rows = [row for rows in checked.rows.values() for row in rows]
            return opened

        return await self._result(
            open_with_rows, selection, own, elsewhere, tuple(received), report
        )

    def _with_our_patient(
        self, rows: Mapping[NodeId, tuple[Row, ...]], holders: Collection[NodeId]
    ) -> set[NodeId]:
        """The holders whose metadata has a Patient ID with which the study is listed here.

        The other holders' instances are fetched, since an owner gives them its own patient.
        """
        context = self._context
        numbers = {
            node: {stripped_text(row.record, PATIENT_ID) for row in some} - {""}
            for node, some in rows.items()
        }
        candidates = context.node, *holders_in_order(rows, context.listed_ids.get)
        listed = next(filter(None, map(numbers.get, candidates)), set())
        return {node for node in holders if numbers.get(node, set()) <= listed}

    async def _own(self, selection: Selection) -> tuple[InstanceEntry, ...]:
        """The selected images that are here."""
        if selection.instances:
            return selection.of(await self._entry_cache.entries(selection))
        (series,) = selection.series if len(selection.series) == 1 else ("",)
        read = partial(self._context.archive.study_entries, selection.study_uid, series)
        return selection.of(await self._context.executor.read(read))

    async def _holdings(self, study_uid: str, holders: Sequence[NodeId]) -> Holdings:
        """The images of those holders that list them in time, the fastest holder first."""
        found = await self._fetcher.holdings([(study_uid, holders)]) if holders else {}
        speed_of = self._context.connections.recent_bytes_s
        listing = [node for node, _ in found]
        listing.sort(key=lambda node: speed_of(node) or ASSUMED_BYTES_S, reverse=True)
        return {node: found[node, study_uid] for node in listing}

    async def _receive(
        self,
        holder: NodeId,
        study_uid: str,
        series: Sequence[str],
        lacking: dict[str, InstanceEntry],
    ) -> list[bytes]:
        """Request series from a holder, and remove their images from `lacking`."""

        async def ask(link: Link) -> list[bytes]:
            received = await request_metadata(link, study_uid, series)
            try:
                sent = [await trio.to_thread.run_sync(_uids, block) for block in received]
            except Refused as fault:
                raise PeerFault(fault.what) from fault
            for sop_uid in chain.from_iterable(sent):
                lacking.pop(sop_uid, None)
            return received

        connections = self._context.connections
        (found,) = (
            await ask_members(
                connections, [holder], ask, inf, "metadata_not_received", is_large=True
            )
        ).values()
        return [] if isinstance(found, NoAnswer) else found

    async def _fetch(self, selection: Selection, lacking: Collection[InstanceEntry]) -> None:
        """Fetch the image files themselves, instead of their metadata.

        Raises:
            NoHolderFound: nobody has any.
        """
        if lacking and not selection.instances:
            series = frozenset(entry.series_uid for entry in lacking)
            selection = Selection(selection.study_uid, series)
        async with self._fetcher.fetch(selection) as following:
            await following.fetch.ended.wait()
            if isinstance(following.fetch.fault, NoHolderFound):
                raise following.fetch.fault

    async def _result(
        self,
        open_study: Callable[[], Awaitable[OpenStudy]],
        selection: Selection,
        own: Sequence[InstanceEntry],
        elsewhere: Mapping[str, InstanceEntry],
        received: tuple[bytes, ...],
        report: CompletenessReport | None,
    ) -> StudyMetadata:
        """Read the local metadata, and merge it with the metadata received from other members."""
        opened = await open_study()

        def work() -> tuple[SeriesMetadata, ...]:
            if selection.instances:
                return (opened.instance_metadata(own),)
            series = sorted({entry.series_uid for entry in own})
            return tuple(map(opened.series_metadata, series))

        found = await self._context.executor.read(work)
        here = {entry.sop_uid for entry in own}
        sent = {uid for block in received for uid in await trio.to_thread.run_sync(_uids, block)}
        wanted = here | elsewhere.keys()
        not_sent = elsewhere.keys() - here - sent
        issuers = await opened.stated_issuers()
        return StudyMetadata(
            found, received, frozenset(wanted), report, frozenset(not_sent), issuers
        )


def _lacking(
    selection: Selection, own: Sequence[InstanceEntry], holdings: Holdings
) -> tuple[dict[str, InstanceEntry], Holdings]:
    """The selected images that are not here, by SOP Instance UID, and those of each holder.

    Holders are asked in the returned order: the one with most images first, then the faster one.
    """
    holders = {node: selection.of(entries) for node, entries in holdings.items()}
    present = {entry.sop_uid for entry in own}
    lacking = {
        entry.sop_uid: entry
        for entries in holders.values()
        for entry in entries
        if entry.sop_uid not in present
    }
    return lacking, dict(sorted(holders.items(), key=lambda item: -len(item[1])))


def _uids(compressed: bytes) -> list[str]:
    return [sop_uid for sop_uid, _ in read_lines(compressed)]
