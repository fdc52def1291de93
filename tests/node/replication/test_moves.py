"""Nodes move their copies to a hub, and report how far back it reaches."""

import time
from datetime import date

import pytest
import trio

from meshpacs.common.limits import GIB
from meshpacs.common.problem_kinds import ProblemKinds
from meshpacs.mesh.replication.policy import Policy
from meshpacs.mesh.replication.presence import ALWAYS
from meshpacs.node.replication import copy_maker, leased_copy_eviction
from meshpacs.node.replication.checks import copy_problems
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.mesh.replication.mesh_of_tables import DAY, NOW, OFFICE
from tests.node.replication.copying_nodes import eventually

pytestmark = pytest.mark.expensive

YEARS = range(2001, 2009)


@pytest.fixture
async def practices(copying_nodes, monkeypatch):
    """Anna has a study of each year, with its copy at Bert. The hub has space for none yet."""
    nodes = anna, bert, hub = await copying_nodes(3, look_s=60, offer_s=300)
    hub.settings.copies_space_gib, bert.settings.copies_space_gib = 0, 100
    anna.usual_hours = bert.usual_hours = OFFICE
    await eventually(lambda: [*anna.parts.contacts.hours().values()].count(ALWAYS) == 1, hours=2)
    anna.take(*(instance(1, study=f"1.{year}", study_date=f"{year}0301") for year in YEARS))
    for module in (copy_maker, leased_copy_eviction):  # space is then offered in studies
        monkeypatch.setattr(module, "GIB", anna.entries("1.2001")[0].size_bytes)
    await eventually(lambda: [*anna.counted().values()] == [2] * len(YEARS))
    return nodes


def leased_years(node):
    return [year for year in YEARS if node.parts.store.table.lease(f"1.{year}")]


async def reach_note(node):
    view = await node.copying.overview()
    notes = copy_problems(
        view, (), NOW * 1_000_000, alone=False, settled=True, kinds=ProblemKinds()
    )
    (note,) = [each for each in notes if "always-on" in each.what]
    return note


async def test_every_node_says_how_far_back_a_late_hub_reaches(practices, autojump_clock):
    anna, bert, hub = practices
    hub.settings.copies_space_gib = 4
    await eventually(lambda: leased_years(hub) == [2006, 2007, 2008], hours=2)
    await trio.sleep(3600)
    assert (await anna.copying.overview()).owed == 0
    await anna.stop()
    for node in (bert, hub):
        note = await reach_note(node)
        assert "used since Wednesday, 2005-03-02" in note.what
        assert note.mend.startswith("1 GiB more in copies.space_gib there would cover all.")
        assert note.is_prominent


async def test_the_space_that_health_asks_for_covers_studies_of_an_older_release_too(
    practices, autojump_clock
):
    anna, _, hub = practices
    await anna.parts.store.execute("DELETE FROM ages")
    await trio.sleep(2 * 3600)
    lacking = (await anna.copying.overview()).always_on.lacking_bytes
    assert 0 < lacking < GIB
    hub.settings.copies_space_gib = -(-lacking // copy_maker.GIB)
    await eventually(lambda: leased_years(hub) == [*YEARS], hours=2)
    await trio.sleep(600)
    assert "(carl) have all shared studies" in (await reach_note(hub)).what


async def test_a_policy_that_declines_is_asked_in_steps_down_to_the_oldest_study(
    practices, autojump_clock
):
    (anna, _, hub), asked = practices, []

    class OnlyTheOldest(Policy):
        def extend_hours(self, study, *rest):
            asked.append(study.uid)
            return super().extend_hours(study, *rest) if study.uid == "1.2001" else None

    moves = anna.parts.store.moves
    moves._policy, moves._most_asked = OnlyTheOldest(), 2
    hub.settings.copies_space_gib = 100
    await eventually(lambda: asked, hours=2)
    await trio.sleep(600)
    assert len(asked) < len(YEARS)
    await eventually(lambda: leased_years(hub) == [2001], hours=5)
    assert asked[: len(YEARS)] == [f"1.{year}" for year in reversed(YEARS)]


async def test_one_setting_turns_moves_off(practices, autojump_clock):
    anna, _, hub = practices
    anna.settings.copies_moves, hub.settings.copies_space_gib = False, 100
    await trio.sleep(2 * 3600)
    assert not leased_years(hub)
    assert "lack studies of anna, whose settings" in (await reach_note(hub)).what


async def test_a_hub_that_shrinks_keeps_the_youngest_studies(practices, autojump_clock):
    _, _, hub = practices
    hub.settings.copies_space_gib = 11
    await eventually(lambda: leased_years(hub) == [*YEARS], hours=2)
    await trio.sleep(3600)
    hub.settings.copies_space_gib = 5
    await eventually(lambda: len(leased_years(hub)) <= 5, hours=2)
    assert {2006, 2007, 2008} <= {*leased_years(hub)}


@pytest.mark.parametrize("study_date", ["", "29990101", "20010301"])
async def test_a_study_is_never_younger_than_its_receipt(copying_nodes, autojump_clock, study_date):
    (anna,) = await copying_nodes(1)
    before = time.time() // DAY
    anna.take(instance(1, study_date=study_date))
    day = anna.archive.study_days([STUDY])[STUDY]
    if study_date == "20010301":
        assert day == (date(2001, 3, 1) - date(1970, 1, 1)).days
    else:
        assert before <= day <= time.time() // DAY
