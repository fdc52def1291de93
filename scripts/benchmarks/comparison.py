"""The elapsed time and the processor time of the node and of other programs for the same work."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from statistics import median
from typing import TypeVar

from benchmarks.measurement import Figure, Goal, Stopwatch, ratio
from testbed.nodes import processor_s

NODE, LONE, ORTHANC = "node", "lone node", "Orthanc"

T = TypeVar("T")


def in_turn(programs: Sequence[T], round_number: int) -> Sequence[T]:
    """The order of a round, so that no program is always the first."""
    return programs[::-1] if round_number % 2 else programs


class Comparison:
    """One row of a table. The first measurement of each program warms it up, and does not count."""

    def __init__(
        self,
        name: str,
        count: int,
        how: str,
        goals: Mapping[str, Goal | None],
        *,
        by_processor: bool = False,
    ) -> None:
        """Times are divided by `count`. `goals` say how many times faster the node is to be.

        The goal for `LONE` says instead how many times as long the node may take.
        `by_processor` applies goals to processor time, for work that several hosts would share.
        """
        self._by_processor = by_processor
        self._name, self._count, self._how, self._goals = name, count, how, goals
        self._elapsed_s: dict[str, list[float]] = defaultdict(list)
        self._processor_s: dict[str, list[float]] = defaultdict(list)

    @contextmanager
    def measure(self, program: str, *pids: int) -> Iterator[None]:
        """Time the block, and count the processor time of these processes."""
        before = sum(map(processor_s, pids))
        with Stopwatch() as watch:
            yield
        self.add(program, watch.s, sum(map(processor_s, pids)) - before)

    def add(self, program: str, elapsed_s: float, used_s: float) -> None:
        """Note a measurement: the elapsed time and the processor time."""
        self._elapsed_s[program].append(elapsed_s)
        self._processor_s[program].append(used_s)

    def elapsed_ms(self, program: str) -> list[float]:
        """The times of a program's whole rounds."""
        return [1000 * s for s in self._elapsed_s[program][1:]]

    def figures(self) -> list[Figure]:
        """The node's times, then each other program's, each with the ratio of both."""
        figures = [ours := self._figure(NODE, self._how)]
        for program in (each for each in self._elapsed_s if each != NODE):
            theirs = self._figure(program, "the same")
            name = f"{ours.name} : {program}"
            above, below = theirs, ours
            if program == LONE:
                name = f"{self._name}: time of {NODE} : {LONE}"
                above, below = ours, theirs
            compared = ratio(name, above.values, below.values, self._goals.get(program))
            if self._by_processor:
                used, own = self._processor_s[program][1:], self._processor_s[NODE][1:]
                compared = ratio(f"{name}, processor time", used, own, self._goals.get(program))
            elif above.processor and below.processor:
                compared = replace(compared, processor=above.processor / below.processor)
            figures += [theirs, compared]
        return figures

    def _figure(self, program: str, how: str) -> Figure:
        elapsed, used = (
            tuple(1000 * s / self._count for s in seconds[program][1:])
            for seconds in (self._elapsed_s, self._processor_s)
        )
        name = f"{self._name}: {program}"
        return Figure(name, "ms", elapsed, how, processor=median(used) or None)
