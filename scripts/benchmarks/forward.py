"""Forwarding rules: their speed beside Orthanc, and what they cost.

Sending is timed from `retry` to the last answer, at a node whose study has its copy at a second
member. The other rows are from lone nodes. The ten rules match every image, but do not send during
the measurement. The backlog's studies have one image each, and their destination is off.
"""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from time import perf_counter, sleep

import trio

from benchmarks.comparison import NODE, ORTHANC, Comparison, in_turn
from benchmarks.dicom import RECEIVER, RETRIEVED, STORED, Server
from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Json,
    Unmeasurable,
    at_least,
    difference,
    paused,
    settle_system,
    under,
    wait_idle,
)
from benchmarks.startup_memory import resident_mb
from meshpacs.common.clock import wall_us
from meshpacs.common.json_file import JsonFile
from meshpacs.features.forwarding.rules import Rules
from meshpacs.features.forwarding.store import ForwardingStore, Receipt, Source
from meshpacs.node.core.home import Home
from testbed.dicom_clients import LARGE_PDUS, NODELAY, RAW_FILES, missing_tools, storescp
from testbed.images import Study
from testbed.large_index import fill_index
from testbed.nodes import NodeProcess, NotHere, free_ports, mesh, processor_s, single_node
from testbed.orthanc import tuned_orthanc

RULES, BACKLOG, FEW_STUDIES = 10, 10_000, 10

UNTIL_RETRY_S = 86_400
"""The quiet time of a rule that is to send only on `retry`."""

IDLE_S = 5.0
"""The length of one measurement of an idle node."""

LIMIT_S = 600.0


def bench(context: BenchmarkContext) -> list[Figure]:
    """Measure each group of rows with new nodes."""
    if missing := missing_tools():
        raise NotHere(f"{', '.join(missing)} of DCMTK is not installed.")
    figures = []
    rows = {"sending": _sending, "C-STORE": _storing, "idle rule and backlog": _large_archive}
    for row in filter(context.wants, rows):
        context.say(row)
        with context.temporary_folder("forward") as folder:
            figures += rows[row](context, folder)
    return figures


def _sending(context: BenchmarkContext, folder: Path) -> list[Figure]:
    """Send one replicated study in each round: by another rule, and by Orthanc's store."""
    series = context.series[0]
    count = series.count(context.size(RETRIEVED, 4))
    how = f"per instance, from the request to the last answer; {series.describe(count)}"
    comparison = Comparison("sending", count, how, {ORTHANC: at_least(1.0)})
    with (
        context.temporary_folder_in_memory("forward") as memory,
        storescp(received := memory / "received", NODELAY, (*LARGE_PDUS, *RAW_FILES)) as port,
        tuned_orthanc(folder / "orthanc") as peer,
        mesh(folder, 2, _give_copies) as (node, holder),
        context.new_study(series, count) as (study, files),
    ):
        rules = _add_rules(node, context.rounds + 1, port)
        peer.add_modality(RECEIVER, RECEIVER, "127.0.0.1", port)
        orthanc = Server(ORTHANC, peer.title, peer.dicom_port, peer.process.pid)
        for server in (servers := (_server(NODE, node), orthanc)):
            server.store([files])
        studies = peer.ask("/studies")
        if not context.quick:
            _wait(lambda: holder.client().get("/v1/copies")["held"], pause_s=2)
        context.settle(node, holder)

        def forward(rule: str) -> None:
            node.client().post("/v1/forwarding/retry", {"name": rule, "study_uid": study.uid})
            _wait(lambda: len(os.listdir(received)) == count)  # noqa: PTH208 - it must be cheap
            _wait(lambda: _view(node, rule)["sent"])

        for number, rule in enumerate(rules):
            for server in in_turn(servers, number):
                settle_system(count)
                with comparison.measure(server.name, server.pid):
                    if server is orthanc:
                        peer.ask(f"/modalities/{RECEIVER}/store", {"Resources": studies})
                    else:
                        forward(rule)
                if len(arrived := list(received.iterdir())) != count:
                    raise Unmeasurable(f"{server.name} sent {len(arrived)} of {count}.")
                for file in arrived:
                    file.unlink()
    return comparison.figures()


def _give_copies(nodes: Sequence[NodeProcess]) -> None:
    for node in nodes:
        node.configure("copies.least", 2)


