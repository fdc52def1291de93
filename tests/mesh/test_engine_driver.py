"""One task calls the engine, carries out its effects at once, and leaves no caller waiting."""

from collections.abc import Collection
from contextlib import nullcontext
from contextvars import ContextVar
from pathlib import Path

import pytest
import structlog.testing
import trio
import trio.testing

from meshpacs.common.errors import Damaged, LocalFault, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.dataset.attributes import Level
from meshpacs.mesh.engine_driver import OWN_SEARCH_S, Clock, EngineDriver
from meshpacs.mesh.pending_query import PendingQuery
from meshpacs.mesh.protocol.effects import (
    DeliverFinal,
    DeliverRows,
    Dial,
    Disconnect,
    KeepBoot,
    KeepRoster,
    ReportFault,
    SearchLocal,
    Send,
    SendDirect,
)
from meshpacs.mesh.protocol.messages import Ping, RosterItems
from meshpacs.mesh.roster_store import RosterLog, RosterStore
from meshpacs.query.merge import Progress
from meshpacs.query.query import CompletenessReport, Everyone, MemberAnswer, Query, Row, Status
from tests.mesh.fakes import ANNA, BERT, Q1, FakeConnections, FakeEngine, no_holdings

QUERY = Query(Level.STUDY)
REPORT = CompletenessReport(Q1, (MemberAnswer(ANNA, Status.ANSWERED),), 1000)


class FakeArchive:
    def __init__(self) -> None:
        self.raises: Exception | None = None
        self.gate = trio.Event()
        self.gate.set()
        self.withheld: Collection[str] = ()

    async def search(
        self, query: Query, withheld: Collection[str] = ()
    ) -> tuple[tuple[Row, ...], bool]:
        self.withheld = withheld
        await self.gate.wait()
        if self.raises:
            raise self.raises
        return (Row({}, ()),), True


class Parts:
    """A driver, and fakes of what it uses."""

    def __init__(self, folder: Path) -> None:
        self.engine = FakeEngine()
        self.connections = FakeConnections()
        self.archive = FakeArchive()
        self.boots: dict[NodeId, int] = {}
        self.roster_store = RosterStore(
            RosterLog(folder / "roster.log"), self.boots.update, RosterItems
        )
        self.driver = EngineDriver(
            self.engine,  # type: ignore[arg-type]
            Clock(lambda: 1_000_000_000),
            self.connections,
            self.archive,
            self.roster_store,
        )

    async def run_driver(self):
        await self.driver.run(self, lambda _pending, budget_us: nullcontext(budget_us))

    async def answered(self, query, asker, rows):
        return 0

    async def withheld(self, query, asker: NodeId) -> Collection[str]:
        """Withhold a study from one member."""
        return ["1.2.3"] if asker == BERT else []


@pytest.fixture
async def parts(tmp_path: Path, nursery: trio.Nursery) -> Parts:
    parts = Parts(tmp_path)
    nursery.start_soon(parts.run_driver)
    nursery.start_soon(parts.roster_store.run)
    return parts


def pending() -> PendingQuery:
    return PendingQuery(QUERY, 2, no_holdings, lambda: {ANNA: "Anna"})


async def test_every_effect_is_carried_out_in_order(parts: Parts) -> None:
    parts.engine.says["linked"] = [
        Send(ANNA, Ping(1)),
        SendDirect(BERT, Ping(2)),
        Dial(BERT),
        Disconnect(ANNA, "crowded"),
        Disconnect(BERT, "revoked", everything=True),
        ReportFault(ANNA, "forged"),
        KeepBoot(ANNA, 7),
        KeepRoster((b"e",), (), ()),
        DeliverRows(Q1, ANNA, ()),
    ]
    await parts.driver.tell(lambda engine, now: engine.linked(ANNA, now, outbound=True))
    await parts.engine.until("linked", ANNA, True)
    await trio.testing.wait_all_tasks_blocked()
    await parts.roster_store.settled()
    assert parts.connections.did == [
        ("post", ANNA, Ping(1)),
        ("visit", BERT, Ping(2)),
        ("dial", BERT),
        ("hangup", ANNA, "crowded", False),
        ("hangup", BERT, "revoked", True),
        ("blame", ANNA, "forged"),
    ]
    assert parts.boots == {ANNA: 7}
    assert parts.roster_store.problem is None


async def test_the_engine_gets_the_rows_of_a_local_search(parts: Parts) -> None:
    parts.engine.says["linked"] = [SearchLocal(Q1, QUERY)]
    await parts.driver.tell(lambda engine, now: engine.linked(ANNA, now, outbound=True))
    await parts.engine.until("local_found", Q1, (Row({}, ()),), True)


