"""Routes of the admin API for studies that this node has lost."""

from meshpacs.node.core.routes import Routes
from meshpacs.operation.repair.own_studies import OwnStudies

ROUTES = Routes()
ROUTES.call("POST /v1/own-studies", "own_studies", OwnStudies.lacking)
