"""The campaign `lifecycle`: runs random histories, and shrinks those that break a rule.

Faults come only between steps, and nodes stop only cleanly. Worker threads, retrievals by DICOM,
GDT and the page's views are not covered. In the subject `hiding` each separate practice has one
holder. In `keys`, a study whose correction a node cannot decrypt must not be shown there, and a
clinic that may read it must get the key while an owner or holder is connected.
"""

import argparse
import math
import shutil
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

import trio

from meshpacs.common.ids import DAY_S
from testbed.seaweedfs import SeaweedFS, seaweedfs
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome
from tests.campaigns.lifecycle import (  # noqa: F401 - steps
    attachments,
    commands,
    decisions,
    faults,
    readers,
)
from tests.campaigns.lifecycle.additions.rules import check_additions
from tests.campaigns.lifecycle.additions.steps import addition_steps
from tests.campaigns.lifecycle.forwarding import check_forwarding, following_receipts
from tests.campaigns.lifecycle.hosts import Simulation, logged_errors
from tests.campaigns.lifecycle.neutral.comparison import run_comparisons
from tests.campaigns.lifecycle.neutral.events import EVENTS
from tests.campaigns.lifecycle.pairs.rules import check_effects
from tests.campaigns.lifecycle.pairs.steps import pair_steps
from tests.campaigns.lifecycle.pairs.world import PairsWorld
from tests.campaigns.lifecycle.practice import steps as practice_steps
from tests.campaigns.lifecycle.practice.rules import check_practice
from tests.campaigns.lifecycle.practice.world import PracticeWorld
from tests.campaigns.lifecycle.questions import check_questions
from tests.campaigns.lifecycle.reports import check_reports, following_reports
from tests.campaigns.lifecycle.routers import RoutersWorld
from tests.campaigns.lifecycle.rules import check_rules
from tests.campaigns.lifecycle.steps import KINDS, STUDIES, DoesNotFitError, Step, draw, read_steps
from tests.campaigns.lifecycle.strangers import steps as strangers
from tests.campaigns.lifecycle.world import FOUNDING_S, Rule, Violation, World

SIZES = (3, 3, 3, 3, 4, 5)
"""Numbers of clinics, by the seed."""

ALWAYS_DRAWN = ("receive", "reconnect", "switch_on", "back_up")

DRAWS = 50
"""For each step. Few kinds of steps can come to a state that none of them fits."""

OUTAGE_SHARE = 0.1
"""The share of steps after which the relay fails or returns."""

HIDING_SHARE = 0.3
"""The share of steps after which a clinic that hides nothing begins to."""

NAMING_SHARE = 0.2
"""The share of steps after which a user searches for a patient whom its clinic hides."""

HIDING_SIZES = (4, 4, 4, 5)
"""Among three clinics, each study would have a copy at the asker or at its holder."""

KEY_WEIGHTS = {
    "receive": 3, "receive_too": 1, "receive_with_other_id": 1,
    "correct": 7, "undo_correction": 1, "restrict": 1,
    "fetch_by_name": 5, "name_patient": 2, "wait_a_month": 2,
    "switch_off": 3, "switch_on": 2, "reconnect": 4,
    "back_up": 3, "lose_host": 4, "recover": 3, "rekey": 2,
    "revoke": 1, "hand_over": 8, "join_again": 2, "import_old_home": 3,
}  # fmt: skip
"""How often each kind of step is drawn for the subject `keys`. Many fit only seldom."""

LONGEST_STEP_S = 32 * DAY_S

Steps = Callable[[World], Iterable[Step]]


@dataclass
class History:
    """The steps that were taken, up to the first that has broken a rule."""

    seed: int
    steps: list[Step] = field(default_factory=list)
    violation: Violation | None = None

    def __str__(self) -> str:
        replay = f"--seed {self.seed} --replay '{'; '.join(map(str, self.steps))}'"
        if self.violation is None:
            return replay
        return f"{self.violation.rule}: {self.violation.what}\n    {replay}"