def _storing(context: BenchmarkContext, folder: Path) -> list[Figure]:
    """Store new studies at two nodes. All rules of one match them, and wait for their end."""
    series, without = context.series[0], "node without rules"
    count = series.count(context.size(STORED, 4))
    how = f"per instance; {series.describe(count)}"
    comparison = Comparison(f"C-STORE with {RULES} rules", count, how, {without: at_least(0.95)})
    with single_node(folder / "rules") as node, single_node(folder / "plain") as plain:
        node.up()
        plain.up()
        rules = _add_rules(node, RULES, *free_ports(1))
        servers = _server(NODE, node), _server(without, plain)
        for number in range(context.rounds + 1):
            with context.new_study(series, count) as (_, files):
                for server in in_turn(servers, number):
                    wait_idle(server.pid)
                    settle_system(count)
                    others = {node.pid, plain.pid} - {server.pid}
                    with paused(*others), comparison.measure(server.name, server.pid):
                        server.store([files])
        _wait(lambda: _view(node, rules[-1])["receiving"] == context.rounds + 1)
    return comparison.figures()


def _large_archive(context: BenchmarkContext, folder: Path) -> list[Figure]:
    """Add a rule to a small and a large node. Then all studies of the large one become due."""
    count = context.size(BACKLOG, 2 * FEW_STUDIES)
    with single_node(folder / "small") as small, single_node(folder / "large") as large:
        for node, studies in (small, FEW_STUDIES), (large, count):
            fill_index(node.archive, 0, studies)
            node.up()
        small_before, large_before = _idle_ms(context, small, large)
        for node in small, large:
            _add_rules(node, 1, *free_ports(1), quiet_s=0)
        small_after, large_after = _idle_ms(context, small, large)
        name = "an idle rule's processor time per second"
        few = difference(f"{name}, {FEW_STUDIES} studies", small_after, small_before)
        many = difference(f"{name}, {count:,} studies", large_after, large_before)
        growth = difference(
            "idle rule: large less small archive", many.values, few.values, under(1)
        )
        return [few, many, growth, _backlog(large, count)]


def _idle_ms(context: BenchmarkContext, *nodes: NodeProcess) -> list[list[float]]:
    """Each node's milliseconds of processor time per second, in each round."""
    context.settle(*nodes)
    seconds, used = 0.1 if context.quick else IDLE_S, [list[float]() for _ in nodes]
    for _ in range(context.rounds):
        before = [processor_s(node.pid) for node in nodes]
        sleep(seconds)
        for values, node, before_s in zip(used, nodes, before, strict=True):
            values.append(1000 * (processor_s(node.pid) - before_s) / seconds)
    return used


def _backlog(node: NodeProcess, count: int) -> Figure:
    """Compare the peak memory after two starts, of which the second finds all studies due."""

    def peak_mb(waiting: int) -> float:
        node.down()
        trio.run(_add_receipts, Home(node.home), waiting)
        node.up()
        _wait(lambda: _view(node)["waiting"] == waiting, pause_s=0.5)
        wait_idle(node.pid)
        return resident_mb(node, "VmHWM")

    without_mb = peak_mb(0)
    added_mb = peak_mb(count) - without_mb
    how = f"peak resident memory above {without_mb:.0f} MB; the destination is off"
    return Figure(f"backlog of {count:,} studies", "MB", (added_mb,), how, under(30))


async def _add_receipts(home: Home, count: int) -> None:
    """Write what C-STORE would have recorded of the first studies."""
    (rule,) = JsonFile(home.forwarding_file, Rules).now.rules

    def receipt(study: Study) -> Receipt:
        source = Source(
            study_uid=study.uid, series_uid=study.series_uid, sender="CT", newest_rule=rule.id
        )
        return Receipt(source, frozenset({study.instance_uid(1)}), wall_us())

    store = ForwardingStore(home.forwarding)
    await store.add_receipts([receipt(Study(number)) for number in range(count)], [rule])
    await store.close()


def _add_rules(
    node: NodeProcess, count: int, port: int, *, quiet_s: float = UNTIL_RETRY_S
) -> list[str]:
    """Add rules that send all studies to the AE at a port, and return their names."""
    node.run("dicom", "ae", "add", RECEIVER, f"127.0.0.1:{port}")
    names = [f"rule-{number}" for number in range(count)]
    for name in names:
        node.client().post("/v1/forwarding/add", {"name": name, "to": RECEIVER, "quiet_s": quiet_s})
    return names


def _server(name: str, node: NodeProcess) -> Server:
    return Server(name, "MESHPACS", node.dicom_port, node.pid)


def _view(node: NodeProcess, rule: str = "rule-0") -> Json:
    view: Json = node.client().get(f"/v1/forwarding?name={rule}")["rules"][0]
    return view


def _wait(condition: Callable[[], object], pause_s: float = 0.01) -> None:
    until = perf_counter() + LIMIT_S
    while not condition():
        if perf_counter() > until:
            raise Unmeasurable("The rule does not reach the expected state.")
        sleep(pause_s)
