"""The messages that two members exchange about copies (PROTOCOL 10).

A conversation is a generator: it yields a request and is sent the answer. The node runs it over a
link, the simulation over a simulated one. `answer` is the other side. Both change the `LeaseTable`
of their node; the caller commits before it sends anything.
"""

from collections.abc import Generator, Iterable, Sequence

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_COPIES_PER_MESSAGE
from meshpacs.mesh.protocol import messages
from meshpacs.mesh.protocol.messages import Message
from meshpacs.mesh.replication.lease_table import LeaseTable

Conversation = Generator[Message, Message, None]


def renew_leases(table: LeaseTable, to: NodeId, now_s: int) -> Conversation:
    """Renew for two days the leases of the copies that a member coordinates.

    Run daily with every member that takes part, even without any lease, so that coordinators notice
    the copies that this node has lost.
    """
    surplus = yield from _renew(table, to, now_s)
    if table.end_surplus(to, surplus):
        yield from _renew(table, to, now_s)  # so that the coordinator stops counting them


def _renew(
    table: LeaseTable, to: NodeId, now_s: int
) -> Generator[Message, Message, tuple[str, ...]]:
    """Renew and synchronize the leases once; returns the studies whose leases are surplus."""
    # Only a digest of each group of leases is sent, and then the groups that differ.
    until_s, digests = table.renew(to, now_s)
    differing = yield messages.RenewPromises(until_s, digests)
    if not isinstance(differing, messages.DifferingGroups):
        raise unexpected(differing)
    for group in differing.groups:
        if group >= len(digests):
            raise PeerFault("It named a group of leases that does not exist.")
        # A group is about 32 studies; the limit only matters if their keys are very uneven.
        studies = table.leases(to, (group, len(digests)))[:MAX_COPIES_PER_MESSAGE]
        yield from _send_leases(table, to, messages.Promises(until_s, studies, group, len(digests)))
    return differing.surplus


def report_copies(table: LeaseTable, to: NodeId, study_uids: Iterable[str]) -> Conversation:
    """Send this node's leases of these studies to the member that has offered them."""
    found = [table.lease(study_uid, to) for study_uid in study_uids]
    leases = [lease for lease in found if lease is not None]
    for start in range(0, len(leases), MAX_COPIES_PER_MESSAGE):
        batch = leases[start : start + MAX_COPIES_PER_MESSAGE]
        until_s = min(until_s for until_s, _ in batch)
        yield from _send_leases(
            table, to, messages.Promises(until_s, tuple(study for _, study in batch))
        )


def _send_leases(table: LeaseTable, to: NodeId, leases: messages.Promises) -> Conversation:
    """Send leases, and note who else holds the studies."""
    noted = yield leases
    if not isinstance(noted, messages.Noted) or len(noted.holders) != len(leases.studies):
        raise unexpected(noted)
    for (study, _), holders in zip(leases.studies, noted.holders, strict=True):
        table.set_holders(to, study.study_uid, holders)


def ask_release(
    table: LeaseTable, study_uids: Sequence[str], released: list[str], now_s: int
) -> Conversation:
    """Ask the coordinator which copies may be removed, and add their studies to `released`."""
    for start in range(0, len(study_uids), MAX_COPIES_PER_MESSAGE):
        batch = study_uids[start : start + MAX_COPIES_PER_MESSAGE]
        answer = yield messages.ReleaseCopies(table.held(batch))
        if not isinstance(answer, messages.Released) or not set(answer.studies) <= set(batch):
            raise unexpected(answer)
        released += answer.studies
        # The coordinator still needs the other copies, so they get leases again.
        table.resume_renewing(sorted(set(batch).difference(answer.studies)), now_s)


def answer(table: LeaseTable, peer: NodeId, message: Message, now_s: int) -> Message:
    """Answer a request about leases. The caller adds the `surplus` of the `DemandTable`.

    Raises:
        PeerFault: it is not such a request, or invalid.
    """
    match message:
        case messages.RenewPromises(until_s, digests):
            if len(digests).bit_count() != 1:
                raise PeerFault("The number of groups of leases is not a power of two.")
            return messages.DifferingGroups(tuple(table.differences(peer, until_s, digests, now_s)))
        case messages.Promises(until_s, studies, group, groups):
            # `groups` is a power of two, or 0 if the leases are not a whole group.
            if groups & (groups - 1) or group >= max(groups, 1):
                raise PeerFault("A group of leases is invalid.")
            whole_group = (group, groups) if groups else None
            return messages.Noted(table.record(peer, until_s, studies, now_s, whole_group))
        case messages.ReleaseCopies(studies, cached=True):
            return messages.Released(table.confirm(peer, studies, now_s))
        case messages.ReleaseCopies(studies):
            return messages.Released(table.release(peer, studies, now_s))
        case _:
            raise PeerFault(f"A {type(message).__name__} came on a link for copies.")


def unexpected(message: Message) -> PeerFault:
    """The fault of a member whose message does not answer the request."""
    return PeerFault(f"A {type(message).__name__} came that does not answer the request.")