def random_steps(seed: int, count: int, only: Collection[str], world: World) -> Iterator[Step]:
    """So many steps that fit, and then those after which everything must be in order again.

    Each history leaves out some kinds of steps, so that the others meet more often (Groce et al.,
    Swarm Testing, 2012).
    """
    random = Random(seed)
    known = [kind for kind in KINDS if KINDS[kind].subject == "images"]
    kinds = [kind for kind in known if kind in ALWAYS_DRAWN or random.random() < 0.6]
    kinds = [kind for kind in known if kind in (*only, "receive")] if only else kinds
    weights = [KINDS[kind].weight for kind in kinds]
    if "separate_practices" in kinds and random.random() < 0.5:
        yield Step("separate_practices")
    for _ in range(DRAWS * count):
        if world.count == count:
            break
        yield draw(world, random.choices(kinds, weights)[0], random)
    yield from _last_steps(world)


def _last_steps(world: World) -> Iterator[Step]:
    yield Step("reconnect")
    yield from [Step("recover", (name,)) for name in world.members]
    yield Step("wait_eight_days")


def steps_with_outages(
    seed: int, count: int, only: Collection[str], world: World
) -> Iterator[Step]:
    """`random_steps`, some of which are taken while the relay is down."""
    random = Random(seed)
    for step in random_steps(seed, count, only, world):
        before = world.count
        yield step
        if before < world.count < count and random.random() < OUTAGE_SHARE:
            yield Step("toggle_relay")


def steps_about_keys(seed: int, count: int, only: Collection[str], world: World) -> Iterator[Step]:
    """Corrections and restrictions of separate practices, among the events that move their keys."""
    random = Random(seed)
    weights = {kind: KEY_WEIGHTS[kind] for kind in KEY_WEIGHTS if kind in (only or KEY_WEIGHTS)}
    for _ in range(DRAWS * count):
        if world.count >= count:
            break
        yield from _begin_hiding(world)
        yield draw(world, random.choices([*weights], [*weights.values()])[0], random)
    yield from _last_steps(world)
    for name in world.members:
        yield from (Step("name_patient", (name, patient)) for patient in ("A1", "B1"))


def _begin_hiding(world: World) -> Iterator[Step]:
    """Each running clinic that has no non-partners makes the next one its only holder."""
    names = list(world.members)
    for name, holder in zip(names, (*names[1:], names[0]), strict=True):
        service = world.members[name].service
        if service is not None and not service.context.non_partners():
            yield Step("hide_patients", (name, holder))


def steps_with_hidden_patients(
    seed: int, count: int, only: Collection[str], world: World
) -> Iterator[Step]:
    """`random_steps` of separate practices that hide their patients.

    A clinic that has opened its studies, or has joined again, soon goes back to hiding them.
    """
    random = Random(seed)
    yield from _begin_hiding(world)
    for step in random_steps(seed, count, only, world):
        yield step
        if world.count < count and random.random() < NAMING_SHARE:
            yield draw(world, random.choice(("name_patient", "fetch_by_name")), random)
        for again in _begin_hiding(world):
            if world.count < count and random.random() < HIDING_SHARE:
                yield again


async def _check_images(world: World) -> None:
    await check_rules(world)
    await check_questions(world)
    await check_reports(world)


@contextmanager
def _following_forwarding(world: World) -> Iterator[None]:
    with following_reports(world), following_receipts():
        yield


class Subject(NamedTuple):
    """What histories are about."""

    world: type[World]
    sizes: tuple[int, ...]
    steps: Callable[[int, int, Collection[str], World], Iterable[Step]]
    following: Callable[[World], AbstractContextManager[object]]
    check: Callable[[World], Awaitable[None]]
    founding: type[World] = World
    """The world that makes the homes."""


