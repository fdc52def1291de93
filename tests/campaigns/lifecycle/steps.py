"""`Step`: one line of a history, such as `erase North 1`, and how random ones are drawn.

A kind of step is a function with the decorator `step`. The names of its parameters say how
their values are drawn and read. A step that does not fit the state of the world is left out, so
that any part of a history is a history.
"""

import inspect
from collections.abc import Awaitable, Callable
from random import Random
from typing import NamedTuple

import click

from meshpacs.cli.main import meshpacs
from tests.campaigns.lifecycle.images import PATIENT_IDS, REJECTIONS, Image
from tests.campaigns.lifecycle.world import World

STUDIES = (1, 2, 3)
"""Few, so that steps meet."""

Function = Callable[..., Awaitable[None]]


class DoesNotFitError(Exception):
    """A step cannot be taken now. It has changed nothing."""


def needs(condition: object) -> None:
    if not condition:
        raise DoesNotFitError


def has_command(name: str, option: str = "") -> bool:
    """Whether the version under test has a command, and that an option."""
    command = meshpacs.get_command(click.Context(meshpacs), name)
    return command is not None and any(option in ("", *each.opts) for each in command.params)


class Kind(NamedTuple):
    function: Function
    parameters: tuple[str, ...]
    weight: float
    subject: str


KINDS: dict[str, Kind] = {}


def step(weight: float, subject: str = "images") -> Callable[[Function], Function]:
    """Declare a kind of step, and how often it is drawn in the histories of its subject."""

    def declare(function: Function) -> Function:
        parameters = tuple(inspect.signature(function).parameters)[1:]
        KINDS[function.__name__] = Kind(function, parameters, weight, subject)
        return function

    return declare


class Step(NamedTuple):
    kind: str
    values: tuple[str, ...] = ()

    def __str__(self) -> str:
        return " ".join((self.kind, *self.values))

    @property
    def study(self) -> int | None:
        """The study that it names, if any."""
        named = dict(zip(KINDS[self.kind].parameters, self.values, strict=True))
        value = named.get("study") or named.get("new_study") or named.get("image")
        return value and int(value.partition(".")[0])

    async def take(self, world: World) -> None:
        kind = KINDS[self.kind]
        named = zip(kind.parameters, self.values, strict=True)
        await kind.function(world, *(_read(world, name, value) for name, value in named))


def read_steps(text: str) -> list[Step]:
    """Read steps that are separated by semicolons."""
    lines = (line.split() for line in text.split(";"))
    return [Step(kind, tuple(values)) for kind, *values in filter(None, lines)]


def _read(world: World, parameter: str, value: str) -> object:
    match parameter:
        case "clinic" | "owner" | "holder":
            needs(world.members.get(value) in world.running)
            return world.members[value]
        case "member":
            needs(value in world.members)
            return world.members[value]
        case "study" | "days":
            return int(value)
        case "image":
            image = Image(*map(int, value.split(".")))
            needs(image in world.patients)
            return image
    return value


def draw(world: World, kind: str, random: Random) -> Step:
    """A step whose values mostly belong together: a study, its owner and its patient."""
    receipts = world.model.receipts
    receipt = random.choice(receipts) if receipts else None
    image = Image(1, 1, 1) if receipt is None else receipt.image
    members = list(world.members)
    holders = [name for name in members if image in world.seen[world.members[name]].stored]

    def mostly(usual: object, others: object) -> object:
        return usual if usual and random.random() < 0.8 else random.choice(others)

    values = {
        "clinic": random.choice(members),
        "member": mostly(receipt and receipt.owner.name, members),
        "owner": mostly(receipt and receipt.owner.name, members),
        "holder": mostly(holders and random.choice(holders), members),
        "other": random.choice(members),
        "former": random.choice([*world.former] or members),
        "study": mostly(image.study, STUDIES),
        "new_study": random.choice(STUDIES),
        "image": image,
        "patient": mostly(receipt and receipt.patient, PATIENT_IDS),
        "any_patient": random.choice(PATIENT_IDS),
        "reason": random.choice(list(REJECTIONS)),
        "days": random.choice((364, 364, 1, -364)),
    }
    return Step(kind, tuple(str(values[name]) for name in KINDS[kind].parameters))
