"""`ExcludedStudies`: a clinic outside an owner's `copies.members` passes nothing on.

Its users may fetch the owner's studies. Other members neither find nor get them here, except the
owner, and an allowed member that takes over a lease (PROTOCOL 10.8).
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from math import inf

import trio

from meshpacs.archive.index.reader import ChangePosition
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import CopyHolder, OtherMember, Recipient
from meshpacs.node.replication.database import CopyStore
from meshpacs.node.replication.study_rules import StudyRules
from meshpacs.node.study_state.allowed_holders import allowed_holders

ROSTER_S = 1.0
"""Seconds for which the owners' lists are cached, as each query and chunk needs them."""

BATCH = 1_000


class ExcludedStudies:
    """The rule of the gate. It also applies while this node's replication is off."""

    def __init__(
        self, context: NodeContext, rules: StudyRules, store: Callable[[], CopyStore | None]
    ) -> None:
        """`store` returns the open `CopyStore`, if any."""
        self._context = context
        self._rules = rules
        self._store = store
        self._lists: Mapping[NodeId, tuple[NodeId, ...]] = {}
        """By origin whose owner excludes this node, the members that it allows."""
        self._lists_s = -inf
        self._studies: dict[str, tuple[NodeId, ...]] = {}
        """The studies whose origins are all in `_lists`, each with its origins."""
        self._listed: tuple[object, object] | None = None
        """The origins and the archive transaction for which `_studies` is valid."""
        self._position: ChangePosition = (0, 0)
        self._listing = trio.Lock()

    async def withheld(self, to: Recipient) -> Collection[str]:
        """The studies that a member must not get from here."""
        if not isinstance(to, OtherMember | CopyHolder) or not (lists := self._excluding()):
            return ()
        if isinstance(to, OtherMember) and to.delivery:
            return ()
        await self._list_studies(lists.keys())
        owned = {origin for origin in lists if self._rules.owner_of(origin) == to.node}
        allowing = {origin for origin, allowed in lists.items() if to.node in allowed}
        given, leased = (
            (allowing, ()) if isinstance(to, CopyHolder) else (owned, await self._leased(allowing))
        )
        return [
            uid
            for uid, origins in self._studies.items()
            if given.isdisjoint(origins) and not (uid in leased and allowing.intersection(origins))
        ]

    def _excluding(self) -> Mapping[NodeId, tuple[NodeId, ...]]:
        context = self._context
        if trio.current_time() >= self._lists_s + ROSTER_S:
            self._lists_s = trio.current_time()
            self._lists = {
                origin: allowed
                for origin in context.names()
                if (allowed := allowed_holders(context, origin, self._rules.owner_of(origin)))
                and context.node not in allowed
            }
        return self._lists

    async def _leased(self, origins: Collection[NodeId]) -> Collection[str]:
        """Studies of these origins with a lease here: their owner has changed its list, or left."""
        store = self._store()
        if store is not None and origins and self._studies:
            with suppress(MeshError):
                return await store.do(lambda _: store.studies_from(origins))
        return ()

    async def _list_studies(self, origins: Collection[NodeId]) -> None:
        archive, excluding = self._context.archive, frozenset(origins)

        def look(uids: Iterable[str], studies: dict[str, tuple[NodeId, ...]]) -> None:
            for uid in uids:
                its = tuple(map(NodeId, archive.manifests(uid)))
                if its and excluding.issuperset(its) and not self._rules.owns(uid):
                    studies[uid] = its
                else:
                    studies.pop(uid, None)

        def work(*, anew: bool) -> tuple[dict[str, tuple[NodeId, ...]], ChangePosition]:
            studies, position = ({}, (ended, 0)) if anew else (dict(self._studies), self._position)
            for origin in excluding if anew else ():
                look(archive.studies_from(origin), studies)
            while changed := archive.changed_studies(position, BATCH):
                look((each.study_uid for each in changed), studies)
                position = changed[-1].position
            return studies, position

        async with self._listing:
            begun, ended = archive.transactions
            if self._listed != (excluding, begun):
                anew = self._listed is None or self._listed[0] != excluding
                self._studies, self._position = await self._context.executor.read(
                    lambda: work(anew=anew)
                )
                self._listed = excluding, ended
