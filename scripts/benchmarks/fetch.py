"""A fetch from node to node, compared with one through a relay, a bare archive and DCMTK.

A fetch ends when all instances are verified, durable and indexed. Its processor time is that of all
its nodes.
"""

from collections.abc import Sequence
from pathlib import Path
from time import monotonic, sleep

from benchmarks.bare_archive import BARE, THREADS, store_bare
from benchmarks.comparison import NODE, Comparison
from benchmarks.measurement import BenchmarkContext, Figure, Unmeasurable, settle_system, under
from testbed.dicom_clients import LARGE_PDUS, NODELAY, RAW_FILES, missing_tools, store, storescp
from testbed.images import Study
from testbed.nodes import NodeProcess, free_ports, mesh

COUNT = 400

RELAYS_S = 60.0
"""Until nodes that nobody can dial have found a relay."""

RELAYED, DCMTK = "through a relay", "DCMTK"


def bench(context: BenchmarkContext) -> list[Figure]:
    """Each round fetches another study, first directly and then through a relay."""
    series = context.series[0]
    count = series.count(context.size(COUNT, 20))
    how = f"per instance; {series.describe(count)}, until verified and durable; all nodes' time"
    comparison = Comparison(series.name, count, how, {RELAYED: under(2.2)})
    if not (has_dcmtk := not missing_tools()):
        context.say("DCMTK is not installed (Debian: apt-get install dcmtk); left out")
    with context.temporary_folder("fetch") as folder, mesh(folder, 3, hide) as nodes:
        holder, fetcher, hidden = nodes
        wait_for_relays(hidden, fetcher)
        for number in range(context.rounds + 1):
            context.say(f"round {number}" if number else "warming up")
            with context.new_study(series, count) as (study, images):
                holder.import_files(images)
                settle_system(count)
                with comparison.measure(NODE, holder.pid, fetcher.pid):
                    _fetch(fetcher, study, count)
                holder.run("delete", study.uid, "--yes")
                settle_system(count)
                with comparison.measure(RELAYED, *(node.pid for node in nodes)):
                    _fetch(hidden, study, count)
                settle_system(count)
                with comparison.measure(BARE):
                    store_bare(list(images.iterdir()), folder, threads=THREADS, by_socket=True)
                if has_dcmtk:
                    _send_by_dcmtk(comparison, images, folder / f"received-{number}")
        relayed = holder.client().get("/v1/status")["reached"]["relayed_bytes"]
        if relayed < context.rounds * count * series.image_bytes / 20:  # they may be compressed
            raise Unmeasurable(f"Only {relayed} bytes went through the relay.")
    return comparison.figures()


def hide(nodes: Sequence[NodeProcess], *, limited: bool = False) -> None:
    """Let nobody dial any node but the first one, which relays for them.

    It does so at any speed, unless it is limited as by default.
    """
    if not limited:
        nodes[0].configure("relay.limits", [])
    for node, port in zip(nodes[1:], free_ports(len(nodes) - 1), strict=True):
        # Others know the port with which it has joined.
        node.configure("mesh.listen", [f"127.0.0.1:{port}"])
        node.configure("mesh.advertise", ["127.0.0.1:1"])


def wait_for_relays(node: NodeProcess, holder: NodeProcess) -> None:
    """Wait until the node knows a relay of the holder."""
    until = monotonic() + RELAYS_S
    while monotonic() < until:
        peers = node.client().get("/v1/peers")["peers"]
        if any(peer["name"] == holder.name and peer["relays"] for peer in peers):
            return
        sleep(0.2)
    raise Unmeasurable(f"{holder.name} has found no relay.")


def _fetch(node: NodeProcess, study: Study, count: int) -> None:
    done = node.ask("/v1/fetch", {"study_uid": study.uid})
    if done["instances"] != count or done["partial"] or done["already_here"]:
        raise Unmeasurable(f"The fetch brought {done['instances']} of {count} instances.")


def _send_by_dcmtk(comparison: Comparison, images: Path, received: Path) -> None:
    """From storescu to storescp, which neither encrypt nor sync. `received` is a new folder."""
    count = len(list(images.iterdir()))
    with storescp(received, NODELAY, (*LARGE_PDUS, *RAW_FILES)) as port:
        settle_system(count)
        with comparison.measure(DCMTK):
            store(port, "STORESCP", [images], NODELAY, LARGE_PDUS)
    arrived = len(list(received.iterdir()))
    if arrived != count:
        raise Unmeasurable(f"storescp received {arrived} of {count} instances.")
