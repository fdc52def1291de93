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
from http.client import BadStatusLine, HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any, TypeVar
from urllib.parse import quote, urlencode, urlsplit

import msgspec
import trio

from meshpacs.common.authorities import client_context, tls_failure, unanswered_http
from meshpacs.common.errors import LocalFault, PeerFault, Unavailable
from meshpacs.common.limits import MAX_MIGRATION_MATCHES, MAX_MIGRATION_PAGE_BYTES, MIB
from meshpacs.common.phrases import phrase
from meshpacs.dataset.attributes import SERIES_INSTANCE_UID, STUDY_INSTANCE_UID, Level
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import Answer, Keys, Part, Sink, refused_here
from meshpacs.node.incoming.receiver import InstanceReceiver
from meshpacs.node.incoming.views import InstanceNotStored
from meshpacs.web.dicomweb.http.multipart import MultipartReader, PartBegins, PartData

T = TypeVar("T")

CONNECT_S = 10.0

SILENCE_S = 300.0
"""Seconds to wait for data. The wait is long because an archive may be reading from tape."""

PAGES = (1000, 200, 100, 50, 10, 1)
"""The page sizes to request, largest first. If a source refuses one, the next is tried."""

AS_STORED = 'multipart/related; type="application/dicom"; transfer-syntax=*'

CHECK_ADDRESS = "Check the address. It ends before /studies."

TEMPORARY = frozenset({429, 502, 503})
"""HTTP statuses of temporary failures, which are not the request's fault."""


class WebSource:
    """The `Source` of a migration that reads a DICOMweb service."""

    methods: tuple[str, ...] = ("wado",)

    def __init__(self, settings: Settings, ca: str = "") -> None:
        """`ca` is the value of `archive.ca`. Raises `LocalFault` if it cannot be read."""
        self._settings = settings
        is_secure = urlsplit(settings.source).scheme == "https"
        self._tls = client_context(ca, "archive.ca") if is_secure else None
        self._pages = list(PAGES)

    @asynccontextmanager
    async def session(self) -> AsyncIterator["_Session"]:
        with closing(_Session(self._settings, self._tls, self._pages)) as session:
            yield session


class _Session:
    def __init__(self, settings: Settings, tls: ssl.SSLContext | None, pages: list[int]) -> None:
        """`pages` are the page sizes that the source has not refused; its sessions share them."""
        self._pages = pages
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
        self._largest_page: dict[tuple[Level, int], int] = {}
        """The most matches that a page has had, by level and requested page size."""
        self._follows_offset = False

    def close(self) -> None:
        """Close the connection, which also ends a read in an abandoned thread."""
        if self._socket is not None:
            with suppress(OSError):
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # below TLS
        for resource in (self._response, self._connection):
            if resource is not None:
                with suppress(OSError):
                    resource.close()
        self._connection = self._socket = self._response = None

    async def _in_thread(self, work: Callable[[], T]) -> T:
        try:
            return await trio.to_thread.run_sync(work, abandon_on_cancel=True)
        except (OSError, HTTPException) as error:
            self.close()
            if failure := tls_failure(error, self._address.netloc):
                raise failure from error
            is_dropped = isinstance(error, ConnectionResetError | BadStatusLine)
            if is_dropped and self._address.scheme == "http":
                raise unanswered_http(self._address.netloc) from error
            cause = getattr(error, "strerror", "")
            raise Unavailable(
                "The connection to {netloc} has failed: {cause}.",
                "Check that it is on and that no firewall blocks the port.",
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
                "{netloc} refuses access.", "Check user and password, or token."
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
        path = "/studies"
        matched = dict(keys)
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
        pages = list(self._pages)
        overlaps = False
        while offset < MAX_MIGRATION_MATCHES:
            response = await self._get_page(path, query, offset, pages)
            if response.status == 404 and level is not Level.STUDY:
                return Answer(())
            if response.status == 404:
                raise LocalFault(self._failure(response), CHECK_ADDRESS)
            if response.status not in (200, 204):
                return Answer(tuple(rows.values()), True, self._failure(response))
            page = await self._read_page(response, keys)
            found = {tuple(row.values()): row for row in page}
            has_more = "additional results" in response.headers.get("Warning", "")
            if found and found.keys() == rows.keys() and not self._follows_offset:
                return Answer(tuple(rows.values()), has_more)  # like C-FIND: it ignores the offset
            # If the order changes between two pages, some matches come twice, and others never.
            overlaps = overlaps or not rows.keys().isdisjoint(found)
            is_new = not found.keys() <= rows.keys()
            self._follows_offset |= bool(offset) and is_new
            rows |= found
            largest = self._largest_page.get((level, pages[0]), 0)
            if not is_new or (len(page) < largest and not has_more):
                return Answer(tuple(rows.values()), overlaps)
            self._largest_page[level, pages[0]] = max(largest, len(page))
            offset += len(page)
        return Answer(tuple(rows.values()), cut=True)

    async def _get_page(
        self, path: str, query: list[tuple[str, str]], offset: int, pages: list[int]
    ) -> HTTPResponse:
        """Request a page with the largest size in `pages` that the source accepts.

        The larger sizes, which it refused, are removed from `pages`.
        """
        refusals: list[HTTPResponse] = []
        for size in pages:
            paging = [("limit", str(size)), *([("offset", str(offset))] if offset else [])]
            encoded = urlencode([*query, *paging], safe="*,", quote_via=quote)
            response = await self._get(f"{path}?{encoded}", "application/dicom+json")
            if response.status < 400 or response.status == 404:
                del pages[: len(refusals)]
                if refusals and refusals[-1].status < 500:  # a server's error may be temporary
                    self._pages[:] = pages
                return response
            refusals.append(response)
        return refusals[0]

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
        return [{tag: _first(row.get(f"{tag:08X}", {})) for tag in keys} for row in found]

    async def retrieve(self, method: str, part: Part, sink: Sink) -> str:
        del method
        path = f"/studies/{_quoted(part.study)}"
        if part.series:
            path += f"/series/{_quoted(part.series)}"
        failure = ""
        for url in [f"{path}/instances/{_quoted(uid)}" for uid in part.instances] or [path]:
            response = await self._get(url, AS_STORED)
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
        reader = MultipartReader(boundary)
        failure = ""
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
                        receiver = None
                        failure = refused_here(fault.what)
        return failure if reader.complete else f"{self._address.netloc} has broken off its answer."


def _quoted(uid: str) -> str:
    return quote(uid, safe="")


def _first(attribute: dict[str, Any]) -> str:
    values = attribute.get("Value")
    value = values[0] if isinstance(values, list) and values else None
    if isinstance(value, dict):  # a person's name
        groups = (value.get(name) for name in ("Alphabetic", "Ideographic", "Phonetic"))
        return "=".join(group if isinstance(group, str) else "" for group in groups).rstrip("=")
    return str(value) if isinstance(value, str | int) else ""
