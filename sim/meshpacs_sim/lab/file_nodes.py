"""Translates between the nodes of a graph file and the indexes of a simulation.

A simulation counts its nodes from 0, without gaps. The scenario, its files and its results use the
graph file's names instead, or with `mesh.topology.numbers = "file"` its numbers.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from functools import cached_property, partial
from itertools import takewhile
from pathlib import Path
from typing import Any

import pyarrow as pa

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Micros
from meshpacs_sim.churn.models import Record
from meshpacs_sim.churn.schedule import Recorded, read_named_record
from meshpacs_sim.graphs.file_edges import node_name, node_number
from meshpacs_sim.lab.results import NAME_SUFFIX, Results
from meshpacs_sim.workload.clinics import Arrival
from meshpacs_sim.workload.models import WorkloadFile, read

LARGEST_NUMBER = (1 << 31) - 1
"""The largest node number that fits the columns of the results."""


@dataclass(frozen=True)
class FileNumbers:
    """The numbers of a graph file's nodes, for a scenario that uses them."""

    numbers: Sequence[int]
    """The number of each simulated node, rising."""

    def __post_init__(self) -> None:
        if self.numbers[-1] > LARGEST_NUMBER:
            raise LocalFault(
                f"The graph file has node {self.numbers[-1]}; results hold node numbers up to "
                f"{LARGEST_NUMBER}.",
                "Remove mesh.topology.numbers, and use the column file_node of the table loads.",
            )

    def index_of(self, node: int | str, place: str) -> int:
        """The index of the node that the key or file `place` names.

        Raises:
            LocalFault: that node is not simulated.
        """
        number = node_number(str(node))
        index = bisect_left(self.numbers, number or 0)
        if index == len(self.numbers) or self.numbers[index] != number:
            raise _not_simulated(node, place)
        return index

    def churn(self, table: Record) -> Recorded:
        """The recorded online times of the simulated nodes, by index."""
        record = table.model(self.numbers[-1] + 1)
        return Recorded(tuple(record.schedules[number] for number in self.numbers))

    def results(self, results: Results) -> Results:
        """The tables of a run with numbers in place of indexes."""
        numbers = pa.array([*self.numbers, -1], pa.int32()).to_numpy()  # the origin -1 is nobody

        def numbered(table: Any, column: str) -> Any:
            values = pa.array(numbers[table[column].to_numpy()])
            return table.set_column(table.column_names.index(column), column, values)

        return _change_node_columns(results, numbered)


@dataclass(frozen=True)
class FileNames:
    """The names of a graph file's nodes."""

    names: Sequence[str]
    """The name of each simulated node."""
    left_out: Sequence[str]
    """The names outside the largest component."""

    @cached_property
    def _indexes(self) -> dict[str, int]:
        return {name: index for index, name in enumerate([*self.names, *self.left_out])}

    def index_of(self, node: int | str, place: str) -> int:
        """The index of the node that the key or file `place` names.

        Raises:
            LocalFault: that node is not simulated.
        """
        index = self._index_in_file(node, place)
        if index >= len(self.names):
            raise _not_simulated(node, place)
        return index

    def _index_in_file(self, node: int | str, place: str) -> int:
        name = node_name(str(node))
        if name not in self._indexes:
            similar = get_close_matches(name, self.names) or self.names[:3]
            raise LocalFault(
                f"{place} has node {node!r}, which is not in the graph file.",
                f"Use its names, such as {', '.join(map(repr, similar))}.",
            )
        return self._indexes[name]

    def churn(self, table: Record) -> Recorded:
        """The recorded online times of the simulated nodes, by index."""
        index_of = partial(self._index_in_file, place=table.file)
        record = read_named_record(Path(table.file), index_of, len(self._indexes))
        return Recorded(record.schedules[: len(self.names)])

    def results(self, results: Results) -> Results:
        """The tables of a run with a column of names for each column of indexes."""
        names = pa.array(["", *self.names], pa.string())  # the origin -1 is nobody

        def named(table: Any, column: str) -> Any:
            values = names.take(table[column].to_numpy() + 1)
            return table.append_column(column + NAME_SUFFIX, values)

        return _change_node_columns(results, named)


def _not_simulated(node: int | str, place: str) -> LocalFault:
    return LocalFault(
        f"{place} has node {node!r}, which is not in the graph's largest component.",
        "`meshpacs-sim graph --edges` writes the edges that are simulated.",
    )


def _change_node_columns(results: Results, change: Callable[[Any, str], Any]) -> Results:
    """Apply `change(table, column)` to each column that has nodes."""
    if results.trace is not None:
        results = replace(results, trace=change(change(results.trace, "sender"), "receiver"))
    if results.overlay is not None:
        results = replace(results, overlay=change(change(results.overlay, "node"), "peer"))
    return replace(
        results, queries=change(results.queries, "origin"), loads=change(results.loads, "node")
    )


@dataclass(frozen=True)
class TranslatedDiary:
    """A workload file whose clinics have the numbers or names of a graph file."""

    diary: WorkloadFile
    nodes: FileNumbers | FileNames

    def arrivals(self, seed: int, size: int, until: Micros) -> Iterator[Arrival]:  # noqa: ARG002
        """The arrivals of the file before a time, with the indexes of their clinics."""
        file = self.diary.file
        arrivals = read(file, size, partial(self.nodes.index_of, place=file))
        return takewhile(lambda arrival: arrival.when < until, arrivals)
