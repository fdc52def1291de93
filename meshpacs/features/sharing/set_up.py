"""Adds the parts of share links that need the mesh to a node. `web/sharing/` serves the links."""

from meshpacs.features.sharing.browser_relay import ViewerLinks
from meshpacs.features.sharing.share_rules import LinkRules
from meshpacs.features.sharing.signed_manifests import SignedManifests
from meshpacs.node.service import NodeService


def set_up(node: NodeService) -> tuple[LinkRules, ViewerLinks, SignedManifests]:
    context = node.context
    return (
        LinkRules(context, node.stores.notes),
        ViewerLinks(context),
        SignedManifests(context, node.manifest_store),
    )
