"""Two whole nodes in simulated time that hold one study, and a workstation's requests for it."""

import re
from collections import Counter
from contextlib import nullcontext
from itertools import count

import trio

from meshpacs.dicom.scp.accepted_association import Operation
from meshpacs.dicom.scp.sub_operations import SubOperations
from meshpacs.mesh.protocol.messages import LinkPurpose
from meshpacs.query.delivery import SubOperationCounts
from meshpacs.web.dicomweb.app import dicomweb_app
from meshpacs.web.tokens import TokenRole
from tests.campaigns.lifecycle.hosts import Host, Simulation, on
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.whole_nodes import local_mesh
from tests.web.asgi_client import ask
from tests.web.known_callers import callers_with_token

SERIES = f"/series/{STUDY}.1"


class Clinic:
    """One node, as its workstations use it."""

    def __init__(self, node, folder):
        self.node = node
        self.counts = Counter()
        """The node's `checks`, and the `links` for transfers that it has dialled."""
        self.delay_s = 0
        """How long the node takes to answer another member's query."""
        self.answered = 0
        """The number of other members' queries that have reached the node."""
        self._folders = (folder / str(number) for number in count())
        callers, token = callers_with_token(folder / "web", TokenRole.VIEWER)
        self._app = dicomweb_app(node.service, callers)
        self._headers = {"authorization": f"Bearer {token}", "accept": "*/*"}
        self._watch()

    def _watch(self):
        finder, driver = self.node.service.finder, self.node.context.engine_driver
        find_holders, search = finder.find_holders, driver._search_archive

        def counted(*arguments, **options):
            self.counts.update(checks=1)
            return find_holders(*arguments, **options)

        async def delayed(effect):
            if effect.asker is not None:
                self.answered += 1
                await trio.sleep(self.delay_s)
            return await search(effect)

        finder.find_holders, driver._search_archive = counted, delayed

    def count_links_of(self, other):
        """Count at the other clinic the links for transfers that it dials to this one."""
        servers = self.node.context.requests._servers
        serve = servers[LinkPurpose.BULK]

        async def counted(link):
            other.counts.update(links=1)
            await serve(link)

        servers[LinkPurpose.BULK] = counted

    def close_bulk_links(self):
        async def close(_link):
            await trio.lowlevel.checkpoint()

        self.node.context.requests._servers[LinkPurpose.BULK] = close

    def delay_bulk_links(self, delay_s, of=None):
        """Answer late on each link for transfers, or on those `of` one clinic."""
        servers = self.node.context.requests._servers
        serve = servers[LinkPurpose.BULK]

        async def delayed(link):
            if of is None or link.peer == of.node.context.node:
                await trio.sleep(delay_s)
            await serve(link)

        servers[LinkPurpose.BULK] = delayed

    async def receive(self, *numbers, **options):
        files = {str(number): instance(number, **options) for number in numbers}
        await self.node.take_in(next(self._folders), files)

    async def get(self, path, **headers):
        return await ask(
            self._app, "GET", f"/dicomweb/studies/{STUDY}{path}", headers=self._headers | headers
        )

    async def search(self, query):
        reply = await ask(self._app, "GET", f"/dicomweb/studies?{query}", headers=self._headers)
        assert reply.status == 200

    async def wado(self, path=""):
        """The number of instances or their metadata, the warning, and the seconds taken."""
        began_s = trio.current_time()
        reply = await self.get(path)
        assert (reply.status, reply.complete) == (200, True), reply.body
        instances = len(re.findall(rb'Content-Location|"00080018"', reply.body))
        return instances, reply.headers.get("warning", ""), trio.current_time() - began_s

    async def move(self, *others, for_client=True):
        """Send the study, and these other ones before it, to a new `Receiver`."""
        receiver = Receiver()
        sending = SubOperations(
            self.node.service,
            Operation(1),
            receiver.tally,
            "DESK",
            receiver.open,
            for_client=for_client,
        )
        await sending.run([*others, STUDY], (), ())
        return receiver


class Receiver:
    """The destination of a C-MOVE."""

    def __init__(self):
        self.tally = SubOperationCounts(0)
        self.associations = 0
        self.arrivals_s = []
        self._began_s = trio.current_time()

    def open(self, _entries):
        self.associations += 1
        return nullcontext(self)

    async def store(self, source, entry):
        async with source.data_set(entry, entry.transfer_syntax):
            assert len(await source.leaf(entry, 0)) == entry.size_bytes
        self.arrivals_s.append(round(trio.current_time() - self._began_s))
        return 0

    async def continue_in(self, _thread):
        pass


def with_two_holders(folder, work, instances=3, others=(), **settings):
    """Run `work(north, south)`. North has received a series, which South has just fetched.

    `others` names clinics without the study, which `work` gets as further arguments.
    """

    async def main():
        flags = {"search_text": False, "discover": False, "map_port": False, "copies_least": 0}
        flags |= settings
        with on(Host()):
            async with local_mesh(folder) as mesh:
                north = Clinic(await mesh.founder("North", **flags), folder / "n")
                south = Clinic(await mesh.member("South", north.node, **flags), folder / "s")
                more = [
                    Clinic(await mesh.member(name, north.node, **flags), folder / f"at-{name}")
                    for name in others
                ]
                await north.receive(*range(instances))
                await south.node.fetch(STUDY)
                await trio.sleep(40)
                north.count_links_of(south)
                south.count_links_of(north)
                south.counts.clear()
                return await work(north, south, *more)

    return Simulation(1).run(main)
