"""`LocalDeletion` deletes a study from this node's archive, the last known copy only on request.

No other member is told to delete anything (PROTOCOL 11).

If two clinics delete the last two copies at the same moment, at least one of them is refused.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

import trio

from meshpacs.archive.index.database import NewManifest
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest, NodeId, short
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.logger import log
from meshpacs.common.patient_id import PatientId
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Component, replace
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_services import FetchServices
from meshpacs.mesh.fetching.manifest import contents_of
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import RemovedStudy
from meshpacs.node.erasure.legal_holds import LegalHolds
from meshpacs.node.erasure.restricted_copies import RestrictedCopies
from meshpacs.node.erasure.retention import Retention
from meshpacs.node.erasure.views import DeleteView
from meshpacs.node.study_state.holdings import Holdings
from meshpacs.node.study_state.states import StudyStates


class LastCopy(LocalFault):
    """No other archive is known to have some instances of a study."""


class LocalDeletion(Component):
    _context: NodeContext
    _fetch_services: FetchServices
    _fetcher: FetchManager
    _holds: LegalHolds
    _states: StudyStates
    retention: Retention
    _hidden_copies: RestrictedCopies

    def __post_init__(self) -> None:
        self._verified_by = self._hidden_copies.held_by

    async def delete(
        self, study_uid: str, *, even_if_last: bool = False, confirmed: bool = False
    ) -> DeleteView:
        """Delete a study from this archive permanently; other holders keep their copies.

        Unless `confirmed`, only report how much of it each member holds. A study that is lost here
        can be deleted, too: it is then no longer reported as lost.

        Raises:
            LocalFault: the study is not here, must be kept, has a legal hold, is being fetched, or
                has instances that no other archive holds and not `even_if_last`.
            Unavailable: the mesh could not be asked, or the disk is failing.
        """
        archive = self._context.archive
        entries = await self._context.executor.read(archive.study_entries, study_uid)
        holdings = await self._states.holdings(study_uid)
        view = await self.delete_with(
            holdings, study_uid, entries, even_if_last=even_if_last, confirmed=confirmed
        )
        return replace(view, wanted=await self._states.wanted(study_uid)) if confirmed else view

    async def delete_with(
        self,
        holdings: Holdings,
        study_uid: str,
        entries: tuple[InstanceEntry, ...],
        *,
        even_if_last: bool = False,
        confirmed: bool = False,
        copies: int = 1,
        last_check: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
    ) -> DeleteView:
        """Like `delete`, if the study still has `entries`. Only copies in `holdings` count.

        Each instance needs so many verified `copies`. `last_check` runs after their verification.
        """
        if not entries and self._context.node not in holdings.lost_at:
            raise LocalFault(
                "The study {uid} is not in this archive.",
                "Copy a Study Instance UID that `meshpacs find --scope local` shows.",
            ).format(uid=study_uid)
        await self.check_deletable(study_uid)
        if not confirmed:
            return (await self._look(study_uid, entries, holdings))[0]
        with self._context.events.deleting(study_uid):
            if not even_if_last:
                holdings = await self._verified(study_uid, entries, holdings, copies)
            view, last_copies = await self._look(study_uid, entries, holdings)
            if view.last and not even_if_last:
                raise _last_copy(view)
            if not entries and not view.copies and not even_if_last:
                raise LocalFault(
                    "The study {uid} is lost.",
                    "Restore it from a backup, or use --even-if-last to give it up.",
                ).format(uid=study_uid)
            await last_check()
            return await self._remove(view, entries, last_copies)

    async def check_deletable(self, study_uid: str) -> None:
        """Raise `LocalFault` if a study must stay here, however many copies it has."""
        self._holds.check_not_held(study_uid)
        await self.retention.check(study_uid)
        for check in self._context.hooks.deletion_checks:
            await check(study_uid)
        await self._fetcher.wait_for_copy(study_uid)
        self._fetcher.check_not_fetched(study_uid)

    async def holdings_at(self, study_uid: str, members: Sequence[NodeId]) -> Holdings:
        """The instances of a study at these members, which are asked without a query."""
        answers = await self._fetcher.holdings([(study_uid, members)])
        return Holdings(
            {holder: held for (holder, _), held in answers.items() if held},
            tuple(member for member in members if (member, study_uid) not in answers),
        )

    async def _verified(
        self, study_uid: str, entries: tuple[InstanceEntry, ...], holdings: Holdings, copies: int
    ) -> Holdings:
        """Have holders verify their copies until each instance has so many undamaged `copies`.

        An instance with fewer is left out of all holdings.
        """
        held = dict(holdings.held)
        open_roots = {entry.root for entry in entries}
        verified = Counter[Digest]()
        for holder in sorted(held.keys() - {self._context.node}):
            asked = open_roots.intersection(entry.root for entry in held[holder])
            good = await self._verified_by(holder, study_uid, asked)
            bad = asked - good
            held[holder] = tuple(entry for entry in held[holder] if entry.root not in bad)
            verified.update(asked - bad)
            open_roots = {root for root in open_roots if verified[root] < copies}
        for holder in held.keys() - {self._context.node}:
            held[holder] = tuple(entry for entry in held[holder] if entry.root not in open_roots)
        return replace(holdings, held={holder: some for holder, some in held.items() if some})

    async def _look(
        self, study_uid: str, entries: tuple[InstanceEntry, ...], holdings: Holdings
    ) -> tuple[DeleteView, tuple[InstanceEntry, ...]]:
        """Count the instances that each member holds, and find those that no other member holds."""
        archive = self._context.archive
        conflicts = await self._context.executor.read(archive.versions.conflicts)
        aside = {(c.sop_uid, c.aside) for c in conflicts if c.study_uid == study_uid}
        node = self._context.node
        own_contents = contents_of(entries)
        copies = {
            holder: len(contents_of(held) & own_contents)
            for holder, held in holdings.held.items()
            if holder != node
        }
        elsewhere = holdings.elsewhere(node)
        last_copies = tuple(
            entry for entry in entries if (entry.sop_uid, entry.content) not in elsewhere
        )
        view = DeleteView(
            study_uid=study_uid,
            deleted=False,
            instances=len(entries),
            bytes=sum(entry.size_bytes for entry in entries),
            aside=len(aside),
            copies=copies,
            last=len(last_copies) + len(aside - elsewhere),
            unheard=holdings.unheard,
            names=self._context.names(),
        )
        return view, last_copies

    async def _remove(
        self,
        view: DeleteView,
        entries: tuple[InstanceEntry, ...],
        last_copies: tuple[InstanceEntry, ...],
    ) -> DeleteView:
        study_uid = view.study_uid
        node = self._context.node
        archive = self._context.archive
        manifests = self._fetch_services.manifest_store
        # A member that did not answer may hold copies. They can be fetched only as long as this
        # node's manifest lists them.
        lost = () if view.unheard else last_copies

        def remove(newest: tuple[int, bytes] | None) -> int:
            manifest = None if newest is None else NewManifest(node, *newest)
            remains = len(lost) < len(entries)
            return archive.remove_study(study_uid, entries, manifest, keeps_record=remains)

        def work() -> tuple[PatientId | None, int]:
            patient = patient_of(archive, study_uid)
            aside = manifests.own.withdraw(study_uid, lost, remove)
            for stage in Selection(study_uid).stages:
                if stage in archive.selections():
                    archive.discard(stage)
            return patient, aside

        await self._fetcher.wait_for_copy(study_uid)
        # Checks again: a hold or a fetch may have come while the other members were asked.
        self._holds.check_not_held(study_uid)
        with self._fetcher.block_fetches(study_uid):
            patient, aside = await self._context.executor.write(work)
        self._context.revision.advance()
        log.info(
            "study_deleted",
            study=study_uid,
            instances=view.instances,
            bytes=view.bytes,
            aside=aside,
            last=view.last,
            holders=len(view.copies),
        )
        holders = None if view.unheard and not view.copies else tuple(view.copies)
        await self._context.events.deleted.tell(RemovedStudy(study_uid, patient, holders=holders))
        return replace(view, deleted=True, aside=aside)


def _last_copy(view: DeleteView) -> LastCopy:
    silent = ", ".join(view.names.get(node, short(node)) for node in view.unheard)
    return LastCopy(
        "{last} of the {n} instances of this study are in no other archive that answered{which}.",
        "Let another clinic fetch the study first, or use --even-if-last to lose them permanently.",
    ).format(
        last=view.last,
        n=view.instances + view.aside,
        which=phrase("; no answer from: {silent}", silent=silent) if silent else "",
    )
