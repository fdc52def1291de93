"""Admin API routes for the results that wait for the practice software."""

from meshpacs.node.core.routes import Routes
from meshpacs.node.results.results import Results

ROUTES = Routes()

ROUTES.call("GET /v1/practice/results", "results", Results.unsent, "results")
ROUTES.call("POST /v1/practice/results", "results", Results.decide, "decided")
