"""A problem keeps its identity over an update, so no alert is sent again and no silence ends.

`pinned_problems.txt` has the first wording of the texts that identities are made of: the templates
of problems, their parts, and errors that are reported as problems. Add a line for a new problem,
and never change one. A text that is reworded needs an entry in `FIRST_WORDINGS` instead.
"""

import ast
from pathlib import Path

import pytest

from meshpacs.common.phrases import joined
from meshpacs.common.problems import FIRST_WORDINGS, Health, Problem
from tests.web.page.message_templates import (
    ancestry,
    callee,
    has_words,
    literals,
    messages,
    modules,
    placeholders,
)

PINNED = set(Path(__file__).with_name("pinned_problems.txt").read_text("utf-8").splitlines())


def in_first_wording(nodes) -> set[str]:
    texts = (each.value for each in nodes if isinstance(each, ast.Constant))
    return {FIRST_WORDINGS.get(text, text) for text in texts if isinstance(text, str)}


@pytest.mark.journey
def test_no_released_problem_is_reworded_without_its_first_wording():
    sources = (each for each in modules().values() if each.name != "common/problems.py")
    present = in_first_wording(node for each in sources for node in ast.walk(each.tree))
    assert sorted(PINNED - present) == []


@pytest.mark.journey
def test_each_problem_is_pinned():
    problems = [
        each
        for each in messages()
        if any(base.name == "Problem" for base in ancestry(callee(each.call)))
        and each.texts  # a copy of another problem has none
        and not isinstance(each.texts[0], ast.Starred)  # it would yield the remedy, too
    ]
    assert len(problems) > 100
    templates = in_first_wording(text for each in problems for text in literals(each.texts[0]))
    assert [
        each for each in templates - PINNED if has_words(each) and "{problem}" not in each
    ] == []


def test_a_first_wording_is_pinned_and_has_the_same_placeholders():
    for template, first in FIRST_WORDINGS.items():
        assert first in PINNED
        assert placeholders(first) == placeholders(template)


def test_a_reworded_problem_has_the_identity_of_its_first_wording():
    joined_on = Problem(Health.FINE, "{clinic} joined on {day}.").format(clinic="Süd", day="Monday")
    explained = Problem(Health.FINE, joined(joined_on.what, "It is online."))
    assert joined_on.what == "Süd joined on Monday."
    assert joined_on.identity == explained.identity == "Süd is a new member since …"
    assert joined_on.in_first_wording == "Süd is a new member since Monday."
