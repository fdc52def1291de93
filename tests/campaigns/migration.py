"""A migration loses nothing and stores nothing twice, whichever side is killed.

The sources are Orthanc with a limit of matches, the same by DICOMweb, and DCMTK's dcmqrscp. Some
studies have no date, one day has more studies than the limit, and one series more instances.
"""

import argparse
import csv
import hashlib
import json
import os
import random
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from time import monotonic, sleep

from meshpacs.archive.archive import Archive
from testbed.images import Study, data_set, slices
from testbed.nodes import Broken, NodeProcess, NotHere, free_ports, single_node, wait_listening
from testbed.orthanc import Orthanc, orthanc, program
from tests.campaigns.campaign import (
    CUT_LINE,
    Campaign,
    CampaignContext,
    Expected,
    Outcome,
    check_log,
)

SOURCES = ("orthanc", "dicomweb", "dcmqrscp")

PLUGIN = Path("/usr/share/orthanc/plugins/libOrthancDicomWeb.so")

QUICK = {"TCP_NODELAY": "1"}
"""Without it, DCMTK waits 40 ms for each instance."""

STALL_S = 300.0

ARCHIVE = """\
NetworkTCPPort = {port}
MaxPDUSize = 65536
MaxAssociations = 16
HostTable BEGIN
node = (MESHPACS, 127.0.0.1, {node})
HostTable END
VendorTable BEGIN
VendorTable END
AETable BEGIN
OLD {folder} RW (500, 1024mb) ANY
AETable END
"""

EXPECTED = (
    CUT_LINE,
    Expected("the source was killed", "migration_waits"),
    Expected("the source was killed within an association", text='"dicom_'),
    Expected("the node was killed", text="archive_"),
)


@dataclass
class OldPacs:
    """A source that can be killed."""

    source: str
    port: int
    command: list[str]
    process: subprocess.Popen[bytes]
    wait_ready: Callable[[], object]
    orthanc: Orthanc | None = None

    def restart(self) -> None:
        self.end()
        self.process = _start(self.command)
        if self.orthanc is not None:
            self.orthanc.process = self.process
        self.wait_ready()

    def end(self) -> None:
        if self.orthanc is None:  # it has a process for each association
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.kill()
        self.process.wait()


def _start(command: list[str]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=os.environ | QUICK,
        start_new_session=True,
    )  # fmt: skip


