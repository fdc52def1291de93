"""The address of a STUN or TURN server, as the mesh sends it and the page uses it."""

from meshpacs.common.structs import Frozen, Secret


class IceServer(Frozen):
    """A STUN or TURN server that browser and clinic can use for a direct connection (RFC 7065)."""

    url: str
    username: str = ""
    credential: Secret[str] = ""