async def test_a_search_for_another_member_leaves_out_what_is_withheld_from_it(
    parts: Parts,
) -> None:
    for asker, withheld in ((ANNA, []), (BERT, ["1.2.3"]), (None, [])):
        parts.engine.calls.clear()
        parts.engine.says["linked"] = [SearchLocal(Q1, QUERY, asker)]
        await parts.driver.tell(lambda engine, now: engine.linked(ANNA, now, outbound=True))
        await parts.engine.until("local_found", Q1, (Row({}, ()),), True)
        assert parts.archive.withheld == withheld


async def test_the_engine_learns_that_a_search_failed(parts: Parts) -> None:
    parts.archive.raises = Damaged("The index is damaged.")
    parts.engine.says["linked"] = [SearchLocal(Q1, QUERY)]
    await parts.driver.tell(lambda engine, now: engine.linked(ANNA, now, outbound=True))
    await parts.engine.until("local_failed", Q1)


async def test_an_unexpected_error_of_a_search_is_logged_without_its_text(parts: Parts) -> None:
    parts.archive.raises = ValueError("Roe^Jane")
    parts.engine.says["linked"] = [SearchLocal(Q1, QUERY)]
    with structlog.testing.capture_logs() as logs:
        await parts.driver.tell(lambda engine, now: engine.linked(ANNA, now, outbound=True))
        await parts.engine.until("local_failed", Q1)
    (line,) = logs
    assert (line["event"], line["cause"]) == ("search_broke", "ValueError")
    assert line["file"] == __file__
    assert "Roe" not in str(logs)


async def test_a_slow_search_does_not_delay_other_events(parts: Parts) -> None:
    parts.archive.gate = trio.Event()
    parts.engine.says["linked"] = [SearchLocal(Q1, QUERY)]
    await parts.driver.tell(lambda engine, now: engine.linked(ANNA, now, outbound=True))
    await parts.driver.tell(lambda engine, now: engine.unlinked(ANNA, now))
    await parts.engine.until("unlinked", ANNA)
    assert not any(call[0] == "local_found" for call in parts.engine.calls)
    parts.archive.gate.set()


async def test_the_engine_is_called_at_its_deadline_with_the_wall_clock(
    parts: Parts, autojump_clock: trio.testing.MockClock
) -> None:
    parts.engine.deadline = 5_000_000
    await parts.driver.tell(lambda engine, now: engine.unlinked(ANNA, now))
    with trio.fail_after(6):
        while not any(call[0] == "wake" for call in parts.engine.calls):
            await parts.engine.called.wait()
    woken = next(call[1] for call in parts.engine.calls if call[0] == "wake")
    assert isinstance(woken, int)
    assert 5_000_000 <= woken < 5_100_000
    assert parts.engine.offset == 1_000_000_000 - woken


async def test_a_query_gets_progress_rows_and_the_final_report(parts: Parts) -> None:
    asked = pending()
    parts.engine.says["ask"] = [DeliverRows(Q1, ANNA, ())]
    await parts.driver.ask(asked, None, None)
    assert ("ask", "default", None) in parts.engine.calls
    seen: list[Progress] = []
    async for progress in asked:
        seen.append(progress)
        if progress.answered == 1:
            parts.engine.says["linked"] = [DeliverRows(Q1, BERT, ()), DeliverFinal(Q1, REPORT)]
            await parts.driver.tell(lambda engine, now: engine.linked(BERT, now, outbound=True))
    assert seen == [Progress(1, 2, 0), Progress(2, 2, 0)]
    found = await asked.result()
    assert found.report == REPORT
    assert found.names == {ANNA: "Anna"}
    assert found.complete
    await parts.driver.abandon(asked)
    assert not any(call[0] == "cancel" for call in parts.engine.calls), "it was over already"
    assert parts.driver.queries_closed == 1


async def test_the_end_of_a_query_is_logged_after_the_caller_has_the_answer(
    parts: Parts,
) -> None:
    parts.engine.says["ask"] = [DeliverFinal(Q1, REPORT)]
    asked = pending()
    with structlog.testing.capture_logs() as logs:
        await parts.driver.ask(asked, None, None)
        await asked.result()
        assert logs == []
        await trio.testing.wait_all_tasks_blocked()
    (line,) = logs
    assert (line["event"], line["answered"], line["asked"]) == ("query_closed", 1, 1)


