"""Retrieves studies 10,000 times, and compares the audit log with what the clients counted."""

import argparse
import http.client
import json
import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from time import monotonic

from meshpacs.common.ids import DAY_S
from meshpacs.node.core.config import AE_TITLE
from meshpacs.node.core.home import Home
from testbed.images import Study, stock
from testbed.nodes import Json, NodeProcess, ending, found_and_join, up_all, wait_complete
from tests.campaigns import timed_audit_log
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome, check_log

PROGRAMS = 5
"""Users of DICOMweb. They make most retrievals."""
MACHINES = 2
"""AE titles that use C-GET."""

CLINIC_SHARE, MACHINE_SHARE = 0.05, 0.07
"""Shares of the other clinic and of each machine in all retrievals."""

AGAIN = 10
"""Every tenth study is retrieved twice by the same user, which is one access."""

MAX_BYTES = 20_000_000
MAX_SHARE = 0.01
"""Allowed size of the record of a day, and share of one processor in this day."""

Access = tuple[str, str]
"""User or clinic, and Study Instance UID."""


class TimedNode(NodeProcess):
    """A node that measures its audit log."""

    @property
    def times(self) -> Path:
        """The file with the result."""
        return self.home.with_suffix(".times")

    def command(self, *arguments: str) -> list[str]:
        """`meshpacs up` with measurement, or another command without."""
        command = super().command(*arguments)
        if arguments[0] == "up":
            os.environ[timed_audit_log.TIMES] = str(self.times)
            command[1:3] = ["-m", timed_audit_log.__name__]
        return command


