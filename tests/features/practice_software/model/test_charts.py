"""What becomes of a result in a chart, and which results only staff may send."""

import pytest

from meshpacs.common.structs import replace
from meshpacs.features.practice_software.model import charts
from meshpacs.features.practice_software.model.charts import Fate, Filed, Provenance, StudyNow
from meshpacs.features.practice_software.model.results import Channel, OrderReference
from meshpacs.node.decisions.resolver import WRONG_PATIENT
from tests.features.practice_software.model.placed import ANNA

MISFILED = min(WRONG_PATIENT)


@pytest.mark.parametrize(
    ("report", "study", "fate"),
    [
        ("", StudyNow([ANNA]), Fate.STAYS),
        ("", StudyNow([], has_images=False), Fate.STAYS),
        ("", StudyNow([replace(ANNA, patient_name="Neu^Anna")]), Fate.STAYS),
        ("", StudyNow([replace(ANNA, number="4712")]), Fate.WITHDRAWN),
        ("", StudyNow([ANNA], is_wrong_entry=True), Fate.WITHDRAWN),
        ("", StudyNow([], MISFILED, has_images=False), Fate.WITHDRAWN),
        ("", StudyNow([], "requested", has_images=False), Fate.FORGOTTEN),
        ("2.1", StudyNow([ANNA], MISFILED), Fate.WITHDRAWN),
        ("2.1", StudyNow([ANNA], MISFILED, left=["2.1"]), Fate.STAYS),
    ],
)
def test_only_a_decision_ends_a_result(report, study, fate):
    filed = Filed("id", Channel.HL7, "1.1", report, OrderReference(), ANNA, "A1")
    assert charts.fate_of(filed, study) is fate


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        ("", ""),
        ("is_name_doubtful", charts.OTHER_GIVEN_NAME),
        ("is_name_doubtful is_released", ""),
        ("is_id_shared is_released", charts.ID_OF_ANOTHER),
        ("is_id_shared is_known", ""),
        ("is_wrong_entry is_ordered", charts.WRONG_ENTRY),
        ("is_wrong_entry is_released", ""),
        ("was_withdrawn is_ordered", charts.REASSIGNED),
        ("awaits_new_id is_ordered", charts.NEW_ID),
        ("is_reassigned", charts.REASSIGNED),
        ("is_reassigned is_ordered", ""),
        ("is_from_elsewhere", charts.FROM_ELSEWHERE),
        ("is_from_elsewhere is_known", ""),
    ],
)
def test_a_result_waits_while_its_patient_is_in_doubt(facts, reason):
    values = dict.fromkeys(Provenance.__struct_fields__, False) | dict.fromkeys(facts.split(), True)
    assert charts.reason_to_wait(Provenance(**values)) == reason


def test_a_result_repeats_the_values_that_its_order_has_given():
    order = OrderReference(details={"version": "2.3", "charset": ""})
    assert [order.repeated(key, "default") for key in order.details] == ["2.3", "default"]
