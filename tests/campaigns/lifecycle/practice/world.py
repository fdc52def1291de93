"""A clinic whose practice software sends orders and reports, and keeps a chart for each person.

The model has no code of meshpacs. The software speaks HL7 with the founder, and another clinic has
the copies.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

import trio

from meshpacs.common.errors import Unavailable
from meshpacs.features.practice_software.hl7.early_reports import EarlyReports
from meshpacs.features.practice_software.hl7.mllp import Frame
from meshpacs.features.practice_software.hl7.receiver import Receiver
from meshpacs.features.practice_software.hl7.result_messages import send_message
from meshpacs.features.practice_software.model.results import Channel
from tests.campaigns.lifecycle.hosts import Host, on
from tests.campaigns.lifecycle.images import study_uid
from tests.campaigns.lifecycle.world import Rule, World
from tests.features.practice_software.hl7.messages import message, segment

QUIET_S = 125
"""Seconds after which a study's images count as complete."""

PEOPLE = {
    "A": ("Muster^Anna", "19700101"),
    "B": ("Beispiel^Bernd", "19550505"),
    "C": ("Fremd^Carla", "19810325"),
}
CD = 4
"""A study of C from elsewhere, whose Patient ID is A's in this clinic."""


class Examination(NamedTuple):
    person: str
    study: int
    placer: str
    accession: str
    description: str
    procedure: str = ""
    """Empty: the order has no UID either, and the modality keeps only the accession number."""


EXAMINATIONS = {
    "1": Examination("A", 1, "P1", "N1", "Knee left", "R1"),
    "2": Examination("A", 2, "P1", "N1", "Knee right", "R2"),
    "3": Examination("B", 3, "P3", "N3", "Abdomen"),
    "4": Examination("B", 3, "P4", "N3", "Pelvis"),
}


class Sent(NamedTuple):
    """A message of the practice software. `kind` is ORC-1, the status of a report, or `A40`."""

    number: int
    exam: str
    kind: str
    patient: str
    text: str

    @property
    def is_order(self) -> bool:
        return self.kind in ("NW", "XO", "CA")


@dataclass
class Study:
    person: str
    """Whom staff have last decided that it shows."""
    ordered: set[str]
    """The examinations that were in the worklist when its images came."""
    erased_as: str = ""
    was_reassigned: bool = False
    released_to: str = ""
    """The person to whom staff have sent a result, until a correction withdraws that."""
    is_signed: bool = False

    @property
    def is_untouched(self) -> bool:
        return not (self.erased_as or self.was_reassigned)


class Filing(NamedTuple):
    """The place of a result in the charts. `exam` is empty if it names no order."""

    person: str
    study: int
    exam: str


@dataclass
class Memory:
    """What a restore takes back."""

    accepted: set[Sent] = field(default_factory=set)
    filings: set[Filing] = field(default_factory=set)


