"""A node whose disk has room for a tenth of its studies keeps receiving, without any command."""

import os
import shutil
import time
from datetime import date, timedelta

import pytest

from meshpacs.archive.disk_monitor import LOW_DISK_BYTES
from meshpacs.common.limits import KEEP_FREE_BYTES, MIB, RESERVE_FILE_BYTES
from testbed.nodes import NodeProcess, NotHere, ending, found_and_join, up_all, wait_complete
from tests.campaigns.small_disk import small_disk
from tests.dataset.small_files import instance

pytestmark = [pytest.mark.release, pytest.mark.live, pytest.mark.timeout(1500)]

STUDIES = 500
ROOM = 50
"""Studies that fit before the disk is low. After another 256, images would be refused."""
AT_ONCE = 42
STUDY_BYTES = 4 * MIB
DATABASES_BYTES = 32 * MIB
KEPT_BYTES = KEEP_FREE_BYTES + LOW_DISK_BYTES
FREE_GB = round((KEPT_BYTES + (AT_ONCE + 2) * STUDY_BYTES) / 1e9, 2)


@pytest.fixture
def clinics(tmp_path):
    size = KEPT_BYTES + RESERVE_FILE_BYTES + DATABASES_BYTES + ROOM * STUDY_BYTES
    try:
        with small_disk(tmp_path / "disk", size // MIB) as disk:
            nodes = [NodeProcess(name, tmp_path / name) for name in ("North", "South")]
            nodes.append(NodeProcess("Small", disk.folder / "home"))
            with ending(nodes):
                found_and_join(nodes)
                for node in nodes:
                    space = f"copies.space_gib={4 if node is not nodes[-1] else 0}"
                    node.run("config", "set", "copies.least=2", space)
                up_all(nodes)
                wait_complete(nodes)
                yield nodes
    except NotHere as reason:
        pytest.skip(str(reason))


def wait_for_room(node):
    """Wait until the setting has made room for the next studies."""
    deadline = time.monotonic() + 120
    while shutil.disk_usage(node.home).free < FREE_GB * 1e9:
        assert time.monotonic() < deadline, node.run("health", codes=(0, 1))["troubles"]
        time.sleep(0.5)


def wait_for_copies(node):
    while (view := node.client().get("/v1/copies"))["owed"] or view["arriving"]:
        time.sleep(0.5)


def test_a_disk_with_room_for_50_studies_receives_500(clinics, tmp_path):
    *holders, small = clinics
    uids = [f"1.2.146.{number}" for number in range(STUDIES)]
    batches = [range(STUDIES)[at : at + AT_ONCE] for at in range(0, STUDIES, AT_ONCE)]
    small.run("config", "set", f"archive.delete_until_free_gb={FREE_GB}")
    most_here = 0
    for batch in batches:
        (inbox := tmp_path / "inbox").mkdir()
        for number in batch:
            uid = uids[number]
            day = date.today() - timedelta(days=365 - number * 365 // STUDIES)  # noqa: DTZ011
            values = {"StudyDate": f"{day:%Y%m%d}", "PatientID": f"P{number}"}
            file = instance(
                f"{uid}.1.1", study=uid, series=f"{uid}.1", pixels=os.urandom(STUDY_BYTES), **values
            )
            (inbox / uid).write_bytes(file)
        small.import_files(inbox)
        shutil.rmtree(inbox)
        archive = small.client().get("/v1/status")["archive"]
        assert archive["disk"] == "fine"
        most_here = max(most_here, archive["studies"])
        wait_for_room(small)
    wait_for_copies(small)
    deleted = STUDIES - small.client().get("/v1/status")["archive"]["studies"]
    assert deleted >= STUDIES - ROOM
    held = sum(holder.run("copies")["held"] for holder in holders)
    assert held >= 2 * deleted + (STUDIES - deleted)
    for uid in uids:
        copies = small.client().get(f"/v1/copies?study={uid}")["copies"]
        assert sum(copy["instances"] for copy in copies) >= 2, uid
    print(f"deleted {deleted}, at most {most_here} here, {held} copies at the holders")
    assert [node.run("health", codes=(0, 1))["troubles"] for node in clinics] == [[], [], []]
    for uid in uids:
        fetched = small.ask("/v1/fetch", {"study_uid": uid})
        assert (fetched["event"], bool(fetched["partial"])) == ("fetched", False)
        # The cache would keep it for a minute, and a fast host fetches a disk full in less.
        small.client().post("/v1/delete", {"study_uid": uid, "confirmed": True})
