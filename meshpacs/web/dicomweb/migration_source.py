"""`WebSource`: a DICOMweb service as the source of a migration, by QIDO-RS and WADO-RS.

It follows no redirect and uses no proxy, so the password goes only to the given host. Errors quote
neither queries nor answers, which may name patients.
"""

import base64
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any, TypeVar
from urllib.parse import quote, urlencode, urlsplit

import msgspec
import trio

from meshpacs.common.errors import LocalFault, PeerFault, Unavailable
from meshpacs.common.limits import MAX_MIGRATION_MATCHES, MAX_MIGRATION_PAGE_BYTES, MIB
from meshpacs.common.phrases import phrase
from meshpacs.dataset.attributes import SERIES_INSTANCE_UID, STUDY_INSTANCE_UID, Level
from meshpacs.node.incoming.receiver import InstanceReceiver
from meshpacs.node.incoming.views import InstanceNotStored
from meshpacs.node.migration.settings import Settings
from meshpacs.node.migration.source import Answer, Keys, Part, Sink
from meshpacs.web.dicomweb.http.multipart import MultipartReader, PartBegins, PartData

T = TypeVar("T")

CONNECT_S = 10.0

SILENCE_S = 300.0
"""Seconds without data. An archive may be fetching from tapes."""

PAGE = 1000
"""Matches that are requested at once."""

AS_STORED = 'multipart/related; type="application/dicom"; transfer-syntax=*'

CHECK_ADDRESS = "Check the address. It ends before /studies."

CHECK_CERTIFICATE = (
    "Use the host name in its certificate. For an authority of your own, start the node with "
    "SSL_CERT_FILE."
)

TEMPORARY = frozenset({429, 502, 503})
"""HTTP statuses of temporary failures, which are not the request's fault."""


class WebSource:
    """The `Source` of a migration that reads a DICOMweb service."""

    methods: tuple[str, ...] = ("wado",)

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        is_secure = urlsplit(settings.source).scheme == "https"
        self._tls = ssl.create_default_context() if is_secure else None

    @asynccontextmanager
    async def session(self) -> AsyncIterator["_Session"]:
        with closing(_Session(self._settings, self._tls)) as session:
            yield session


