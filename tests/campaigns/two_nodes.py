"""Two nodes of one mesh, the work that campaigns give them, and what they acknowledge."""

import json
import random
import shutil
import subprocess
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from http.client import OK, HTTPConnection, HTTPException
from itertools import count
from pathlib import Path
from time import monotonic, sleep

import trio

from meshpacs.common.errors import MeshError
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.dicom.protocol.messages import StoreRequest
from meshpacs.dicom.protocol.statuses import SUCCESS
from meshpacs.dicom.scu.requestor import AeEndpoint, open_association
from meshpacs.node.core.home import Home
from meshpacs.web.dicomweb.http.multipart import MultipartWriter
from testbed.images import CT, data_set
from testbed.nodes import Broken, Json, NodeProcess, local_addresses
from tests.campaigns.acknowledged import Acknowledged, StudyFiles, write_study
from tests.campaigns.campaign import CampaignContext, Outcome
from tests.campaigns.interruption import Command

FIRST_STUDY = 1_000_000
"""Number of the first new study. Studies that an archive has from the start have lower ones."""

FILES_PER_REQUEST = 1, 5, 100
"""The sizes of STOW-RS requests that campaigns choose from."""

STOW_S = 60.0

NEWS_LIMIT_S = 20.0
"""For news of the roster to reach a node that was killed. Connecting again takes up to 2 s."""


