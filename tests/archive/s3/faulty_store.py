"""An S3 store in the test's process that fails on demand: one bucket, for small objects."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

BROKEN_OFF = 206, ""
"""A fault: the download ends after its header."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_):
        pass

    def _send(self, status, body=b"", headers=None):
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **(headers or {})}.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def _error(self, status, code, message=""):
        self._send(
            status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()
        )

    def _list(self, query):
        tag = "Version" if "versions" in query else "Contents"
        rows = "".join(
            f"<{tag}><Key>{key}</Key><Size>{len(data)}</Size>"
            f"<LastModified>2024-01-01T00:00:00Z</LastModified></{tag}>"
            for key, data in sorted(self.server.objects.items())
            if key.startswith(query["prefix"][0]) and "uploads" not in query
        )
        self._send(200, f"<List>{rows}</List>".encode())

    def _serve(self):
        url, objects = urlsplit(self.path), self.server.objects
        key = unquote(url.path).removeprefix("/images").removeprefix("/")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if (fault := self.server.fault(self.command, key)) == BROKEN_OFF:
            self.close_connection = True
            self._send(206, headers={"Content-Length": 1})
        elif fault:
            self._error(*fault)
        elif self.command == "PUT":
            objects[key] = body
            self._send(200, headers={"ETag": '"0"'})
        elif self.command == "DELETE":
            objects.pop(key, None)
            self._send(204)
        elif not key:
            self._list(parse_qs(url.query, keep_blank_values=True))
        elif (data := objects.get(key)) is None:
            self._error(404, "NoSuchKey")
        else:
            first, last = map(int, self.headers.get("Range", "bytes=0-0")[6:].split("-"))
            if part := data[first : last + 1]:
                span = f"bytes {first}-{first + len(part) - 1}/{len(data)}"
                self._send(206, part, {"Content-Range": span})
            else:
                self._error(416, "InvalidRange")

    do_GET = do_HEAD = do_PUT = do_DELETE = _serve


class FaultyStore(ThreadingHTTPServer):
    """`fault(method, key)` may return `BROKEN_OFF`, or a status, a code and perhaps a message."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects, self.fault = {}, lambda _method, _key: None
        self.url = f"http://127.0.0.1:{self.server_port}/images"

    def handle_error(self, *_):
        pass


@contextmanager
def faulty_store(tls=None):
    with FaultyStore() as store:
        if tls:
            store.socket = tls.wrap_socket(store.socket, server_side=True)
            store.url = store.url.replace("http", "https")
        threading.Thread(target=store.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield store
        finally:
            store.shutdown()
