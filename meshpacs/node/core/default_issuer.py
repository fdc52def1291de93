"""The Issuer of Patient ID that a new node gets from its clinic's name and its id."""

import re

from meshpacs.common.ids import NodeId, short
from meshpacs.transcoding.patient_issuer import plain_issuer

ISSUER_NAME_CHARACTERS = 24
"""Maximum characters of the clinic's name in its default issuer, which users may have to type."""


def default_issuer(name: str, node: NodeId) -> str:
    """An Issuer of Patient ID that no other member has, such as `KLINIK-SUED-1A2B3C4D`.

    It needs no escaping in any character set, in HL7 or in a shell.
    """
    words = "-".join(re.findall("[A-Z0-9]+", plain_issuer(name).upper()))
    return f"{words[:ISSUER_NAME_CHARACTERS].rstrip('-') or 'CLINIC'}-{short(node).upper()}"


def is_default_issuer(issuer: str, node: NodeId) -> bool:
    """Whether `default_issuer` made this issuer for this node, under whatever clinic name."""
    return issuer.endswith(f"-{short(node).upper()}")
