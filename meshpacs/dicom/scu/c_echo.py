"""Tests the connection to an AE (C-ECHO)."""

import time

from meshpacs.common.structs import Frozen
from meshpacs.dataset.uids import VERIFICATION
from meshpacs.dicom.scu.requestor import (
    AeEndpoint,
    NotAnswered,
    explain_missing_answer,
    open_association,
    verify,
)


class EchoAnswers(Frozen):
    """How an AE has answered on one association."""

    took_us: tuple[int, ...]
    tls: str
    """The TLS version, or empty."""


async def measure_echo(endpoint: AeEndpoint, times: int = 1) -> EchoAnswers:
    """Send C-ECHO requests one after the other.

    Raises:
        Unavailable: the AE cannot be reached or does not answer; the error says why.
        PeerFault: the AE breaks the protocol.
    """
    took_us = []
    try:
        async with open_association(endpoint, VERIFICATION) as requestor:
            for _ in range(times):
                began_s = time.perf_counter()
                await verify(requestor)
                took_us.append(round((time.perf_counter() - began_s) * 1_000_000))
            return EchoAnswers(tuple(took_us), requestor.tls)
    except NotAnswered as fault:
        raise await explain_missing_answer(fault, endpoint) from fault
