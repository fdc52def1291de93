"""Runs a scenario with `[viewers]`, and records how their browsers load the study.

A content is a chunk here, a copy is a chunk that a browser has, and node 0 is the clinic.

The tables `queries` and `messages` stay empty. Not modelled: packet loss, scrolling and slow hosts.
The campaign `browsers` compares the model with real browsers.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from meshpacs.common.ids import SECOND, Micros
from meshpacs_sim.lab.results import Recording
from meshpacs_sim.lab.run_inputs import RunInputs, to_micros
from meshpacs_sim.strategies.shared_study import Process, SharedStudy, Viewers
from meshpacs_sim.units import Progress


class ViewersRun:
    """Simulates the viewers of one study."""

    def __init__(self, inputs: RunInputs, recording: Recording) -> None:
        scenario = inputs.scenario
        self._study = SharedStudy(scenario.viewers, scenario.roads, inputs.seed("world"))
        self._interval_us = to_micros(scenario.measure.sample_s)
        self._recording = recording

    def run(self, progress: Progress) -> None:
        """Run until no browser can get more. `progress` counts the chunks that browsers have."""
        self._study.start(self._take_samples(progress))
        self._study.run()

    def _take_samples(self, progress: Progress) -> Process:
        while True:
            *_, copies, copies_up = self._sample()
            progress(copies_up, copies)
            yield self._study.now + self._interval_us

    def _sample(self) -> tuple[int, ...]:
        """Add a row to `availability`."""
        study = self._study
        has = np.array([browser.has for browser in study.browsers])
        nodes = len(has)
        if study.lost_us < 0:  # the clinic is still online
            nodes += 1
        row = (study.now, nodes, int(has.any(axis=0).sum()), has.size, int(has.sum()))
        self._recording.samples.append(row)
        return row

    def close(self) -> None:
        """Complete the recording, even after an interrupted run."""
        study = self._study
        recording = self._recording
        *_, copies_up = self._sample()
        recording.loads = {
            "node": range(len(study.up)),
            "received_bytes": [line.bytes for line in study.down],
            "sent_bytes": [line.bytes for line in study.up],
        }
        recording.totals = {
            "simulated_us": study.now,
            "contents": len(study.sizes),
            "clinic_sent": study.clinic_sent,
            "clinic_lost_us": study.lost_us,
            "leaves_held": copies_up / len(study.browsers),
            **{f"complete_us_{browser.number}": browser.complete_us for browser in study.browsers},
        }


def complete_us(totals: Mapping[str, float]) -> list[Micros]:
    """The times at which browsers had loaded the whole study, earliest first."""
    times = (int(value) for what, value in totals.items() if what.startswith("complete_us_"))
    return sorted(when for when in times if when >= 0)


def viewers_summary(viewers: Viewers, table: Any) -> list[str]:
    """The results in a few lines."""
    totals = dict(zip(*table.to_pydict().values(), strict=True))
    complete = complete_us(totals)
    lines = [
        f"the clinic sent {totals['clinic_sent']:.2f} times the study",
        f"{len(complete)} of {viewers.count} browsers had all of it",
    ]
    if complete:
        lines[-1] += f", after {', '.join(f'{when / SECOND:.1f}' for when in complete)} s"
    if totals["clinic_lost_us"] >= 0:
        held = totals["leaves_held"] / totals["contents"]
        later = totals["simulated_us"] - totals["clinic_lost_us"]
        lines.append(
            f"the clinic went offline after {totals['clinic_lost_us'] / SECOND:.1f} s; "
            f"{later / SECOND:.1f} s later each browser had {held:.0%} of the study"
        )
    return lines
