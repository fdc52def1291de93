"""`kill -9` of a node or of its S3 store, while a modality sends and a workstation retrieves."""

import argparse
import os
import random
import threading
import time
from contextlib import suppress

from pydicom import dcmread
from pynetdicom import AE

from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common.errors import MeshError
from meshpacs.common.limits import GIB
from testbed.images import Study, slices
from testbed.nodes import NodeProcess, single_node
from testbed.seaweedfs import ENVIRONMENT, SeaweedFS, seaweedfs
from tests.campaigns.acknowledged import identify
from tests.campaigns.campaign import (
    CUT_LINE,
    Campaign,
    CampaignContext,
    Expected,
    Outcome,
    check_log,
)

STORE_EVERY = 5
"""Each fifth kill is of the store, which then needs 18 s until it works again."""

SIDES = (64,) * 12 + (512, 512, 1200, 2400)
"""Widths of images. The largest ones need several segments, and a multipart upload."""

PAUSE_S = 0.1


class Clinic:
    """Sends studies to a node, and reads earlier ones."""

    def __init__(self, node: NodeProcess, context: CampaignContext, outcome: Outcome) -> None:
        self._node, self._folder, self._outcome = node, context.folder, outcome
        self._draw = random.Random(context.seed)
        self.acknowledged: dict[str, dict[str, str]] = {}
        """The roots of instances, by their study and their UID."""
        self.bytes = 0
        self.stopped = threading.Event()

    def send(self) -> None:
        """Send one study after another, until `stopped` is set or the node is gone."""
        port, file = self._node.dicom_port, self._folder / "sent.dcm"
        modality = AE("CT1")
        modality.add_requested_context("1.2.840.10008.5.1.4.1.1.2", "1.2.840.10008.1.2.1")
        association = modality.associate("127.0.0.1", port, ae_title="MESHPACS")
        with suppress(RuntimeError):  # the association has ended
            while association.is_established and not self.stopped.is_set():
                study, side = Study(len(self.acknowledged)), self._draw.choice(SIDES)
                roots = self.acknowledged[study.uid] = {}
                for data in slices(study, 1 if side > 512 else 4, side=side):
                    file.write_bytes(data)
                    if association.send_c_store(dcmread(file)).get("Status") == 0:
                        roots.update([identify(data)])
                        self.bytes += len(data)
                self.stopped.wait(PAUSE_S)
        association.abort()

    def read(self) -> None:
        """Retrieve earlier studies. That may fail, but never gives other bytes."""
        while not self.stopped.wait(PAUSE_S):
            uid = self._draw.choice([*self.acknowledged] or ["1"])
            with suppress(MeshError, OSError, ValueError):
                self._fetch(uid)

    def _fetch(self, uid: str) -> dict[str, str]:
        folder, found = self._folder / "fetched", {}
        self._node.ask("/v1/fetch", {"study_uid": uid, "to": str(folder)})
        for path in folder.rglob("*.dcm"):
            found.update([identify(path.read_bytes())])
            path.unlink()
        for sop_uid, root in self.acknowledged[uid].items():
            self._outcome.check(found.get(sop_uid, root) == root, f"{sop_uid} has other bytes")
        return found

    def check_all(self) -> None:
        for uid, roots in self.acknowledged.items():
            found = self._fetch(uid) if roots else {}
            self._outcome.check(roots.keys() <= found.keys(), f"{uid} has lost images")
            self._outcome.counts["acknowledged images"] += len(roots)


def _round(node: NodeProcess, clinic: Clinic, store: SeaweedFS | None, wait_s: float) -> None:
    """Work for a while, and kill the store if it is given, or else the node."""
    clinic.stopped.clear()
    threads = [threading.Thread(target=work) for work in (clinic.send, clinic.read)]
    for thread in threads:
        thread.start()
    time.sleep(wait_s)
    (store or node).kill()
    time.sleep(1 if store else 0)  # C-STORE goes on without it
    clinic.stopped.set()
    for thread in threads:
        thread.join()
    if store:
        store.start()
    else:
        node.configure("s3_cache_gib", clinic.bytes / 10 / GIB)
        node.up()


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--kills", type=int, default=100)


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    outcome, draw = Outcome(), random.Random(context.seed)
    os.environ.update(ENVIRONMENT)
    with seaweedfs(context.folder / "s3") as store, single_node(context.folder) as node:
        url, files = store.new_folder(), S3HomeFiles(node.home)
        node.up()
        node.run("s3", "move", url)
        files.note_key_saved(files.key())
        clinic = Clinic(node, context, outcome)
        for number in range(1, options.kills + 1):
            of_store = number % STORE_EVERY == 0
            _round(node, clinic, store if of_store else None, draw.uniform(0.3, 4))
            outcome.counts[f"kills of the {'store' if of_store else 'node'}"] += 1
            if of_store:
                context.say(f"{number} kills, {len(outcome.failures)} failures")
        outcome.counts["in the bucket before the end"] = node.run("s3", "status", codes=(0, 1))[
            "uploaded"
        ]
        node.run("s3", "move", url, "--cache-gib", "0")
        while node.run("s3", "status")["cached_bytes"]:
            time.sleep(1)
        node.down()
        node.up()
        clinic.check_all()
        name = dcmread(context.folder / "sent.dcm").PatientName.family_name.encode()
        for key, data in store.objects(url).items():
            outcome.check(name not in key.encode() + data and b"DICM" not in data[:200], key)
        node.down()
        check_log(node.log, node.name, outcome, CUT_LINE, *EXPECTED)
    return outcome


EXPECTED = (
    Expected("the store is away", text="The S3 store"),
    Expected("a start has repaired the archive", "archive_repaired", "Partly received"),
    Expected("a start has repaired the archive", "archive_repaired", "a crash had interrupted"),
)

S3_KILLS = Campaign(
    "s3",
    "kill -9 of a node or of its S3 store while images arrive and are read, with a cache of a "
    "tenth; 100 times in up to half an hour. Needs SeaweedFS.",
    add_options,
    run,
)
