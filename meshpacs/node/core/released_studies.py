"""`ReleasedStudies`: tells erasures and retirements which copies laboratories have received."""

from collections.abc import Collection, Iterable, Mapping
from typing import Protocol

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen


class Laboratories(Frozen):
    """The readers of collections that have pseudonymised copies of some studies."""

    unconfirmed: tuple[str, ...] = ()
    """Readers that got a copy from this node, and have not confirmed its deletion."""
    unreachable: tuple[str, ...] = ()
    """Readers that may have got a copy from a former owner. No member can withdraw such a copy."""

    @classmethod
    def union(cls, parts: Iterable["Laboratories"]) -> "Laboratories":
        columns = zip(*((part.unconfirmed, part.unreachable) for part in parts), strict=True)
        return cls(*(tuple(sorted(set().union(*column))) for column in columns))


class ReleasedStudies(Protocol):
    """The record of pseudonymised copies that were released. `features/research/` keeps it."""

    async def laboratories(
        self, study_uids: Collection[str], *, is_planned: bool = False
    ) -> Mapping[str, Laboratories]:
        """The readers that must delete each study, or would if its erasure `is_planned`."""

    def readers_of(self, source: NodeId) -> tuple[str, ...]:
        """The names of the readers to which a member has released studies."""


class NothingReleased:
    """The `ReleasedStudies` of a node without collections."""

    async def laboratories(
        self,
        study_uids: Collection[str],
        *,
        is_planned: bool = False,  # noqa: ARG002
    ) -> Mapping[str, Laboratories]:
        return dict.fromkeys(study_uids, Laboratories())

    def readers_of(self, source: NodeId) -> tuple[str, ...]:  # noqa: ARG002
        return ()
