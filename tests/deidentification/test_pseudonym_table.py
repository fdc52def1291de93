"""The table never shows two people as one, and is safe in a spreadsheet."""

import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.deidentification.pseudonym_table import Sighting, table_file, table_rows
from tests.deidentification.samples import KEY


def seen(study="1.1", number="7", name="Müller^Eva", born="19610203", issuer=""):
    return Sighting(study, PatientId(number, issuer), name, born, PatientId(number, issuer))


@pytest.mark.parametrize(
    ("other", "remarks"),
    [
        (seen("1.2", name="MUELLER^EVA^^Dr."), [()]),
        (seen("1.2", name="^", born=""), [()]),
        (seen("1.2", name="Bela^B", issuer="SOUTH"), [(), ()]),
        (seen("1.2", name="Müller^Ida"), [("two_people_one_id",)] * 2),
        (seen("1.2", born="19900101"), [("two_people_one_id",)] * 2),
        (seen(number="8"), [("one_study_two_ids",)] * 2),
    ],
)
def test_each_person_has_a_row_and_doubtful_ids_have_a_remark(other, remarks):
    assert [row.remarks for row in table_rows(KEY, [seen(), other])] == remarks


def test_a_spreadsheet_neither_runs_nor_changes_a_value():
    file = table_file(table_rows(KEY, [seen(number="007", name="=A1;@B")]))
    assert file.splitlines()[1].startswith(b""""'007","","'=A1;'@B",""")
