"""Access control lists (ACLs) as text, in the Security Descriptor Definition Language."""

import hashlib
import re
import struct

SERVICE_NAME = "meshpacs"


def service_sid(name: str) -> str:
    """The security identifier of a service. It follows from the name, on every host."""
    digest = hashlib.sha1(name.upper().encode("utf-16-le"), usedforsecurity=False).digest()
    return "S-1-5-80-" + "-".join(map(str, struct.unpack("<5I", digest)))


SERVICE_SID = service_sid(SERVICE_NAME)

TRUSTED = ("SY", "BA", SERVICE_SID)
"""The system, administrators, and the service."""

ALL_USERS = frozenset({"WD", "AU", "BU", "IU", "NU", "AN", "BG", "DU", "DG"})
"""Everyone; authenticated, local, interactive, network, anonymous and domain users; guests."""


def private_acl(*users: str, folder: bool) -> str:
    """An ACL for `TRUSTED` and these users. It inherits nothing, and a folder passes it on."""
    passed_on = "OICI" if folder else ""
    allowed = dict.fromkeys((*TRUSTED, *users))
    return "D:P" + "".join(f"(A;{passed_on};FA;;;{sid})" for sid in allowed)


def is_private(descriptor: str) -> bool:
    """Whether an ACL grants nothing to the groups in `ALL_USERS`.

    Single users and other groups may have access.
    """
    if "D:" not in descriptor or "NO_ACCESS_CONTROL" in descriptor:
        return False
    allowed = re.findall(r"\(A;(?:[^;]*;){4}([^)]*)\)", descriptor)
    return not any(sid in ALL_USERS or sid.endswith(("-513", "-514")) for sid in allowed)


def owner_of(descriptor: str) -> str:
    """The owner, who can always change the ACL. Empty if the file system has no owners."""
    found = re.match(r"O:(S-[\d-]+|\w\w)", descriptor)
    return found[1] if found else ""
