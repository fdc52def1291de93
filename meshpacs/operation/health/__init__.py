"""Status, health checks, alerts, the history of the mesh, and test queries."""
