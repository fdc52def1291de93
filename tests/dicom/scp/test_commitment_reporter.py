"""When storage commitment reports are sent, repeated and given up."""

import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, NoReturn

import pytest
import structlog.testing
import trio
import trio.testing

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import SECOND
from meshpacs.common.instances import InstanceReference
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.protocol.statuses import RESOURCE_LIMITATION
from meshpacs.dicom.protocol.storage_commitment import CommitmentReport
from meshpacs.dicom.scp import commitment_reporter
from meshpacs.dicom.scp.commitment_reporter import CommitmentReporter
from meshpacs.node.storage_commitment import (
    GIVE_UP_US,
    CommitmentResult,
    CommitmentStore,
    CommitmentTransaction,
)
from tests.dicom.running_server import FakeAeRegistry
from tests.node.fake_node_service import FakeNodeService

CT = "1.2.840.10008.5.1.4.1.1.2"
ONE, TWO = InstanceReference(CT, "1.2.1"), InstanceReference(CT, "1.2.2")
DAY_S = GIVE_UP_US // SECOND


@dataclass
class Registry(FakeAeRegistry):
    entries: list[RemoteAe] = field(default_factory=lambda: [RemoteAe("CT1", "192.0.2.7", 104)])

    def prefers(self, title: str, host: str) -> str | None:
        return None

    def allows(self, title: str, host: str) -> frozenset[str]:
        return frozenset()

    def destination(self, title: str) -> tuple[RemoteAe, ...]:
        return tuple(entry for entry in self.entries if entry.title == title)


@dataclass
class RequestAssociation:
    """The association that the request came on."""

    fault: Unavailable | None = None
    reports: list[CommitmentReport] = field(default_factory=list)

    async def __call__(self, report: CommitmentReport) -> None:
        await trio.lowlevel.checkpoint()
        if self.fault is not None:
            raise self.fault
        self.reports.append(report)


@dataclass
class Setup:
    """A reporter with simulated associations; when and where it has tried to report."""

    mesh: FakeNodeService
    registry: Registry
    reporter: CommitmentReporter
    attempts: list[tuple[float, str]] = field(default_factory=list)
    reports: list[CommitmentReport] = field(default_factory=list)
    fault: Unavailable | None = None

    async def deliver(
        self, entry: RemoteAe, calling: str, report: CommitmentReport, credentials: object
    ) -> None:
        await trio.lowlevel.checkpoint()
        assert (calling, credentials) == ("MESHPACS", None)
        self.attempts.append((trio.current_time(), entry.address))
        if self.fault is not None:
            raise self.fault
        self.reports.append(report)

    async def ask(
        self, *references: InstanceReference, title: str = "CT1"
    ) -> CommitmentTransaction:
        return await self.mesh.commitments.keep(
            title, "192.0.2.7", "MESHPACS", "1.9", references or (ONE,)
        )

    async def left(self) -> int:
        return len(await self.mesh.commitments.open_requests())


