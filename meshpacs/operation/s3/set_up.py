"""Adds the transfers and the cache of an archive in S3 to a node."""

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.node.patients.checks import missing_issuer
from meshpacs.node.service import NodeService
from meshpacs.operation.s3.service import S3Service


def set_up(node: NodeService) -> S3Service:
    s3 = S3Service(node.context, node.stores.unreleased)
    node.context.checks.add(s3.problems, kind=ProblemKind.S3, in_thread=True, before=missing_issuer)
    node.hooks.workers += s3.workers
    return s3
