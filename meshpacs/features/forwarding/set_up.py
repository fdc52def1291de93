"""Adds forwarding rules to a node. The daemon calls `Forwarding.run` once its servers are up."""

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.features.forwarding.forwarding import Forwarding
from meshpacs.node.service import NodeService


def set_up(node: NodeService) -> Forwarding:
    forwarding = Forwarding(node)
    node.hooks.before_serving.append(forwarding.load)
    node.hooks.at_stop.append(forwarding.store.close)
    node.hooks.receiving = forwarding.intake.receiving
    node.context.events.moved.add(forwarding.intake.note_moved)
    node.decisions.follow(forwarding.reconcile)
    node.hooks.forwarded_to = forwarding.store.destinations
    node.hooks.deletion_checks.append(forwarding.check_not_due)
    node.context.checks.add(forwarding.problems, kind=ProblemKind.FORWARDING)
    return forwarding