def add_options(parser: argparse.ArgumentParser) -> None:
    """How much is retrieved."""
    parser.add_argument("--retrievals", type=int, default=10_000)


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Let programs, machines and another clinic retrieve from one node."""
    outcome = Outcome()
    holder = TimedNode("Alster", context.folder / "alster")
    other = NodeProcess("Bille", context.folder / "bille")
    by_clinic, by_machine = (
        round(share * options.retrievals) for share in (CLINIC_SHARE, MACHINE_SHARE)
    )
    by_program = (options.retrievals - by_clinic - MACHINES * by_machine) // PROGRAMS
    with ending([holder, other]):
        found_and_join([holder, other])
        holder.down()
        stock(holder.archive, 0, max(by_program, by_clinic, by_machine), 1)
        tokens = {
            name: holder.run("token", "add", name)["token"]
            for name in (f"viewer-{number}" for number in range(PROGRAMS))
        }
        up_all([holder, other])
        wait_complete([holder, other])
        clients: list[Callable[[], Iterator[Access]]] = [
            partial(_fetch, other, _uids(by_clinic)),
            *(partial(_wado, holder, *each, _uids(by_program)) for each in tokens.items()),
            *(
                partial(_c_get, holder, f"WARD{number}", _uids(by_machine))
                for number in range(MACHINES)
            ),
        ]
        began_s = monotonic()
        with ThreadPoolExecutor(len(clients)) as pool:
            found = pool.map(lambda client: Counter(client()), clients)
            counted = sum(found, Counter[Access]())
        took_s = monotonic() - began_s
        outcome.counts["retrievals"] = counted.total()
        outcome.counts["accesses: one user, one study"] = len(counted)
        outcome.notes.append(f"retrieved in {took_s:.0f} s")
        _check_record(holder, counted, outcome)
        holder.down()
        _check_processor(json.loads(holder.times.read_text(encoding="utf-8")), outcome)
        other.down()
        for node in (holder, other):
            check_log(node.log, node.name, outcome)
    return outcome


def _uids(count: int) -> list[str]:
    return [Study(number).uid for number in range(count)]


def _check_record(holder: NodeProcess, counted: Counter[Access], outcome: Outcome) -> None:
    """Compare the entries with the clients' counts, and remove one."""
    checked = holder.run("audit", "check")  # also writes what waits
    files = [*Home(holder.home).audit_log.glob("*.jsonl")]
    lines = [line for file in files for line in file.read_bytes().splitlines(keepends=True)]
    size = sum(map(len, lines))
    outcome.counts["entries of the record"] = checked["entries"]
    outcome.counts["bytes of the record"] = size
    outcome.check(size < MAX_BYTES, f"the record has {size} bytes")
    recorded = Counter(map(_access, map(json.loads, lines)))
    outcome.check(
        recorded == Counter(counted.keys()),
        f"{(Counter(counted.keys()) - recorded).total()} accesses are not in the record, and "
        f"{(recorded - Counter(counted.keys())).total()} of its entries are wrong",
    )
    whole = files[0].read_bytes()
    removed = lines[len(lines) // 2]
    files[0].write_bytes(whole.replace(removed, b""))
    found = holder.run("audit", "check", codes=(0, 1))
    outcome.check(len(found["broken_us"]) == 1, "a removed line was not found")
    files[0].write_bytes(whole)
    outcome.check(not holder.run("audit", "check")["broken_us"], "a line is missing")


def _access(message: Json) -> Access:
    user = message["ActiveParticipant"][0]
    objects = message["ParticipantObjectIdentification"]
    return user.get("AlternativeUserID", user["UserID"]), objects[0]["ParticipantObjectID"]


def _check_processor(times: Json, outcome: Outcome) -> None:
    access_s, process_s = times["access_s"], times["process_s"]
    outcome.notes.append(
        f"processor time of the record: {access_s:.2f} s, {access_s / DAY_S:.4%} of a day and "
        f"{access_s / process_s:.1%} of what the node used"
    )
    outcome.check(access_s / DAY_S < MAX_SHARE, "the record needs too much processor time")


# ---------------------------------------------------------------- clients


def _repeated(uids: Sequence[str]) -> Iterator[str]:
    for number, uid in enumerate(uids):
        yield uid
        if number % AGAIN == 0:
            yield uid


def _fetch(node: NodeProcess, uids: Sequence[str]) -> Iterator[Access]:
    """Another clinic fetches each study once, as it has it then."""
    for uid in uids:
        if node.ask("/v1/fetch", {"study_uid": uid})["instances"]:
            yield node.name, uid


def _wado(node: NodeProcess, name: str, token: str, uids: Sequence[str]) -> Iterator[Access]:
    running = Home(node.home).running()
    assert running is not None
    connection = http.client.HTTPConnection(running["web"], timeout=60)
    headers = {
        "Authorization": f"Bearer {token}",
        "Accept": 'multipart/related; type="application/dicom"; transfer-syntax=*',
    }
    for uid in _repeated(uids):
        connection.request("GET", f"/dicomweb/studies/{uid}", headers=headers)
        response = connection.getresponse()
        if b"DICM" in response.read() and response.status == 200:
            yield name, uid
    connection.close()


def _c_get(node: NodeProcess, title: str, uids: Sequence[str]) -> Iterator[Access]:
    from pydicom import Dataset
    from pynetdicom import AE, build_role, evt
    from pynetdicom.sop_class import (  # type: ignore[attr-defined]
        CTImageStorage,
        StudyRootQueryRetrieveInformationModelGet,
    )

    entity = AE(title)
    entity.add_requested_context(StudyRootQueryRetrieveInformationModelGet)
    entity.add_requested_context(CTImageStorage)
    association = entity.associate(
        "127.0.0.1",
        node.dicom_port,
        ae_title=AE_TITLE,
        ext_neg=[build_role(CTImageStorage, scp_role=True)],
        evt_handlers=[(evt.EVT_C_STORE, lambda _: 0)],
    )
    for uid in _repeated(uids):
        wanted = Dataset()
        wanted.QueryRetrieveLevel, wanted.StudyInstanceUID = "STUDY", uid
        *_, (status, _) = association.send_c_get(wanted, StudyRootQueryRetrieveInformationModelGet)
        if status.Status == 0 and status.NumberOfCompletedSuboperations:
            yield title, uid
    association.release()


ACCESS = Campaign(
    "access",
    "Compare the access record of 10,000 retrievals with what the clients have counted. "
    "About 10 minutes.",
    add_options,
    run,
)
