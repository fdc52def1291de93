"""`CopiesRemoval`: a clinic that leaves deletes the studies of other clinics from its archive.

Each study passes the checks of `delete`. Only the copies of members that stay count, so two clinics
that leave together cannot rely on each other.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.mesh.fetching.manifest import contents_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.local_deletion import LastCopy, LocalDeletion
from meshpacs.node.erasure.views import CopiesRemovalView
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.study_state.holdings import Holdings

BATCH = 500
"""Studies whose owners are read in one turn of a thread."""

SILENT_AFTER = 3
"""Unanswered requests in a row after which a member is not asked again in this run."""


class CopiesRemoval:
    """One run of the removal."""

    def __init__(self, context: NodeContext, ownership: Ownership, deletion: LocalDeletion) -> None:
        self._context = context
        self._ownership = ownership
        self._deletion = deletion
        self._unanswered: dict[NodeId, int] = {}

    async def run(
        self, on_progress: Callable[[int, int], Awaitable[None]], *, confirmed: bool
    ) -> CopiesRemovalView:
        """Delete the removable studies if `confirmed`. `on_progress` gets done and total.

        Raises:
            LocalFault: this clinic is not retired, or is revoked.
            Unavailable: the disk is failing.
        """
        self._check_is_retired()
        archive = self._context.archive
        read = self._context.executor.read
        here = await read(archive.study_uids)
        foreign = list[str]()
        for at in range(0, len(here), BATCH):
            foreign += await read(partial(self._foreign, here[at : at + BATCH]))
        view = CopiesRemovalView(len(foreign), hidden=len(await read(archive.hidden.names)))
        for done, study_uid in enumerate(foreign if confirmed else ()):
            await on_progress(done, len(foreign))
            try:
                view.bytes += await self._remove(study_uid)
                view.removed += 1
            except LastCopy:
                silent = sorted(self._context.name_of(m) for m, n in self._unanswered.items() if n)
                unheard = f" No answer from {', '.join(silent)}." if silent else ""
                view.kept[study_uid] = f"No clinic that stays has confirmed all of it.{unheard}"
            except LocalFault as fault:
                view.kept[study_uid] = fault.what
        return view

    def _foreign(self, study_uids: tuple[str, ...]) -> list[str]:
        return [uid for uid in study_uids if not self._ownership.owns(uid)]

    def _check_is_retired(self) -> None:
        own = self._context.roster.members().get(self._context.node)
        if own is None:
            raise LocalFault(
                "This clinic is no longer a member, so it cannot ask for other copies.",
                "Agree with the owners, and use `meshpacs delete STUDY_UID --even-if-last`.",
            )
        if not own.retired:
            raise LocalFault(
                "The other clinics count on the copies here.",
                "Ask a founding clinic to retire this clinic first.",
            )

    async def _remove(self, study_uid: str) -> int:
        """Delete a study if its owners, or else all members, hold it. Returns its bytes."""
        context = self._context
        deletion = self._deletion
        read = context.executor.read
        members = context.roster.members()
        staying = [
            member
            for member in context.other_archives()
            if not members[member].retired and self._unanswered.get(member, 0) < SILENT_AFTER
        ]
        entries = await read(partial(context.archive.study_entries, study_uid))
        # Checked after reading the entries: the archive refuses the removal if more arrive.
        if await read(partial(self._ownership.owns, study_uid)):
            raise LocalFault("This clinic has received instances of it in the meantime.")
        owners = await read(partial(self._ownership.remaining_owners, study_uid))
        holdings = await self._ask(study_uid, [holder for holder in staying if holder in owners])
        if not contents_of(entries) <= holdings.elsewhere(context.node):
            holdings = await self._ask(study_uid, staying)
        return (await deletion.delete_with(holdings, study_uid, entries, confirmed=True)).bytes

    async def _ask(self, study_uid: str, members: list[NodeId]) -> Holdings:
        holdings = await self._deletion.holdings_at(study_uid, members)
        for member in members:
            missed = self._unanswered.get(member, 0) + 1
            self._unanswered[member] = missed if member in holdings.unheard else 0
        return holdings