class PracticeWorld(World):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.ids = {"A": "A1", "B": "B1", "C": "C1"}
        self.written: list[Sent] = []
        self.delivered: list[Sent] = []
        self.studies: dict[int, Study] = {}
        self.charts: set[Filing] = set()
        self.memory, self.saved = Memory(), dict[str, Memory]()
        self.was_restored = False
        self.receiver_mode = "on"
        self._control_ids: set[str] = set()
        self._listener = self._receiver = None

    async def start(self, template, size):
        await super().start(template, size)
        await self.switch_receiver("on")

    async def stop(self):
        await super().stop()
        self.nursery.cancel_scope.cancel()

    async def look(self, clinic):
        """The rules read what they need."""

    # ------------------------------------------------------------ sending

    @property
    def now(self):
        return f"{datetime.fromtimestamp(self.simulation.wall_ns() / 1e9, UTC):%Y%m%d%H%M%S}+0000"

    def write(self, exam, kind):
        """Make the next message about an examination."""
        own, number = EXAMINATIONS[exam], len(self.written) + 1
        now = self.now
        pid, obr = (
            self.pid(own.person),
            {
                2: own.placer,
                4: f"{own.description.split()[0]}^{own.description}",
                18: own.accession,
            },
        )
        obr |= {19: own.procedure}
        more = [f"ZDS|{study_uid(own.study)}"] if own.procedure else []
        if kind == "A40":
            event, segments = "ADT^A40", [f"MRG|{own.person}1"]
        elif kind in ("NW", "XO", "CA"):
            obr |= {7: now, 13: f"alert {number}", 24: "MR"}
            event, segments = "ORM^O01", [f"ORC|{kind}|{own.placer}", segment("OBR", obr), *more]
        else:
            obr |= {22: now, 25: "C" if kind == "W" else kind}
            obx = segment("OBX", {2: "TX", 5: f"text {exam}.{number}", 11: kind})
            event, segments = "ORU^R01", [segment("OBR", obr), obx, *more]
        text = message(event, pid, *segments, control=f"M{number}", at=now)
        self.written.append(Sent(number, exam, kind, self.ids[own.person], text))
        return self.written[-1]

    async def worklist(self):
        """The entries of the simulated day."""
        day = datetime.fromtimestamp(self.simulation.wall_ns() / 1e9, UTC).astimezone().date()
        return (await self.founder.api(f"/v1/scheduled?date={day}"))["examinations"]

    def pid(self, person):
        return "PID|||{}||{}||{}".format(self.ids[person], *PEOPLE[person])

    @property
    def hl7(self):
        """The receiver of the running node."""
        node = self.founder.service
        if self._receiver is None or self._receiver[0] is not node:
            self._receiver = node, Receiver(node, node.reports)
        return self._receiver[1]

    async def exchange(self, text):
        """Send a message, and return whether it was accepted."""
        with on(self.founder.host):
            answer = (
                await self.hl7.answer(Frame(text.encode(), is_whole=True), "127.0.0.1")
            ).decode()
        self._say(f"{text!r}\n{answer.partition('MSA')[2]!r}")
        self.require(Rule.RUNS, "MSA|AR" not in answer, answer)
        return "MSA|AA" in answer

    async def deliver(self, sent):
        if sent not in self.delivered:
            self.delivered.append(sent)
        is_accepted = await self.exchange(sent.text)
        if is_accepted or sent.kind == "CA":  # a cancellation waits for the order it has overtaken
            self.memory.accepted.add(sent)
        return is_accepted

    async def waiting(self):
        """Let the node try the refused reports again. Returns the messages that still wait."""
        with on(self.founder.host):
            await EarlyReports(self.founder.service, self.hl7)._retry_all()
            rows = await self.founder.service.practice_store.file.rows("SELECT data FROM refused")
        return {each for each in self.written if (each.text.encode(),) in rows}

    # ------------------------------------------------------------ receiving

    async def send_results(self):
        """Let the studies become complete, and the node send what is due."""
        await self.settle(QUIET_S)
        node = self.founder.service
        node.results.connect({Channel.HL7: partial(send_message, node.context)}, "")
        for _ in range(3):  # a withdrawal, the link and the reports wait for each other
            with on(self.founder.host), suppress(Unavailable):
                await node.results._send_all(Channel.HL7)

    async def switch_receiver(self, mode):
        """`mode` is `on`, `off`, or `mute`: it files results, and its answers get lost."""
        self.receiver_mode = mode
        if mode == "off" and self._listener:
            await self._listener.aclose()
            self._listener = None
        elif mode != "off" and not self._listener:
            with on(Host()):
                (self._listener,) = await trio.open_tcp_listeners(1)
            self.nursery.start_soon(self._serve, self._listener)

    async def _serve(self, listener):
        while True:
            async with await listener.accept() as stream:
                with suppress(trio.BrokenResourceError):
                    if data := (await stream.receive_some()).decode():
                        self._file(data, control_id := data.split("|")[9])
                        if self.receiver_mode == "on":
                            ack = f"\x0bMSH|^~\\&|||||||ACK|1|P|2.3\rMSA|AA|{control_id}\r\x1c\r"
                            await stream.send_all(ack.encode())

    def _file(self, data, control_id):
        """File a result by its Patient ID, unless its control ID is known."""
        self._say(repr(data))
        fields = {line[:3]: [*line.split("|"), *[""] * 30] for line in data.split("\r")}
        number = int(re.search(r"DCM\|\|2\.25\.70(\d)", data)[1])
        study, person, obr = self.studies[number], fields["PID"][3][0], fields["OBR"]
        named = [
            e for e, own in EXAMINATIONS.items() if (own.placer, own.procedure) == (obr[2], obr[19])
        ]
        filing, is_new = Filing(person, number, "".join(named)), control_id not in self._control_ids
        self._control_ids.add(control_id)
        if fields["OBX"][11] == "W":
            is_due = study.was_reassigned or study.erased_as == "wrong-patient"
            self.require(Rule.RIGHT_CHART, is_due, f"{filing} is withdrawn without a reason")
            self.memory.filings.discard(filing)
            self.charts -= {filing} if is_new else set()
            return
        is_right = person == study.person and not study.erased_as
        is_right &= all(EXAMINATIONS[each][:2] == (person, number) for each in named)
        is_right &= obr[18] in (
            "",
            "CD",
            *(e.accession for e in EXAMINATIONS.values() if e.person == person),
        )
        self.require(Rule.RIGHT_CHART, is_right, f"{filing} is sent, but the study is {study}")
        usual = next((e.person for e in EXAMINATIONS.values() if e.study == number), "C")
        self.require(
            Rule.RIGHT_CHART, person in (usual, study.released_to), f"no user sent {filing}"
        )
        self.memory.filings.add(filing)
        self.charts |= {filing} if is_new else set()
