"""An AE and a webhook on loopback, whose answers a test chooses."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

from pynetdicom import AE, AllStoragePresentationContexts, evt


@contextmanager
def storage_scp(without=""):
    """It answers by `status`, or aborts for None. `offered` has UIDs, `got` accepted data sets."""
    scp = SimpleNamespace(got=[], offered=[], status=lambda data: 0)

    def store(event):
        data = event.dataset
        status = scp.status(data)
        if status is None:
            event.assoc.abort()
            return 0xC000
        if status in (0, 0xB000):
            scp.got.append(data)
        scp.offered.append(data.SOPInstanceUID)
        return status

    ae = AE()
    ae.supported_contexts = [
        each for each in AllStoragePresentationContexts if each.abstract_syntax != without
    ]
    server = ae.start_server(("127.0.0.1", 0), block=False, evt_handlers=[(evt.EVT_C_STORE, store)])
    scp.port = server.server_address[1]
    try:
        yield scp
    finally:
        ae.shutdown()


@contextmanager
def webhook():
    """It answers by `status`. `calls` has each body with its headers, and `got` accepted bodies."""
    hook = SimpleNamespace(calls=[], got=[], status=lambda: 204)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body, status = self.rfile.read(int(self.headers["Content-Length"])), hook.status()
            if status < 300:
                hook.got.append(body)
            hook.calls.append((body, dict(self.headers)))
            self.send_response(status, f"Muster at {self.path}")
            self.send_header("Location", "/elsewhere")
            self.end_headers()

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        hook.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield hook
        finally:
            server.shutdown()
