"""Tries forwarding rules with real nodes, storescp, Orthanc and a webhook."""

import argparse
import sqlite3
import time
from collections import Counter
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import mkdtemp

import pydicom
from standardwebhooks import Webhook

from meshpacs.dataset.dates import DAY_US
from meshpacs.dicom.ae_registry import add_ae
from meshpacs.node.core.home import Home
from testbed import dicom_clients
from testbed.dicom_clients import NODELAY, storescp
from testbed.nodes import NodeProcess, free_ports, mesh, single_node
from testbed.orthanc import orthanc
from tests.campaigns.campaign import CUT_LINE, Campaign, CampaignContext, Outcome, check_log
from tests.canary.clinics import wait_until
from tests.features.forwarding.receivers import webhook
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.stored_files import changed

KEEP_REPEATED = ("--unique-filenames",)

SECONDARY_CAPTURE = "1.2.840.10008.5.1.4.1.1.7"

RETURN_ALL = """
function OnStoredInstance(id, tags, metadata, origin)
  if origin.RequestOrigin == 'DicomProtocol' then
    RestApiPost('/modalities/pacs/store', DumpJson({Resources = {id}, Asynchronous = true}))
  end
end
"""


def images(study: str, count: int) -> list[bytes]:
    """A study, whose UID is also its Patient ID."""
    return [changed(instance(n, study=study), PatientID=study) for n in range(count)]


def result(study: str, number: int) -> bytes:
    file = instance(1, study=study, series=f"9{number}", modality="OT", sop_class=SECONDARY_CAPTURE)
    return changed(file, PatientID=study)


def written(node: NodeProcess, files: list[bytes]) -> Path:
    folder = Path(mkdtemp(dir=node.home.parent))
    for number, file in enumerate(files):
        (folder / str(number)).write_bytes(file)
    return folder


def store(node: NodeProcess, files: list[bytes], title: str = "CT1") -> None:
    folders = [written(node, files)]
    dicom_clients.store(node.dicom_port, "MESHPACS", folders, NODELAY, ("-aet", title))


def list_ae(node: NodeProcess, title: str, port: int, *, shared: bool = False) -> None:
    add_ae(Home(node.home).ae_registry_file, title, f"127.0.0.1:{port}", shared=shared)


def add_rule(node: NodeProcess, name: str, to: str) -> dict:
    return node.run("forward", "add", name, "--to", to, "--quiet", "0")


def wait_for(node: NodeProcess, **counts: int) -> None:
    """Wait until each rule has so many studies in these states."""

    def has_counts() -> bool:
        rules = node.client().get("/v1/forwarding")["rules"]
        return all(counts.items() <= each.items() for each in rules)

    wait_until(has_counts, 400)


def instances_at(node: NodeProcess) -> int:
    return node.client().get("/v1/status")["archive"]["instances"]


def arrived(folder: Path) -> Counter[str]:
    return Counter(pydicom.dcmread(file).SOPInstanceUID for file in folder.iterdir())


def erase(node: NodeProcess, study: str) -> dict:
    body = {"study_uid": study, "reason": "requested", "confirmed": True}
    return node.client().post("/v1/erase", body, answer_s=None)


def shared(folder: Path, _options: argparse.Namespace, _seed: int, outcome: Outcome) -> None:
    """With three copies, each instance reaches a shared AE once; its result follows the owner."""

    def three_copies(nodes: list[NodeProcess]) -> None:
        list_ae(nodes[0], "AI", port, shared=True)
        for node in nodes:
            node.configure("copies.least", 3)
            node.configure("copies.space_gib", 1)

    with (
        storescp(folder / "ai", NODELAY, KEEP_REPEATED) as port,
        mesh(folder, 3, three_copies) as nodes,
    ):
        host, owner, _ = nodes
        for node in nodes:
            add_rule(node, "lung", "AI")
        for number, node in enumerate(nodes):
            store(node, images(f"1.2.{number}", 4))
        wait_until(lambda: {*map(instances_at, nodes)} == {12}, 400)
        for node in nodes:
            wait_for(node, sent=1)
        store(host, [result("1.2.1", 0)], "AI")
        wait_until(lambda: instances_at(owner) == 13, 400)
        named = erase(owner, "1.2.1")["traces"]["forwarded_to"]
        outcome.check(named == [f"AI ({host.name})"], f"the erasure names {named}")
        wait_until(lambda: {*map(instances_at, nodes)} == {8})
    got = arrived(folder / "ai")
    outcome.check(len(got) == got.total() == 12, f"the shared AE has got {got}")
    outcome.counts["instances at the shared AE"] = got.total()


