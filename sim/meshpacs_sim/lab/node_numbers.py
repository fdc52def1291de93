"""Translates between the node numbers of a scenario and the indexes of a simulation.

A simulation counts its nodes from 0, without gaps. With `mesh.topology.numbers = "file"`, the
scenario, its files and its results use the numbers of the edge list instead.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pyarrow as pa

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Micros
from meshpacs_sim.churn.models import Record
from meshpacs_sim.churn.schedule import Recorded
from meshpacs_sim.lab.results import Results
from meshpacs_sim.lab.timed_faults import Fault
from meshpacs_sim.simulation.conditions import Conditions
from meshpacs_sim.workload.clinics import Arrival
from meshpacs_sim.workload.models import WorkloadFile

LARGEST_NUMBER = (1 << 31) - 1
"""The largest node number that fits the columns of the results."""


@dataclass(frozen=True)
class FileNumbers:
    """The numbers of an edge list's nodes, for a scenario that uses them."""

    numbers: Sequence[int]
    """The number of each simulated node, rising."""

    def __post_init__(self) -> None:
        if self.numbers[-1] > LARGEST_NUMBER:
            raise LocalFault(
                f"The edge list has node {self.numbers[-1]}; results hold node numbers up to "
                f"{LARGEST_NUMBER}.",
                "Remove mesh.topology.numbers, and use the column file_node of the table loads.",
            )

    def index_of(self, number: int, place: str) -> int:
        """The index of the node that the key or file `place` names.

        Raises:
            LocalFault: that node is not simulated.
        """
        index = bisect_left(self.numbers, number)
        if index == len(self.numbers) or self.numbers[index] != number:
            raise LocalFault(
                f"{place} has node {number}, which is not in the edge list's largest component.",
                "`meshpacs-sim graph --edges` writes the edges that are simulated.",
            )
        return index

    def fault(self, fault: Fault) -> Fault:
        """A fault with the indexes of its nodes."""
        nodes = tuple(self.index_of(number, "faults.nodes") for number in fault.nodes)
        return replace(fault, nodes=nodes)

    def links(self, links: Conditions) -> Conditions:
        """The table `[links]` with the indexes of its nodes."""
        roads = tuple(
            replace(
                link,
                src=self.index_of(link.src, "links.roads"),
                dst=self.index_of(link.dst, "links.roads"),
            )
            for link in links.roads
        )
        return replace(links, roads=roads)

    def churn(self, table: Record) -> Recorded:
        """The recorded online times of the simulated nodes, by index."""
        record = table.model(self.numbers[-1] + 1)
        return Recorded(tuple(record.schedules[number] for number in self.numbers))

    def results(self, results: Results) -> Results:
        """The tables of a run with numbers in place of indexes."""
        if results.trace is not None:
            results = replace(results, trace=self._numbered(results.trace, "sender", "receiver"))
        return replace(
            results,
            queries=self._numbered(results.queries, "origin"),
            loads=self._numbered(results.loads, "node"),
        )

    def _numbered(self, table: Any, *columns: str) -> Any:
        numbers = pa.array([*self.numbers, -1], pa.int32()).to_numpy()  # the origin -1 is nobody
        for name in columns:
            values = pa.array(numbers[table[name].to_numpy()])
            table = table.set_column(table.column_names.index(name), name, values)
        return table


@dataclass(frozen=True)
class NumberedDiary:
    """A workload file whose clinics have the numbers of an edge list."""

    diary: WorkloadFile
    nodes: FileNumbers

    def arrivals(self, seed: int, size: int, until: Micros) -> Iterator[Arrival]:  # noqa: ARG002
        """The arrivals of the file before a time, with the indexes of their clinics."""
        for arrival in self.diary.arrivals(seed, LARGEST_NUMBER + 1, until):
            yield arrival._replace(origin=self.nodes.index_of(arrival.origin, self.diary.file))
