"""Adds reports to a node."""

from functools import partial

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.features.attachments.attachments import Attachments
from meshpacs.features.reports.archived import ArchivedReports
from meshpacs.features.reports.needs import ReportNeeds
from meshpacs.features.reports.reports import Reports
from meshpacs.features.reports.stated_needs import needs_to_state
from meshpacs.features.reports.store import ReportStore
from meshpacs.features.reports.submissions import Submissions, erased_version
from meshpacs.node.core.home import Home
from meshpacs.node.service import NodeService


def set_up(node: NodeService, attachments: Attachments) -> Reports:
    context = node.context
    ownership = node.ownership
    gate = node.gate
    retrievals = node.retrievals
    archived = ArchivedReports(context, gate, ownership, attachments)
    store = ReportStore(context.home.reports, partial(erased_version, node.note_exchange.store))
    submissions = Submissions(
        context, store, archived, node.note_exchange, ownership,
        node.access, gate, retrievals, node.audit, node.decisions,
    )  # fmt: skip
    node.decisions.follow(submissions.reconcile, Home.reports)
    node.hooks.open_work.append(partial(store.studies, signed=False))
    node.hooks.open_work.append(partial(store.studies, signed=True))
    node.hooks.addendum_waits = submissions.addendum_waits
    node.hooks.report_needs = partial(needs_to_state, node)
    needs = ReportNeeds(context, node.arrival_gate.orders, node.audit)
    node.hooks.workers += (submissions.worker, needs.worker)
    context.checks.add(
        submissions.problems, kind=ProblemKind.REPORTS, before=node.opt_outs.problems
    )
    return Reports(
        node.finder,
        submissions,
        ownership,
        gate,
        retrievals,
        attachments,
        node.audit,
        node.decisions,
        node.naming,
        node.manifest_store,
        needs,
        node.patients,
    )
