"""TLS for an association: the transport of an encrypted connection.

It uses `ssl.SSLObject` and not trio's SSLStream, because that one sends no alert when a handshake
fails: the peer would never learn that its certificate is not trusted. Also, data is decrypted
directly into the receive buffer of the association.
"""

import contextlib
import socket
import ssl

import trio

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.limits import MAX_TLS_HANDSHAKES
from meshpacs.dicom.tcp_transport import TcpTransport

CHUNK_BYTES = 64 * 1024
"""Bytes that are read from the socket, or encrypted, at once: four TLS records."""

MAX_UNSENT_BYTES = 4 * CHUNK_BYTES
"""Encrypted bytes that may wait for a peer that does not read. Our data is at most `CHUNK_BYTES` of
them; the rest are answers to a peer that requests new keys again and again (RFC 8446 4.6.3)."""

DRAIN_BYTES = 1024 * 1024
DRAIN_S = 1.0
"""Seconds for which a refused peer is still read, so that it receives the alert.

At most `DRAIN_BYTES` are read.
"""

_handshakes = trio.CapacityLimiter(MAX_TLS_HANDSHAKES)

# First bytes of TLS records (RFC 8446 5.1)
HANDSHAKE = 0x16
ALERT = 0x15


class TlsTransport(TcpTransport):
    """An encrypted connection. One task reads, and one writes at a time."""

    def __init__(
        self, sock: trio.socket.SocketType, context: ssl.SSLContext, *, host: str | None = None
    ) -> None:
        """`sock` is connected; `host` is the host that this node has dialled, None as a server."""
        super().__init__(sock)
        self.fault: MeshError | None = None
        """Why TLS has failed."""
        self._is_client = host is not None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=host is None, server_hostname=host
        )
        self._received = memoryview(bytearray(CHUNK_BYTES))
        self._first_byte: int | None = None
        """First byte that the peer sent."""
        self._unsent = memoryview(b"")
        self._sending = trio.Lock()
        self._reading = False

    async def handshake(self) -> None:
        """Do the TLS handshake. The caller sets a deadline.

        Raises:
            PeerFault, Unavailable: it failed; the peer got an alert, and the error says why.
        """
        failure: ssl.SSLError | None = None
        try:
            while not await self._handshake_step():
                await self._flush()
                await self._receive()
            await self._flush()
        except ssl.SSLError as error:
            failure = error
        except OSError as error:
            raise Unavailable("It has hung up during the TLS handshake.", _HUNG_UP) from error
        if failure is not None:
            fault = self._explain(failure)
            await self._send_alert()
            raise fault from failure

    async def _handshake_step(self) -> bool:
        """Continue the handshake with the received bytes; True at its end. Raises SSLError."""
        try:
            # In a thread, so that many clients that only begin a handshake do not block the loop.
            await trio.to_thread.run_sync(self._tls.do_handshake, limiter=_handshakes)
        except ssl.SSLWantReadError:
            return False
        return True

    async def _send_alert(self) -> None:
        """Send the alert, then read on for a while: closing at once could reset the connection
        before the peer has read the alert.
        """
        with contextlib.suppress(OSError), trio.move_on_after(DRAIN_S):
            await self._flush()
            self._sock.shutdown(socket.SHUT_WR)
            left = DRAIN_BYTES
            while left > 0 and (size := await self._sock.recv_into(self._received)):
                left -= size

    @property
    def peer_certificate(self) -> bytes:
        """The peer's certificate (DER), which the handshake has verified."""
        certificate = self._tls.getpeercert(binary_form=True)
        assert certificate is not None, "both sides must present one"
        return certificate

    @property
    def version(self) -> str:
        """Version of the protocol, such as `TLS 1.3`."""
        return (self._tls.version() or "").replace("TLSv", "TLS ")

    async def close_notify(self) -> None:
        """Send close_notify, or the alert of an error (RFC 8446 6). The caller sets a deadline."""
        with contextlib.suppress(ssl.SSLError):
            self._tls.unwrap()
        with contextlib.suppress(OSError):
            await self._flush()

    # ------------------------------------------------------------ reading and writing

    usable_by_thread = False
    """A TLS connection can be read only by tasks of the event loop."""

    def recv_nowait(self, buffer: memoryview, /) -> int | None:
        """Return None: `recv_into` decrypts."""
        del buffer
        return None

    def send_nowait(self, *parts: bytes | memoryview) -> int:
        """Return 0: `send` encrypts."""
        del parts
        return 0

    async def recv_into(self, buffer: memoryview, /) -> int:
        """Wait for data and read it; 0 at the end."""
        self._reading = True
        try:
            return await self._read(buffer)
        finally:
            self._reading = False

    async def _read(self, buffer: memoryview) -> int:
        while True:
            try:
                return self._tls.read(len(buffer), buffer)  # type: ignore[return-value]
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError as error:
                # A connection that ends without close_notify is harmless here: DICOM marks the
                # end of each message and of the association itself.
                if isinstance(error, ssl.SSLZeroReturnError) or _has_hung_up(error):
                    return 0
                raise ConnectionAbortedError(self._explain(error).what) from error
            # Answer a KeyUpdate; if a task is sending, it sends the answer. Waiting for it here
            # could mean waiting for a peer that reads only after we have read.
            if self._outgoing.pending and not self._sending.locked():
                await self._flush()
            if self._outgoing.pending > MAX_UNSENT_BYTES:
                raise ConnectionAbortedError(
                    "It keeps requesting new keys, and does not read them."
                )
            await self._receive()

    async def send(self, data: memoryview, /) -> int:
        """Encrypt and send the beginning of `data`; return its size."""
        try:
            count = self._tls.write(data[:CHUNK_BYTES])
        except ssl.SSLError as error:
            raise ConnectionAbortedError(str(error)) from error
        failure: OSError | None = None
        try:
            await self._flush()
        except OSError as error:
            failure = error
        if failure is not None:
            await self._receive_alert()
            raise failure
        return count

    async def _receive_alert(self) -> None:
        """Read the alert of a peer that has hung up: in TLS 1.3 it verifies our certificate after
        the handshake has ended for us.
        """
        if not self._reading:  # otherwise the reading task receives it
            with contextlib.suppress(OSError), trio.move_on_after(DRAIN_S):
                await self.recv_into(memoryview(bytearray(1)))

    # ------------------------------------------------------------ encrypted bytes

    async def _flush(self) -> None:
        """Send all encrypted bytes, including those of an earlier call that was cancelled."""
        async with self._sending:
            while True:
                if not self._unsent:
                    self._unsent = memoryview(self._outgoing.read())
                if not self._unsent:
                    return
                self._unsent = self._unsent[await self._sock.send(self._unsent) :]

    async def _receive(self) -> None:
        size = await self._sock.recv_into(self._received)
        if not size:
            self._incoming.write_eof()
            return
        if self._first_byte is None:
            self._first_byte = self._received[0]
        self._incoming.write(self._received[:size])

    def _explain(self, error: ssl.SSLError) -> MeshError:
        """Turn an error of OpenSSL into `fault`."""
        what, mend = _explanation(error, self._first_byte, is_client=self._is_client)
        hung_up = _has_hung_up(error)
        self.fault = Unavailable(what, mend) if hung_up else PeerFault(what, mend)
        return self.fault


