"""Reads a folder of results. Runs that differ only by their seed form one group."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab.description import described
from meshpacs_sim.lab.grid import Grid, Point, brief
from meshpacs_sim.lab.observations import Observations
from meshpacs_sim.lab.run_folders import INDEX_FILE
from meshpacs_sim.lab.runner import Run, load
from meshpacs_sim.lab.scenario import Scenario
from meshpacs_sim.lab.sweeps import Sweep
from meshpacs_sim.strategies.flooding import Everyone

GROUPS = 400
"""Maximum number of groups in one report; nobody reads a longer table."""


@dataclass(frozen=True, eq=False)
class Group:
    """The runs of one point of a sweep."""

    values: Mapping[str, Any]
    """The values that differ between groups, by dotted key."""
    name: str
    search: str
    """Short name of the strategy."""
    conditions: str
    """The values that differ apart from the strategy, as a short text; empty if there are none."""
    runs: tuple[Observations, ...]
    """The group's runs, in the order of their seeds."""

    def name_without(self, key: str) -> str:
        """The name of the group without the value of one key."""
        rest = [other for other in self.values if other != key]
        elsewhere = short_values(self.values, [other for other in rest if not _is_search(other)])
        of_search = any(map(_is_search, rest)) or not elsewhere
        value = short_values(self.values, [key]) if _is_search(key) else None
        search = [part for part in self.search.split(", ") if of_search and part != value]
        return ", ".join(filter(None, (*search, elsewhere)))

    @property
    def scenario(self) -> Scenario:
        """The scenario of the first run."""
        return self.runs[0].scenario

    @property
    def measures_searches(self) -> bool:
        """False if `[copies]` is followed by only the one search that every run must have."""
        return not self.scenario.copies.days or self.scenario.measure.queries > 1

    @property
    def model_warning(self) -> str | None:
        """A warning if the kernel has replaced the search of real nodes by a costlier one."""
        is_pruned = isinstance(self.scenario.search, Everyone) and self.scenario.mesh.pruning
        if not (is_pruned and self.measures_searches) or self.scenario.viewers.count:
            return None
        return (
            'The kernel runs "everyone" as a full flood. Real nodes prune it, and send far fewer '
            'messages: fidelity = "engine" measures that.'
        )


@dataclass(frozen=True, eq=False)
class ResultFolder:
    """All results in one folder."""

    name: str
    about: str
    text: str
    """The scenario as the text of a TOML file."""
    words: str
    """The scenario in sentences."""
    groups: tuple[Group, ...]
    manifests: tuple[Mapping[str, Any], ...]
    """The manifest of each run, in order."""
    missing: int
    """Runs of the sweep that have not been done."""

    @classmethod
    def load(cls, folder: Path | str) -> "ResultFolder":
        """Read a folder written by `run` or `sweep`.

        Raises:
            LocalFault: it has no results, no run has ended, or there are too many groups.
            Damaged: a table cannot be read.
        """
        folder = Path(folder)
        if not (folder / INDEX_FILE).exists():
            return cls.of([(load(folder), {})])
        sweep = Sweep.load(folder)
        done = [(run.load(), run.values) for run in sweep.done()]
        if not done:
            raise LocalFault(f"{folder} has no finished run.", "Run `meshpacs-sim sweep` again.")
        return cls.of(done, sweep.name, len(sweep.runs) - len(done))

    @classmethod
    def of(
        cls, runs: Sequence[tuple[Run, Mapping[str, Any]]], name: str = "", missing: int = 0
    ) -> "ResultFolder":
        """Group runs that are in memory, each with the values that a sweep varied.

        Raises:
            LocalFault: there are too many groups.
        """
        grouped: dict[str, list[tuple[Run, Mapping[str, Any]]]] = {}
        for run, values in runs:
            grouped.setdefault(repr(sorted(values.items())), []).append((run, values))
        if len(grouped) > GROUPS:
            raise LocalFault(
                f"{len(grouped)} points are too many for one report.",
                f"Sweep over {GROUPS} at most.",
            )
        first = max(grouped.values(), key=len)[0][0].scenario  # not one of `sweep.once`
        varied = _varying_keys([values for _, values in runs])
        names = _search_names([runs[0][0].scenario for runs in grouped.values()])
        points = tuple(Point(values, run.scenario) for run, values in runs)
        return cls(
            name or first.name,
            first.about,
            first.text,
            described(Grid(first, points)),
            tuple(
                _group(runs, name, varied)
                for runs, name in zip(grouped.values(), names, strict=True)
            ),
            tuple(run.manifest for run, _ in runs),
            missing,
        )


def _group(runs: list[tuple[Run, Mapping[str, Any]]], search: str, varied: list[str]) -> Group:
    _, values = runs[0]
    elsewhere = [key for key in varied if not _is_search(key)]
    conditions = short_values(values, elsewhere)
    of_search = len(elsewhere) < len(varied) or not conditions
    name = ", ".join(filter(None, (search if of_search else "", conditions)))
    opened = sorted(runs, key=lambda run: run[0].scenario.seed)
    observed = tuple(Observations(run.scenario, run.results) for run, _ in opened)
    return Group({key: values.get(key) for key in varied}, name, search, conditions, observed)


def _search_names(scenarios: list[Scenario]) -> list[str]:
    """Name each strategy by its key and as few of its parameters as distinguish all of them."""
    tables = [dict(scenario.tree["search"]) for scenario in scenarios]
    words = [str(table.pop("strategy", "")) for table in tables]
    names = [word.replace("_", " ") for word in words]
    for word in dict.fromkeys(words):
        like = [at for at, its in enumerate(words) if its == word]
        distinct = len({repr(tables[at]) for at in like})
        for key in tables[like[0]]:
            if len({names[at] for at in like}) == distinct:
                break
            if len({repr(tables[at].get(key)) for at in like}) > 1:
                for at in like:
                    names[at] += f", {key.replace('_', ' ')} {brief(tables[at].get(key))}"
    return names


def _is_search(key: str) -> bool:
    return key.split(".", maxsplit=1)[0] == "search"


def _varying_keys(all_values: list[Mapping[str, Any]]) -> list[str]:
    """Keys whose values differ."""
    keys = dict.fromkeys(key for values in all_values for key in values)
    return [key for key in keys if len({repr(values.get(key)) for values in all_values}) > 1]


def short_values(values: Mapping[str, Any], keys: list[str]) -> str:
    """Values in a few words, each with the last part of its key."""
    given = [key for key in keys if values.get(key) is not None]
    words = (f"{key.rsplit('.', 1)[-1]} {brief(values[key])}" for key in given)
    return ", ".join(word.replace("_", " ") for word in words)
