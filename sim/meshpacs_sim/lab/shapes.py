"""Topologies under the module name of release 0.1.0."""

from meshpacs_sim.lab.topology import *  # noqa: F403
