"""Adds questions to colleagues to a node."""

from functools import partial

from meshpacs.features.questions.arrivals import Arrivals, lacks_confined
from meshpacs.features.questions.exchange import QuestionExchange
from meshpacs.features.questions.questions import Questions
from meshpacs.features.questions.rules import QuestionRules
from meshpacs.features.questions.store import QuestionStore
from meshpacs.features.reports.reports import Reports
from meshpacs.node.core.home import Home
from meshpacs.operation.operated_node import OperatedNode


def set_up(node: OperatedNode, reports: Reports) -> Questions:
    context = node.context
    store = QuestionStore(context, node.access.grants, node.audit)
    rules = QuestionRules(
        context, node.access, node.ownership, node.recipients, node.stores.notes, node.decisions
    )
    arrivals = Arrivals(context, store, node.fetcher, node.audit, node.notifier.send)
    exchange = QuestionExchange(
        context, store, rules, node.confined, reports.submissions, arrivals.wake, node.decisions,
        node.awaited_notes,
    )  # fmt: skip
    questions = Questions(
        context, store, rules, exchange, arrivals, node.patients, reports,
        node.membership.find_member,
    )  # fmt: skip
    node.hooks.asked_about = questions.study_uids
    node.hooks.pinned.append(arrivals.kept)
    node.hooks.lacks_confined = partial(lacks_confined, context, store)
    node.decisions.follow(questions.reconcile, Home.questions)
    node.hooks.before_serving.append(exchange.start)
    node.hooks.workers += questions.workers
    return questions
