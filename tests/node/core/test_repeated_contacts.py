"""A contact runs now and whenever its member returns, until it succeeds."""

from math import inf
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshpacs.common.acting_user import NOBODY, ActingUser, act_for, acting_user
from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.workers import Worker
from meshpacs.node.core.repeated_contacts import RepeatedContacts

SOUTH, EAST = NodeId(bytes(32)), NodeId(b"\1" * 32)


class Part:
    """A part that has a message for each member in `lacking`, and polls every second."""

    def __init__(self):
        self.lacking, self.online, self.frozen = set(), set(), set()
        self.links, self.heard_s = {}, {}
        self.tried, self.users = [], []
        self.fault = None
        context = SimpleNamespace(
            connections=SimpleNamespace(control=self.links.get),
            engine_driver=SimpleNamespace(heard_s=lambda node: self.heard_s.get(node, -inf)),
        )
        self.worker = Worker("part", self._step, 1.0)
        self.contacts = RepeatedContacts(context, self.worker, self._tell, Backoff(10.0, 40.0))

    async def _step(self):
        self.contacts.start_due(sorted(self.lacking))

    async def _tell(self, node):
        self.tried.append(trio.current_time())
        self.users.append(acting_user())
        if node in self.frozen:
            await trio.sleep(5)
        if self.fault:
            raise self.fault
        if node in self.online:
            self.lacking.discard(node)
        return node in self.online


@pytest.fixture
async def part(nursery):
    made = Part()
    await nursery.start(made.worker.run)
    await wait_all_tasks_blocked()
    return made


async def test_pauses_grow_until_a_contact_succeeds(part, autojump_clock):
    part.lacking.add(SOUTH)
    await trio.sleep(100)
    part.online.add(SOUTH)
    await trio.sleep(1000)
    assert part.tried == [1, 11, 31, 71, 111]


@pytest.mark.parametrize("is_neighbour", [True, False])
async def test_a_return_ends_a_long_pause(part, autojump_clock, is_neighbour):
    part.lacking.add(SOUTH)
    await trio.sleep(90.5)
    part.online.add(SOUTH)
    if is_neighbour:
        part.links[SOUTH] = SimpleNamespace(ready_s=trio.current_time())
    else:
        part.heard_s[SOUTH] = trio.current_time()
    await trio.sleep(100)
    assert part.tried == [1, 11, 31, 71, 91]


async def test_a_member_that_lacks_nothing_any_more_is_forgotten(part, autojump_clock):
    part.lacking.add(SOUTH)
    await trio.sleep(40.5)
    part.lacking.clear()
    await trio.sleep(5)
    part.lacking.add(SOUTH)
    await trio.sleep(15)
    assert part.tried == [1, 11, 31, 46, 56]


@pytest.mark.parametrize("fault", [None, Unavailable("The disk is full.")])
async def test_news_during_a_contact_causes_one_more_after_it(part, autojump_clock, fault):
    part.frozen.add(SOUTH)
    part.fault = fault
    part.contacts.start(SOUTH)
    await trio.sleep(1)
    part.contacts.start(SOUTH)
    await part.contacts.start(SOUTH).wait()
    assert (part.tried, trio.current_time(), part.contacts.running) == ([0, 5], 10, set())


async def test_a_frozen_member_delays_no_other(part, autojump_clock):
    part.frozen.add(SOUTH)
    part.contacts.start(SOUTH)
    part.contacts.start(EAST)
    await part.contacts.wait_for([EAST])
    assert (trio.current_time(), part.contacts.running) == (0, {SOUTH})


async def test_a_contact_does_not_act_as_the_user_who_has_caused_it(part, autojump_clock):
    act_for(ActingUser("anna"))
    await part.contacts.start(SOUTH).wait()
    assert part.users == [NOBODY]


async def test_news_from_before_the_start_of_the_worker_is_delivered(autojump_clock, nursery):
    part = Part()
    part.lacking.add(SOUTH)
    ended = part.contacts.start(SOUTH)
    await nursery.start(part.worker.run)
    await ended.wait()
    assert part.tried == [0]
