"""One clinic as its people use it: the node, the commands, a modality, and what can be seen."""

import io
import json
import os
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import redirect_stderr, redirect_stdout, suppress
from contextvars import copy_context
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

import trio
from pydicom.filereader import read_file_meta_info
from starlette.types import ASGIApp, Message

from meshpacs.cli.main import run as run_command
from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.core.home import Home
from meshpacs.node.outgoing.gate import (
    CollectionReader,
    CopyHolder,
    LinkVisitor,
    OtherMember,
    Withheld,
)
from meshpacs.node.startup import open_node
from meshpacs.web.admin_api import admin_app
from meshpacs.web.callers import Callers
from meshpacs.web.sharing.app import Sharing
from meshpacs.web.tokens import TokenFile
from meshpacs.web.users import UserFile
from tests.campaigns.lifecycle.bucket import ClinicBucket
from tests.campaigns.lifecycle.hosts import Host, Simulation, on, with_threads
from tests.campaigns.lifecycle.images import (
    NOTE_SERIES,
    Image,
    Version,
    image_of,
    images_in,
    study_uid,
    versions_in,
)
from tests.node.stored_files import store_batch

Json = dict[str, Any]

IMAGE_KEYS = ("StudyInstanceUID", "SOPInstanceUID", "PatientID")


class Result(NamedTuple):
    """The exit code and the JSON document of a command."""

    code: int
    document: Json

    @property
    def refused(self) -> bool:
        return self.code == 2


