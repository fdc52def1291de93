"""The time by which deleted images leave a backup."""

import pytest

from meshpacs.common.ids import DAY_S, SECOND
from meshpacs.operation.backup import pruning
from meshpacs.operation.backup.folder import BackupRecord
from meshpacs.operation.backup.pruning import with_time


@pytest.mark.parametrize(
    ("boot", "clock_days", "counted_s"),
    [
        ("same", 365, 500),
        ("same", 5, 500),
        ("same", -365, 500),
        ("other", 365, 600),
        ("other", -365, 600),
        ("other", 7, 7 * DAY_S),
        ("", 365, 0),
    ],
)
def test_a_clock_that_jumps_does_not_count(monkeypatch, boot, clock_days, counted_s):
    monkeypatch.setattr(pruning, "uptime", lambda: (boot, 600))
    previous = BackupRecord("", made_us=10**15, boot="same", uptime_s=100, counted_s=40)
    record = BackupRecord("", made_us=10**15 + clock_days * DAY_S * SECOND)
    assert with_time(record, previous).counted_s == 40 + counted_s
