"""The source, hours and speed of a migration."""

import time

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.features.migration.settings import Settings

MONDAY_NOON = time.mktime((2027, 1, 11, 12, 0, 0, 0, 0, -1))
HOUR = 3600


def test_hours_over_midnight_belong_to_the_day_on_which_they_begin():
    settings = Settings("OLD", hours=("mon-fri 19:00-06:00", "sun"))
    hours = [h for h in (-13, -11, 0, 7, 17, 18) if settings.is_open(MONDAY_NOON + h * HOUR)]
    assert hours == [-13, 7, 17]


def test_the_expected_time_counts_closed_hours_and_speed_limits():
    nights = Settings("OLD", hours=("19:00-05:00",), speed=("8 Mbit/s",))
    assert nights.seconds_for(15 * HOUR * 10**6, 10**9, MONDAY_NOON) == (7 + 24 + 5) * HOUR
    assert Settings("OLD").seconds_for(10**9, 100, MONDAY_NOON) == pytest.approx(10**7)


@pytest.mark.parametrize(
    "values",
    [
        {"source": "http://eva:secret@127.0.0.1/dicom-web"},
        {"source": "http://127.0.0.1/?key=secret"},
        {"source": "ftp://127.0.0.1/secret"},
        {"source": "http://127.0.0.1:secret"},
        {"source": "eva:secret@a-host-without-a-scheme"},
        {"source": "http://127.0.0.1", "secret": "secret\r\nX: y"},
        {"source": "http://127.0.0.1", "method": "get"},
        {"source": "OLD", "secret": "secret"},
        {"source": "OLD", "hours": ("at night",)},
        {"source": "OLD", "speed": ("fast",)},
        {"source": "OLD", "parallel": 0},
    ],
)
def test_a_wrong_value_is_refused_and_no_password_is_quoted(values):
    with pytest.raises(LocalFault) as refused:
        Settings(**values).check()
    assert "secret" not in str(refused.value) + repr(Settings("OLD", secret="secret"))
