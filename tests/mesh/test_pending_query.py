"""The answers of all holders are merged, and missing ones are reported."""

from collections.abc import Mapping, Sequence

import pytest
import trio
import trio.testing

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import InstanceEntry, StudyState
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level
from meshpacs.mesh import pending_query
from meshpacs.mesh.pending_query import PendingQuery, merge_answers
from meshpacs.query.query import CompletenessReport, MemberAnswer, Query, Row, Status
from tests.mesh.fakes import ANNA, BERT, Q1, no_holdings

QUERY = Query(Level.STUDY)


def row(uid: str, root: bytes = b"r") -> Row:
    return Row({STUDY_INSTANCE_UID: (uid,)}, (StudyState(uid, Digest(root * 32), 1),))


def report(*statuses: Status) -> CompletenessReport:
    nodes = (ANNA, BERT)
    return CompletenessReport(Q1, tuple(map(MemberAnswer, nodes, statuses)), 1000)


async def test_a_result_with_a_truncated_answer_is_not_complete() -> None:
    rows = {ANNA: (row("1"),), BERT: (row("2"),)}
    found = await merge_answers(
        QUERY, rows, report(Status.ANSWERED, Status.TRUNCATED), no_holdings, {}
    )
    assert found.truncated
    assert not found.complete
    assert len(found.matches) == 2


async def test_many_rows_are_merged_in_a_worker_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pending_query, "MERGE_IN_THREAD_ROWS", 1)
    rows = {ANNA: tuple(row(str(n)) for n in range(1, 9))}
    found = await merge_answers(QUERY, rows, report(Status.ANSWERED), no_holdings, {})
    assert len(found.matches) == 8
    assert found.complete


async def test_a_study_is_unresolved_if_holders_differ_and_do_not_send_their_lists(
    autojump_clock: trio.testing.MockClock,
) -> None:
    asked: list[object] = []

    async def silent(
        wanted: Sequence[tuple[str, Sequence[NodeId]]], /
    ) -> Mapping[tuple[NodeId, str], tuple[InstanceEntry, ...]]:
        asked.extend(wanted)
        await trio.sleep_forever()
        raise AssertionError

    rows = {ANNA: (row("1", b"r"),), BERT: (row("1", b"s"),)}
    found = await merge_answers(QUERY, rows, report(Status.ANSWERED, Status.ANSWERED), silent, {})
    assert len(asked) == 1
    assert found.unresolved == 1
    assert not found.complete


async def test_progress_never_has_more_answers_than_members_asked() -> None:
    pending = PendingQuery(QUERY, 1, no_holdings, dict)
    pending.add_rows(ANNA, ())
    pending.add_rows(BERT, (row("1"),))
    pending.add_rows(BERT, (row("2"),))
    progress = pending.progress
    assert (progress.answered, progress.asked, progress.rows) == (2, 2, 2)
