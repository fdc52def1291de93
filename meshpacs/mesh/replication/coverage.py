"""Decides what the absence of a member hides from a search (PROTOCOL 10.13).

An absent member is *covered* if it has made its statement at a clean stop, and each study of the
statement is at a member that has searched and confirms that it has the study. Otherwise there is a
*gap*. A statement decides only about its own signer. It groups the signer's studies into *sets*,
whose studies have the same holders.

A node may start again, and receive studies while it is cut off from all who answer. Nobody can see
that, so a clean stop is believed only until the node is expected back.
"""

from collections.abc import Collection, Iterable, Mapping

from meshpacs.common.ids import HOUR_S, NodeId
from meshpacs.common.structs import Frozen, replace
from meshpacs.mesh.protocol.messages import Confirmation
from meshpacs.mesh.replication.holder_sets import HolderSets, Partner
from meshpacs.mesh.replication.presence import WEEK, Attendance
from meshpacs.query.query import MemberAnswer, Status

Confirmations = Mapping[tuple[NodeId, NodeId], Confirmation]
"""The confirmations by the member that has given them, and the absent one."""


class Coverage(Frozen):
    """How much of an absent member's archive a search has reached elsewhere."""

    searched_at: tuple[NodeId, ...]
    """The holders at which its studies were searched."""
    studies: int
    """The rounded number of studies in its sets."""
    unreached: int
    """How many of these no holder has searched."""
    doubtful: int
    """How many were searched only at holders that could not confirm. Any number may be missing."""
    doubtful_at: tuple[NodeId, ...]
    """These holders."""
    awaited: tuple[tuple[NodeId, ...], ...]
    """For each unreached set, the holders that are absent, too."""
    since_s: int
    """The time from which received studies may be missing; 0 while a clean stop is believed."""
    unconfirmed: tuple[NodeId, ...]
    """Owners that may lack studies of which the absent member has copies."""
    keeps_for_former: bool
    """Whether it has copies for an owner that has left the mesh since. These are in no set."""

    @property
    def is_covered(self) -> bool:
        return not (self.unreached or self.awaits_return)

    @property
    def is_statement_covered(self) -> bool:
        """Whether nothing can be missing but studies that were received after the statement."""
        return replace(self, since_s=0).is_covered

    @property
    def awaits_return(self) -> bool:
        """Whether there is a gap that only the member's own return is sure to end."""
        return bool(self.doubtful or self.since_s or self.unconfirmed or self.keeps_for_former)

    def with_uncopied_study(self) -> "Coverage":
        """Add a study that only the absent member has, and that its statement must not count."""
        studies = self.studies + 1
        unreached = self.unreached + 1
        return replace(self, studies=studies, unreached=unreached, awaited=(*self.awaited, ()))


def is_stop_believed(stated: HolderSets, member: Attendance, now_s: int) -> bool:
    """Whether an absent member is taken to have been off since its statement.

    A clean stop is believed until the member's next expected hour, and for at least an hour. A
    stop that a wrong clock has dated far ahead is not believed.
    """
    if not stated.stopped or stated.made_s > now_s + HOUR_S:
        return False
    first = max(stated.made_s // HOUR_S + 1, member.away_until_hour)
    expected_hour = next(filter(member.is_usual, range(first, first + WEEK)), first)
    return now_s < max(expected_hour * HOUR_S, stated.made_s + HOUR_S)


def is_likely_closed(stated: HolderSets, member: Attendance, now_s: int) -> bool:
    """Whether an absent member has stopped cleanly, and is not so late that it counts as gone."""
    return stated.stopped and stated.made_s <= now_s + HOUR_S and not member.gone


def has_searched(answer: MemberAnswer) -> bool:
    """Whether a member has searched all its studies. If it has cut its rows, the report says so."""
    return answer.status in (Status.ANSWERED, Status.TRUNCATED) and not answer.unindexed


def witnesses(stated: HolderSets, answers: Iterable[MemberAnswer]) -> list[NodeId]:
    """The members that are asked to confirm a statement."""
    return [
        answer.node for answer in answers if has_searched(answer) and stated.partner(answer.node)
    ]


def coverage_of(
    absent: NodeId,
    statements: Mapping[NodeId, HolderSets],
    answers: Collection[MemberAnswer],
    confirmations: Confirmations,
    attendance: Attendance,
    now_s: int,
) -> Coverage:
    """Judge an absent member by the `answers` of all. `statements` are those of absent members."""
    stated = statements[absent]
    no_confirmation = Confirmation()
    by_witness = {
        node: confirmations.get((node, absent), no_confirmation)
        for node in witnesses(stated, answers)
    }
    absentees = {answer.node for answer in answers if answer.status is Status.UNREACHABLE}
    searched_at: dict[NodeId, None] = {}
    doubtful_at: dict[NodeId, None] = {}
    unreached = doubtful = 0
    awaited = []
    # Each set is confirmed by a holder, searched without a confirmation, or not reached.
    for holders, count in stated.holders(answer.node for answer in answers):
        if confirming := [node for node in holders if by_witness.get(node, no_confirmation).holds]:
            searched_at |= dict.fromkeys(confirming)
        elif searched := [node for node in holders if node in by_witness]:
            doubtful += count
            doubtful_at |= dict.fromkeys(searched)
        else:
            unreached += count
            awaited.append(tuple(node for node in holders if node in absentees))

    owners = _owners(stated, answers)
    unconfirmed = []
    if stated.stopped:  # otherwise `since_s` is a gap already
        unconfirmed = _unconfirmed_owners(absent, owners, statements, absentees, by_witness)
    since_s = 0 if is_stop_believed(stated, attendance, now_s) else max(1, stated.made_s)
    # An owner that is not among the answers has left the mesh.
    keeps_for_former = any(entry.kept and entry not in owners.values() for entry in stated.partners)
    return Coverage(
        searched_at=tuple(searched_at),
        studies=sum(count for _, count in stated.sets),
        unreached=unreached,
        doubtful=doubtful,
        doubtful_at=tuple(doubtful_at),
        awaited=tuple(awaited),
        since_s=since_s,
        unconfirmed=tuple(unconfirmed),
        keeps_for_former=keeps_for_former,
    )


def _owners(stated: HolderSets, answers: Iterable[MemberAnswer]) -> dict[NodeId, Partner]:
    """The members for which a statement's signer keeps copies, each with its entry."""
    entries = ((answer.node, stated.partner(answer.node)) for answer in answers)
    return {node: entry for node, entry in entries if entry and entry.kept}


def _unconfirmed_owners(
    holder: NodeId,
    owners: Mapping[NodeId, Partner],
    statements: Mapping[NodeId, HolderSets],
    absentees: Collection[NodeId],
    by_witness: Mapping[NodeId, Confirmation],
) -> list[NodeId]:
    """The owners that may lack studies of which an absent holder keeps copies."""
    unconfirmed = []
    for owner, entry in owners.items():
        statement = statements.get(owner)
        if owner not in absentees:
            is_confirmed = owner in by_witness and by_witness[owner].owns
        elif statement is None or not statement.stopped:
            continue  # the owner's own gap says that any of its studies may be missing
        else:
            # Both are absent, so their statements must be about the same copies.
            owners_entry = statement.partner(holder)
            is_confirmed = owners_entry is not None and owners_entry.vouched == entry.kept
        if not is_confirmed:
            unconfirmed.append(owner)
    return unconfirmed
