"""A listing finds all that queries can find, and says when that may not be all."""

import pytest

from meshpacs.dataset.attributes import PATIENT_ID, SOP_INSTANCE_UID, STUDY_INSTANCE_UID
from meshpacs.features.migration.listing import StudyLister, list_instances
from meshpacs.query.order import STUDY_DATE, STUDY_TIME
from tests.features.migration.old_pacs import NARROWINGS, OldPacs


async def listed(pacs):
    uids = set()

    async def found(studies):
        uids.update(each.uid for each in studies)

    completeness = await StudyLister(pacs.find, found).run(lambda: None)
    return {row[STUDY_INSTANCE_UID] for row in pacs.rows} - uids, completeness


def filled(**habits):
    pacs = OldPacs(**habits)
    for n in range(30):
        pacs.add(f"1.1.{n}", day=f"20{n:02}0101", patient=f"Pat{n}")
        pacs.add(f"1.2.{n}", day="20190304", time=f"08{n:02}", patient="")
        pacs.add(f"1.3.{n}", day="", patient=f"{'pP#'[n % 3]}aT {n}")
        pacs.add(f"1.4.{n}", day="20190305", time="", patient=f"{n}")
    return pacs


@pytest.mark.parametrize(
    "habits",
    [
        {},
        {"refuses_more": True},
        {"ignores_case": True},
        {"refuses": lambda keys: "'" in keys[PATIENT_ID]},
    ],
)
async def test_studies_beyond_a_limit_are_found_also_without_a_date_or_on_a_full_day(habits):
    pacs = filled(limit=10, **habits)
    assert await listed(pacs) == (set(), "unproven")
    assert pacs.queries < 2000


async def test_a_list_is_proven_complete_if_no_query_finds_more_than_the_first():
    assert await listed(filled()) == (set(), "proven")
    assert await listed(OldPacs()) == (set(), "proven")


async def test_a_study_that_no_query_reaches_leaves_the_list_unproven():
    pacs = filled(limit=10)
    pacs.add("1.9", day="", patient="")
    assert await listed(pacs) == ({"1.9"}, "unproven")


@pytest.mark.parametrize(
    "habits",
    [
        {"ignored": (PATIENT_ID,)},
        {"ignored": (PATIENT_ID, STUDY_DATE, STUDY_TIME)},
        {"refuses": lambda keys: "*" in keys[PATIENT_ID] or bool(keys[STUDY_TIME])},
    ],
)
async def test_a_source_that_ignores_or_refuses_keys_is_reported_and_not_asked_for_ever(habits):
    pacs = filled(limit=10, **habits)
    missing, completeness = await listed(pacs)
    assert missing
    assert completeness == "cut_off"
    assert pacs.queries < 2000


async def test_more_undated_studies_of_one_patient_than_the_limit_are_reported():
    pacs = filled(limit=10)
    for n in range(11):
        pacs.add(f"1.9.{n}", day="", patient="TEST")
    assert await listed(pacs) == ({"1.9.10"}, "cut_off")


@pytest.mark.parametrize(
    ("counts", "here", "named", "unnamed", "is_cut"),
    [(True, 25, 25, 0, False), (True, 23, 23, 2, True), (False, 25, 25, 0, True)],
)
async def test_instances_beyond_a_limit_are_confirmed_by_their_uids(
    counts, here, named, unnamed, is_cut
):
    pacs = OldPacs(limit=10, counts=counts)
    pacs.add("1.1", 25)
    known = {row[SOP_INSTANCE_UID]: "1.1.1" for row in pacs.rows[:here]} | {"9.9": "1.1.1"}
    contents = await list_instances(pacs.find, "1.1", known)
    assert (len(contents.series_of), contents.unnamed) == (named, unnamed)
    assert bool(contents.cut) is is_cut


@pytest.mark.parametrize("narrows", NARROWINGS)
@pytest.mark.parametrize("years", [(2001, 2002), (2001, 2024), range(2001, 2025)])
async def test_a_short_or_empty_list_is_checked_too(narrows, years):
    pacs = OldPacs(narrows=narrows)
    for year in years:
        pacs.add(f"1.{year}", day=f"{year}0320", patient=str(year))
    assert await listed(pacs) == (set(), "unproven")


@pytest.mark.parametrize("tag", [STUDY_DATE, PATIENT_ID])
@pytest.mark.parametrize("instead", ["", "nothing"])
async def test_queries_that_the_source_does_not_understand_prove_nothing(tag, instead):
    pacs = OldPacs(narrows=lambda keys: {**keys, tag: instead} if keys[tag] else keys)
    pacs.add("1.1")
    assert await listed(pacs) == (set(), "unproven")
