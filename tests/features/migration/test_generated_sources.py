"""From sources that cap, narrow, reorder, repeat and correct their answers, a migration is complete
or says what is missing.

Each generated study has a date or a Patient ID of its own: no query could reach any other. For
the same reason, a source that narrows queries has no study without a date, or before 1980.
"""

import os
import random

import pytest

from meshpacs.dataset.attributes import (
    PATIENT_ID,
    PATIENT_NAME,
    SOP_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    Level,
    first_text,
)
from meshpacs.features.migration.listing import StudyLister
from meshpacs.features.migration.views import MigrationView
from meshpacs.node.core.view_json import from_json, to_json
from meshpacs.query.query import Query
from tests.costs import sampled
from tests.features.migration.old_pacs import NARROWINGS, OldPacs, attach, migrate, verified
from tests.node.whole_nodes import local_mesh

FIRST = 1000 * int(os.environ.get("SEED", "0"))


def generated(seed, most_studies):
    chance = random.Random(seed)
    pacs = OldPacs(
        limit=chance.choice([1, 2, 3, 5, 10, 10**9, 10**9]),
        refuses_more=chance.random() < 0.2,
        counts=chance.random() < 0.6,
        ignores_case=chance.random() < 0.3,
        reorders=chance.choice([None, random.Random(seed)]),
        repeats=chance.choice(["", "", "before", "after"]),
    )
    if narrows := chance.random() < 0.4:
        pacs.narrows = chance.choice(NARROWINGS)
    for number in range(chance.randint(0, most_studies)):
        uid, own_id = f"1.{number}", f"{chance.choice(['', 'P', 'x-'])}{100 + number}"
        year = chance.choice(["1985" if narrows else "1975", "2003", "2019", "2024"])
        day = year + chance.choice(["0110", "0211"])
        if not narrows and chance.random() < 0.2:
            day = ""
        patient = chance.choice([own_id, own_id, "7"]) if day else own_id
        pacs.add(uid, chance.randint(1, 4), day=day, time=f"08{number:02}", patient=patient)
        if chance.random() < 0.2:
            pacs.database[uid] = chance.choice(
                [{PATIENT_ID: f"9{number}"}, {PATIENT_NAME: "Neu^Eva"}, {PATIENT_NAME: "Muster^E"}]
            )
    pacs.broken = {row[SOP_INSTANCE_UID] for row in pacs.rows if chance.random() < 0.04}
    return pacs, chance


@pytest.mark.expensive
@pytest.mark.parametrize("seed", sampled(range(FIRST, FIRST + 60), every=5))
async def test_a_list_is_proven_only_if_it_is_complete(seed):
    (pacs, _), uids = generated(seed, 25), set()

    async def found(studies):
        uids.update(each.uid for each in studies)

    completeness = await StudyLister(pacs.find, found).run(lambda: None)
    assert uids == {row[STUDY_INSTANCE_UID] for row in pacs.rows} or completeness != "proven"
    if pacs.limit > 25 and pacs.narrows not in NARROWINGS:
        assert completeness == "proven"


def wrong(node, pacs):
    """The studies that lack an instance here, and those with another patient than the source's."""
    archive, lacking, other = node.context.archive, set(), set()
    for row in pacs.rows:
        uid = row[STUDY_INSTANCE_UID]
        if row[SOP_INSTANCE_UID] not in {each.sop_uid for each in archive.study_entries(uid)}:
            lacking.add(uid)
        listed = row | pacs.database.get(uid, {})
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (uid,)),), (PATIENT_NAME, PATIENT_ID))
        for here in archive.search(query).rows:
            if not all(first_text(here.record, t).startswith(listed[t]) for t in query.returns):
                other.add(uid)
    return lacking, other


@pytest.mark.expensive
@pytest.mark.parametrize("seed", sampled(range(FIRST, FIRST + 25), every=5))
async def test_a_migration_is_complete_or_says_what_is_missing(seed, tmp_path):
    pacs, chance = generated(seed, 7)
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        migration = await attach(node, pacs)
        view = await migrate(migration)
        lacking, other = wrong(node, pacs)
        assert from_json(MigrationView, to_json(view)) == view  # as the command reads it
        assert view.tally.expected == view.listed
        assert view.tally.done + sum(each.count for each in view.tally.not_done) == view.listed
        listed = {uid for uid, *_ in await migration._store.studies_after("")}
        assert lacking & listed <= {each.study_uid for each in view.tally.not_done}
        assert lacking <= listed or view.completeness != "proven"
        assert other <= {e.study_uid for e in view.remarked.get("patient_not_corrected", ())}
        renamed = {uid for uid, values in pacs.database.items() if PATIENT_ID in values}
        await migration.release()
        assert renamed - lacking <= {*node.service.recipients._unreleased}

        if pacs.rows and chance.random() < 0.4:  # the source goes on changing
            uid = chance.choice(pacs.rows)[STUDY_INSTANCE_UID]
            pacs.database[uid] = chance.choice([{PATIENT_ID: "55"}, {PATIENT_NAME: "Dritte^Eva"}])
        if chance.random() < 0.2:
            pacs.add("1.99", day="19990909", patient="99")
        await verified(migration)
        view, is_right = await migration.view(), wrong(node, pacs) == (set(), set())
        assert is_right or not view.all_agree
        if (
            is_right
            and pacs.rows
            and pacs.counts
            and view.completeness == "proven"
            and pacs.limit > 10
        ):
            assert view.all_agree
