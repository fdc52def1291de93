"""Steps and rules about questions to another clinic."""

from typing import NamedTuple

from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.images import study_uid
from tests.campaigns.lifecycle.model import Decision
from tests.campaigns.lifecycle.steps import needs, step
from tests.campaigns.lifecycle.world import Rule, World


class Asked(NamedTuple):
    """The value of a decision `question`."""

    id: str
    to: Clinic
    text: str
    is_confined: bool
    """Whether the study certainly had no consent, and was nowhere else."""


@step(6)
async def ask(world: World, owner: Clinic, study: int, other: str) -> None:
    model, text = world.model, f"Question {world.count}"
    images = {each for each in world.seen[owner].shown if each.study == study}
    needs(images and other in world.members and other != owner.name)
    to = world.members[other]
    words = study_uid(study), "--to", to.node.hex(), "--text", text, "--consent"
    if (result := await owner.command("question", "send", *words)).refused:
        return
    is_restricted = any(model.is_restricted(each, owner) for each in images)
    world.require(Rule.RESTRICTED_STAYS_IN, not is_restricted, f"{owner} asks about {study}")
    is_confined = all(
        model.lacks_consent(e, owner) for e in images
    ) and not images & world.elsewhere(owner)
    asked = Asked(result.document["id"], to, text, is_confined)
    model.decide("question", owner, study, asked, is_told=False)
    model.decide("fetch", to, study, is_told=False)


def _last(world: World, study: int) -> Decision:
    needs(questions := world.model.decisions("question", study))
    return questions[-1]


@step(2)
async def answer(world: World, study: int) -> None:
    sender, asked = _last(world, study).by, _last(world, study).value
    needs(asked.to in world.running)
    text = f"Answer {world.count}"
    result = await asked.to.command("question", "answer", asked.id, "--text", text)
    if result.code == 0 and sender in world.running:
        shown = await sender.command("question", "show", asked.id)
        count = [each["text"] for each in shown.document.get("answers", ())].count(text)
        world.require(Rule.TRUE_REPORT, count == 1, f"{sender} has the answer {count} times")


@step(1)
async def withdraw_question(world: World, study: int) -> None:
    question = _last(world, study)
    needs(question.by in world.running)
    if not (await question.by.command("question", "withdraw", question.value.id)).refused:
        world.model.end([question], question.by)


async def check_questions(world: World) -> None:
    model = world.model
    for clinic in world.running if model.decisions("question") else ():
        texts = [each["text"] for each in (await clinic.api("/v1/questions"))["questions"]]
        for question in model.decisions("question"):
            asked, study = question.value, question.about
            is_erased = model.owners(study) == {question.by} and any(
                not each.value and each.at_s > question.at_s and each.binds(clinic)
                for each in model.decisions("erase", study, question.by)
            )
            most = clinic in (question.by, asked.to) and not is_erased
            world.require(Rule.QUESTION, texts.count(asked.text) <= most, f"{clinic}: {texts}")
            if clinic is asked.to and asked.is_confined:
                await _goes_no_further(world, question)


async def _goes_no_further(world: World, question: Decision) -> None:
    model, study, receiver = world.model, question.about, question.value.to
    has_agreed = model.decisions("consent", by=question.by)
    is_here = any(each.study == study for each in world.seen[receiver].shown)
    if is_here and not has_agreed and model.owners(study) == {question.by}:
        for third in (e for e in world.members.values() if e not in (question.by, receiver)):
            ways = list(await receiver.leaving(study, third))
            world.require(Rule.CONSENT, not ways, f"{receiver} passes study {study} on by {ways}")
