"""A report is filed only if exactly one study of its patient fits."""

import pytest

from meshpacs.common.structs import replace
from meshpacs.features.practice_software.model.study_choice import (
    Ambiguous,
    AwaitsImages,
    Candidate,
    Certain,
    Clues,
    Doubt,
    OtherPatient,
    choose_study,
    may_file,
)
from meshpacs.node.worklist.placed_orders import OrderNumbers
from tests.features.practice_software.model.placed import ANNA, LEFT, RIGHT, placed


def study(uid="1.1", accession="A1", **more):
    return Candidate(uid=uid, accession=accession, **more)


def report(*orders, sent=None, **more):
    return Clues(sent=sent or OrderNumbers(accession="A1"), orders=orders, **more)


ONE, TWO, STRANGER = [study()], [study(), study("1.2")], [study(is_of_patient=False)]
FIRST, SECOND, SEVERAL = Certain("1.1"), Certain("1.2"), Ambiguous(Doubt.SEVERAL_EXAMINATIONS)
OF_RIGHT, BY_UID = (
    OrderNumbers(accession="A1", side="right"),
    OrderNumbers(accession="A1", study_uid="1.2"),
)
NAMED, CANCELLED = frozenset({"1.1"}), replace(RIGHT, cancelled=True)
STEPS = placed("1.1", step="R1 S1"), placed("1.2", step="R2 S1")

CHOICES = {
    "accession number": (report(), ONE, FIRST),
    "order number as accession number": (report(sent=OrderNumbers("A1", "F1")), ONE, FIRST),
    "no images": (report(), [], AwaitsImages()),
    "two studies": (report(), TWO, SEVERAL),
    "UID": (report(sent=BY_UID), TWO, SECOND),
    "UID without images": (report(sent=BY_UID), ONE, AwaitsImages(NAMED)),
    "UID against accession number": (report(sent=BY_UID), [*ONE, study("1.2", "A2")], SEVERAL),
    "another patient": (report(), STRANGER, OtherPatient(NAMED)),
    "another patient, chosen": (report(chosen="1.1"), STRANGER, OtherPatient(NAMED)),
    "another patient, too": (report(), [*STRANGER, study("1.2")], SECOND),
    "chosen": (report(chosen="1.2", filed="1.1"), TWO, SECOND),
    "chosen earlier": (report(chosen_earlier="1.2"), [study("1.2", "")], SECOND),
    "chosen earlier, another fits": (report(chosen_earlier="1.2"), TWO, SEVERAL),
    "document number": (report(filed="1.2"), TWO, SECOND),
    "document number alone": (report(sent=OrderNumbers(), filed="1.1"), ONE, FIRST),
    "document number against UID": (report(sent=BY_UID, filed="1.1"), TWO, SECOND),
    "side": (report(LEFT, RIGHT, sent=OF_RIGHT), TWO, SECOND),
    "step": (report(*STEPS, sent=OrderNumbers("P1", step="R2")), TWO, SECOND),
    "one of two sides is here": (report(LEFT, RIGHT), ONE, SEVERAL),
    "neither side is here": (report(LEFT, RIGHT), [], SEVERAL),
    "news about both": (report(LEFT, RIGHT, needs_study=False), [], AwaitsImages()),
    "other side ordered": (report(LEFT, sent=OF_RIGHT), ONE, Ambiguous(Doubt.OTHER_SIDE)),
    "other side ordered, no images": (report(LEFT, sent=OF_RIGHT), [], AwaitsImages()),
    "other side ordered, chosen": (report(LEFT, sent=OF_RIGHT, chosen="1.1"), ONE, FIRST),
    "other side examined": (report(sent=OF_RIGHT), [study(side="left")], AwaitsImages()),
    "cancelled beside another": (report(LEFT, CANCELLED), ONE, FIRST),
    "cancelled afterwards": (report(CANCELLED), ONE, FIRST),
    "two examinations": (report(LEFT, placed("1.1")), ONE, Certain("1.1", is_alone=False)),
    "wrong entry": (report(LEFT), [study(is_wrong_entry=True)], AwaitsImages()),
    "wrong entry, withdrawal": (report(withdraws=True), [study(is_wrong_entry=True)], FIRST),
    "old import": (report(RIGHT), [study(is_old_import=True)], AwaitsImages()),
    "old import with the order's UID": (report(LEFT), [study(is_old_import=True)], FIRST),
    "referral beside images": (report(), [*ONE, study("1.2", has_only_attachments=True)], FIRST),
    "referral alone": (report(), [study(has_only_attachments=True)], FIRST),
}


@pytest.mark.parametrize(("clues", "studies", "choice"), CHOICES.values(), ids=CHOICES)
def test_a_report_gets_its_study_or_the_reason_why_not(clues, studies, choice):
    assert choose_study(clues, studies) == choice


def test_studies_are_sought_by_the_numbers_of_the_report_and_its_orders():
    clues = report(LEFT, sent=OrderNumbers("P1"), chosen="2", filed="3")
    assert (clues.uids, clues.accessions) == ({"1.1", "2"}, {"A1", "P1"})


@pytest.mark.parametrize(
    ("sent", "issuer", "is_filed"),
    [
        ({"patient_name": "MUSTER^ANNA"}, "NORTH", True),
        ({"birth_date": ""}, "NORTH", True),
        ({"patient_name": "Muster^Berta"}, "NORTH", False),
        ({"patient_name": "", "birth_date": ""}, "NORTH", False),
        ({"number": "4712"}, "NORTH", False),
        ({"issuer": "RIS"}, "NORTH", True),
        ({"issuer": "RIS", "birth_date": ""}, "NORTH", False),
        ({"issuer": "RIS"}, "SOUTH", False),
    ],
)
def test_a_report_waits_if_its_patient_is_in_doubt(sent, issuer, is_filed):
    stored = replace(ANNA, issuer=issuer)
    assert may_file(sent=replace(ANNA, **sent), stored=stored, own_issuer="NORTH") is is_filed
