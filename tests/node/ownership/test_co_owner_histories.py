"""Rules about co-owners whose faults the campaign `lifecycle` has found."""

import pytest

from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.node.decisions.identity_notes import ConfirmedChange
from meshpacs.node.patients.views import StudyPatient
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.erasure.erasing_nodes import pass_a_week
from tests.node.incoming.test_arrival_gate import shown
from tests.node.ownership.test_co_owners import (
    ANNA,
    IMAGES,
    LATE,
    correct,
    exchange,
    settle,
    two_owners,
)
from tests.node.stored_files import store
from tests.node.whole_nodes import local_mesh

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize("first", [0, 1])
async def test_an_owner_neither_relies_on_nor_ends_an_unknown_co_owners_note(tmp_path, first):
    async with local_mesh(tmp_path) as mesh:
        owners = await two_owners(mesh, IMAGES)
        one, other = owners[first], owners[1 - first]
        await correct(one, {PATIENT_ID: "8"}, other)
        await correct(other, {PATIENT_ID: "8"}, one)
        assert (shown(one, PATIENT_ID), shown(other, PATIENT_ID)) == ({"8"}, {"8"})
        await correct(other, None, one)
        await exchange(one, other)
        await settle(other, one)
        assert (shown(one, PATIENT_ID), shown(other, PATIENT_ID)) == ({"8"}, {"7"})


async def test_a_co_owners_correction_stays_out_after_its_erasure(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        south, west = await two_owners(mesh, IMAGES)
        await exchange(south, west)
        await correct(west, {PATIENT_ID: "4711"}, south)
        await west.service.erasures.erase(STUDY, "other", confirmed=True)
        await pass_a_week(west, monkeypatch)
        await store(west, "CT1", LATE)
        await exchange(south)
        await settle(west, south)
        assert not south.service.ownership.co_owners(STUDY)
        assert shown(south, PATIENT_ID) == {"7"}


async def test_a_co_owners_correction_undoes_no_confirmed_change(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        south, west = await two_owners(mesh, IMAGES)
        await correct(west, {PATIENT_ID: "8"}, south)
        await correct(south, {PATIENT_ID: "8"}, west)
        identities = south.service.decisions.identities
        change = ConfirmedChange(
            study_uid=STUDY,
            old=StudyPatient("8", "", ANNA, "19700214"),
            old_sex="",
            new=StudyPatient("7", "", ANNA, "19700214"),
            new_sex="",
            source=("hl7", "RIS", ""),
            by="staff",
            at_us=1,
            linked_us=1,
            earlier_corrections=identities.count_decisions(STUDY),
        )
        await correct(south, {PATIENT_ID: "7"}, west)
        assert not identities.is_undone(change)
        await correct(south, {PATIENT_ID: "8"}, west)
        assert identities.is_undone(change)
