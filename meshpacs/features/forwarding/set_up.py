"""Adds forwarding rules to a node. The daemon calls `Forwarding.run` once its servers are up."""

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.features.forwarding.forwarding import Forwarding
from meshpacs.node.service import NodeService


def set_up(node: NodeService) -> Forwarding:
    forwarding = Forwarding(node)
    node.before_serving(forwarding.load)
    node.at_stop(forwarding.store.close)
    node.receiving = forwarding.intake.receiving
    node.context.events.moved.add(forwarding.intake.note_moved)
    node.decisions.follow(forwarding.reconcile)
    node.decisions.forwarded_to = forwarding.store.destinations
    node.deletion.checks.append(forwarding.check_not_due)
    node.context.checks.add(forwarding.problems, kind=ProblemKind.FORWARDING)
    return forwarding
