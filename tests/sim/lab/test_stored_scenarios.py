"""Stored results keep the values under which they ran, and no sweep mixes them with new ones."""

import json
import re
import tomllib
from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import Scenario, Sweep, sweep
from meshpacs_sim.lab.former_defaults import as_it_ran
from meshpacs_sim.lab.grid import Grid
from meshpacs_sim.lab.stored_scenarios import differences

TINY = Scenario.of({"mesh": {"size": 4}, "measure": {"queries": 2}})
ROUTERS = TINY.vary({"links.reachable_percent": 50})


def without(key: str, text: str) -> str:
    return re.sub(rf"(?m)^{key} = .*\n", "", text)


def remove_punching(folder: Path) -> None:
    """Make a sweep's folder look like one of 0.9.0 that did not set `links.punching_percent`."""
    for file in (folder / "sweep.json", *folder.rglob("manifest.json")):
        stored = json.loads(file.read_text(encoding="utf-8"))
        text, digest = ("text", "base") if "runs" in stored else ("scenario", "digest")
        stored |= {text: without("punching_percent", stored[text]), digest: "of fewer keys"}
        stored["code"]["source"] = "of 0.9.0"
        stored.pop("checksums", None)
        file.write_text(json.dumps(stored), encoding="utf-8")
    for file in folder.rglob("scenario.toml"):
        file.write_text(without("punching_percent", file.read_text("utf-8")), encoding="utf-8")


@pytest.mark.parametrize(
    ("key", "former"),
    [
        ("workload.gaps", "uniform"),
        ("mesh.pruning", False),
        ("copies.moves", False),
        ("links.punching_percent", 0),
    ],
)
def test_a_key_that_a_release_lacked_has_the_value_of_its_behaviour(
    key: str, former: object
) -> None:
    today = ROUTERS.vary({"copies.days": 1})
    stored = without(key.partition(".")[2], today.text)
    assert Scenario.of(as_it_ran(tomllib.loads(today.text))) == today
    assert Scenario.of(as_it_ran(tomllib.loads(stored))) == today.vary({key: former})
    assert differences(stored, today).startswith(f"{key} was {former}, is ")


def test_a_lacking_key_is_no_difference_where_it_has_no_effect() -> None:
    assert differences(without("(moves|punching_percent)", TINY.text), TINY) == ""


@pytest.mark.expensive
def test_a_sweep_in_which_punching_failed_continues_only_with_that_value(tmp_path: Path) -> None:
    sweep(ROUTERS, out=tmp_path, jobs=1)
    remove_punching(tmp_path)
    (stored,) = Sweep.load(tmp_path).done()
    assert stored.load().scenario.links.punching_percent == 0
    assert stored.tree["links"]["punching_percent"] == 0
    with pytest.raises(LocalFault, match=r"links\.punching_percent was 0, is 100"):
        sweep(ROUTERS, out=tmp_path, seeds=2, jobs=1)
    done = sweep(ROUTERS.vary({"links.punching_percent": 0}), out=tmp_path, seeds=2, jobs=1)
    assert [run.tree["links"]["punching_percent"] for run in done.done()] == [0, 0]


@pytest.mark.expensive
def test_a_continued_sweep_leaves_out_the_points_of_a_former_default(tmp_path: Path) -> None:
    grid = {"links.reachable_percent": [50]}
    (old,) = sweep(TINY, grid, out=tmp_path, jobs=1).runs
    remove_punching(tmp_path)
    old.folder.rename(old.folder.with_name("of fewer keys"))
    done = sweep(TINY, grid, out=tmp_path, seeds=2, jobs=1)
    assert [run.tree["links"]["punching_percent"] for run in done.done()] == [100, 100]


@pytest.mark.parametrize("viewers", [0, 2])
def test_every_command_reads_a_stored_scenario_as_it_ran(tmp_path: Path, viewers: int) -> None:
    today = Scenario.of({"viewers": {"count": viewers}})
    file = tmp_path / "scenario.toml"
    stored = without("pruning", today.text)
    file.write_text(stored.replace("size = 60", "size = 9") if viewers else stored, "utf-8")
    (tmp_path / "manifest.json").touch()
    expected = today if viewers else today.vary({"mesh.pruning": False})
    assert Scenario.load(file) == Grid.load(file).base == expected
