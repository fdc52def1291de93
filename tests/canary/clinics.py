"""Two real nodes, used only through commands and the network, so that any release can run."""

import http.client
import json
import shutil
import socket
import subprocess
import sys
import threading
import time
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlencode

import pytest

from meshpacs.node.core.home import Home
from testbed.nodes import NodeProcess, NotHere, ending, free_ports, wait_complete
from tests.campaigns.lifecycle.hosts import CLOSED_PORT
from tests.releases import unpack
from tests.waiting import HANG_S

PASSWORD = "plum kettle orbit window"


def wait_until(condition, limit_s=HANG_S):
    """Poll a function of real processes, and return its first true result."""
    end = time.monotonic() + limit_s
    while not (result := condition()):
        assert time.monotonic() < end
        time.sleep(0.1)
    return result


def unpack_release(commit, folder):
    """The folder with the package of a release. It runs with the present dependencies."""
    try:
        unpack(commit, folder / commit, "meshpacs")
    except NotHere as missing:
        pytest.skip(str(missing))
    return folder / commit


@dataclass
class Clinic(NodeProcess):
    release: Path | None = None
    """The folder with the package that it runs; None: the present one."""
    ports: dict[str, int] = field(default_factory=dict)
    token: str = ""
    metrics_token: str = ""
    cookie: str = ""
    is_behind_router: bool = False

    def command(self, *arguments):
        if self.release is None:
            return super().command(*arguments)
        start = f"import sys; sys.path.insert(0, {str(self.release)!r}); import runpy; "
        start += "runpy.run_module('meshpacs.cli', run_name='__main__')"
        return [sys.executable, "-c", start, "--home", str(self.home), *arguments]

    def say(self, *arguments, typed=""):
        """Run a command, and return its text."""
        done = subprocess.run(
            self.command(*arguments), input=typed, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def create(self, *words, receiver):
        """Make the home by `init` or `join INVITE`, with all servers and a doctor."""
        servers = "mesh", "http", "dicom", "web"
        self.ports = dict(zip((*servers, "hl7"), free_ports(5), strict=True))
        listen = (w for s in servers for w in (f"--{s}-listen", f"127.0.0.1:{self.ports[s]}"))
        self.run(*words, "--name", self.name, "--issuer", self.name.upper(), *listen)
        self.say(
            "config", "set", "mesh.discover=false", "mesh.map_port=false", "prefetch.enabled=true",
            f"hl7.listen=127.0.0.1:{self.ports['hl7']}", "hl7.hosts=127.0.0.1",
            f"hl7.send_to=127.0.0.1:{receiver.port}",
            f"sharing.meeting_place=http://127.0.0.1:{self.ports['web']}",
        )  # fmt: skip
        if self.is_behind_router:
            self.close_port()
        self.say("user", "add", "doctor", "--role", "administrator", typed=PASSWORD)
        self.say("user", "change", "doctor", "--signs-as", "The doctor")
        self.token = self.say("token", "add", "client", "--role", "staff").strip()
        self.metrics_token = self.say("token", "add", "monitor", "--role", "metrics").strip()

    def close_port(self):
        """Let nobody dial the stopped node, not even at the address that it had."""
        listen = f"mesh.listen=127.0.0.1:{free_ports(1)[0]}"
        self.say("config", "set", listen, f"mesh.advertise={CLOSED_PORT}")

    def peer(self, name):
        return next(peer for peer in self.get("/v1/peers")["peers"] if peer["name"] == name)

    def is_linked(self):
        """Whether it has a control link with the other clinic."""
        peers = self.get("/v1/peers")["peers"]
        return any(peer["state"] == "linked" and peer["name"] != "Relay" for peer in peers)

    def has_all_copies(self):
        """Whether holders have confirmed the copies of all its studies."""
        view = self.get("/v1/copies")
        return view["studies"] and not (view["owed"] or view["arriving"])

    def up(self, *options):
        super().up(*options)
        form = urlencode({"name": "doctor", "password": PASSWORD})
        kind = {"Content-Type": "application/x-www-form-urlencoded"}
        _, _, headers = self.request("POST", "/sign-in", form, kind)
        self.cookie = headers["set-cookie"].partition(";")[0]

    def request(self, method, path, body=None, headers=None):
        """Status, body and headers from the admin API, DICOMweb or the page, by the path."""
        is_admin = path.startswith("/v1/")
        port = self.ports["http" if is_admin else "web"]
        sent = {"Accept": "*/*", "Origin": f"http://127.0.0.1:{port}", "Cookie": self.cookie}
        if is_admin or path.startswith(("/dicomweb", "/metrics")):
            token = self.token if path != "/metrics" else self.metrics_token
            token = Home(self.home).admin_token() if is_admin else token
            sent = {"Accept": "*/*", "Authorization": f"Bearer {token}"}
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=HANG_S)) as connection:
            connection.request(method, path, body, sent | (headers or {}))
            response = connection.getresponse()
            try:
                content = response.read()
            except http.client.IncompleteRead as cut:
                content = cut.partial
            return response.status, content, response.headers

    def post(self, path, body=None, kind="application/json", **keys):
        """The last document of a successful answer."""
        body = json.dumps(keys) if body is None else body
        status, content, _ = self.request("POST", path, body, {"Content-Type": kind})
        document = json.loads(content.splitlines()[-1]) if content else {}
        assert status < 300, content
        assert "what" not in document, document
        return document

    def get(self, path):
        return json.loads(self.request("GET", path)[1])

    def send_hl7(self, kind, *segments):
        """Send a message as practice software does, and return the acknowledgement's code."""
        header = f"MSH|^~\\&|RIS|X|PACS|X|{time.strftime('%Y%m%d%H%M%S')}||{kind}|"
        message = "\r".join([f"{header}{time.monotonic_ns()}|P|2.5.1", *segments, ""])
        with socket.create_connection(("127.0.0.1", self.ports["hl7"]), HANG_S) as link:
            link.sendall(b"\x0b" + message.encode() + b"\x1c\r")
            return read_frame(link).partition(b"MSA|")[2][:2].decode()

    def save(self, name):
        """Copy the stopped node's home, as the snapshot of a virtual machine does."""
        shutil.copytree(self.home, self.beside(name), ignore=shutil.ignore_patterns("reserve"))

    def put_back(self, name):
        shutil.rmtree(self.home)
        shutil.copytree(self.beside(name), self.home)

    def beside(self, name):
        return self.home.with_name(f"{self.name}-{name}")