@pytest.fixture
def without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the work of threads at once, because a simulated clock does not wait for threads."""

    async def run_sync(work: Any, *_words: Any, **_options: Any) -> Any:
        await trio.lowlevel.checkpoint()
        return work()

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


@asynccontextmanager
async def running_setup(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Setup]:
    mesh, registry = FakeNodeService(), Registry()
    mesh.commitment_check.results[ONE] = CommitmentResult.COMMITTED
    setup = Setup(mesh, registry, CommitmentReporter(mesh, registry, lambda: ()))
    monkeypatch.setattr(commitment_reporter, "deliver_report", setup.deliver)
    yield setup
    await mesh.commitments.close()


OFF = Unavailable("CT1 cannot be reached.", "Is it on?")


async def test_a_report_is_repeated_for_a_day_and_then_given_up(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    monkeypatch.setattr(commitment_reporter, "POLL_S", 600.0)
    async with running_setup(monkeypatch) as setup:
        setup.fault = OFF
        async with trio.open_nursery() as nursery:
            with structlog.testing.capture_logs() as logged:
                await nursery.start(setup.reporter.worker.run)
                setup.reporter.begin(await setup.ask(), None)
                await trio.sleep(2 * DAY_S)
            nursery.cancel_scope.cancel()
        times = [round(at - setup.attempts[0][0]) for at, _ in setup.attempts]
        assert times[:8] == [0, 60, 180, 420, 900, 1860, 3780, 7380]
        assert times[-1] == DAY_S
        assert {b - a for a, b in itertools.pairwise(times[6:-1])} == {3600}
        (over,) = [line for line in logged if line["event"] == "commitment_given_up"]
        assert (over["calling"], over["what"], over["mend"]) == ("CT1", OFF.what, OFF.mend)
        view = await setup.mesh.commitments.view()
        assert (view.open, view.given_up) == (0, 1)
        assert setup.mesh.commitment_check.reread == [ONE]  # the bytes are read once


async def test_open_transactions_are_reported_after_the_next_start(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    async with running_setup(monkeypatch) as setup:
        transaction = await setup.ask(ONE, TWO)
        await setup.mesh.commitments.attempt_failed(transaction, "It was off.", "")
        async with trio.open_nursery() as nursery:
            await nursery.start(setup.reporter.worker.run)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        (report,) = setup.reports
        assert (report.committed, report.failed) == ((ONE,), ((TWO, 0x0112),))
        assert await setup.left() == 0


async def test_the_association_of_the_request_is_tried_first(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        await nursery.start(setup.reporter.worker.run)
        idle, closed = RequestAssociation(), RequestAssociation(Unavailable("It has ended."))
        setup.reporter.begin(await setup.ask(ONE), idle)
        setup.reporter.begin(await setup.ask(TWO), closed)
        await trio.testing.wait_all_tasks_blocked()
        assert [report.committed for report in idle.reports] == [(ONE,)]
        assert [report.failed for report in setup.reports] == [((TWO, 0x0131),)]
        assert await setup.left() == 0
        nursery.cancel_scope.cancel()


async def test_a_repeated_request_or_changed_registry_triggers_an_attempt(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        setup.fault = OFF
        await nursery.start(setup.reporter.worker.run)
        transaction = await setup.ask()
        setup.reporter.begin(transaction, None)
        await trio.testing.wait_all_tasks_blocked()
        setup.reporter.begin(transaction, None)
        await trio.testing.wait_all_tasks_blocked()
        assert len(setup.attempts) == 2
        setup.registry.entries = [RemoteAe("CT1", "192.0.2.8", 11112)]
        await trio.sleep(commitment_reporter.POLL_S + 1)
        assert [address for _, address in setup.attempts[2:]] == ["192.0.2.8:11112"]
        association = RequestAssociation()
        setup.reporter.begin(transaction, association)
        await trio.testing.wait_all_tasks_blocked()
        assert len(association.reports) == 1
        assert await setup.left() == 0
        nursery.cancel_scope.cancel()


async def test_of_aes_with_one_title_the_requestor_gets_the_report(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        setup.registry.entries += [RemoteAe("CT1", "192.0.2.9", 104)]
        await nursery.start(setup.reporter.worker.run)
        setup.reporter.begin(await setup.ask(), None)
        await trio.testing.wait_all_tasks_blocked()
        assert [address for _, address in setup.attempts] == ["192.0.2.7:104"]
        nursery.cancel_scope.cancel()


async def test_an_unknown_requestor_is_given_up_after_a_day(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    monkeypatch.setattr(commitment_reporter, "POLL_S", 600.0)
    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        setup.registry.entries = []
        await nursery.start(setup.reporter.worker.run)
        setup.reporter.begin(await setup.ask(title="X Y"), None)
        await trio.sleep(DAY_S - 1)
        (one,) = (await setup.mesh.commitments.view()).transactions
        assert (one.state, one.mend) == ("open", "meshpacs dicom ae add 'X Y' 192.0.2.7:PORT")
        await trio.sleep(2)
        (one,) = (await setup.mesh.commitments.view()).transactions
        assert (one.state, one.attempts) == ("given up", 1)
        assert setup.attempts == []
        nursery.cancel_scope.cancel()


async def test_a_database_error_delays_a_report(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    async def fails(*_words: object) -> NoReturn:
        raise Unavailable("The disk does not answer.")

    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        await nursery.start(setup.reporter.worker.run)
        transaction = await setup.ask()
        with monkeypatch.context() as patch:
            patch.setattr(CommitmentStore, "references", fails)
            setup.reporter.begin(transaction, None)
            await trio.testing.wait_all_tasks_blocked()
        assert setup.reports == []
        await trio.sleep(commitment_reporter.DATABASE_RETRY_S + 1)
        assert len(setup.reports) == 1
        nursery.cancel_scope.cancel()


async def test_an_acknowledged_transaction_is_not_reported_again(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        await nursery.start(setup.reporter.worker.run)
        transaction = await setup.ask()
        await setup.mesh.commitments.reported(transaction)
        association = RequestAssociation()
        setup.reporter.begin(transaction, association)
        await trio.testing.wait_all_tasks_blocked()
        assert (setup.reports, association.reports) == ([], [])
        nursery.cancel_scope.cancel()


async def test_a_programming_error_ends_only_one_transaction(
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: trio.testing.MockClock,
    without_threads: None,
    worker_bugs: list[str],
) -> None:
    async def wrong(report: CommitmentReport) -> None:
        await trio.lowlevel.checkpoint()
        raise ZeroDivisionError

    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        await nursery.start(setup.reporter.worker.run)
        with structlog.testing.capture_logs() as logged:
            setup.reporter.begin(await setup.ask(ONE), wrong)
            setup.reporter.begin(await setup.ask(TWO), None)
            await trio.testing.wait_all_tasks_blocked()
        assert "worker_broke" in [line["event"] for line in logged]
        worker_bugs.clear()
        assert len(setup.reports) == 1
        assert await setup.left() == 1  # the next start resumes it
        nursery.cancel_scope.cancel()


async def test_references_are_in_memory_only_during_their_check(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object, without_threads: None
) -> None:
    """After a start two million instances may be unreported."""
    async with running_setup(monkeypatch) as setup:
        for number in range(3 * commitment_reporter.CHECKED_AT_ONCE):
            setup.registry.entries.append(RemoteAe(f"MR{number}", "192.0.2.7", 104))
            await setup.ask(ONE, title=f"MR{number}")
        holder = 0
        read = CommitmentStore.references

        async def references(table: CommitmentStore, transaction: CommitmentTransaction) -> Any:
            nonlocal holder
            holder += 1
            return await read(table, transaction)

        async def stuck(*_words: object, **_options: object) -> NoReturn:
            await trio.sleep_forever()
            raise AssertionError

        monkeypatch.setattr(CommitmentStore, "references", references)
        monkeypatch.setattr(setup.mesh.commitment_check, "commitment_result", stuck)
        async with trio.open_nursery() as nursery:
            await nursery.start(setup.reporter.worker.run)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        assert holder == commitment_reporter.CHECKED_AT_ONCE


async def test_a_report_waits_until_enough_clinics_have_copies(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        setup.mesh.few_copies = {ONE.sop_uid}
        setup.reporter._commit_copies = lambda: 2
        await nursery.start(setup.reporter.worker.run)
        setup.reporter.begin(await setup.ask(), None)
        await trio.sleep(600)
        assert not setup.reports
        (waiting,) = (await setup.mesh.commitments.view()).transactions
        assert waiting.what == "Fewer than 2 clinics hold some of its images."
        setup.mesh.few_copies.clear()
        await trio.sleep(10)
        assert [report.committed for report in setup.reports] == [(ONE,)]
        nursery.cancel_scope.cancel()


async def test_restricted_instances_fail_at_once_because_they_get_no_copies(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    async def all_of(sop_uids: frozenset[str]) -> frozenset[str]:
        return sop_uids

    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        setup.mesh.few_copies = {ONE.sop_uid}
        setup.mesh.copies.restricted = all_of
        setup.reporter._commit_copies = lambda: 2
        await nursery.start(setup.reporter.worker.run)
        setup.reporter.begin(await setup.ask(), None)
        await trio.sleep(10)
        assert [report.failed for report in setup.reports] == [((ONE, RESOURCE_LIMITATION),)]
        nursery.cancel_scope.cancel()


async def test_after_12_hours_without_copies_the_requestor_keeps_its_instances(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    monkeypatch.setattr(commitment_reporter, "POLL_S", 600.0)
    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        setup.mesh.commitment_check.results[TWO] = CommitmentResult.COMMITTED
        setup.mesh.few_copies = {ONE.sop_uid}
        setup.reporter._commit_copies = lambda: 2
        await nursery.start(setup.reporter.worker.run)
        setup.reporter.begin(await setup.ask(ONE, TWO), None)
        await trio.sleep(13 * 3600)
        (report,) = setup.reports
        assert (report.committed, report.failed) == ((TWO,), ((ONE, RESOURCE_LIMITATION),))
        nursery.cancel_scope.cancel()


async def test_ten_reports_that_always_fail_do_not_hold_up_the_eleventh(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, without_threads: None
) -> None:
    tried: list[CommitmentReport] = []
    delivered = trio.Event()

    async def deliver(_entry: object, _calling: str, report: CommitmentReport, _: object) -> None:
        tried.append(report)
        if report.failed:
            await trio.sleep(commitment_reporter.RESPONSE_S)
            raise OFF
        delivered.set()

    async with running_setup(monkeypatch) as setup, trio.open_nursery() as nursery:
        monkeypatch.setattr(commitment_reporter, "deliver_report", deliver)
        await nursery.start(setup.reporter.worker.run)
        for number, reference in enumerate([TWO] * 10 + [ONE]):
            request = "CT1", "192.0.2.7", "MESHPACS", f"1.9.{number}", (reference,)
            setup.reporter.begin(await setup.mesh.commitments.keep(*request), None)
            await trio.testing.wait_all_tasks_blocked()
        await delivered.wait()
        assert len(tried) == 11
        nursery.cancel_scope.cancel()
