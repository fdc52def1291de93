"""Routes of the admin API for handovers."""

from meshpacs.node.core.routes import Routes
from meshpacs.node.ownership.handovers import Handovers

ROUTES = Routes()
ROUTES.call("GET /v1/handovers", "handovers", Handovers.all, "handovers")
ROUTES.call("POST /v1/handover", "handovers", Handovers.offer)
ROUTES.call("POST /v1/handover/accept", "handovers", Handovers.accept)
ROUTES.call("POST /v1/handover/stop", "handovers", Handovers.stop)
