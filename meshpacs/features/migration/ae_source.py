"""`AeSource`: a listed AE as the source of a migration, by C-FIND and C-MOVE or C-GET.

C-GET needs no entry for this node's address at the source, but the source may decompress images for
it.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import trio

from meshpacs.common import quoting
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import MAX_MIGRATION_MATCHES
from meshpacs.common.phrases import joined, phrase
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, Value, first_text
from meshpacs.dataset.uids import STUDY_ROOT_FIND
from meshpacs.dicom.ae_registry import AeRegistry
from meshpacs.dicom.protocol import statuses
from meshpacs.dicom.scu.c_find import FindResult, ask
from meshpacs.dicom.scu.c_get_move import RetrieveOrder, get, move
from meshpacs.dicom.scu.requestor import AeEndpoint, Requestor, endpoint_of, open_association
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import Answer, Keys, Part, Sink, refused_here


class AeSource:
    """An AE of the registry as a migration's `Source`."""

    def __init__(
        self,
        settings: Settings,
        registry: AeRegistry,
        own_title: str,
        credentials: TlsCredentials | None,
        private_classes: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        """Raises `LocalFault` unless exactly one AE with the title and a port is listed."""
        title = settings.source
        listed = registry.destination(settings.source)
        if len(listed) != 1:
            raise LocalFault(
                "The list of AEs must have exactly one entry {title} with a port.",
                "Add it with `meshpacs dicom ae add {quoted} HOST:PORT`.",
            ).format(title=title, quoted=quoting.quote(title))
        self._endpoint = endpoint_of(listed[0], own_title, credentials)
        self._private_classes = private_classes
        # C-MOVE is first: its sender proposes what it has stored, so nothing is converted.
        self.methods: tuple[str, ...] = ("move", "get")
        if settings.method != "auto":
            self.methods = (settings.method,)

    @asynccontextmanager
    async def session(self) -> AsyncIterator["_Session"]:
        async with AsyncExitStack() as associations:
            yield _Session(self._endpoint, associations, self._private_classes())


class _Session:
    def __init__(
        self, endpoint: AeEndpoint, associations: AsyncExitStack, private: Sequence[str]
    ) -> None:
        self._private = private
        self._endpoint = endpoint
        self._associations = associations
        self._requestor: Requestor | None = None
        """The association for queries."""

    async def _close(self) -> None:
        self._requestor = None
        with suppress(MeshError):
            await self._associations.aclose()

    async def find(self, level: Level, keys: Keys) -> Answer:
        to = self._endpoint
        if self._requestor is None:
            self._requestor = await self._associations.enter_async_context(
                open_association(to, STUDY_ROOT_FIND)
            )
        values = [(tag, tuple(text.split("\\")) if text else ()) for tag, text in keys.items()]
        found: FindResult | MeshError
        try:
            found = await ask(
                self._requestor, STUDY_ROOT_FIND, level, values, limit=MAX_MIGRATION_MATCHES
            )
        except MeshError as fault:
            found = fault
        if isinstance(found, MeshError) or found.cut:
            await self._close()  # more matches may follow on it
        if isinstance(found, MeshError):
            raise found
        rows = tuple({tag: first_text(row, tag) for tag in keys} for row in found.rows)
        if found.cut or found.status == statuses.SUCCESS:
            return Answer(rows, found.cut)
        return Answer(rows, True, _failure(to.called, "C-FIND", found.status, found.comment))

    async def retrieve(self, method: str, part: Part, sink: Sink) -> str:
        await self._close()  # it would be idle for long, and sources allow few associations
        to = self._endpoint
        level = Level.STUDY
        keys: list[tuple[int, Value]] = [(attributes.STUDY_INSTANCE_UID, (part.study,))]
        if part.series:
            level = Level.SERIES
            keys.append((attributes.SERIES_INSTANCE_UID, (part.series,)))
        if part.instances:
            level = Level.IMAGE
            keys.append((attributes.SOP_INSTANCE_UID, part.instances))
        order = RetrieveOrder(level, tuple(keys))
        if method == "move":
            result = await move(to, order, to.calling, lambda _: None, trio.Event())
            is_whole = result.status == statuses.SUCCESS and not result.failed
        else:
            result = await get(
                to, order, sink.instance, lambda _: None, trio.Event(), self._private
            )
            is_whole = not result.missing and (
                result.status == statuses.SUCCESS or bool(result.failed)
            )
        if result.refused:
            return refused_here(next(iter(result.refused.values())))
        if result.status == statuses.MOVE_DESTINATION_UNKNOWN:
            what = "{title} does not know {own} as the destination of a C-MOVE."
            return phrase(what, title=to.called, own=to.calling)
        failure = _failure(to.called, f"C-{method.upper()}", result.status, result.comment)
        if result.status == statuses.CANNOT_PERFORM_SUB_OPERATIONS:
            remedy = "Check that it reaches this node, and may send compressed images."
            failure = joined(failure, remedy)
        return "" if is_whole else failure


def _failure(title: str, operation: str, status: int, comment: str) -> str:
    said = f": {comment.rstrip('. ')}" if comment else ""
    what = "{title} has ended the {operation} with the status {status:04X}{said}."
    return phrase(what, title=title, operation=operation, status=status, said=said)