class TwoNodes:
    """A founder, on which most of the work is done, and a second member."""

    def __init__(self, context: CampaignContext, outcome: Outcome, draws: str) -> None:
        """`draws` distinguishes the random choices of campaigns with the same seed."""
        self.context, self.outcome = context, outcome
        self.draw = random.Random(f"{context.seed}/{draws}")
        self.founder = NodeProcess("Alster", context.folder / "alster")
        self.member = NodeProcess("Bille", context.folder / "bille")
        self.acknowledged = {self.founder.name: Acknowledged(), self.member.name: Acknowledged()}
        """By the node's name."""
        self._numbers = count(FIRST_STUDY)
        self._token = ""

    @property
    def nodes(self) -> tuple[NodeProcess, NodeProcess]:
        """Both."""
        return self.founder, self.member

    def on_acknowledged(self) -> None:
        """Called after each acknowledgement of the founder."""

    def new_study(self, images: Mapping[int, int]) -> StudyFiles:
        """Write a study that no node has yet. `images` maps the width of images to their number."""
        study = write_study(next(self._numbers), self.context.folder, images, self.context.seed)
        for acknowledged in self.acknowledged.values():
            acknowledged.sent[study.uid] = study.roots
        return study

    def import_study(
        self, node: NodeProcess, study: StudyFiles, names: tuple[str, ...] = ()
    ) -> dict[str, str]:
        """Import a study, or some of its files. Returns why files were refused, by name."""
        refused: dict[str, str] = {}
        paths = [str(study.folder / name) for name in names] or [str(study.folder)]
        for event in node.client().lines("/v1/import", {"paths": paths}):
            if event["event"] != "file":
                continue
            name = Path(event["name"]).name
            if event["taken"] in {"stored", "unchanged"}:
                self._on_stored(node, study, name)
            else:
                refused[name] = event["reason"]
        return refused

    def import_whole(self, node: NodeProcess, images: Mapping[int, int]) -> StudyFiles:
        """A new study that this node has, and whose files are removed."""
        study = self.new_study(images)
        refused = self.import_study(node, study)
        self.outcome.check(not refused, f"{node.name} refused {refused}")
        shutil.rmtree(study.folder)
        return study

    def send(
        self, node: NodeProcess, study: StudyFiles, names: Iterable[str], associations: int
    ) -> None:
        """Send files of a study by C-STORE, on several associations at the same time.

        Each image is acknowledged as soon as the response to it has arrived.

        Raises:
            Broken: an association has failed.
        """
        waiting = deque(names)
        faults: list[Exception] = []
        port = node.dicom_port

        async def send_some(sender: int) -> None:
            try:
                async with open_association(
                    AeEndpoint("127.0.0.1", port, "MESHPACS", f"SENDER{sender}"),
                    (CT, (EXPLICIT_LITTLE,)),
                ) as requestor:
                    (context,) = requestor.agreement.of(CT)
                    while waiting:
                        name = waiting.popleft()
                        request = StoreRequest(
                            has_data=True,
                            message_id=requestor.next_id(),
                            sop_class=CT,
                            sop_uid=study.sop_uids[name],
                        )
                        data = data_set((study.folder / name).read_bytes())
                        response = await requestor.ask(context.id, request, data)
                        if response.status == SUCCESS:
                            self._on_stored(node, study, name)
                        else:
                            failure = f"{node.name} answers a C-STORE with {response.status:04X}"
                            self.outcome.check(False, failure)
            except* (MeshError, OSError) as group:
                faults.extend(group.exceptions)

        async def send_all() -> None:
            async with trio.open_nursery() as nursery:
                for sender in range(associations):
                    nursery.start_soon(send_some, sender)

        trio.run(send_all)
        if faults:
            raise Broken(f"An association with {node.name} has failed: {faults[0]}")

    def add_token(self) -> None:
        """Let `stow` store at the founder."""
        command = self.founder.command("token", "add", "campaign", "--role", "staff")
        self._token = subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL).strip()

    def stow(self, study: StudyFiles, names: Sequence[str], per_request: int) -> None:
        """Send files of a study to the founder by STOW-RS.

        Raises:
            Broken: a request has failed.
        """
        address = (Home(self.founder.home).running() or {}).get("web")
        if address is None:
            raise Broken(f"{self.founder.name} is down.")
        name_of = {sop_uid: name for name, sop_uid in study.sop_uids.items()}
        for first in range(0, len(names), per_request):
            sent = names[first : first + per_request]
            answer = self._post_files(address, [study.folder / name for name in sent])
            for item in answer["00081199"]["Value"]:
                self._on_stored(self.founder, study, name_of[item["00081155"]["Value"][0]])
                self.outcome.counts["instances acknowledged by STOW-RS"] += 1

    def _post_files(self, address: str, files: Sequence[Path]) -> Json:
        writer = MultipartWriter("application/dicom")
        body = b"".join(writer.part_head({}) + file.read_bytes() for file in files) + writer.end()
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": writer.content_type}
        port = int(address.rpartition(":")[2])
        try:
            with closing(HTTPConnection("127.0.0.1", port, timeout=STOW_S)) as connection:
                connection.request("POST", "/dicomweb/studies", body, headers)
                response = connection.getresponse()
                content = response.read()
        except (OSError, HTTPException) as error:
            raise Broken(f"A STOW-RS request has failed: {error}") from error
        failure = f"{self.founder.name} answers STOW-RS with {response.status}: {content[:300]!r}"
        if response.status != OK:
            self.outcome.check(False, failure)
            raise Broken(failure)
        return dict(json.loads(content))

    def _on_stored(self, node: NodeProcess, study: StudyFiles, name: str) -> None:
        self.acknowledged[node.name].add_instances(study.uid, study.instance(name))
        self.outcome.counts["instances acknowledged"] += 1
        if node is self.founder:
            self.on_acknowledged()

    def fetch(self, node: NodeProcess, study: StudyFiles) -> Json:
        """Fetch a study from the other node."""
        result = node.ask("/v1/fetch", {"study_uid": study.uid})
        acknowledged = self.acknowledged[node.name]
        if result["partial"]:
            acknowledged.partial.add(study.uid)
        else:
            self.outcome.check(
                result["instances"] == len(study.roots),
                f"{node.name} calls study {study.uid} complete with {result['instances']} of "
                f"{len(study.roots)} instances",
            )
            acknowledged.add_instances(study.uid, study.roots)
            if node is self.founder:
                self.on_acknowledged()
        return result

    def invite(self) -> str:
        """The founder's invite for one new member."""
        return str(self.founder.client().post("/v1/invite", {"local": True})["text"])

    def join(self, home: Path, invite: str) -> Command:
        """The command that makes a new member with this home."""
        node = NodeProcess(home.name, home)
        return Command(node.command("join", invite, "--name", node.name, *local_addresses()))

    def new_home(self) -> Path:
        """A folder that does not exist yet."""
        return self.context.folder / f"member-{next(self._numbers)}"

    def revoke(self, node: str) -> Json:
        """Revoke a membership at the founder."""
        acknowledged = self.acknowledged[self.founder.name]
        acknowledged.revoking.add(node)
        result = self.founder.client().post("/v1/revoke", {"who": node})
        acknowledged.revoke(node)
        self.on_acknowledged()
        return result

    def check_roster(self, node: NodeProcess) -> None:
        """A node must know who is a member and who is revoked, as soon as the news have arrived."""
        acknowledged = self.acknowledged[self.founder.name]
        until = monotonic() + NEWS_LIMIT_S
        while True:
            status = node.client().get("/v1/status")
            peers = {peer["node"] for peer in node.client().get("/v1/peers")["peers"]}
            unknown = acknowledged.members - acknowledged.revoking - peers - {status["node"]}
            admitted = acknowledged.revoked - set(status["roster"]["revoked"])
            admitted |= acknowledged.revoked & peers
            if not (unknown or admitted) or monotonic() > until:
                break
            sleep(0.1)
        check = self.outcome.check
        check(not unknown, f"{node.name} does not know the members {unknown}")
        check(not admitted, f"{node.name} does not know that {admitted} are revoked")
        check(not status["roster"]["forks"], f"{node.name} sees a fork of the roster")
        check(not status["roster"]["suspended"], f"{node.name} has suspended a member")