async def check_first_byte(sock: trio.socket.SocketType) -> None:
    """Check, without consuming it, that a client's first byte begins a TLS handshake.

    The caller sets a deadline.

    Raises:
        PeerFault: the client speaks another protocol; the error says which.
        Unavailable: the client has hung up.
    """
    try:
        first = await sock.recv(1, socket.MSG_PEEK)
    except OSError:
        first = b""
    if not first:
        raise Unavailable("It has hung up without sending anything.")
    if first[0] == HANDSHAKE:
        return
    if first[0] == 1:  # A-ASSOCIATE-RQ
        raise PeerFault(
            "It speaks DICOM without TLS to the port for TLS.",
            "Switch TLS on at that AE, or have it call the port of dicom.listen.",
        )
    raise PeerFault(
        "It speaks neither TLS nor DICOM.", "Check why that system connects to this port."
    )


# ---------------------------------------------------------------- explanations of OpenSSL's errors

_HUNG_UP = (
    "Its own log may say why: it may not speak TLS on that port, not trust our certificate, or "
    "support no common version."
)

_TRUST_US = (
    "Have that AE trust authority.pem of this node; `meshpacs dicom tls list` shows where it "
    "is, and which names our certificate is valid for."
)

_TRUST_IT = "Import its certificate, or its CA's: meshpacs dicom tls trust NAME FILE."

_UPDATE_TLS = "Update it, or set it to TLS 1.2 or 1.3: older versions are not secure (RFC 8996)."

