"""Adds the parts of share links that need the mesh to a node. `web/sharing/` serves the links."""

from meshpacs.features.sharing.browser_relay import BrowserRelay
from meshpacs.features.sharing.share_rules import ShareRules
from meshpacs.features.sharing.signed_manifests import SignedManifests
from meshpacs.node.service import NodeService


def set_up(node: NodeService) -> tuple[ShareRules, BrowserRelay, SignedManifests]:
    context = node.context
    return (
        ShareRules(context, node.stores.notes),
        BrowserRelay(context),
        SignedManifests(context, node.manifest_store),
    )