def write_files(folder: Path, instances: int, studies: int, limit: int) -> dict[str, set[str]]:
    """Write the source's files. Returns the instances of each study."""
    folder.mkdir()
    sizes = [limit + limit // 2] + [0] * (studies - 1)
    for number in range(instances - sizes[0]):
        sizes[1 + number % (studies - 1)] += 1
    expected = {}
    for number, count in enumerate(sizes):
        study = Study(number)
        expected[study.uid] = {study.instance_uid(each) for each in range(1, count + 1)}
        for at, file in enumerate(slices(study, count, side=16)):
            start = file.index(b"\x08\x00\x20\x00DA\x08\x00") + 6
            day = file[start : start + 10]
            if number % 10 == 9:
                day = b"\0\0"
            elif number % 3 == 1:
                day = b"\x08\x0020190304"
            (folder / f"{number}-{at}.dcm").write_bytes(file[:start] + day + file[start + 10 :])
    return expected


@contextmanager
def run_orthanc(folder: Path, files: Path, limit: int, node_port: int) -> Iterator[OldPacs]:
    options = {
        "LimitFindResults": limit, "LimitFindInstances": limit, "SyncStorageArea": False,
        "DicomAlwaysAllowFind": True, "DicomAlwaysAllowMove": True, "DicomAlwaysAllowGet": True,
        "DicomModalities": {"node": ["MESHPACS", "127.0.0.1", node_port]},
        "Plugins": [str(PLUGIN)],
    }  # fmt: skip
    with orthanc(folder, title="OLD", options=options, env=QUICK, verbose=False) as server:
        send = ["storescu", "-aec", "OLD", "+sd", "127.0.0.1", str(server.dicom_port), str(files)]
        subprocess.run(send, check=True, env=os.environ | QUICK)
        command = [program(), str(folder / "orthanc.json")]
        pacs = OldPacs("OLD", server.dicom_port, command, server.process, server.wait_ready, server)
        try:
            yield pacs
        finally:
            pacs.end()


def write_index(folder: Path, files: list[str]) -> None:
    """Join small indexes: dcmqridx reads all records for each new one, which would take an hour.

    An index is a head that only matters for storing, and a record of fixed size for each file.
    """
    index = folder / "index.dat"

    def of(some: list[str]) -> bytes:
        index.unlink(missing_ok=True)
        subprocess.run(["dcmqridx", str(folder), *some], check=True)
        return index.read_bytes()

    one, two = of(files[:1]), of(files[:2])
    head = 2 * len(one) - len(two)
    with (folder / "joined").open("wb") as joined:
        joined.write(one[:head])
        for at in range(0, len(files), 100):
            joined.write(of(files[at : at + 100])[head:])
    (folder / "joined").replace(index)


@contextmanager
def run_dcmqrscp(folder: Path, files: Path, node_port: int) -> Iterator[OldPacs]:
    folder.mkdir()
    write_index(folder, sorted(str(each) for each in files.iterdir()))
    (port,) = free_ports(1)
    (folder / "cfg").write_text(ARCHIVE.format(port=port, node=node_port, folder=folder))
    command = ["dcmqrscp", "-c", str(folder / "cfg")]
    pacs = OldPacs(
        "OLD", port, command, _start(command), lambda: wait_listening(port, pacs.process)
    )
    try:
        pacs.wait_ready()
        yield pacs
    finally:
        pacs.end()


@contextmanager
def new_node(folder: Path, port: int, pacs: OldPacs) -> Iterator[NodeProcess]:
    folder.mkdir()
    with single_node(folder) as node:
        node.configure("dicom.listen", [f"127.0.0.1:{port}"])
        node.run("dicom", "ae", "add", "OLD", f"127.0.0.1:{pacs.port}")
        node.up()
        yield node
    if not folder.name.endswith("killed"):
        shutil.rmtree(folder)


def wait_for(node: NodeProcess, condition: Callable[[dict], object]) -> dict:
    last, until_s = None, 0.0
    while not condition(view := node.client().get("/v1/migration", may_take_long=True)):
        if (now := (view["listed"], view["copied"], view["verification"])) != last:
            last, until_s = now, monotonic() + STALL_S
        if monotonic() > until_s:
            raise Broken(f"The migration does not go on: {json.dumps(view)}")
        sleep(0.2)
    return view


def is_over(view: dict) -> bool:
    return view["phase"] in ("finished", "stopped")


def compare_speed(
    name: str, source: str, pacs: OldPacs, port: int, studies: list[str], folder: Path
) -> str:
    """Both store into a new node. `movescu` gets the list of studies for nothing."""
    with new_node(folder / f"{name}-movescu", port, pacs):
        began_s = monotonic()
        for uid in studies:
            keys = ["-k", "QueryRetrieveLevel=STUDY", "-k", f"StudyInstanceUID={uid}"]
            move = ["movescu", "-S", "-aec", "OLD", "-aem", "MESHPACS", *keys]
            subprocess.run([*move, "127.0.0.1", str(pacs.port)], check=True, env=os.environ | QUICK)
        theirs_s = monotonic() - began_s
    with new_node(folder / f"{name}-timed", port, pacs) as node:
        began_s = monotonic()
        node.client().post("/v1/migration/start", {"source": source})
        wait_for(node, is_over)
        ours_s = monotonic() - began_s
    return f"{name}: {ours_s:.1f} s with listing; movescu by study {theirs_s:.1f} s"


def check_archive(node: NodeProcess, expected: dict[str, set[str]], outcome: Outcome) -> Path:
    """Read the archive of the stopped node. Returns the file of one instance."""
    with Archive.open(node.archive) as archive:
        found = {u: [e.sop_uid for e in archive.study_entries(u)] for u in archive.study_uids()}
        conflicts = archive.versions.conflicts()
    files = sorted((node.archive / "blobs").rglob("*.dcm"))
    total = sum(map(len, expected.values()))
    outcome.check({u: set(e) for u, e in found.items()} == expected, f"{node.home}: others")
    outcome.check(len(files) == total and not conflicts, f"{node.home}: {len(files)} files")
    outcome.counts["instances migrated with kills"] += sum(map(len, found.values()))
    return files[len(files) // 2]


def verify(node: NodeProcess, name: str) -> list[dict[str, str]]:
    """The differences in the report."""
    report = node.home.parent / f"{name}.csv"
    node.client().post("/v1/migration/start", {"verify": True})
    wait_for(node, lambda view: view["verification"]["ended_us"])
    node.run("migrate", "--report", str(report), codes=(0, 1))
    with report.open(encoding="utf-8-sig", newline="") as file:
        rows = list(csv.DictReader(file))
    return [each for each in rows if each["section"] == "verification" if each["result"] != "equal"]


def check_export(node: NodeProcess, files: Path, folder: Path, outcome: Outcome) -> None:
    """The whole archive, exported and imported into a new Orthanc, has the source's data sets."""

    def digests(contents: Iterable[bytes]) -> list[bytes]:
        return sorted(hashlib.sha256(data_set(each)).digest() for each in contents)

    out = folder / "export"
    subprocess.run(node.command("export", str(out), "--all"), check=True, capture_output=True)
    with orthanc(folder / "next", options={"SyncStorageArea": False}, verbose=False) as server:
        server.import_files(*out.rglob("IM*"))
        found = digests(server.fetch(f"/instances/{i}/file") for i in server.ask("/instances"))
    is_equal = found == digests(each.read_bytes() for each in files.iterdir())
    outcome.check(is_equal, f"the export has brought {len(found)} instances, not the source's")
    outcome.counts["instances exported into Orthanc"] += len(found)


def migrate_with_kills(
    node: NodeProcess, source: str, pacs: OldPacs, kills: int, draw: random.Random, studies: int
) -> dict:
    node.run("migrate", source, "--detach")
    for number, copied in enumerate(sorted(draw.sample(range(studies * 3 // 4), kills))):
        wait_for(node, lambda view, copied=copied: view["copied"] >= copied or is_over(view))
        if number % 2:
            pacs.restart()
        else:
            node.kill()
            node.up()
    return wait_for(node, is_over)


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    if not shutil.which("dcmqrscp") or not PLUGIN.exists():
        raise NotHere("It needs Debian's dcmtk, orthanc and orthanc-dicomweb.")
    outcome, draw, folder = Outcome(), random.Random(context.seed), context.folder
    files, (port,) = folder / "files", free_ports(1)
    expected = write_files(files, options.instances, options.studies, options.limit)
    with ExitStack() as stack:
        servers: dict[bool, OldPacs] = {}
        for name in options.source or SOURCES:
            if (is_dcmtk := name == "dcmqrscp") not in servers:
                servers[is_dcmtk] = stack.enter_context(
                    run_dcmqrscp(folder / "dcmqrscp", files, port)
                    if is_dcmtk
                    else run_orthanc(folder / "orthanc", files, options.limit, port)
                )
            pacs = servers[is_dcmtk]
            source = pacs.source
            if name == "dicomweb":
                source = f"http://127.0.0.1:{pacs.orthanc.http_port}/dicom-web"
            with new_node(folder / f"{name}-killed", port, pacs) as node:
                view = migrate_with_kills(node, source, pacs, options.kills, draw, len(expected))
                outcome.counts["kills"] += options.kills
                is_whole = view["copied"] == view["unreleased"] == len(expected)
                outcome.check(is_whole and view["completeness"] != "cut_off", f"{name}: {view}")
                check_log(node.log, name, outcome, *EXPECTED)
                if not outcome.counts["instances exported into Orthanc"]:
                    check_export(node, files, folder, outcome)
                node.down()
                file = check_archive(node, expected, outcome)
                removed = file.read_bytes()
                file.unlink()
                node.up()
                found = verify(node, name)
                is_named = (
                    len(found) == 1 and found[0]["sop_instance_uid"].lstrip("'").encode() in removed
                )
                outcome.check(is_named, f"{name}: for a removed file the report has {found[:5]}")
                outcome.counts["removed instances found"] += is_named
                context.say(f"{name}: migrated with {options.kills} kills, and verified")
            if options.speed:
                outcome.notes.append(compare_speed(name, source, pacs, port, [*expected], folder))
                context.say(outcome.notes[-1])
    return outcome


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--source", action="append", choices=SOURCES, help="default: all")
    parser.add_argument("--instances", type=int, default=20_000)
    parser.add_argument("--studies", type=int, default=400, help="dcmqrscp keeps at most 500")
    parser.add_argument("--limit", type=int, default=100, help="Orthanc's limit of matches")
    parser.add_argument("--kills", type=int, default=5, help="for each source")
    parser.add_argument("--no-speed", dest="speed", action="store_false", help="without movescu")


MIGRATION = Campaign(
    "migration",
    "Migrates 20,000 instances from Orthanc, its DICOMweb and dcmqrscp while both sides are "
    "killed, verifies them, exports them into another Orthanc, and compares the speed with "
    "movescu. Takes half an hour.",
    add_options,
    run,
)
