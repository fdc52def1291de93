"""`OwnStudies`: finds this clinic's studies that are complete only at other members.

That happens after a restore: the others have manifests that this node signed after the backup.
After a handover they have those of its predecessors.
"""

from collections.abc import Container, Iterator
from contextlib import aclosing
from functools import partial
from math import inf

import trio

from meshpacs.common.ids import SECOND, Micros, NodeId
from meshpacs.common.instances import StudyState
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import LATEST_S
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen, field
from meshpacs.common.workers import logged
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.manifest import Manifest, StudyManifests
from meshpacs.mesh.transport.link import Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import ask_members
from meshpacs.node.erasure.restricted_copies import RestrictedCopies
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.search.all_studies import Ask, Rows, Statuses, ask_for_all_studies
from meshpacs.operation.repair.manifest_recovery import received_manifests
from meshpacs.query.query import Status

CHECKED_S = 0.1
"""Poll interval in seconds for the end of the archive's check after the start."""


class UnlistedImages(Frozen):
    """A holder has images of this clinic's study that none of its manifests lists.

    They cannot be fetched. `node/replication/endangered_manifests.py` says how that happens.
    """

    study_uid: str
    holder: str
    """The holder's name."""


class OwnStudiesView(Frozen):
    """This clinic's studies of which only other members still have some images."""

    studies: tuple[str, ...]
    """The UIDs of the own studies that only other clinics have."""
    complete: bool
    """Whether all members have answered."""
    unheard: tuple[str, ...] = ()
    """The names of the members that have not answered."""
    unlisted: tuple[UnlistedImages, ...] = ()
    """Copies with images that no manifest lists."""
    away_until_us: dict[str, Micros] = field(default_factory=dict)
    """The announced return of each `unheard` member that is away."""


class _UnlistedAt(Frozen):
    holders: frozenset[NodeId] = frozenset()
    """The members that had `UnlistedImages` when they last answered."""


class OwnStudies(Component):
    _context: NodeContext
    _services: FetchServices
    _ask: Ask
    _ownership: Ownership
    _hidden: RestrictedCopies

    def __post_init__(self) -> None:
        self._unlisted_at = JsonFile(self._context.home.unlisted, _UnlistedAt)

    def problems(self) -> Iterator[Problem]:
        if holders := self._unlisted_at.now.holders.intersection(self._context.other_archives()):
            yield Problem(
                Health.DEGRADED,
                "The last `meshpacs fetch --own` found images that it cannot fetch from {names}.",
                "Repeat that command, and follow its advice until it gives no warning.",
            ).format(names=", ".join(sorted(map(self._context.name_of, holders))))

    async def _note_unlisted(self, holders: set[NodeId], unheard: set[NodeId]) -> None:
        before = self._unlisted_at.now
        if (now := _UnlistedAt((before.holders & unheard) | holders)) != before:
            with logged("unlisted_images_not_noted"):
                await trio.to_thread.run_sync(self._unlisted_at.write, now)

    async def lacking(self) -> OwnStudiesView:
        """This clinic's studies of which only other members still have some images."""
        archive = self._context.archive
        read = self._context.executor.read
        while not archive.is_checked:  # until then the index may list images of a lost disk
            await read(archive.check_folder)
            await trio.sleep(CHECKED_S)
        lost = await read(partial(archive.lost_studies, 0))
        held: dict[NodeId, dict[str, int]] = {}
        """For each member, its number of images of each study that differs from the one here."""
        unheard: set[NodeId] = set()

        def collect(rows: Rows, statuses: Statuses) -> bool:
            unheard.update(node for node in statuses if statuses[node] is not Status.ANSWERED)
            for holder, uid, state in _differing_studies(rows, self._context.node):
                held.setdefault(holder, {})[uid] = state.count
            return True

        complete = await ask_for_all_studies(self._ask, collect)
        found: set[str] = set()
        unlisted: set[tuple[str, NodeId]] = set()

        async def ask(link: Link) -> None:
            counts = held.get(link.peer, {})
            shown = received_manifests(link, list(counts))
            for source in (shown, self._hidden.own_manifests(link)):
                async with aclosing(source) as manifests:
                    async for study, received in manifests:
                        is_newer = partial(self._is_newer, link.peer, study, received, lost)
                        if study not in found and await trio.to_thread.run_sync(is_newer):
                            found.add(study)
                        lists_fewer = source is shown and _lists_fewer(received, counts[study])
                        if lists_fewer and await read(self._ownership.owns, study):
                            unlisted.add((study, link.peer))

        connections = self._context.connections
        members = self._context.other_archives()
        asked = await ask_members(connections, members, ask, inf, "own_studies_not_compared")
        unheard.update(n for n, why in asked.items() if why)
        await self._note_unlisted({holder for _, holder in unlisted}, unheard)
        name_of = self._context.name_of
        return OwnStudiesView(
            studies=tuple(sorted(found)),
            complete=complete and not unheard,
            unheard=tuple(sorted(map(name_of, unheard))),
            unlisted=tuple(UnlistedImages(uid, name_of(node)) for uid, node in sorted(unlisted)),
            away_until_us=self._announced_returns(unheard),
        )

    def _announced_returns(self, nodes: set[NodeId]) -> dict[str, Micros]:
        """When those of these members that are away will be back, by name."""
        context = self._context
        return {
            context.name_of(member.node): min(member.away_until_s, LATEST_S) * SECOND
            for member in map(context.roster.members().get, nodes)
            if member and member.away_until_s > context.clock.wall_s()
        }

    def _is_newer(
        self, holder: NodeId, study: str, received: StudyManifests, lost: Container[str]
    ) -> bool:
        """Whether a manifest of this node or a predecessor lists images that are not here.

        A manifest of this node that is already known here does not count, because a user has then
        deleted the images. The exceptions are a study of which the disk has `lost` images, and one
        that is partly here.
        """
        store = self._services.manifest_store
        archive = self._context.archive
        node = self._context.node
        is_wanted = study in lost or self._ownership.is_incomplete(study)
        stored = None if is_wanted else archive.manifests.of(study).get(node)
        here = {entry.sop_uid for entry in archive.study_entries(study)}

        def is_known(manifest: Manifest) -> bool:
            if manifest.origin != node or stored is None:
                return False
            # After a restore, this node may have signed another manifest with the same number.
            return manifest.version < stored[0] or manifest in store.kept(study, update_own=False)

        verified = store.check(study, received, holder)
        return bool(store.own.overtaken(study, verified)) or any(
            self._ownership.is_ours(manifest.origin)
            and not is_known(manifest)
            and any(entry.sop_uid not in here for entry in manifest.entries)
            for manifest in verified.manifests
        )


def _lists_fewer(received: StudyManifests, count: int) -> bool:
    """Whether a holder's manifests list fewer of its images than the `count` that it has."""
    return bool(received.held) and int.from_bytes(received.held).bit_count() < count


def _differing_studies(rows: Rows, own: NodeId) -> Iterator[tuple[NodeId, str, StudyState]]:
    """The holder, UID and state of each study that this node lacks, or has with other images."""
    here = _states(rows, own)
    for holder in rows:
        if holder == own:
            continue
        for uid, state in _states(rows, holder).items():
            if uid not in here or here[uid].root != state.root:
                yield holder, uid, state


def _states(rows: Rows, node: NodeId) -> dict[str, StudyState]:
    return {state.study_uid: state for row in rows.get(node, ()) for state in row.studies}
