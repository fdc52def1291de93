"""Compares what users see with and without a neutral event. There is no model.

A seed's history is lived once. Each trial starts the nodes from a copy of their homes, lets them
work for a while, and then has its event, or none for the baseline. Users look once, at the same
time in both trials, because looking names patients and fetches studies.
"""

import re
import shutil
import time
import traceback
from collections.abc import Awaitable, Callable, Collection
from datetime import datetime, tzinfo
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import patch

import trio

from meshpacs.common.ids import DAY_S
from meshpacs.features.reports import report_states
from tests.campaigns.campaign import CampaignContext, Outcome
from tests.campaigns.lifecycle.faults import copy_home
from tests.campaigns.lifecycle.hosts import Simulation, logged_errors
from tests.campaigns.lifecycle.neutral.events import EVENTS, Names
from tests.campaigns.lifecycle.neutral.world import TRIAL_S, NeutralWorld
from tests.campaigns.lifecycle.steps import DoesNotFitError, needs
from tests.campaigns.lifecycle.world import NAMES

CLINICS = NAMES[:3]

LEGEND = "+ is seen only with the event, - only without it: clinic | question | way in | value"


class _SimulatedDatetime(datetime):
    @classmethod
    def now(cls, tz: tzinfo | None = None) -> datetime:
        return datetime.fromtimestamp(time.time(), tz)


class Comparison:
    """The history of one seed, and its baselines."""

    def __init__(self, folder: Path, seed: int) -> None:
        self._seed, self._homes, self._saved = seed, folder / "homes", folder / "saved"
        self._baselines: dict[float, set[str]] = {}
        self.acted_on = ""
        """The clinic and study of the last event."""
        shutil.rmtree(self._homes, ignore_errors=True)

        async def live(world: NeutralWorld) -> None:
            await world.found(len(CLINICS))
            for clinic in world.members.values():
                await clinic.start(world.nursery)
            await world.settle()
            await world.live_history()

        self._past = self._run(0, live)
        copy_home(self._homes, self._saved)

    def differences(self, name: str) -> list[str]:
        """The differences that an event makes, and may not make.

        Raises:
            DoesNotFitError: the event cannot happen after this history.
        """
        event = EVENTS[name]
        self.acted_on = ""
        facts, names = self._trial(event.seen_at_s, name)
        if event.seen_at_s not in self._baselines:
            self._baselines[event.seen_at_s], _ = self._trial(event.seen_at_s)
        running = {_clinic_of(fact) for fact in facts}
        before = {fact for fact in self._baselines[event.seen_at_s] if _clinic_of(fact) in running}
        return [
            difference
            for fact in sorted(before ^ facts)
            for difference in [f"{'+' if fact in facts else '-'} {fact}"]
            if not any(allowed.covers(difference, names) for allowed in event.allowed)
        ]

    def _trial(self, seen_at_s: float, event: str = "") -> tuple[set[str], Names]:
        facts, names = set[str](), dict[str, object]()

        async def live(world: NeutralWorld) -> None:
            past = self._past
            world.studies = list(past.studies)
            world.restricted, world.corrected = past.restricted, past.corrected
            world.marked, world.reopened, world.replaced = past.marked, past.reopened, past.replaced
            for name in CLINICS:
                await world.add(name).start(world.nursery)
            await world.begin_trial()
            if event:
                world.random = Random(f"{self._seed} {event}")
                names.update(await EVENTS[event].happen(world) or {})
                named = (key for key in ("clinic", "study", "other study") if key in names)
                self.acted_on = ", ".join(f"{key} {names[key]}" for key in named)
            await world.settle()
            await world.wait_until(seen_at_s)
            facts.update(fact.replace("gate", "") for fact in await world.observe())

        copy_home(self._saved, self._homes)
        self._run(TRIAL_S, live)
        return facts, names

    def _run(self, start_s: int, live: Callable[[NeutralWorld], Awaitable[None]]) -> NeutralWorld:
        # A trial must not repeat the random bytes of its history.
        simulation = Simulation(self._seed + start_s, start_s)

        async def main() -> NeutralWorld:
            async with trio.open_nursery() as nursery:
                world = NeutralWorld(self._seed, self._homes, simulation, nursery, lambda _: None)
                with trio.fail_after(30 * DAY_S):
                    try:
                        await live(world)
                    except DoesNotFitError:
                        world.fits = False
                    await world.stop()
            return world

        # The age of a prior decides its report state.
        with logged_errors() as errors, patch.object(report_states, "datetime", _SimulatedDatetime):
            world = simulation.run(main)
        assert not errors, errors[0]
        needs(world.fits)
        return world


def _clinic_of(fact: str) -> str:
    return fact.partition(" | ")[0]


def _kind_of(difference: str) -> str:
    """A difference without its clinic, question and numbers."""
    *_, way, value = difference.split(" | ")
    return re.sub(rf"[\d.]*\d|{'|'.join(NAMES)}", "#", f"{difference[0]} {way} {value[:60]}")


def run_comparisons(context: CampaignContext, histories: int, only: Collection[str]) -> Outcome:
    """A history is a seed with an event. It fails if it has a new kind of difference."""
    outcome, kinds = Outcome(), set[tuple[str, str]]()
    seeds = count(context.seed)
    while outcome.counts["histories"] < histories:
        comparison = Comparison(context.folder, seed := next(seeds))
        for name in only or EVENTS:
            try:
                differences = comparison.differences(name)
            except DoesNotFitError:
                continue
            except trio.TrioInternalError:  # as when a signal ends the run
                raise
            except Exception as error:  # noqa: BLE001 - the run goes on
                differences = [f"! | fails | {error!r}\n{traceback.format_exc(limit=-4)}"]
            outcome.counts.update(("histories", name))
            if differences:
                outcome.counts["with differences"] += 1
                context.say(f"--seed {seed} --only {name}: {len(differences)} differences")
            new = {(name, _kind_of(line)): line for line in reversed(differences)}
            lines = [line for kind, line in reversed(new.items()) if kind not in kinds]
            kinds.update(new)
            if lines:
                title = f"--seed {seed} --only {name}: {len(differences)} differences, such as"
                acted_on = f"The event acted on: {comparison.acted_on or 'unknown'}"
                outcome.failures.append("\n    ".join((title, *lines, acted_on, LEGEND)))
            if outcome.counts["histories"] == histories:
                break
        done, failed = outcome.counts["histories"], outcome.counts["with differences"]
        context.say(f"seed {seed}: {done} histories so far, {failed} with differences")
    return outcome
