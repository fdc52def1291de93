"""docs/troubleshooting.md explains each kind of problem that `meshpacs health` reports."""

import re
from pathlib import Path

from meshpacs.common.problem_kinds import ProblemKind
from meshpacs.operation.health.kind_words import kind_name, kind_words

PAGE = (Path(__file__).parents[1] / "docs" / "troubleshooting.md").read_text(encoding="utf-8")


def test_each_kind_of_problem_has_one_row_with_a_message_a_meaning_and_a_remedy() -> None:
    listed = re.findall(r"^\| ([\w ]+) \(`(\w+)`\) \|(?: [^|\n]+ \|){3}$", PAGE, re.MULTILINE)
    kinds = [(kind_words(kind).label, kind_name(kind)) for kind in ProblemKind]
    assert sorted(listed) == sorted(kinds)