def kills(folder: Path, options: argparse.Namespace, seed: int, outcome: Outcome) -> None:
    """Every fifth kill comes before a rule has noticed a study, the others while it is sent."""
    random, ward, size = Random(seed), folder / "ward", 20
    with (
        single_node(folder) as node,
        storescp(ward, NODELAY, KEEP_REPEATED) as port,
        webhook() as hook,
    ):
        list_ae(node, "WARD", port)
        node.up()
        add_rule(node, "ward", "WARD")
        secret = add_rule(node, "ris", hook.url)["secret"]
        events = []
        for number in range(options.kills):
            store(node, images(f"1.2.{number}", size))
            goal = len([*ward.iterdir()]) + random.randrange(1, size // 2) if number % 5 else 0
            end_s = time.monotonic() + 10
            while len([*ward.iterdir()]) < goal and time.monotonic() < end_s:
                time.sleep(0.005)
            node.kill()
            node.up()
            wait_for(node, sent=number + 1)
            events += [Webhook(secret).verify(*call) for call in hook.calls[len(events) :]]
        check_log(node.log, node.name, outcome, CUT_LINE)
    got, wanted = arrived(ward), options.kills * size
    announced = sum({each["id"]: each["series"][0]["instances"] for each in events}.values())
    outcome.check(len(got) == announced == wanted, f"{len(got)} sent, {announced} announced")
    outcome.check(max(got.values()) <= 2, "a kill has repeated an earlier study")
    outcome.counts.update(kills=options.kills, instances=wanted, repeated=got.total() - len(got))


def outage(folder: Path, _options: argparse.Namespace, _seed: int, outcome: Outcome) -> None:
    """After a day without its destination, a rule sends all but erased and restricted studies."""
    with single_node(folder) as node, webhook() as hook:
        hook.status = lambda: 503
        list_ae(node, "WARD", *free_ports(1))
        node.up()
        add_rule(node, "ward", "WARD")
        add_rule(node, "ris", hook.url)
        store(node, [each for study in ("1.1", "1.2", "1.3") for each in images(study, 2)])
        wait_for(node, waiting=3)
        node.end()
        with closing(sqlite3.connect(Home(node.home).forwarding)) as con, con:
            earlier = "since_us = since_us - ?1, received_us = received_us - ?1"
            con.execute(f"UPDATE studies SET {earlier}", (DAY_US,))
        node.up()
        outcome.check("hour behind" in str(node.client().get("/v1/health")), "health is silent")
        erase(node, "1.2")
        node.run("restrict", "1.3")
        with storescp(folder / "ward", NODELAY, KEEP_REPEATED) as port:
            hook.status = lambda: 200
            list_ae(node, "WARD", port)
            wait_for(node, sent=1, withheld=1, waiting=0)
    got = sorted(arrived(folder / "ward").elements())
    outcome.check(got == ["1.1.1.0", "1.1.1.1"] and len(hook.got) == 1, f"{got}, {hook.got}")
    outcome.counts["instances after the outage"] = len(got)


def loops(folder: Path, _options: argparse.Namespace, _seed: int, outcome: Outcome) -> None:
    """A migration sends nothing. An Orthanc that returns all, and a program's results, end."""
    (script := folder / "return.lua").write_text(RETURN_ALL)
    with (
        single_node(folder) as node,
        storescp(folder / "ai", NODELAY, KEEP_REPEATED) as port,
        orthanc(folder / "orthanc", options={"LuaScripts": [str(script)]}) as peer,
    ):
        list_ae(node, "AI", port)
        list_ae(node, peer.title, peer.dicom_port)
        node.up()
        peer.add_modality("pacs", "MESHPACS", "127.0.0.1", node.dicom_port)
        peer.import_files(*written(node, images("1.9", 2)).iterdir())
        add_rule(node, "ai", "AI")
        add_rule(node, "mirror", peer.title)
        node.client().post("/v1/migration/start", {"source": peer.title, "method": "move"})
        wait_until(lambda: instances_at(node) == 2)
        node.client().post("/v1/migration/stop", {})
        node.client().post("/v1/migration/release", {"studies": None})
        store(node, images("1.1", 3))
        for number in range(5):
            wait_until(lambda n=number: len([*(folder / "ai").iterdir()]) == 3 + n)
            wait_until(lambda n=number: len(peer.ask("/instances")) == 5 + n)
            store(node, [result("1.1", number)], "RESULTS")
        wait_for(node, held=1, sent=0, withheld=0)
        jobs = [each for each in peer.ask("/jobs?expand") if each["Type"] == "DicomModalityStore"]
    got, returned = arrived(folder / "ai"), sum(each["State"] == "Success" for each in jobs)
    outcome.check(len(got) == got.total() == returned == 7, f"{got}; {returned} were returned")
    outcome.counts["instances that Orthanc has returned"] = returned


TRIALS = {each.__name__: each for each in (shared, kills, outage, loops)}


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--trials", nargs="+", choices=TRIALS, default=[*TRIALS])
    parser.add_argument("--kills", type=int, default=50)


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    outcome = Outcome()
    for name in options.trials:
        (folder := context.folder / name).mkdir()
        TRIALS[name](folder, options, context.seed, outcome)
    return outcome


FORWARDING = Campaign(
    "forwarding", "Forwards through kills, outages and loops; 10 minutes.", add_options, run
)
