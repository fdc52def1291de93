"""`Selection`: the instances that a fetch is to get."""

from collections.abc import Iterable
from hashlib import sha256

from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Frozen


class Selection(Frozen):
    """The object of a fetch: a study, or some of its series or instances (PROTOCOL 9.3)."""

    study_uid: str
    series: frozenset[str] = frozenset()
    """Series Instance UIDs; empty: all."""
    instances: frozenset[str] = frozenset()
    """SOP Instance UIDs; empty: all."""

    @property
    def whole(self) -> bool:
        """Whether the selection is the whole study."""
        return not self.series and not self.instances

    @property
    def name(self) -> str:
        """The name of the stage, which the next fetch of the same selection uses again.

        It does not depend on the study's instances, so that a study that has grown after a crash
        need not be fetched from the beginning.
        """
        text = "\n".join((self.study_uid, *sorted(self.series), "", *sorted(self.instances)))
        return f"fetch-{sha256(text.encode()).hexdigest()[:32]}"

    @property
    def stages(self) -> tuple[str, str]:
        """The names of both stages: for the study, and for contents that lost a conflict."""
        return self.name, f"{self.name}-aside"

    def of(self, entries: Iterable[InstanceEntry]) -> tuple[InstanceEntry, ...]:
        """Those of the given entries that are selected, in their order."""
        return tuple(
            entry
            for entry in entries
            if (not self.series or entry.series_uid in self.series)
            and (not self.instances or entry.sop_uid in self.instances)
        )
