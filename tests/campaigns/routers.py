"""Clinics behind routers fetch from each other, though only two members can be dialled.

Each member has a network namespace, and a bridge connects them. `nft` drops new connections from
outside as routers do; one clinic is behind a router that translates addresses and ports. South
punches no holes, so that its images pass a relay.
"""

import argparse
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic, sleep

from testbed.images import Study, write_slices
from testbed.namespaces import (
    DEVICE,
    Clinic,
    add_address,
    add_rules,
    connect,
    inside,
    ip,
    namespace_of,
    namespaces,
    set_kernel,
)
from testbed.nodes import Broken, ending
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome, check_log, read_log

OPEN = {"North": "198.18.0.1", "Relay": "198.18.0.2"}
"""Members that can be dialled. Addresses for benchmarks (RFC 2544), which are not routed."""
HIDDEN = {"South": "198.18.0.3", "East": "198.18.0.4", "West": "198.18.0.5"}
"""Clinics whose routers drop new connections. That of West translates addresses."""

INTERNET, ROUTER = "net", "router"
ROUTER_INSIDE, WEST_INSIDE = "10.0.0.1", "10.0.0.2"

CLINICS = ("North", *HIDDEN)

SLICES = 10
"""Images of each study, 0.5 MB each."""

LARGE = 12
"""A study whose fetch is disturbed is so many times as large."""

MIDDLE_BYTES = 10 << 20
"""A fetch is disturbed when so much was relayed."""

NEW_STUDIES = 100
"""Numbers of studies that are made during the campaign begin here."""

WARD_PORT = 11_113

FOUND_S = 60.0
"""Until all hidden clinics have relays, or one with a new address can be reached again."""

NEW_ADDRESS = "198.18.0.13"

DROP_NEW = f"""
table inet router {{
    chain input {{
        type filter hook input priority 0
        iifname "{DEVICE}" ct state new drop
    }}
    chain forward {{
        type filter hook forward priority 0
        iifname "{DEVICE}" ct state new drop
    }}
}}
"""

TRANSLATE = f"""
table ip translation {{
    chain postrouting {{
        type nat hook postrouting priority 100
        oifname "{DEVICE}" masquerade fully-random
    }}
}}
"""


def add_options(_parser: argparse.ArgumentParser) -> None:
    """It has no options."""


