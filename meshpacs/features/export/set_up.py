"""Adds exports, and the import of an export's decisions, to a node."""

from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.features.export.decisions import ExportedDecisions
from meshpacs.features.export.exports import Exports
from meshpacs.features.reports.reports import Reports
from meshpacs.features.research.reviews.reviews import Reviews
from meshpacs.node.service import NodeService


def set_up(
    node: NodeService, reviews: Reviews, reports: Reports
) -> tuple[Exports, ExportedDecisions]:
    exports = Exports(
        node.context, node.gate, node.retrievals, node.patients, node.transcoder, reviews,
        node.recipients, reports,
    )  # fmt: skip
    decisions = ExportedDecisions(
        node.context, node.ownership, node.restrictions, node.opt_outs, node.consents,
        node.stores.unreleased, node.holds, node.match_decisions, node.audit,
    )  # fmt: skip
    node.hooks.workers.append(Worker("old_reviews", exports.discard_old_reviews, UNTIL_WOKEN))
    return exports, decisions
