"""A sender's unchanged message means the same patient, time and kind of order after an update."""

import time

import pytest

from tests.features.practice_software.hl7.messages import ANNA, message, order


def appointment(event, *more, start="203707010930", pid=ANNA, **header):
    return message(f"SIU^{event}", f"SCH|S1||||||||||^^^{start}", pid, *more, **header)


@pytest.fixture
def _central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("_central_europe")
@pytest.mark.parametrize(
    ("sent", "start", "local"),
    [
        ("202601011200+0100", "203707010930", "093000"),
        ("202607011200+0200", "203701310930", "093000"),
        ("202601011200+0100", "203707010930+0100", "103000"),
        ("202601011200+0200", "203701310930", "083000"),
        ("202613011200+0100", "203707010930", "093000"),
    ],
)
async def test_a_change_of_the_clocks_moves_no_appointment(clinic, sent, start, local):
    await clinic.accept(order(obr={27: f"^^^{start}"}, at=sent))
    await clinic.accept(appointment("S12", "AIS|1||CT", start=start, at=sent))
    assert [each.time for each in clinic.entries()] == [local, local]
