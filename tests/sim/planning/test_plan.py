"""Plan files: values, defaults, and errors with file, line, key and reason."""

from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import toml_tables
from meshpacs_sim.lab.scenario import shipped_files
from meshpacs_sim.planning.plan import Plan

pytestmark = pytest.mark.expensive

GOOD = """
copies = 2

[[site]]
name = "A"
open = "always on"
down_mbit = 50
up_mbit = 10
studies_a_day = 10

[[site]]
name = "B"
open = "Mon-Fri 08:00-18:00"
down_mbit = 50
up_mbit = 10
questions_a_day = 10
"""


def error_of(tmp_path: Path, text: str) -> str:
    file = tmp_path / "clinics.toml"
    file.write_text(text, encoding="utf-8")
    with pytest.raises(LocalFault) as message:
        Plan.load(file)
    return f"{message.value.what} {message.value.mend}".replace(str(file), "FILE")


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("up_mbit = 10\nquestions", "uplod_mbit = 1\nup_mbit = 10\nquestions", "FILE, line 15: "),
        ("up_mbit = 10\nquestions", "up_mbi = 10\nquestions", "Did you mean up_mbit?"),
        ("copies = 2", "copies = 3", "FILE, line 2: copies is 3 for 2 sites"),
        ("copies = 2", "least = 3", "FILE, line 2: least is 3 for 2 sites"),
        ("questions_a_day = 10", 'limits = ["2 apples"]', "line 16: site[1].limits is wrong: '2 a"),
        ("copies = 2", 'copies = "two"', "FILE, line 2: copies is wrong: expected a whole number"),
        (
            '"Mon-Fri 08:00-18:00"',
            '"9 to 5"',
            "FILE, line 13: site[1].open is wrong: 9-5 ends before it begins",
        ),
        ("questions_a_day = 10", 'time_zone = "Mars"', "FILE, line 16: site[1].time_zone"),
        (
            "questions_a_day = 10",
            'partner = "C"',
            "'C' is not another site of the plan. There are A.",
        ),
        (
            "questions_a_day = 10",
            'partner = "B"',
            "'B' is not another site of the plan. There are A.",
        ),
        ('name = "B"', 'name = "A"', "FILE, line 12: site[1].name 'A' is listed twice"),
        (
            "studies_a_day = 10",
            "studies_a_day = { CTT = 1 }",
            "site[0].studies_a_day.CTT is not a kn",
        ),
        ("studies_a_day = 10", "studies_a_day = { CT = -1 }", "FILE, line 9: "),
        ("studies_a_day = 10", "studies_a_day = 0", "has no studies"),
        ("questions_a_day = 10", "questions_a_day = 0", "has no queries"),
        ("up_mbit = 10\nstudies", "up_mbit = 0\nstudies", "FILE, line 8: site[0].up_mbit"),
        ("[[site]]", "[site", "is not TOML"),
        (
            "down_mbit = 50\nup_mbit = 10\nquestions",
            "up_mbit = 1\nquestions",
            "down_mbit is missing",
        ),
    ],
)
def test_errors_have_the_line_the_key_and_the_reason(
    tmp_path: Path, old: str, new: str, message: str
) -> None:
    assert old in GOOD
    assert message in error_of(tmp_path, GOOD.replace(old, new, 1))


def test_a_plan_has_at_least_two_sites(tmp_path: Path) -> None:
    assert "has 1, not 2 to 40" in error_of(tmp_path, GOOD[: GOOD.rindex("[[site]]")])


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(LocalFault, match=r"nowhere\.toml does not exist"):
        Plan.load(tmp_path / "nowhere.toml")


def test_a_plan_written_with_all_defaults_is_the_same_plan(tmp_path: Path) -> None:
    plan = Plan.load(shipped_files("plans")["clinics"])
    file = tmp_path / "again.toml"
    file.write_text(toml_tables.to_toml(toml_tables.dump(plan)), encoding="utf-8")
    assert Plan.load(file) == plan