async def test_a_query_that_ends_as_the_node_stops_is_logged(tmp_path: Path) -> None:
    parts = Parts(tmp_path)
    parts.engine.says["ask"] = [DeliverFinal(Q1, REPORT)]
    with structlog.testing.capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(parts.run_driver)
            await parts.driver.ask(pending(), None, None)
            nursery.cancel_scope.cancel()
    assert [line["event"] for line in logs] == ["query_closed"]


async def test_an_abandoned_query_is_cancelled_and_its_report_dropped(parts: Parts) -> None:
    asked = pending()
    await parts.driver.ask(asked, Everyone(), 5)
    parts.engine.says["cancel"] = [DeliverFinal(Q1, REPORT)]
    await parts.driver.abandon(asked)
    await parts.engine.until("cancel", Q1)


async def test_a_query_abandoned_before_it_began_is_not_sent(parts: Parts) -> None:
    asked = pending()
    await parts.driver.abandon(asked)
    await parts.driver.ask(asked, Everyone(), None)
    assert parts.engine.calls == []


async def test_errors_of_the_engine_reach_the_caller(parts: Parts) -> None:
    parts.engine.raises["ask"] = Unavailable("Too often.", "Wait 1 s.")
    with pytest.raises(Unavailable, match="Too often"):
        await parts.driver.ask(pending(), Everyone(), None)
    parts.engine.raises["ask"] = LocalFault("Too far.")
    with pytest.raises(LocalFault):
        await parts.driver.ask(pending(), Everyone(), None)


async def test_callers_get_an_error_when_the_driver_stops(tmp_path: Path) -> None:
    parts = Parts(tmp_path)
    asked, refused = pending(), []

    async def ask_late() -> None:
        try:
            await parts.driver.ask(pending(), Everyone(), None)
        except Unavailable as error:
            refused.append(error.what)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(parts.run_driver)
        await parts.driver.ask(asked, Everyone(), None)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    await ask_late()
    assert refused == ["The node is stopping."]
    with pytest.raises(Unavailable, match="no answer"):
        await asked.result()
    assert [progress async for progress in asked] == [Progress(0, 2, 0)]
    await parts.driver.abandon(asked)


async def test_a_bug_of_the_engine_ends_the_driver_and_not_its_caller(tmp_path: Path) -> None:
    parts = Parts(tmp_path)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(parts.driver.tell, lambda engine, now: [1 / 0])
        with pytest.RaisesGroup(ZeroDivisionError):
            await parts.run_driver()
    with pytest.raises(Unavailable, match="stopping"):
        await parts.driver.ask(pending(), Everyone(), None)


async def test_a_search_does_not_inherit_the_variables_of_a_caller(parts: Parts) -> None:
    user, seen = ContextVar("user", default="nobody"), []

    async def withheld(query, asker):
        seen.append(user.get())
        return ()

    parts.withheld = withheld
    await trio.testing.wait_all_tasks_blocked()
    user.set("Eva")
    await parts.driver.tell(lambda engine, now: [SearchLocal(Q1, QUERY)])
    await trio.testing.wait_all_tasks_blocked()
    assert seen == ["nobody"]


async def ask_a_slow_archive(parts: Parts, status: Status = Status.FAILED) -> PendingQuery:
    """A query whose budget has ended before this node's search."""
    parts.archive.gate, asked = trio.Event(), pending()
    members = MemberAnswer(ANNA, status), MemberAnswer(BERT, Status.UNREACHABLE)
    final = DeliverFinal(Q1, CompletenessReport(Q1, members, 1000))
    parts.engine.says["ask"] = [SearchLocal(Q1, QUERY), final]
    await parts.driver.ask(asked, None, None)
    return asked


async def test_the_budget_does_not_limit_the_search_of_the_own_archive(parts, autojump_clock):
    asked = await ask_a_slow_archive(parts)
    await trio.sleep(OWN_SEARCH_S - 1)
    parts.archive.gate.set()
    rows, report = await asked.answers()
    assert rows == {ANNA: (Row({}, ()),)}
    assert [each.status for each in report.members] == [Status.TRUNCATED, Status.UNREACHABLE]


@pytest.mark.parametrize(("status", "wait_s"), [(Status.FAILED, OWN_SEARCH_S), (Status.HUNG, 0)])
async def test_a_query_ends_although_the_own_archive_hangs(parts, autojump_clock, status, wait_s):
    rows, report = await (await ask_a_slow_archive(parts, status)).answers()
    assert (rows, report.members[0].status, trio.current_time()) == ({}, status, wait_s)


async def test_an_abandoned_query_ends_the_search_of_the_own_archive(parts, autojump_clock):
    await parts.driver.abandon(await ask_a_slow_archive(parts))
    await parts.engine.until("local_failed", Q1)
    assert trio.current_time() == 0
