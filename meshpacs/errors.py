"""The exceptions of `meshpacs.common.errors`, under their public names."""

from meshpacs.common.errors import (
    Damaged,
    IncompleteWarning,
    LocalFault,
    MeshError,
    PeerFault,
    Reason,
    Refused,
    SharedIdWarning,
    Unavailable,
)

__all__ = [
    "Damaged",
    "IncompleteWarning",
    "LocalFault",
    "MeshError",
    "PeerFault",
    "Reason",
    "Refused",
    "SharedIdWarning",
    "Unavailable",
]
