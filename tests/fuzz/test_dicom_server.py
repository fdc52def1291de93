"""A DICOM server that receives mutated associations ends each alone, and a transfer continues."""

from random import Random

import pytest
import trio

from meshpacs.dataset.attributes import Level
from meshpacs.dataset.uids import STUDY_ROOT_FIND, VERIFICATION
from meshpacs.dicom.protocol.identifiers import write_request_identifier
from meshpacs.dicom.protocol.messages import (
    EchoRequest,
    FindRequest,
    StoreRequest,
    command_pdus,
    data_pdus,
)
from meshpacs.dicom.protocol.pdu import (
    AssociateRequest,
    ProposedContext,
    ReleaseRequest,
    UserInformation,
    encode,
)
from tests.dicom.protocol.test_pdu import CAPTURES
from tests.dicom.running_server import CT, PLAIN, running_server
from tests.dicom.scp.test_c_find import STUDY_KEYS
from tests.dicom.test_server import store
from tests.fuzz.mutations import scramble
from tests.node.fake_node_service import FakeNodeService

STREAMS = 400
"""About a second's work."""

CONTEXTS = tuple(
    ProposedContext(number, sop_class, PLAIN)
    for number, sop_class in ((1, VERIFICATION), (3, CT), (5, STUDY_ROOT_FIND))
)
REQUEST = encode(AssociateRequest("MESHPACS", "TEST", CONTEXTS, UserInformation(16384, "1.2.3")))


def data(context, content, largest_pdu):
    return b"".join(head + bytes(body) for head, body in data_pdus(context, content, largest_pdu))


MESSAGES = (
    command_pdus(1, EchoRequest(message_id=1, sop_class=VERIFICATION), 1000),
    command_pdus(3, StoreRequest(has_data=True, message_id=2, sop_class=CT, sop_uid="1.2.3"), 1000)
    + data(3, b"x" * 500, 200),
    command_pdus(5, FindRequest(has_data=True, message_id=3, sop_class=STUDY_ROOT_FIND), 1000)
    + data(5, write_request_identifier(Level.STUDY, STUDY_KEYS, explicit=True), 60),
)


def stream(seed):
    """A mutated request for an association, or mutated messages behind a valid one."""
    draw = Random(seed)
    if draw.randrange(4) == 0:
        capture = CAPTURES / f"{draw.choice(('echoscu', 'findscu', 'movescu'))}.bin"
        return scramble(capture.read_bytes(), draw)
    messages = draw.choice(MESSAGES) * draw.randint(1, 2) + encode(ReleaseRequest())
    return REQUEST + scramble(messages, draw, draw.choice(MESSAGES))


async def send(server, seed):
    """Send one stream; the server must close the connection."""
    async with server.socket() as connection:
        try:
            await connection.send_all(stream(seed))
            await connection.send_eof()
            with trio.fail_after(30):
                while await connection.receive_some():
                    pass
        except trio.BrokenResourceError:
            pass  # the server has closed first
        except trio.TooSlowError:
            raise AssertionError(f"the connection of seed {seed} stays open") from None


@pytest.mark.expensive
async def test_mutated_input_ends_only_its_own_association():
    seeds = iter(range(STREAMS))
    async with running_server(FakeNodeService()) as server, server.associate() as other:

        async def send_all():
            for seed in seeds:
                await send(server, seed)

        async with trio.open_nursery() as senders:
            for _ in range(8):
                senders.start_soon(send_all)
            for _ in range(20):
                assert (await store(other, b"z" * 300_000)).status == 0
        with trio.fail_after(60):
            while (
                server.dicom_server._callers._unidentified or len(server.dicom_server._admitted) > 1
            ):
                await trio.sleep(0.01)
        assert (await store(other, b"z")).status == 0