SUBJECTS = {
    "images": Subject(World, SIZES, random_steps, following_reports, _check_images),
    "orders": Subject(
        PracticeWorld, (2,), practice_steps.random_steps, lambda _: nullcontext(), check_practice
    ),
    "pairs": Subject(PairsWorld, (2,), pair_steps, lambda _: nullcontext(), check_effects),
    "strangers": Subject(
        strangers.StrangersWorld,
        (3,),
        strangers.random_steps,
        lambda _: nullcontext(),
        strangers.check_strangers,
    ),
    "additions": Subject(World, (3,), addition_steps, lambda _: nullcontext(), check_additions),
    "forwarding": Subject(World, (3,), random_steps, _following_forwarding, check_forwarding),
    "hiding": Subject(
        World, HIDING_SIZES, steps_with_hidden_patients, following_reports, _check_images
    ),
    "keys": Subject(World, HIDING_SIZES, steps_about_keys, following_reports, _check_images),
    "routers": Subject(
        RoutersWorld, SIZES, steps_with_outages, following_reports, _check_images, RoutersWorld
    ),
}


class Runner:
    """Runs histories in a folder. The seed decides the number of clinics and all timing."""

    def __init__(
        self,
        folder: Path,
        say: Callable[[str], None] = lambda _: None,
        s3: SeaweedFS | None = None,
        subject: str = "images",
    ) -> None:
        """With `s3` all clinics keep their images there."""
        self._folder, self._say, self._s3, self._subject = folder, say, s3, SUBJECTS[subject]

    def random(self, seed: int, count: int, only: Collection[str] = ()) -> History:
        return self._run(seed, partial(self._subject.steps, seed, count, only))

    def replay(self, seed: int, steps: Iterable[Step]) -> History:
        return self._run(seed, lambda _: steps)

    def shrink(self, history: History) -> History:
        """Leave out steps while the same rule is broken, until each one is needed."""
        rule = history.violation.rule

        def attempt(steps: list[Step]) -> None:
            nonlocal history
            if len(steps) < len(history.steps):
                shorter = self.replay(history.seed, steps)
                if shorter.violation is not None and shorter.violation.rule is rule:
                    history = shorter

        # Most failures concern one study, and a replay of few steps is quick.
        for study in STUDIES:
            if len({step.study for step in history.steps} - {None}) > 1:
                *earlier, last = history.steps
                attempt([*(s for s in earlier if s.study == study or s.kind == "restrict"), last])
        for study in STUDIES:
            attempt([step for step in history.steps if step.study != study])
        for kind in dict.fromkeys(step.kind for step in reversed(history.steps)):
            attempt(
                [*(step for step in history.steps[:-1] if step.kind != kind), history.steps[-1]]
            )
        length = math.inf
        while len(history.steps) < length:
            length = len(history.steps)
            for at in reversed(range(length - 1)):
                attempt(history.steps[:at] + history.steps[at + 1 :])
        return history

    def _run(self, seed: int, steps: Steps) -> History:
        subject = self._subject
        size, history = subject.sizes[seed % len(subject.sizes)], History(seed)
        template, folder = self._template(size), self._folder / "history"
        shutil.rmtree(folder, ignore_errors=True)
        simulation = Simulation(seed, FOUNDING_S)

        async def main() -> None:
            async with trio.open_nursery() as nursery:
                world = subject.world(folder, simulation, nursery, self._say, self._s3)
                await world.start(template, size)
                with subject.following(world):
                    for step in steps(world):
                        await self._take(world, step, history)
                        if world.violations:
                            history.violation = world.violations[0]
                            break
                await world.stop()

        try:
            with logged_errors() as errors:
                simulation.run(main)
        except Exception as error:  # noqa: BLE001 - a history reports it
            errors.append("".join(traceback.format_exception(_first(error), limit=-3)))
        if errors and history.violation is None:
            history.violation = Violation(Rule.RUNS, errors[0])
        return history

    async def _take(self, world: World, step: Step, history: History) -> None:
        world.begin_step()
        history.steps.append(step)
        self._say(f"--- {step}")
        with trio.fail_after(LONGEST_STEP_S):
            try:
                await step.take(world)
            except DoesNotFitError:
                if not world.violations:
                    world.count -= 1
                    history.steps.pop()
                return
            await world.end_step()
            await self._subject.check(world)
        for clinic in world.members.values():
            seen = world.seen[clinic]
            self._say(f"{clinic} shows {seen.shown}, and has files of {sorted(seen.stored)}")

    def _template(self, size: int) -> Path:
        """The homes of a new mesh of this size."""
        folder = self._folder / f"mesh-of-{size}"
        simulation = Simulation(-size)

        async def main() -> None:
            async with trio.open_nursery() as nursery:
                await self._subject.founding(folder, simulation, nursery, self._say).found(size)

        if not folder.exists():
            with logged_errors():
                simulation.run(main)
        return folder


