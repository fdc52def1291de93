"""`Source`: the interface of a migration to the other PACS.

`features/migration/ae_source.py` and `web/dicomweb/migration_source.py` implement it.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import Level
from meshpacs.features.migration.settings import Settings
from meshpacs.node.incoming.receiver import InstanceReceiver

Keys = Mapping[int, str]
"""Attributes by tag, each with one text. In a query an empty one is only returned, and a backslash
separates UIDs."""


class Answer(Frozen):
    """The matches of a query."""

    rows: tuple[Keys, ...]
    cut: bool = False
    """Whether the answer is known to be cut off. Many sources do not say so."""
    refusal: str = ""
    """The failure with which the source has ended the answer, perhaps for too many matches."""


class Part(Frozen):
    """The target of a retrieval: a study, one of its series, or instances of that series."""

    study: str
    series: str = ""
    instances: tuple[str, ...] = ()


def refused_here(why: str) -> str:
    """The failure of a retrieval for which the source is not to blame."""
    return phrase("This node has refused an instance: {why}", why=why)


class Sink(Protocol):
    """Stores the instances that the source sends in its answer."""

    def instance(self, sop_class: str, sop_uid: str, syntax: str, ae: str, /) -> InstanceReceiver:
        """A receiver for a data set."""

    def file(self) -> InstanceReceiver:
        """A receiver for a DICOM file."""


class Session(Protocol):
    """The requests of one task. They raise a `MeshError` if the source does not answer."""

    async def find(self, level: Level, keys: Keys) -> Answer:
        """Send a query."""

    async def retrieve(self, method: str, part: Part, sink: Sink) -> str:
        """Retrieve instances. Returns the failure that the source or the sink has reported."""


class Source(Protocol):
    """Another PACS."""

    methods: tuple[str, ...]
    """The ways to retrieve, in the order in which they are tried."""

    def session(self) -> AbstractAsyncContextManager[Session]:
        """A session, which keeps its connection for queries open."""


OpenSource = Callable[[Settings], Awaitable[Source]]
"""Opens a source. Raises a `LocalFault` if the settings name no source that can be used."""