def run(_options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Let every clinic fetch from every other one, lose a relay, and change an address."""
    outcome = Outcome()
    nodes = {name: Clinic(name, context.folder / name.lower()) for name in (*OPEN, *HIDDEN)}
    clinics = [nodes[name] for name in CLINICS]
    with _internet(), ending(list(nodes.values())):
        _create_mesh(nodes)
        for number, clinic in enumerate(clinics):
            files = context.folder / "files"
            write_slices(Study(number), SLICES, files, seed=context.seed, compressible=False)
            clinic.run("import", str(files))
            shutil.rmtree(files)
        _wait_for_relays(nodes["North"])
        for number, holder in enumerate(clinics):
            for clinic in clinics:
                if clinic is not holder:
                    _check_fetch(clinic, Study(number), outcome)
                    clinic.run("delete", Study(number).uid, "--yes")
        for clinic in clinics:
            peers = clinic.run("peers", codes=(0, 1))["peers"]
            missing = [peer["name"] for peer in peers if peer["state"] == "unreachable"]
            outcome.check(not missing, f"{clinic.name} calls {', '.join(missing)} unreachable")
        _check_move(nodes, context, outcome)
        _change_address(nodes, context, outcome)
        _lose_relay(nodes, context, outcome)
        for node in nodes.values():
            if node.process is not None:
                node.down()
            check_log(node.log, node.name, outcome)
            wrong = [line for line in read_log(node.log) if "for another node" in str(line)]
            outcome.check(not wrong, f"{node.name} was dialled instead of another node: {wrong}")
    return outcome


def _check_fetch(clinic: Clinic, study: Study, outcome: Outcome) -> None:
    done = clinic.run("fetch", study.uid, codes=(0, 1))
    outcome.counts["fetches"] += 1
    outcome.check(
        done["instances"] == SLICES, f"{clinic.name} has {done['instances']} images of {study.uid}"
    )


def _check_move(nodes: dict[str, Clinic], context: CampaignContext, outcome: Outcome) -> None:
    """By C-MOVE at West, send images of South to a machine that only East reaches."""
    folder, study = context.folder / "ward", Study(CLINICS.index("South"))
    folder.mkdir()
    port = str(WARD_PORT)
    receiver = subprocess.Popen(
        inside("East", "storescp", "-od", str(folder), port), stdout=-3, stderr=-3
    )
    try:
        nodes["East"].run("dicom", "ae", "add", "WARD", f"127.0.0.1:{port}", "--shared")
        end_s = monotonic() + FOUND_S
        check = nodes["West"].command("dicom", "check", "WARD")
        while subprocess.run(check, check=False, stdout=-3, stderr=-3).returncode:
            if monotonic() > end_s:
                raise Broken("West cannot use the machine that East shares.")
            sleep(0.5)
        before = sum(_relayed_bytes(nodes).values())
        keys = "-k", "QueryRetrieveLevel=STUDY", "-k", f"StudyInstanceUID={study.uid}"
        move = "movescu", "-S", "-aec", "MESHPACS", "-aem", "WARD", *keys, "127.0.0.1", "11112"
        subprocess.run(inside("West", *move), check=False, timeout=120)
        sent = len(list(folder.iterdir()))
        outcome.check(sent == SLICES, f"{sent} images came by C-MOVE")
        relayed = sum(_relayed_bytes(nodes).values()) - before
        outcome.check(
            relayed > sum(file.stat().st_size for file in folder.iterdir()), "not relayed"
        )
        outcome.counts["images sent by C-MOVE"] += sent
    finally:
        receiver.kill()
        receiver.wait()


def _relayed_bytes(nodes: dict[str, Clinic]) -> dict[str, int]:
    """What each relay that is up has relayed since its start."""
    return {
        name: nodes[name].run("status")["reached"]["relayed_bytes"]
        for name in OPEN
        if nodes[name].process is not None
    }


def _change_address(nodes: dict[str, Clinic], context: CampaignContext, outcome: Outcome) -> None:
    """Give South a new address in the middle of a fetch, as providers do every night."""
    with _fetching(nodes, Study(NEW_STUDIES), context, outcome):
        place = ("-n", namespace_of("South"), "addr")
        ip(*place, "del", f"{HIDDEN['South']}/24", "dev", DEVICE)
        ip(*place, "add", f"{NEW_ADDRESS}/24", "dev", DEVICE)
        outcome.counts["addresses changed in a fetch"] += 1


def _lose_relay(nodes: dict[str, Clinic], context: CampaignContext, outcome: Outcome) -> None:
    """Kill the relay in the middle of a fetch."""
    with _fetching(nodes, Study(NEW_STUDIES + 1), context, outcome) as relay:
        relay.kill()
        outcome.counts["relays killed in a fetch"] += 1


@contextmanager
def _fetching(
    nodes: dict[str, Clinic], study: Study, context: CampaignContext, outcome: Outcome
) -> Iterator[Clinic]:
    """Fetch a new study of South at East, and yield the relay in the middle.

    After the block, the fetch must go on and end whole.
    """
    files = context.folder / "files"
    write_slices(study, LARGE * SLICES, files, seed=context.seed, compressible=False)
    nodes["South"].run("import", str(files))
    shutil.rmtree(files)
    before = _relayed_bytes(nodes)
    fetching = subprocess.Popen(nodes["East"].command("fetch", study.uid, "--json"), stdout=-3)
    while True:
        relayed = {name: total - before[name] for name, total in _relayed_bytes(nodes).items()}
        busiest = max(relayed, key=relayed.__getitem__)
        if relayed[busiest] > MIDDLE_BYTES:
            break
        if fetching.poll() is not None:
            raise Broken("A fetch ended before it could be disturbed.")
        sleep(0.2)
    yield nodes[busiest]
    disturbed_s = monotonic()
    fetching.wait(240)
    took_s = monotonic() - disturbed_s
    whole = fetching.returncode == 0
    outcome.check(whole, f"a fetch did not end whole: exit code {fetching.returncode}")
    outcome.notes.append(f"a disturbed fetch ended after {took_s:.0f} s more")


def _wait_for_relays(node: Clinic) -> None:
    """Wait until a member knows relays of all hidden clinics."""
    end_s = monotonic() + FOUND_S
    while True:
        peers = node.run("peers", codes=(0, 1))["peers"]
        missing = [peer["name"] for peer in peers if peer["name"] in HIDDEN and not peer["relays"]]
        if not missing:
            return
        if monotonic() > end_s:
            raise Broken(f"No relay is known for {', '.join(missing)}.")
        sleep(0.5)


def _create_mesh(nodes: dict[str, Clinic]) -> None:
    """All members are up. Hidden clinics listen on this host alone, as by default."""
    north = nodes["North"]
    listen = f"{OPEN['North']}:7117"
    north.run("init", "--name", "North", "--mesh-listen", listen, "--copies", "0")
    north.up()
    for name, node in nodes.items():
        if node is north:
            continue
        role, options = "member", ["--copies", "0"]
        if name in OPEN:
            role, options = "relay", ["--mesh-listen", f"{OPEN[name]}:7117", *options]
        node.run("join", north.run("invite", "--role", role)["text"], "--name", name, *options)
        node.configure("mesh.hole_punching", name != "South")
        node.up()


# ---------------------------------------------------------------- the network


@contextmanager
def _internet() -> Iterator[None]:
    """Connect all namespaces as the internet does.

    Raises:
        NotHere: this host cannot do that.
    """
    names = (INTERNET, ROUTER, *OPEN, *HIDDEN)
    with namespaces(names, ("nft", "storescp", "movescu")):
        middle = ("-n", namespace_of(INTERNET))
        ip(*middle, "link", "add", "bridge", "type", "bridge")
        ip(*middle, "link", "set", "bridge", "up")
        for name, address in (*OPEN.items(), *HIDDEN.items()):
            place = ROUTER if name == "West" else name
            connect(place, DEVICE, INTERNET, f"to-{name}")
            ip(*middle, "link", "set", f"to-{name}", "master", "bridge")
            add_address(place, DEVICE, address)
            if name in HIDDEN:
                add_rules(place, DROP_NEW)
        connect("West", DEVICE, ROUTER, "inside")
        add_address("West", DEVICE, WEST_INSIDE)
        add_address(ROUTER, "inside", ROUTER_INSIDE)
        ip("-n", namespace_of("West"), "route", "add", "default", "via", ROUTER_INSIDE)
        set_kernel(ROUTER, "net.ipv4.ip_forward=1")
        add_rules(ROUTER, TRANSLATE)
        yield


ROUTERS = Campaign(
    "routers",
    "Do clinics behind routers reach each other through the others? About 4 minutes.",
    add_options,
    run,
)