_REASONS = {
    "UNSUPPORTED_PROTOCOL": ("It supports no TLS version from 1.2 on.", _UPDATE_TLS),
    "VERSION_TOO_LOW": ("It supports no TLS version from 1.2 on.", _UPDATE_TLS),
    "NO_SHARED_CIPHER": (
        "It offers none of the cipher suites that BCP 195 recommends.",
        "Set it to DICOM's BCP 195 profile (PS3.15 B.12), and check whether it has a certificate.",
    ),
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": (
        "It presents no certificate.",
        f"Give that AE a key and a certificate. {_TRUST_IT}",
    ),
    "EE_KEY_TOO_SMALL": (
        "The key of its certificate is too small.",
        "Have one made with RSA 2048 or more (RFC 9325 4.5).",
    ),
    "CA_KEY_TOO_SMALL": (
        "The key of the CA that signed its certificate is too small.",
        "Have one made with RSA 2048 or more (RFC 9325 4.5).",
    ),
    "CA_MD_TOO_WEAK": (
        "Its certificate is signed with a hash that is no longer secure.",
        "Have one made with SHA-256 or better (RFC 9325 4.5).",
    ),
}
"""Faults of the peer, by OpenSSL's reason."""

_ALERTS = {
    "PROTOCOL_VERSION": ("It refuses TLS 1.2 and 1.3.", _UPDATE_TLS),
    "HANDSHAKE_FAILURE": (
        "It has no cipher suite in common with this node, or no certificate that it can use.",
        "Set it to DICOM's BCP 195 profile (PS3.15 B.12).",
    ),
    "CERTIFICATE_EXPIRED": (
        "It says that our certificate has expired.",
        "Check `meshpacs dicom tls list`, and that AE's clock.",
    ),
    "CERTIFICATE_REQUIRED": ("It says that we have presented no certificate.", _TRUST_US),
    "UNKNOWN_CA": ("It does not trust our certificate.", _TRUST_US),
    "BAD_CERTIFICATE": ("It does not accept our certificate.", _TRUST_US),
    "CERTIFICATE_UNKNOWN": ("It does not accept our certificate.", _TRUST_US),
    "UNSUPPORTED_CERTIFICATE": ("It does not accept our certificate.", _TRUST_US),
    "ACCESS_DENIED": ("It denies us access.", _TRUST_US),
    "DECRYPT_ERROR": ("It cannot verify our certificate.", _TRUST_US),
}
"""Faults of this node, by the alert that the peer sent (RFC 8446 6.2)."""

_WRONG_NAME = (
    "Its certificate is not valid for the name that was dialled.",
    "Dial a name in it, or trust it by its AE title: meshpacs dicom tls trust TITLE FILE.",
)

_VERIFY_CODES = {
    9: ("Its certificate is not valid yet.", "Check the clocks of both hosts."),
    10: ("Its certificate has expired.", "Have a new one made, and check this host's clock."),
    62: _WRONG_NAME,
    64: _WRONG_NAME,
}
"""Why a certificate is not valid, by OpenSSL's X509_V_ERR numbers."""


def _has_hung_up(error: ssl.SSLError) -> bool:
    """Whether the peer has left without close_notify. Python 3.11.2 gives only the reason."""
    return isinstance(error, ssl.SSLEOFError) or error.reason == "UNEXPECTED_EOF_WHILE_READING"


def _explanation(error: ssl.SSLError, first: int | None, *, is_client: bool) -> tuple[str, str]:
    """Return the cause of a TLS failure and its remedy. `first` is the first byte received."""
    if isinstance(error, ssl.SSLCertVerificationError):
        untrusted = (f"Its certificate is not trusted: {error.verify_message}.", _TRUST_IT)
        return _VERIFY_CODES.get(error.verify_code, untrusted)
    if _has_hung_up(error):
        return "It has hung up during the TLS handshake.", _HUNG_UP
    reason = error.reason or ""
    alert = reason.partition("ALERT_")[2]
    known = _REASONS.get(reason) or _ALERTS.get(alert)
    if known is not None:
        return known
    if first is not None and first not in (HANDSHAKE, ALERT):
        if is_client and first in (2, 3, 7):  # A-ASSOCIATE-AC, -RJ, A-ABORT
            return (
                "It speaks DICOM without TLS on that port.",
                "Use the port on which it speaks TLS, or add it to the AE registry without --tls.",
            )
        return "It does not speak TLS.", "Check whether it is the right port."
    return f"TLS has failed: {reason.lower().replace('_', ' ') or error}.", _HUNG_UP
