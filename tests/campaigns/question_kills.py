"""Kills both nodes while they exchange questions and answers, and repeats requests."""

import argparse
from collections import Counter
from collections.abc import Callable
from random import Random
from threading import Timer
from time import monotonic, sleep

from meshpacs.common.errors import MeshError
from testbed.nodes import Json, NodeProcess, mesh
from tests.campaigns.acknowledged import write_study
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome

BATCH = 50
"""Questions that are sent before they are answered."""

ARRIVAL_S = 120.0


def listed(node: NodeProcess) -> list[Json]:
    found: list[Json] = []
    while page := node.client().get(f"/v1/questions?offset={len(found)}")["questions"]:
        found += page
    return found


def wait(condition: Callable[[], object]) -> None:
    until_s = monotonic() + ARRIVAL_S
    while not condition() and monotonic() < until_s:
        sleep(0.2)


class Requests:
    """Makes requests, and kills a node during some."""

    def __init__(self, nodes: list[NodeProcess], seed: int, every: int, outcome: Outcome) -> None:
        self._nodes, self._draw, self._every, self._counts = (
            nodes,
            Random(seed),
            every,
            outcome.counts,
        )
        self._took_s = 0.02

    def post(self, node: NodeProcess, action: str, body: Json) -> Json:
        """Repeat a request that has failed, and every fifth other one, too."""
        path, result = f"/v1/questions/{action}", None
        self._counts["requests"] += 1
        if self._counts["requests"] % self._every == 0:
            victim = self._draw.choice(self._nodes)
            (timer := Timer(self._draw.uniform(0, self._took_s), victim.kill)).start()
            try:
                result = node.client().post(path, body)
            except MeshError:
                self._counts["interrupted requests"] += 1
            timer.join()
            victim.up()
            self._counts["kills"] += 1
        else:
            began_s, result = monotonic(), node.client().post(path, body)
            self._took_s = min(monotonic() - began_s, 0.2)
        if result is None or self._draw.random() < 0.2:
            self._counts["repeated requests"] += 1
            result = node.client().post(path, body)
        return result


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    outcome, texts = Outcome(), [f"Question {n}" for n in range(options.questions)]
    with mesh(context.folder, 2) as nodes:
        (sender, receiver), study = nodes, write_study(1, context.folder, {64: 1}, context.seed)
        sender.import_files(study.folder)
        requests = Requests(nodes, context.seed, options.kill_every, outcome)
        body = {"to": receiver.name, "studies": [study.uid]}
        for at in range(0, len(texts), BATCH):
            some = texts[at : at + BATCH]
            sent = [requests.post(sender, "send", body | {"text": e, "key": e}) for e in some]
            count = at + len(some)
            wait(lambda n=count: receiver.client().get("/v1/questions")["total"] >= n)
            for each in sent:
                requests.post(receiver, "answer", {"question": each["id"], "text": each["text"]})
            context.say(f"{count} questions")
        wait(lambda: all(each["state"] == "answered" for each in listed(sender)))
        for node in nodes:
            found = Counter((e["text"], *(a["text"] for a in e["answers"])) for e in listed(node))
            found.subtract((text, text) for text in texts)
            for each, surplus in found.items():
                outcome.check(not surplus, f"{node.name} has {each} {surplus:+} times too often")
    return outcome


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--questions", type=int, default=1000)
    parser.add_argument("--kill-every", type=int, default=40, metavar="REQUESTS")


QUESTION_KILLS = Campaign(
    "question-kills",
    "Kill two nodes while they exchange questions: each question and answer must arrive "
    "once. About 15 minutes.",
    add_options,
    run,
)
