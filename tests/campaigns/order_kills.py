"""Kills a node while HL7 orders arrive: each acknowledged one is in the worklist exactly once.

The sender repeats a message until it is acknowledged, and now and then any old one. Some orders are
changed or cancelled, which no repetition may undo.
"""

import argparse
import socket
from random import Random
from threading import Timer
from time import monotonic

from meshpacs.common.addresses import parse_address
from meshpacs.dicom.scp.worklist_entries import entry_of, read_entries
from meshpacs.node.core.home import Home
from testbed.nodes import NodeProcess, single_node
from tests.campaigns.campaign import CUT_LINE, Campaign, CampaignContext, Outcome, check_log
from tests.features.practice_software.hl7.messages import exchange, order


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--orders", type=int, default=1000)
    parser.add_argument("--kills", type=int, default=30)


def plan(random: Random, orders: int) -> tuple[list[str], dict[str, str]]:
    """The messages, and the description that each Patient ID has after all of them."""
    messages, expected = [], {}
    for n in map(str, range(orders)):
        for code in random.choices([["NW"], ["NW", "XO"], ["NW", "CA"]], [8, 1, 1])[0]:
            control, pid = str(random.randrange(orders)), f"PID|||{n}||Müller^Anna||19700101"
            messages.append(order(code, n, pid=pid, obr={4: code}, control=control))
            expected[n] = code
        if random.random() < 0.3:
            messages.append(random.choice(messages))
    return messages, {n: code for n, code in expected.items() if code != "CA"}


def connect(node: NodeProcess) -> socket.socket:
    node.up()
    return socket.create_connection(parse_address(Home(node.home).running()["hl7"][0]), 60)


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    random, outcome = Random(context.seed), Outcome()
    messages, expected = plan(random, options.orders)
    kills, took_s = {*random.sample(range(len(messages)), options.kills)}, 0.0
    with single_node(context.folder) as node:
        node.run("config", "set", "hl7.listen=127.0.0.1:0")
        node.run("config", "set", "hl7.hosts=127.0.0.1")
        sock = connect(node)
        for number, text in enumerate(messages):
            began_s = monotonic()
            if number in kills:
                killer = Timer(random.random() * took_s * 1.2, node.kill)
                killer.start()
                with sock:
                    answer = exchange(sock, text)
                killer.join()
                outcome.counts[f"kills {'after' if answer else 'before'} the ACK"] += 1
                sock = connect(node)
                answer = answer or exchange(sock, text)
            else:
                answer = exchange(sock, text)
                took_s = monotonic() - began_s
            outcome.check("MSA|AA" in answer, f"message {number} got {answer!r}")
        sock.close()
        node.kill()
        found = [
            (e.patient_id, e.description) for e in map(entry_of, read_entries(Home(node.home)))
        ]
        outcome.check(len(found) == len(expected), f"{len(found)} entries, not {len(expected)}")
        wrong = {*found} ^ expected.items()
        outcome.check(not wrong, f"these entries are wrong or missing: {sorted(wrong)}")
        check_log(node.log, node.name, outcome, CUT_LINE)
    repeated = len(messages) - len({*messages})
    outcome.counts.update(messages=len(messages), repeated=repeated, entries=len(found))
    return outcome


ORDERS = Campaign("orders", "Kills a node while HL7 orders arrive; 4 minutes.", add_options, run)
