"""A patient is in the scanner while the practice software and staff decide who she is.

The model has no code of meshpacs. It knows the patient that each study must show, and the Patient
IDs that the software has retired. The founder owns the studies, and another clinic has the copies.
"""

import re
from typing import NamedTuple

from tests.campaigns.lifecycle.practice.world import PracticeWorld
from tests.campaigns.lifecycle.world import Rule
from tests.features.practice_software.hl7.messages import message


class Patient(NamedTuple):
    id: str
    name: str
    born: str


UNKNOWN = Patient("N1", "Unknown^Female", "19000101")
KNOWN = Patient("K1", "Muster^Anna", "19700101")
"""The record under which the clinic has examined her before."""
STRANGERS = Patient("B1", "Beispiel^Bernd", "19550505"), Patient("C1", "Fremd^Carla", "19810325")

TODAY, PRIOR, OF_STRANGER = 1, 2, 3
"""The numbers of the studies."""


class PairsWorld(PracticeWorld):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.admitted = UNKNOWN
        """The patient of the order, as the modality has read her from the worklist."""
        self.record = UNKNOWN
        """That patient as the software has her now."""
        self.shown: dict[int, Patient] = {}
        """By study, the patient that it must show."""
        self.series: set[int] = set()
        self.erased: set[int] = set()
        """The series of today's study that have arrived, and those that were erased."""
        self.successors: dict[str, str] = {}
        """The Patient ID that has replaced each retired one."""
        self.unconfirmed: list[str] = []
        """The messages that came before today's study, so that staff could not confirm them."""
        self.restricted: set[str] = set()
        self.ever_restricted: set[int] = set()
        """Studies that a restriction has covered. They need not be shown again."""
        self.had_ids = {UNKNOWN.id}
        """All IDs that today's study has had. A restriction of any of them may withhold it."""
        self.was_taken_back = False
        """Whether staff have corrected today's study, or undone a change of it."""
        self.is_unmerged = False
        self.filed: dict[str, str] = {}
        """The results about today's study that the node remembers, by the ID they went to."""

    def chart(self, patient_id):
        """The present ID of the chart in which the software keeps a patient."""
        while patient_id in self.successors:
            patient_id = self.successors[patient_id]
        return patient_id

    def person(self, patient_id):
        """Like `chart`, but without a merge that staff have taken back."""
        is_apart = self.is_unmerged and patient_id == self.admitted.id
        return patient_id if is_apart else self.chart(patient_id)

    def about_her(self, event, *segments):
        """A message with the software's present record of the patient."""
        pid = "PID|||{}||{}||{}".format(*self.record)
        return message(event, pid, *segments, control=f"M{self.count}", at=self.now)

    def _file(self, data, _control_id):
        self._say(repr(data))
        fields = {line[:3]: [*line.split("|"), *[""] * 30] for line in data.split("\r")}
        study = int(re.search(r"DCM\|\|2\.25\.70(\d)", data)[1])
        to = fields["PID"][3].partition("^")[0]
        if fields["OBX"][11] == "W":
            is_due = study == TODAY and self.was_taken_back
            self.require(Rule.RIGHT_CHART, is_due, f"study {study} is withdrawn from {to}")
            self.filed = {k: v for k, v in self.filed.items() if self.chart(k) != self.chart(to)}
            return
        is_right = self.person(to) == self.person(self.shown[study].id)
        self.require(Rule.RIGHT_CHART, is_right, f"study {study} is sent to {to}")
        if study == TODAY:
            self.filed[to] = self.filed.get(to, "") + data