def _first(error: BaseException) -> BaseException:
    return _first(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--subject",
        choices=(*SUBJECTS, "neutral"),
        default="images",
        help="`orders` has practice software; `pairs` has 192 histories of two decisions, and "
        "`additions` 120 of a result in another clinic's study; "
        "in `routers` no clinic can be dialled; in `hiding` all are separate practices, and "
        "in `keys` they mostly correct studies; `neutral` compares a history with and without an "
        "event that should change nothing",
    )
    parser.add_argument("--histories", type=int, default=300, help="each has the next seed")
    parser.add_argument("--steps", type=int, default=40, help="of each history")
    parser.add_argument(
        "--only",
        nargs="+",
        choices=(*KINDS, *EVENTS),
        default=(),
        metavar="KIND",
        help="these kinds of steps, or these neutral events",
    )
    parser.add_argument("--s3", action="store_true", help="with the images in SeaweedFS")
    parser.add_argument(
        "--replay", metavar="STEPS", help="run only these, and show what each clinic says and has"
    )


def run(options: argparse.Namespace, context: CampaignContext) -> Outcome:
    known = EVENTS if options.subject == "neutral" else KINDS
    if unknown := [name for name in options.only if name not in known]:
        raise SystemExit(
            f"The subject {options.subject} has no {', '.join(unknown)}. "
            f"Choose --only from: {', '.join(known)}."
        )
    if options.subject == "neutral":
        return run_comparisons(context, options.histories, options.only)
    with seaweedfs(context.folder / "s3") if options.s3 else nullcontext() as s3:
        return _run(options, context, s3)


def _run(options: argparse.Namespace, context: CampaignContext, s3: SeaweedFS | None) -> Outcome:
    outcome, kinds = Outcome(), Counter[str]()
    if options.replay:
        runner = Runner(context.folder, context.say, s3, options.subject)
        history = runner.replay(context.seed, read_steps(options.replay))
        outcome.check(history.violation is None, str(history))
        return outcome
    runner = Runner(context.folder, s3=s3, subject=options.subject)
    for seed in range(context.seed, context.seed + options.histories):
        history = runner.random(seed, options.steps, options.only)
        outcome.counts.update(histories=1, steps=len(history.steps))
        kinds.update(step.kind for step in history.steps)
        if history.violation is not None:
            outcome.failures.append(str(runner.shrink(history)))
            context.say(outcome.failures[-1])
    own = [kind for kind in KINDS if KINDS[kind].subject == options.subject]
    if options.subject == "keys":
        own = [*KEY_WEIGHTS]
    outcome.notes.append(", ".join(f"{kind} {kinds[kind]}" for kind in own))
    return outcome


LIFECYCLE = Campaign(
    "lifecycle",
    "Take three to five nodes through random histories of commands and faults, in simulated time, "
    "and compare them with a model of who may see what. About 35 minutes.",
    add_options,
    run,
)
