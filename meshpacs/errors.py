"""The exceptions of `meshpacs.common.errors`, under the module name of releases 0.2.0 and 0.3.0."""

from meshpacs.common.errors import (
    Damaged,
    LocalFault,
    MeshError,
    PeerFault,
    Reason,
    Refused,
    Unavailable,
)

__all__ = ["Damaged", "LocalFault", "MeshError", "PeerFault", "Reason", "Refused", "Unavailable"]