@dataclass(eq=False)
class Clinic:
    """A home, and its node while that runs. A clinic that joins again is another one."""

    name: str
    number: int
    folder: Path
    simulation: Simulation
    say: Callable[[str], None]
    host: Host = field(default_factory=Host)
    node: NodeId = field(init=False)
    service: WholeNode | None = None
    bucket: ClinicBucket | None = None
    states_its_stop: bool = False
    """Whether it stops as the daemon does, so that copies can cover its absence."""
    _app: ASGIApp | None = None
    _stopped: trio.Event = field(default_factory=trio.Event)

    def __repr__(self) -> str:
        return self.name

    def __hash__(self) -> int:
        return self.number  # so that sets have the same order in each run

    @property
    def home(self) -> Home:
        return Home(self.folder / "home")

    @property
    def backup(self) -> Path:
        return self.folder / "backup"

    @property
    def config(self) -> Config:
        """The settings with which it founds or joins the mesh."""
        return Config(
            self.name,
            mesh_listen=(f"127.0.0.1:{7000 + self.number}",),
            discover=False,
            map_port=False,
            keep_free_mib=16,
            relay_connections=0,
            issuer=self.name.upper(),
            hl7_send_to="127.0.0.1:1",  # never dialled; see results.py
            copies_least=2,
            copies_space_gib=1,
            sharing_meeting_place="https://images.example.org",
        )

    # ------------------------------------------------------------ the node

    async def start(self, nursery: trio.Nursery) -> None:
        self._stopped = trio.Event()
        await nursery.start(self._run)

    async def _run(self, *, task_status: trio.TaskStatus[None]) -> None:
        home = self.home
        with on(self.host):
            if self.bucket is not None:
                self.bucket.connect(home)
            async with open_node(WholeNode, home, ConfigFile(home.config, {})) as service:
                self.service, self.node = service, service.node
                callers = Callers(TokenFile(home.tokens_file), UserFile(home.users_file), self.node)
                sharing = Sharing(service, callers).requests
                self._app = admin_app(service, token=home.admin_token(), host="", sharing=sharing)
                with suppress(ImportError):  # earlier versions can be tested, too
                    await import_module("meshpacs.web.removed_credentials").keep_removed(service)
                home.write_running({"http": "127.0.0.1:1"})
                task_status.started()
                await service.stopping.wait()
                if self.states_its_stop:
                    await service.clean_stop.run()
        self._stopped.set()

    async def stop(self) -> None:
        if self.service is not None:
            self.service.stop()
            await self._stopped.wait()
            self.service = None

    async def configure(self, key: str, value: object) -> None:
        """Change a line of `config.toml`."""
        line = f"{key} = {json.dumps(value)}"
        text = re.sub(rf"(?m)^{key} = .*$", line, self.home.config.read_text(), count=1)
        self.home.config.write_text(text)
        await self.api("/v1/config/reload", {})

    # ------------------------------------------------------------ users and modalities

    async def command(self, *words: object) -> Result:
        """Run `meshpacs` with these words.

        The command has a thread, as it blocks. That thread and the event loop take turns.
        """
        requests: SimpleQueue[Any] = SimpleQueue()
        responses: SimpleQueue[tuple[int, bytes]] = SimpleQueue()
        arguments, output = ["--home", str(self.home.folder), *map(str, words)], io.StringIO()

        def work() -> None:
            try:
                requests.put(run_command([*arguments, "--json"]))
            except (Exception, SystemExit) as error:  # noqa: BLE001 - raised below
                requests.put(error)

        with (
            on(self.host),
            patch("http.client.HTTPConnection", lambda *_, **__: _Connection(requests, responses)),
            redirect_stdout(output),
            redirect_stderr(io.StringIO()),
        ):
            threading.Thread(target=copy_context().run, args=(work,), daemon=True).start()
            while isinstance(request := requests.get(), tuple):
                responses.put(await self._request(*request))
        if isinstance(request, BaseException):
            raise request
        self.say(f"{self}$ meshpacs {' '.join(arguments[2:])}: {request} {output.getvalue()}")
        return Result(request, json.loads(output.getvalue()))

    async def api(self, path: str, body: Json | None = None) -> Json:
        """The last document of a response of the admin API."""
        content = None if body is None else json.dumps(body).encode()
        _, response = await self._request("GET" if body is None else "POST", path, content)
        return json.loads(response.splitlines()[-1])

    async def _request(self, method: str, target: str, body: bytes | None) -> tuple[int, bytes]:
        return await self.request(self._app, self.home.admin_token(), method, target, body)

    async def request(
        self, app: ASGIApp, token: str, method: str, target: str, body: bytes | None = None
    ) -> tuple[int, bytes]:
        """The status and body of an application's response."""
        path, _, query = target.partition("?")
        scope = {
            "type": "http", "method": method, "path": path, "query_string": query.encode(),
            "headers": [(b"host", b"localhost"), (b"authorization", f"Bearer {token}".encode())],
            "client": ("127.0.0.1", 1), "server": ("127.0.0.1", 80),
        }  # fmt: skip
        unread, sent = [{"type": "http.request", "body": body or b""}], list[Message]()

        async def receive() -> Message:
            return unread.pop() if unread else await trio.sleep_forever()

        async def send(message: Message) -> None:
            sent.append(message)

        with on(self.host):
            await app(scope, receive, send)
        return sent[0]["status"], b"".join(message.get("body", b"") for message in sent)

    async def store(self, file: bytes, title: str = "CT1") -> bool:
        """Send a file as the C-STORE of one of the clinic's AEs. Whether that had success."""
        path = self.folder / "sent.dcm"
        path.write_bytes(file)
        meta = read_file_meta_info(path)
        announced = meta.MediaStorageSOPClassUID, meta.MediaStorageSOPInstanceUID
        try:
            with on(self.host), with_threads():
                async with self.service.receive_instance(
                    *map(str, announced), str(meta.TransferSyntaxUID), title
                ) as receiver:
                    await receiver.write(
                        memoryview(file)[144 + meta.FileMetaInformationGroupLength :]
                    )
                    await receiver.commit()
        except MeshError as error:
            self.say(f"{self} refuses a C-STORE: {error}")
            return False
        return True

    async def stow(self, file: bytes) -> None:
        """Send a file as a STOW-RS client."""
        with on(self.host), with_threads():
            await store_batch(self.service.receive_from_client("program"), file)

    # ------------------------------------------------------------ what can be seen

    async def find(self, scope: str, *keys: str) -> Iterator[tuple[Image, Json]]:
        """The images that a search finds, with their matches."""
        body = {"keys": (*IMAGE_KEYS, *keys), "level": "IMAGE", "scope": scope}
        found = await self.api("/v1/find", body)
        rows = ((image_of(row["attributes"]["SOPInstanceUID"]), row) for row in found["matches"])
        return ((image, row) for image, row in rows if image.series != NOTE_SERIES)

    async def find_without_lists(self) -> Iterator[tuple[Image, Json]]:
        """The images that a search here would find if this clinic could browse all studies."""
        with patch.object(self.service.naming, "unreadable", tuple):
            return await self.find("local")

    async def exported(self, study: int) -> set[Image]:
        """The images that a user here gets as files."""
        body = json.dumps({"study_uid": study_uid(study)}).encode()
        try:
            return images_in((await self._request("POST", "/v1/export", body))[1])
        except* MeshError:  # the response breaks off at a damaged image
            pass
        return set()

    async def leaving(self, study: int, to: "Clinic") -> dict[str, set[Image]]:
        """The images of a study that the gate lets out, by each way out of the clinic."""
        ways = {"fetch": OtherMember(to.node), "copy": CopyHolder(to.node), "link": LinkVisitor()}
        ways["collection"] = CollectionReader(to.node)
        found = {}
        with on(self.host):
            for way, recipient in ways.items():
                try:
                    opened = await self.service.gate.open(recipient, study_uid(study), None)
                except Withheld:
                    continue
                except Unavailable:
                    if self.home.heard_since_restore.exists():
                        continue
                    raise
                found[way] = {image_of(entry.sop_uid) for entry in opened.entries()}
        return found

    def exports_for_research(self, study: int) -> bool:
        """Whether a user here may begin a de-identified export."""
        with on(self.host), suppress(MeshError):
            self.service.recipients.check_deidentified_export([study_uid(study)])
            return True
        return False

    def files(self, folder: Path) -> dict[str, set[Image]]:
        """The files in a folder that have images, whatever they are called."""
        found = {}
        with on(self.host):
            for path in _small_files(str(folder), self.simulation.used_folders):
                with open(path, "rb", buffering=0) as file:  # noqa: PTH123 - much faster
                    images = images_in(file.read())
                if images:
                    found[path] = images
                    self.simulation.stamp(path)
        return found

    def versions(self) -> set[Version]:
        """The versions of which its archive has an undamaged file, active or not."""
        files = (Path(path).read_bytes() for path in self.files(self.home.archive))
        return set().union(*map(versions_in, files), self.bucket.versions() if self.bucket else ())


def _small_files(folder: str, used: set[str]) -> Iterator[str]:
    if os.path.isdir(folder):  # noqa: PTH112
        for entry in os.scandir(folder):
            if entry.is_dir():
                if len(entry.name) != 2 or entry.name in used:
                    yield from _small_files(entry.path, used)
            elif 0 < entry.stat().st_size < 4096:
                yield entry.path


class _Connection:
    """In place of `http.client.HTTPConnection`: passes a request to the event loop."""

    sock = SimpleNamespace(settimeout=lambda _: None)

    def __init__(self, requests: SimpleQueue[Any], responses: SimpleQueue[Any]) -> None:
        self._requests, self._responses = requests, responses

    def connect(self) -> None:
        pass

    def request(self, method: str, path: str, body: bytes | None, _headers: object) -> None:
        self._requests.put((method, path, body))

    def getresponse(self) -> SimpleNamespace:
        status, content = self._responses.get()
        body = io.BytesIO(content)
        return SimpleNamespace(
            status=status,
            read=body.read,
            readline=body.readline,
            getheader=lambda _last_event: json.loads(content.splitlines()[-1])["event"],
        )

    def close(self) -> None:
        pass
