"""The digests of received reports are stored, so no release may change them."""

import pytest

from meshpacs.features.practice_software.hl7.codec import parse
from meshpacs.features.practice_software.hl7.sent_reports import read_reports
from meshpacs.features.practice_software.hl7.services import Triage
from meshpacs.node.worklist.practice_file import name_for
from tests.features.practice_software.hl7.messages import ANNA, message, segment


@pytest.mark.parametrize(
    ("kind", "values", "pinned"),
    [
        ("ORU^R01", {2: "P1", 4: "K", 25: "F"}, "12d4e1f85e26996b63fbbbee31496f01"),
        (
            "ORU^R01",
            {2: "P1", 22: "202601011000+0000", 25: "C"},
            "5a6d879f961f4800aa9270f1e7b98b9f",
        ),
        ("MDM^T02", {12: "D"}, "70c1aabc923f426b73fb7a7bb1da70c1"),
        ("MDM^T08", {12: "D"}, "1ae8efeb53a5f80eeac776495a88a119"),
        ("MDM^T11", {12: "D"}, "17c06f2c93f36c3d0426f7a9100a8510"),
    ],
)
def test_a_report_has_the_digests_that_0_5_0_gave_it(kind, values, pinned):
    about = segment("OBR" if kind == "ORU^R01" else "TXA", values)
    sent = message(kind, ANNA, about, "OBX|1|TX|||Text", at="202601011200+0000")
    (report,) = read_reports(parse(sent.encode()), "", Triage(), 2e9)
    ending = report.ending(report.document)
    assert name_for(report.key, report.ended_document, report.document_uid("1.1"), ending) == pinned
