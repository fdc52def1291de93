"""Adds the interfaces for practice software to a node: HL7, GDT, and results by both."""

from collections.abc import Callable
from functools import partial

import trio

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.common.structs import Component
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.features.migration.migration import Migration
from meshpacs.features.practice_software import waiting
from meshpacs.features.practice_software.gdt.folder import GdtFolder
from meshpacs.features.practice_software.gdt.result_files import remove_unread, send_file
from meshpacs.features.practice_software.hl7.result_messages import send_message
from meshpacs.features.practice_software.hl7.server import Hl7Server
from meshpacs.features.practice_software.model.results import Channel
from meshpacs.features.practice_software.proposals import ProposalWatcher
from meshpacs.features.practice_software.results.filing import Filing
from meshpacs.features.practice_software.results.outbox import Outbox
from meshpacs.features.practice_software.results.results import Results
from meshpacs.features.practice_software.results.watcher import ResultWatcher
from meshpacs.features.reports.reports import Reports
from meshpacs.node.core.home import Home
from meshpacs.node.incoming.recent_callers import RecentCallers
from meshpacs.node.service import NodeService


class PracticeSoftware(Component):
    """The parts of this feature. The daemon calls `serve_hl7` and `run` with its other servers."""

    _node: NodeService
    _reports: Reports
    filing: Filing
    results: Results
    result_watcher: ResultWatcher
    gdt: GdtFolder
    hl7_senders: RecentCallers

    async def serve_hl7(
        self,
        credentials: Callable[[], TlsCredentials | None],
        trim: Callable[[], object],
        stop: trio.Event,
        *,
        task_status: trio.TaskStatus[dict[str, list[str]]] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Run an `Hl7Server` until `stop` is set, and let `health` report refused messages."""
        self._node.context.checks.add(
            partial(waiting.problems, self._node), kind=ProblemKind.ORDERS
        )
        server = Hl7Server(self._node, self._reports, self.hl7_senders, credentials, trim)
        await server.serve(stop, task_status=task_status)

    async def run(
        self, page: str, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Read GDT files and send results until cancelled. Results link to the web `page`."""
        context = self._node.context
        hl7 = partial(send_message, context)
        gdt = partial(send_file, context.config)
        senders = self.results.connect({Channel.HL7: hl7, Channel.GDT: gdt}, page)
        await context.workers.run(self.gdt.worker, *senders, task_status=task_status)


def set_up(node: NodeService, reports: Reports, migration: Migration) -> PracticeSoftware:
    context = node.context
    outbox = Outbox(context.home.results)
    filing = Filing(
        node, outbox, lambda: migration.settings.source, partial(remove_unread, context.config)
    )
    results = Results(context, filing, reports, node.gate, node.audit, node.decisions)
    watcher = ResultWatcher(
        context, outbox, reports, node.performed_steps, node.practice_store, filing, node.decisions
    )
    proposals = ProposalWatcher(node)
    node.decisions.follow(proposals.reconcile, Home.practice)
    node.decisions.follow(filing.reconcile, Home.results)
    node.hooks.sent_results = outbox.count_filed
    node.hooks.open_work.append(outbox.unsent_studies)
    node.hooks.workers += (watcher.worker, proposals.worker)
    context.checks.add(results.problems, kind=ProblemKind.RESULTS, before=node.rejections.problems)
    gdt = GdtFolder(node)
    return PracticeSoftware(node, reports, filing, results, watcher, gdt, RecentCallers())
