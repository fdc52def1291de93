"""Asking several members gives a result for each, whatever the others do."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import trio

from meshpacs.common.errors import Unavailable
from meshpacs.mesh.protocol.messages import AskSpace, Ping, Space, Unsupported
from meshpacs.node.core.member_requests import NoAnswer, ask_members, request

ANSWERS = {b"fine": Space(2, 1), b"old": Unsupported(AskSpace.TYPE), b"wrong": Ping(1)}


@asynccontextmanager
async def bulk(node):
    async def receive():
        return ANSWERS.get(node) or await trio.sleep_forever()

    if node == b"off":
        raise Unavailable("It cannot be reached.")
    yield SimpleNamespace(send=lambda _: trio.lowlevel.checkpoint(), receive=receive)


async def test_each_member_has_an_answer_or_a_reason(autojump_clock):
    blamed = []
    connections = SimpleNamespace(requests=bulk, report_fault=lambda node, _: blamed.append(node))
    nodes = [*ANSWERS, b"off", b"stuck"]
    found = await ask_members(
        connections, nodes, lambda link: request(link, AskSpace(), Space), 5, "unheard"
    )
    assert found == {
        b"fine": Space(2, 1),
        b"old": NoAnswer.UNSUPPORTED,
        b"wrong": NoAnswer.FAULTY,
        b"off": NoAnswer.SILENT,
        b"stuck": NoAnswer.SILENT,
    }
    assert blamed == [b"wrong"]
