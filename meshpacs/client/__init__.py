"""The Python client for the node on this host. Its names are public (docs/python.md)."""

from meshpacs.client.node import Node, connect
from meshpacs.client.results import Health, Match, Peer, Prior, Results, StoreReport

__all__ = ["Health", "Match", "Node", "Peer", "Prior", "Results", "StoreReport", "connect"]
