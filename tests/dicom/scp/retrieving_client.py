"""A DICOM client that connects to a node and retrieves by C-GET."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from meshpacs.dataset.attributes import Level, Value
from meshpacs.dataset.encoding import read_data_set
from meshpacs.dataset.uids import (
    EXPLICIT_LITTLE,
    PATIENT_ROOT_GET,
    STUDY_ROOT_GET,
)
from meshpacs.dicom.protocol.identifiers import FAILED_UIDS, write_request_identifier
from meshpacs.dicom.protocol.messages import (
    CancelRequest,
    Command,
    GetRequest,
    GetResponse,
    MoveResponse,
    StoreRequest,
    StoreResponse,
)
from meshpacs.dicom.protocol.pdu import RoleSelection
from meshpacs.dicom.scu.requestor import Requestor
from tests.dicom.running_server import (
    CT,
    MR,
    PLAIN,
    running_server,
)

GET_PAIRS = (
    (STUDY_ROOT_GET, PLAIN),
    (PATIENT_ROOT_GET, PLAIN),
    (CT, (EXPLICIT_LITTLE,)),
    (MR, (EXPLICIT_LITTLE,)),
)
ROLES = (RoleSelection(CT, scu=False, scp=True),)


@dataclass
class RetrieveResult:
    """The requests and responses that a C-GET or C-MOVE has caused."""

    instances: dict[str, bytes] = field(default_factory=dict)
    """Data sets of a C-GET by SOP Instance UID."""
    pending: list[GetResponse | MoveResponse] = field(default_factory=list)
    end: GetResponse | MoveResponse = field(default_factory=GetResponse)
    failed: tuple[str, ...] = ()

    @property
    def counts(self) -> tuple[int | None, ...]:
        """Remaining, completed, failed, warning."""
        return counts(self.end)

    def take(self, response: GetResponse | MoveResponse, data: bytes) -> bool:
        """Note a response. Returns whether it is the final one."""
        if response.status == 0xFF00:
            self.pending.append(response)
            return False
        self.end = response
        if data:
            failed = read_data_set(data, explicit=True, default="ascii").record[FAILED_UIDS]
            self.failed = tuple(map(str, failed))
        return True


def counts(response: GetResponse | MoveResponse) -> tuple[int | None, ...]:
    return response.remaining, response.completed, response.failed, response.warning


@asynccontextmanager
async def connected(node, *, pairs=GET_PAIRS, **options) -> AsyncIterator[Requestor]:
    """An association with a server of this node. `options` are those of `running_server`."""
    async with (
        running_server(node, **options) as server,
        server.associate(pairs=pairs, roles=ROLES) as requestor,
    ):
        yield requestor


async def send_get(
    requestor: Requestor, keys, *, level=Level.STUDY, root=STUDY_ROOT_GET, raw: bytes | None = None
) -> None:
    context = requestor.agreement.of(root)[0]
    request = GetRequest(has_data=True, message_id=9, sop_class=root)
    identifier = write_request_identifier(level, keys, explicit=True) if raw is None else raw
    await requestor.connection.send(context.id, request, identifier)


async def get(
    requestor: Requestor,
    keys: list[tuple[int, Value]],
    *,
    answer: int = 0,
    cancel_after: int | None = None,
    **options: Any,
) -> RetrieveResult:
    """Perform a C-GET and answer its sub-operations with this status."""
    await send_get(requestor, keys, **options)
    result = RetrieveResult()
    while True:
        if cancel_after is not None and len(result.instances) == cancel_after:
            await requestor.connection.send(1, CancelRequest(responded_id=9))
            cancel_after = None
        context_id, command, data = await requestor.receive()
        if isinstance(command, StoreRequest):
            result.instances[command.sop_uid] = data
            await requestor.connection.send(context_id, store_response(command, answer))
        elif result.take(command, data):
            return result


def store_response(request: StoreRequest, status: int) -> Command:
    return StoreResponse(
        responded_id=request.message_id,
        status=status,
        sop_class=request.sop_class,
        sop_uid=request.sop_uid,
    )