class _Session:
    def __init__(self, settings: Settings, tls: ssl.SSLContext | None) -> None:
        self._address = urlsplit(settings.source)
        self._tls = tls
        self._headers: dict[str, str] = {}
        if settings.user:
            pair = f"{settings.user}:{settings.secret}".encode()
            self._headers["Authorization"] = f"Basic {base64.b64encode(pair).decode()}"
        elif settings.secret:
            self._headers["Authorization"] = f"Bearer {settings.secret}"
        self._connection: HTTPConnection | None = None
        self._socket: socket.socket | None = None
        self._response: HTTPResponse | None = None
        self._largest_page = 0

    def close(self) -> None:
        """Close the connection, which also ends a read in an abandoned thread."""
        if self._socket is not None:
            with suppress(OSError):
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # below TLS
        for each in (self._response, self._connection):
            if each is not None:
                with suppress(OSError):
                    each.close()
        self._connection = self._socket = self._response = None

    async def _in_thread(self, work: Callable[[], T]) -> T:
        try:
            return await trio.to_thread.run_sync(work, abandon_on_cancel=True)
        except (OSError, HTTPException) as error:
            self.close()
            cause = getattr(error, "verify_message", "") or getattr(error, "strerror", "")
            raise Unavailable(
                "The connection to {netloc} has failed: {cause}.",
                CHECK_CERTIFICATE
                if isinstance(error, ssl.SSLCertVerificationError)
                else "Check that it is on and that no firewall blocks the port.",
            ).format(
                netloc=self._address.netloc, cause=(cause or type(error).__name__).rstrip(".")
            ) from error

    async def _get(self, path: str, accept: str) -> HTTPResponse:
        """Send a request. The caller reads the response to its end, or closes the session."""
        if (connection := self._connection) is None:
            host = self._address.netloc
            connection = self._connection = (
                HTTPSConnection(host, timeout=CONNECT_S, context=self._tls)
                if self._tls
                else HTTPConnection(host, timeout=CONNECT_S)
            )

        def request() -> HTTPResponse:
            headers = {**self._headers, "Accept": accept}
            connection.request("GET", self._address.path + path, headers=headers)
            self._socket = connection.sock
            connection.sock.settimeout(SILENCE_S)
            return connection.getresponse()

        self._response = response = await self._in_thread(request)
        if response.status not in (200, 204, 206):
            self.close()
        if response.status == 401:
            raise LocalFault(
                "{netloc} refuses the access.", "Check user and password, or token."
            ).format(netloc=self._address.netloc)
        if response.status in TEMPORARY:
            raise Unavailable(self._failure(response))
        return response

    def _failure(self, response: HTTPResponse) -> str:
        return phrase(
            "{netloc} has answered with the HTTP status {status}.",
            netloc=self._address.netloc,
            status=response.status,
        )

    async def find(self, level: Level, keys: Keys) -> Answer:
        path, matched = "/studies", dict(keys)
        if level is not Level.STUDY:
            path += f"/{_quoted(matched.pop(STUDY_INSTANCE_UID))}/series"
        if level is Level.IMAGE:
            path += f"/{_quoted(matched.pop(SERIES_INSTANCE_UID))}/instances"
        query = [
            (f"{tag:08X}", text.replace("\\", ",")) if text else ("includefield", f"{tag:08X}")
            for tag, text in matched.items()
        ]
        rows: dict[tuple[str, ...], Keys] = {}
        offset = 0
        while offset < MAX_MIGRATION_MATCHES:
            paging = [("limit", str(PAGE)), *([("offset", str(offset))] if offset else [])]
            encoded = urlencode([*query, *paging], safe="*,", quote_via=quote)
            response = await self._get(f"{path}?{encoded}", "application/dicom+json")
            if response.status == 404 and level is not Level.STUDY:
                return Answer(())
            if response.status == 404:
                raise LocalFault(self._failure(response), CHECK_ADDRESS)
            if response.status not in (200, 204):
                return Answer(tuple(rows.values()), True, self._failure(response))
            page, known = await self._read_page(response, keys), len(rows)
            rows |= {tuple(row.values()): row for row in page}
            has_more = "additional results" in response.headers.get("Warning", "")
            if not page or (len(page) < self._largest_page and not has_more):
                return Answer(tuple(rows.values()))
            if len(rows) == known:  # it ignores the offset, so it is like C-FIND
                return Answer(tuple(rows.values()), has_more)
            self._largest_page, offset = max(self._largest_page, len(page)), offset + len(page)
        return Answer(tuple(rows.values()), cut=True)

    async def _read_page(self, response: HTTPResponse, keys: Keys) -> list[Keys]:
        data = await self._in_thread(partial(response.read, MAX_MIGRATION_PAGE_BYTES))
        if not data and not response.length:
            return []
        if not response.isclosed():  # it ends with the connection, or is too long
            self.close()
        try:
            found = msgspec.json.decode(data, type=list[dict[str, dict[str, Any]]])
        except (msgspec.DecodeError, ValueError) as error:
            self.close()
            raise PeerFault(
                f"{self._address.netloc} has not answered with complete DICOM JSON.",
                CHECK_ADDRESS,
            ) from error
        return [{tag: _first(each.get(f"{tag:08X}", {})) for tag in keys} for each in found]

    async def retrieve(self, method: str, part: Part, sink: Sink) -> str:
        del method
        path = f"/studies/{_quoted(part.study)}"
        if part.series:
            path += f"/series/{_quoted(part.series)}"
        failure = ""
        for each in [f"{path}/instances/{_quoted(uid)}" for uid in part.instances] or [path]:
            response = await self._get(each, AS_STORED)
            try:
                if response.status in (200, 206):
                    failure = await self._store_parts(response, sink) or failure
                if response.status != 200:
                    failure = self._failure(response)
            finally:
                if not response.isclosed():
                    self.close()
        return failure

    async def _store_parts(self, response: HTTPResponse, sink: Sink) -> str:
        boundary = response.headers.get_boundary()
        if not boundary:
            return f"{self._address.netloc} has not answered with DICOM files."
        reader, failure = MultipartReader(boundary), ""
        receiver: InstanceReceiver | None = None
        async with AsyncExitStack() as receiving:
            while data := await self._in_thread(partial(response.read, MIB)):
                for event in reader.read(data):
                    try:
                        if isinstance(event, PartBegins):
                            await receiving.aclose()
                            receiver = await receiving.enter_async_context(sink.file())
                        elif receiver is not None and isinstance(event, PartData):
                            await receiver.write(memoryview(event.data))
                        elif receiver is not None:
                            await receiver.commit()
                    except InstanceNotStored as fault:
                        receiver, failure = None, fault.what
        return failure if reader.complete else f"{self._address.netloc} has broken off its answer."


def _quoted(uid: str) -> str:
    return quote(uid, safe="")


def _first(attribute: dict[str, Any]) -> str:
    values = attribute.get("Value")
    value = values[0] if isinstance(values, list) and values else None
    return str(value) if isinstance(value, str | int) else ""
