"""Sends the audit log to a syslog server over TLS (PS3.15 A.6, RFC 5424 and 5425).

The log's files are the queue, and `access/syslog.json` has the position. Syslog has no
acknowledgements, so each batch has its own connection, and counts as received when the server
closes it without a reset. After an error the batch is sent again.

`health` reports entries that have waited for an hour.
"""

import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import trio

from meshpacs.common.addresses import parse_address
from meshpacs.common.backoff import Backoff
from meshpacs.common.disk import write_secret
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Mutable
from meshpacs.common.workers import Worker
from meshpacs.node.audit.messages import access_view
from meshpacs.node.audit.xml_messages import xml_message
from meshpacs.node.core.config import Config
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.home import Home

Json = dict[str, Any]
T = TypeVar("T")

WAIT_S = 60.0
"""Poll interval in seconds for new entries. Each batch needs a TLS handshake."""

BATCH_BYTES = 1024 * 1024
"""Bytes of the audit log that are sent at once."""

BATCH_S = 60.0
"""Seconds that a batch may take."""

RESET_S = 1.0
"""Seconds to wait for a refusal or a connection reset, beyond the time that connecting took."""

AWAY_US = 3600 * SECOND
"""The age at which unsent entries become a problem."""

PRIORITY = 10 * 8 + 5
"""Facility 10, severity 5: security, normal but significant (PS3.15 A.6)."""


class _Position(Mutable):
    """The position up to which the audit log has been sent."""

    file: str = ""
    offset: int = 0


def _position_file(home: Home) -> Path:
    return home.audit_log / "syslog.json"


async def _check_accepted(stream: trio.SSLStream[trio.SocketStream], wait_s: float) -> None:
    """Raise `BrokenResourceError` if the server ends the connection right after the handshake.

    In TLS 1.3 it refuses a client's certificate only then. Closing TLS would not show that, as
    OpenSSL takes the fatal alert for the server's own closing.
    """
    with trio.move_on_after(wait_s):
        while await stream.receive_some():
            pass
        raise trio.BrokenResourceError("The server has closed the connection before any entry.")


async def _send_all(
    stream: trio.SSLStream[trio.SocketStream], data: bytes
) -> trio.BrokenResourceError | None:
    """Send everything and close TLS.

    Returns the error if the server closed the connection first.
    """
    try:
        await stream.send_all(data)
        await stream.unwrap()
    except trio.BrokenResourceError as error:
        return error
    return None


def _next_lines(home: Home) -> tuple[list[bytes], _Position]:
    """The lines that were not sent yet, as many as fit into a batch, and where they end."""
    sent = _Position()
    with suppress(FileNotFoundError, msgspec.DecodeError):  # else all is sent again
        sent = msgspec.json.decode(_position_file(home).read_bytes(), type=_Position)
    for path in sorted(home.audit_log.glob("*.jsonl")):
        if path.name < sent.file:
            continue
        with path.open("rb") as file:
            start = file.seek(sent.offset if path.name == sent.file else 0)
            lines = [line for line in file.readlines(BATCH_BYTES) if line.endswith(b"\n")]
        if lines:
            return lines, _Position(path.name, start + sum(map(len, lines)))
    return [], sent


def syslog_problems(home: Home, config: Config, now_us: Micros) -> Iterator[Problem]:
    """Report entries that have waited too long."""
    if not config.access_syslog:
        return
    lines, _ = _next_lines(home)
    since_us = next((entry.at_us for entry in _converted(lines, access_view)), now_us)
    if now_us - since_us > AWAY_US:
        yield Problem(
            Health.DEGRADED,
            "The syslog server {syslog} has received no entries of the audit log since {since}.",
            "Look for `access_not_sent` in this node's log, which says why. The entries wait.",
        ).format(
            syslog=config.access_syslog,
            since=time.strftime("%Y-%m-%d %H:%M", time.localtime(since_us // SECOND)),
        )


class SyslogSender:
    """Sends new entries while a server is configured."""

    def __init__(self, home: Home, config: Callable[[], Config]) -> None:
        """`config` returns the current values."""
        self._home = home
        self._config = config
        self.worker = Worker(
            "syslog",
            self._send_new,
            WAIT_S,
            retry_s=Backoff(WAIT_S, WAIT_S),
            own_event="access_not_sent",
        )

    async def _send_new(self) -> None:
        config = self._config()
        try:
            while config.access_syslog and await self._send_batch(config):
                pass
        except (OSError, trio.BrokenResourceError) as error:
            raise Unavailable(str(error) or str(error.__cause__)) from error

    async def _send_batch(self, config: Config) -> bool:
        """Send the next entries; False if there are none."""
        lines, position = await trio.to_thread.run_sync(_next_lines, self._home)
        if not lines:
            return False
        with trio.move_on_after(BATCH_S) as scope:
            await self._send(config, b"".join(_converted(lines, _framed)))
        if scope.cancelled_caught:
            raise Unavailable("The server has not accepted a batch within {seconds:.0f} s.").format(
                seconds=BATCH_S
            )
        data = msgspec.json.encode(position)
        await trio.to_thread.run_sync(write_secret, _position_file(self._home), data)
        return True

    async def _send(self, config: Config, data: bytes) -> None:
        host, port = parse_address(config.access_syslog)
        context = await trio.to_thread.run_sync(self._tls_context, config)
        began_s = trio.current_time()
        stream = await trio.open_ssl_over_tcp_stream(host, port, ssl_context=context)
        transport = stream.transport_stream
        try:
            await stream.do_handshake()
            wait_s = RESET_S + trio.current_time() - began_s
            await _check_accepted(stream, wait_s)
            closed = await _send_all(stream, data)
            if closed is not None:
                # rsyslog just closes; if data was unread, its system then resets the connection.
                await trio.sleep(wait_s)
                reset = transport.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if reset or not isinstance(closed.__cause__, ssl.SSLEOFError):
                    raise closed
        finally:
            await trio.aclose_forcefully(transport)

    def _tls_context(self, config: Config) -> ssl.SSLContext:
        """Create the TLS context. This reads certificates, so call it in a thread."""
        authority = config.access_syslog_ca and self._home.folder / config.access_syslog_ca
        context = ssl.create_default_context(cafile=authority or None)
        key = self._home.dicom_tls / "node.key"
        if key.exists():  # some servers identify their clients (IHE ITI-19)
            context.load_cert_chain(key.with_suffix(".pem"), key, password="")
        return context


def _converted(lines: Iterable[bytes], convert: Callable[[Json], T]) -> Iterator[T]:
    """Convert each entry. `meshpacs audit check` names damaged ones."""
    for line in lines:
        try:
            yield convert(msgspec.json.decode(line, type=dict[str, Any]))
        except (msgspec.MsgspecError, LookupError) as error:
            log.warning("access_entry_damaged", cause=type(error).__name__)


def _framed(message: Json) -> bytes:
    """One syslog message, prefixed with its length (RFC 5425, 4.3)."""
    at = message["EventIdentification"]["EventDateTime"]
    header = f"<{PRIORITY}>1 {at} {socket.gethostname()} meshpacs - DICOM+RFC3881 - "
    # The byte order mark says that UTF-8 follows (RFC 5424, 6.4).
    data = header.encode() + b"\xef\xbb\xbf" + xml_message(message)
    return b"%d %s" % (len(data), data)


def unsent_entries(context: NodeContext) -> Iterator[Problem]:
    """Report entries that have waited too long for the syslog server."""
    return syslog_problems(context.home, context.config.config, context.clock.wall())
