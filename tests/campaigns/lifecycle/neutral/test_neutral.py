"""A sample of the neutral events changes nothing, and a fix that is taken back is found."""

from unittest.mock import AsyncMock

import pytest

from meshpacs.archive import archive
from meshpacs.archive.erased_instances import ErasedInstances
from meshpacs.archive.index import report_needs
from meshpacs.archive.index.absent_records import AbsentRecords
from meshpacs.features.reports import set_up
from meshpacs.node.disk_space import old_studies
from meshpacs.node.local_ids.local_patients import LocalPatients
from meshpacs.node.replication.attendances import Attendances
from tests.campaigns.lifecycle.neutral.comparison import Comparison

pytestmark = [pytest.mark.timeout(300), pytest.mark.slow]


@pytest.mark.parametrize(
    ("seed", "events"),
    [(3, ("free_space", "undo_erasure")), (2, ("free_space", "restart"))],
    ids=["one organisation", "separate practices"],
)
def test_a_neutral_event_changes_nothing(tmp_path, seed, events):
    comparison = Comparison(tmp_path, seed)
    for event in events:
        assert not comparison.differences(event), f"--seed {seed} --only {event}"


TAKEN_BACK = {
    "free_space": (3, (AbsentRecords, "matching", lambda *_: []), "ARCHIVE | study: "),
    "free_space, unread": (3, (archive, "keep_if_unread", lambda *_: None), "| all unread | "),
    "free_space, reopened": (3, (old_studies, "MAX_KEPT_UNREAD", 0), "| all unread | "),
    "undo_erasure": (3, (ErasedInstances, "_versions", lambda *_: {}), "to do: "),
    "close_for_night": (3, (set_up, "needs_to_state", AsyncMock(return_value=())), " Unread"),
    "close_for_week": (
        3, (Attendances, "is_likely_closed", Attendances.is_stop_believed), "status: C001",
    ),
    "save_measurement": (3, (report_needs, "NOTES", {"no", "modality"}), "| ours | page | study: "),
    "unidentified_brings_cd": (
        3, (LocalPatients, "_outside_placeholders", AsyncMock(return_value=set())), "Unknown^Male",
    ),
}  # fmt: skip
"""By event: a seed, the patch that takes a fix back, and a part of the difference."""


@pytest.mark.release
@pytest.mark.parametrize("event", TAKEN_BACK)
def test_a_fix_that_is_taken_back_is_found(tmp_path, monkeypatch, event):
    seed, fault, expected = TAKEN_BACK[event]
    monkeypatch.setattr(*fault)
    differences = Comparison(tmp_path, seed).differences(event.partition(",")[0])
    assert any(expected in difference for difference in differences), differences