def read_frame(link):
    data = b""
    while b"\x1c" not in data and (more := link.recv(65536)):
        data += more
    return data


class Receiver:
    """The practice software's port for results. It accepts none until it `is_on`."""

    def __init__(self):
        self.server = socket.create_server(("127.0.0.1", 0))
        self.port, self.is_on, self.got = self.server.getsockname()[1], False, []
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        while self.server.fileno() >= 0:
            with suppress(OSError), self.server.accept()[0] as link:
                if self.is_on and (message := read_frame(link)):
                    self.got.append(message)
                    header = b"\x0bMSH|^~\\&|RIS|X|||20260101||ACK|1|P|2.5.1\r"
                    link.sendall(header + b"MSA|AA|" + message.split(b"|")[9] + b"\r\x1c\r")


def rent_relay(relay, founder):
    """Let a relay join, and then put the founder behind a router."""
    invite = founder.post("/v1/invite", local=True, role="relay")["text"]
    mesh, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
    relay.run("join", invite, "--name", relay.name, "--mesh-listen", mesh, "--http-listen", admin)
    relay.run("config", "set", "mesh.discover=false", "mesh.map_port=false")
    relay.up()
    wait_until(lambda: founder.peer(relay.name)["state"] == "linked")
    founder.end()
    founder.close_port()
    founder.up()
    wait_until(lambda: founder.peer(relay.name)["state"] == "linked")


@contextmanager
def two_clinics(folder, release=None, *, behind_routers=False):
    """North and South, linked, and the receiver of both."""
    north, south = (
        Clinic(name, folder / name, log_file=folder / f"{name}.log", release=release)
        for name in ("North", "South")
    )
    receiver = Receiver()
    relay = NodeProcess("Relay", folder / "Relay", log_file=folder / "Relay.log")
    with ending([north, south, relay]), receiver.server:
        north.create("init", receiver=receiver)
        north.up()
        if behind_routers:
            rent_relay(relay, north)
            south.is_behind_router = True
        south.create("join", north.post("/v1/invite", local=True)["text"], receiver=receiver)
        south.up()
        wait_complete([north, south])
        if behind_routers:
            wait_until(lambda: north.peer("South")["relays"] and south.peer("North")["relays"])
        yield north, south, receiver
