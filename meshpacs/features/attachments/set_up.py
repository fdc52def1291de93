"""Adds attachments to a node."""

from meshpacs.features.attachments.attachments import Attachments
from meshpacs.node.service import NodeService


def set_up(node: NodeService) -> Attachments:
    return Attachments(
        node.finder, node.patients, node.gate, node.ownership, node.manifest_store, node.transcoder,
        node.audit, node.stores.unreleased, node.local_patients,
    )  # fmt: skip
