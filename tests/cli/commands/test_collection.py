"""Three clinics and a laboratory as processes: from the count to an opt-out, with kills."""

import random
import subprocess
import time

import pytest

from testbed.nodes import NodeProcess, ending, found_and_join, local_addresses, up_all, wait_known
from tests.features.research.collections.lab import QUERY, ct

pytestmark = [pytest.mark.live, pytest.mark.slow]

PATIENTS = 24
SECRETS = (b"Hidden", b"Erika", b"ID77", b"19610203", b"20200304", b"1.2.826.0.1.")


def say(node, *words, code=0):
    done = subprocess.run(node.command(*words), capture_output=True, encoding="utf-8", check=False)
    assert done.returncode == code, done.stdout + done.stderr
    print(f"$ {node.name}: meshpacs {' '.join(words)}\n{done.stdout}{done.stderr}")
    return done.stdout + done.stderr


def wait(node, holds):
    deadline, body = time.monotonic() + 45, {"name": "lungs", "action": "progress"}
    while not holds(view := node.client().post("/v1/collections/one", body)):
        assert time.monotonic() < deadline, view
        time.sleep(0.02)
    return view


def fetched(view):
    return sum(each["fetched"] for each in view["sources"])


def fill(node, folder, first, count):
    folder.mkdir()
    for number in range(first, first + count):
        for image in (1, 2, 3):
            pixels = {
                "Rows": 256,
                "Columns": 256,
                "PixelData": random.Random(number).randbytes(2**17),
            }
            (folder / f"{number}-{image}").write_bytes(ct(number, number, image=image, **pixels))
    node.import_files(folder)


@pytest.mark.release
@pytest.mark.timeout(300)
def test_a_laboratory_gets_released_studies_despite_kills_and_loses_an_opted_out_one(tmp_path):
    nodes = [NodeProcess(name, tmp_path / name) for name in ("North", "South", "East", "Lab")]
    north, south, east, lab = nodes
    with ending(nodes):
        found_and_join(nodes[:3])
        invite = north.run("invite", "--role", "researcher", "--local")["text"]
        say(lab, "join", invite, "--name", "Lab", *local_addresses())
        up_all(nodes)
        for node in (north, south):
            say(node, "config", "set", "research.count_for=Lab", "research.count_epsilon=10")
        for node in nodes[:3]:
            wait_known(node, lab.client().get("/v1/status")["node"])
        fill(north, tmp_path / "n", 100, PATIENTS)
        fill(south, tmp_path / "s", 200, 2)

        counted = say(lab, "count", QUERY, code=1)
        for line in ("North  about", "South  fewer than 10", "East   refused", "2 of 3 clinics"):
            assert line in counted
        assert "epsilon 10); too rare to match: pneumothorax" in counted
        assert say(lab, "count", QUERY.upper(), code=1).count("as counted earlier") == 2
        assert say(lab, "find", "PatientName=*", code=1).count("refused") == 3
        terms = ("--purpose", "Detect it", "--permit", "EC 1", "--until", "2099-12-31")
        sources = [word for node in nodes[:3] for word in ("--from", node.name)]
        assert say(lab, "collection", "new", "lungs", QUERY, *sources, *terms).count("waiting") == 3
        say(east, "collection", "decline", "lungs", "--reason", "No permit")
        assert "waiting" in say(north, "collection", "list")
        assert f"{PATIENTS} patients" in say(north, "collection", "show", "lungs")
        say(north, "collection", "release", "lungs", "--yes", code=2)
        say(north, "collection", "review", "lungs")
        say(south, "collection", "review", "lungs", "--tick", "pneumothorax")
        say(south, "collection", "release", "lungs", "--yes")
        wait(lab, lambda view: fetched(view) == 2)

        north.client().post("/v1/collections/one", {"name": "lungs", "action": "release"})
        wait(north, lambda view: view["own"]["done"] > 1 or view["own"]["release"])
        north.kill()
        north.up()
        wait(lab, lambda view: fetched(view) > 3)
        lab.kill()
        lab.up()
        wait(lab, lambda view: fetched(view) == PATIENTS + 2)
        assert "declined: No permit" in say(lab, "collection", "show", "lungs")
        home = b"".join(file.read_bytes() for file in lab.home.rglob("*") if file.is_file())
        assert not [secret for secret in SECRETS if secret in home]

        lab.down()
        assert "NOT yet" in say(north, "patient", "opt-out", "ID77100", code=1)
        lab.up()
        wait(north, lambda view: not view["own"]["unconfirmed"])
        assert "has confirmed" in say(north, "patient", "opt-out", "--list")
        assert fetched(wait(lab, lambda view: fetched(view) > PATIENTS)) == PATIENTS + 1
        say(lab, "collection", "end", "lungs", "--yes")
        assert "no collection" in say(north, "collection", "list")
