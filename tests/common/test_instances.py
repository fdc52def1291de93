"""Digests, roles, reports and errors."""

from hypothesis import given
from hypothesis import strategies as st

from meshpacs.common.errors import LocalFault, PeerFault, fault_within
from meshpacs.common.ids import Digest, NodeId, QueryId, short
from meshpacs.common.instances import (
    Content,
    InstanceEntry,
    content_root,
    leaf,
    leaf_count,
    study_root,
)
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.members import Member, Role
from meshpacs.query.query import CompletenessReport, MemberAnswer, Status

NODE = NodeId(b"\xab" * 32)


def entry(uid: str, root: bytes = b"r") -> InstanceEntry:
    return InstanceEntry(uid, "1.5", "1.9", "CT", "1.2.1", 10, Digest(root * 32))


@given(st.permutations([entry("1"), entry("2"), entry("3")]))
def test_a_studys_root_does_not_depend_on_the_order(entries: list[InstanceEntry]) -> None:
    assert study_root(entries) == study_root([entry("1"), entry("2"), entry("3")])


def test_a_studys_root_depends_on_its_instances() -> None:
    roots = {
        study_root([]),
        study_root([entry("1")]),
        study_root([entry("1", b"q")]),
        study_root([entry("1"), entry("2")]),
    }
    assert len(roots) == 4


def test_a_content_is_identified_by_its_length_and_leaves() -> None:
    leaves = leaf(b"x") + leaf(b"y")
    assert content_root(2, leaves) != content_root(3, leaves)
    assert content_root(2, leaves) != content_root(2, leaves[:32])
    assert [leaf_count(n) for n in (0, 1, LEAF_BYTES, LEAF_BYTES + 1)] == [0, 1, 1, 2]
    assert entry("1").content == Content("1.2.1", 10, Digest(b"r" * 32))


def test_only_the_role_member_answers() -> None:
    assert [role for role in Role if Member(NODE, "x", role).answers] == [Role.MEMBER]


def test_a_report_is_complete_if_every_queried_member_answered_completely() -> None:
    def complete(*statuses: Status, cancelled: bool = False, doubtful: bool = False) -> bool:
        members = tuple(MemberAnswer(NODE, status) for status in statuses)
        return CompletenessReport(QueryId(b"q" * 16), members, 0, cancelled, doubtful).complete

    assert complete(Status.ANSWERED, Status.OUTSIDE)
    assert not complete(Status.ANSWERED, cancelled=True)
    assert not complete(Status.ANSWERED, Status.OUTSIDE, doubtful=True)
    for status in set(Status) - {Status.ANSWERED, Status.OUTSIDE}:
        assert not complete(Status.ANSWERED, status)


def test_an_error_says_what_is_wrong_and_what_to_do() -> None:
    fault = LocalFault("The key is broken.", "Mend it.")
    assert (fault.what, fault.mend, str(fault)) == (
        "The key is broken.",
        "Mend it.",
        "The key is broken. Mend it.",
    )
    assert str(LocalFault("Broken.")) == "Broken."
    assert short(NODE) == "abababab"


def test_a_peers_error_is_the_cause_of_an_exception_group() -> None:
    ours, theirs = LocalFault("ours"), PeerFault("theirs")
    assert fault_within(BaseExceptionGroup("", [ours])) is ours
    assert fault_within(BaseExceptionGroup("", [ours, BaseExceptionGroup("", [theirs])])) is theirs
    assert fault_within(BaseExceptionGroup("", [ours, ValueError()])) is None
    assert fault_within(BaseExceptionGroup("", [ValueError()])) is None
