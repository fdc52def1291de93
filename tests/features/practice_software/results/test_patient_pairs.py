"""Results follow the manual's table of pairs."""

import pytest

from tests.dicom.scp.test_mpps import today
from tests.features.practice_software.results.practice import practice_at
from tests.patient_pairs import PAIRS, keywords


@pytest.mark.expensive
@pytest.mark.filterwarnings("ignore:Invalid value for VR DA")
@pytest.mark.parametrize(
    "pair", [e for e in PAIRS if e.one.number == e.other.number], ids=lambda pair: pair.reason
)
async def test_a_result_waits_if_its_id_may_be_another_patients(tmp_path, pair):
    async with practice_at(tmp_path) as practice:
        await practice.listen()
        await practice.order("1.9")
        await practice.store("1.1", StudyDate="20190101", **keywords(pair.one))
        await practice.store("1.2", StudyDate=today(), **keywords(pair.other))
        unsent = await practice.settle()
        is_sent = pair.prior == "certain"
        assert (unsent, len(practice.messages)) == (([], 1) if is_sent else (["refused"], 0))
