"""The exceptions of `meshpacs.common.errors`, under the module name of release 0.1.0."""

from meshpacs.common.errors import Damaged, LocalFault, MeshError, PeerFault, Unavailable

__all__ = ["Damaged", "LocalFault", "MeshError", "PeerFault", "Unavailable"]
