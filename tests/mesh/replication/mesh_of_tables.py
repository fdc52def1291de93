"""A few members with a `LeaseTable` each, that talk without a network."""

import hashlib
import sqlite3

from meshpacs.common.ids import Digest, NodeId
from meshpacs.mesh.protocol.codec import decode, encode
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.exchange import answer, renew_leases, report_copies
from meshpacs.mesh.replication.lease_table import LeaseTable

NORTH, SOUTH, EAST, WEST = (NodeId(bytes([number]) * 32) for number in range(1, 5))

HOUR = 3600
DAY = 24 * HOUR
NOW = 1_800_000_000

OFFICE = sum(1 << 24 * day + hour for day in range(5) for hour in range(8, 18))


def new_book(node=NORTH, *, least=2, started_s=0):
    return LeaseTable(sqlite3.connect(":memory:", isolation_level=None), node, least, started_s)


def study(uid="1.2.3", origin=NORTH, instances=3):
    root = Digest(hashlib.sha256(f"{uid} {instances}".encode()).digest())
    return LeasedStudy(uid, origin, root, instances, 1_000_000 * instances)


def talk(conversation, sender, receiver, now_s=NOW):
    """Run a conversation with another member's book; return its requests."""
    requests = []
    try:
        request = next(conversation)
        while True:
            requests.append(request)
            reply = answer(receiver, sender, decode(encode(request)), now_s)
            request = conversation.send(decode(encode(reply)))
    except StopIteration:
        return requests


class Members(dict):
    """Books by member."""

    def __init__(self, *nodes, least=2, started_s=0):
        super().__init__({node: new_book(node, least=least, started_s=started_s) for node in nodes})

    def copy(self, some_study, source, holder, now_s=NOW):
        """`source` offers a study, `holder` copies it and reports that."""
        offered = [node for node in self if self.holds(node, some_study.study_uid)]
        self[holder].hold_copy(some_study, offered, now_s)
        report = report_copies(self[holder], source, [some_study.study_uid])
        return talk(report, holder, self[source], now_s)

    def holds(self, node, uid):
        return self[node].lease(uid) is not None

    def renew(self, holder, to, now_s=NOW):
        """The daily leases of one member to another."""
        return talk(renew_leases(self[holder], to, now_s), holder, self[to], now_s)

    def renew_all(self, now_s=NOW, without=()):
        """All members that are present renew their leases; return the number of messages."""
        present = [node for node in self if node not in without]
        return sum(
            len(self.renew(holder, to, now_s))
            for holder in present
            for to in present
            if holder != to
        )
