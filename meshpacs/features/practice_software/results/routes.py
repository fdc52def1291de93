"""Admin API routes for the results that wait for the practice software."""

from meshpacs.features.practice_software.results.results import Results
from meshpacs.node.core.routes import Routes

ROUTES = Routes()

ROUTES.call("GET /v1/practice/results", "results", Results.unsent, "results")
ROUTES.call("POST /v1/practice/results", "results", Results.decide, "decided")
