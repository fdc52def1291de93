"""A test query shows how it has reached each member, and only to its origin."""

import trio

from meshpacs.mesh.protocol.messages import AskTrace, Trace
from meshpacs.operation.health.query_path import NO_STUDY
from meshpacs.query.query import Status
from tests.node.whole_nodes import local_mesh


async def test_each_member_names_its_parent_and_one_that_is_off_is_reported(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        await (await mesh.member("Ost", nord)).stop()
        path = await nord.service.query_path.test()
        sued, ost = path.members
        assert (sued.name, sued.hops, sued.parent) == ("Sued", 1, nord.context.node)
        assert nord.context.node in sued.neighbours
        assert (ost.status, ost.parent, path.complete) == (Status.UNREACHABLE, None, False)


async def test_a_query_with_a_ttl_is_never_pruned_and_its_traces_have_every_copy(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        await mesh.member("Ost", nord)
        await trio.sleep(60)  # simulated: all three link with each other
        for ttl, copies in ((2, 4), (2, 4), (1, 2)):
            traces = (await nord.service.query_path.with_ttl(ttl)).traces.values()
            assert sum(len(trace.parents + trace.duplicates) for trace in traces) == copies


async def test_only_the_origin_of_a_query_gets_its_trace(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        question = AskTrace((await nord.find(NO_STUDY)).report.query_id)
        answer, origin = sued.context.requests.handlers[AskTrace], nord.context.node
        assert await answer(origin, question) == Trace((origin,), (origin,), ())
        assert await answer(bytes(32), question) == Trace((), ())
        del sued.context.requests.handlers[AskTrace]  # as an older release
        (hop,) = (await nord.service.query_path.test()).members
        assert (hop.parent, hop.neighbours) == (origin, ())
