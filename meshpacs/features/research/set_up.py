"""Adds reviews, collections, data sets and teaching cases to a node."""

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.features.research.collections.cohorts import Cohorts
from meshpacs.features.research.collections.collection_archive import Shared
from meshpacs.features.research.collections.collections import Collections
from meshpacs.features.research.datasets.datasets import Datasets
from meshpacs.features.research.reviews.reviews import Reviews
from meshpacs.features.research.teaching.case_search import CaseSearch
from meshpacs.features.research.teaching.publishing import Publishing
from meshpacs.node.core.home import Home
from meshpacs.operation.operated_node import OperatedNode


def set_up(node: OperatedNode) -> tuple[Reviews, Collections, Datasets, CaseSearch, Publishing]:
    reviews = Reviews(node.context, node.gate, node.audit, lambda: node.network.nursery)
    node.decisions.follow(reviews.reconcile, Home.reviews)
    node.hooks.at_stop.append(reviews.close)
    collections = _set_up_collections(node, reviews)
    cases = CaseSearch(collections, node.retrievals)
    return reviews, collections, Datasets(collections), cases, Publishing(collections, reviews)


def _set_up_collections(node: OperatedNode, reviews: Reviews) -> Collections:
    context = node.context
    cohorts = Cohorts(
        context, node.ownership, node.stores.notes, node.patient_links, node.recipients,
        node.opt_outs,
    )  # fmt: skip
    shared = Shared(
        context, node.gate, node.transcoder, node.audit, node.network.crypto, cohorts.has_changed,
        node.codecs,
    )  # fmt: skip
    collections = Collections(shared, cohorts, reviews, node.note_exchange)
    collections.notify = node.notifier.send
    node.hooks.released = collections.sent
    node.decisions.follow(collections.look_again)
    node.hooks.open_work.append(collections.sources.originals_in_use)
    node.hooks.tasks.append(collections.run)
    context.checks.add(
        collections.problems,
        kind=ProblemKind.COLLECTION,
        before=node.notifier.problems,
    )
    context.checks.add(collections.sent.problems, kind=ProblemKind.COLLECTION)
    return collections
