"""Orders for the tables of the model's tests."""

from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.placed_orders import OrderNumbers, PlacedOrder
from meshpacs.node.worklist.practice_file import Source

ANNA = StudyPatient("4711", "", "Muster^Anna", "19700101")


def placed(uid, accession="A1", *, cancelled=False, **numbers):
    """An examination of the order P1, placed on 1 January 2027 for the last day of that month."""
    return PlacedOrder(
        name=uid,
        source=Source("hl7", "RIS"),
        numbers=OrderNumbers(**{"placer": "P1"} | numbers),
        patient=ANNA,
        accession=accession,
        study_uid=uid,
        date="20270131",
        description="Knee",
        details={},
        received_s=1_798_761_600,
        cancelled=cancelled,
    )


LEFT, RIGHT = placed("1.1", service="K", side="left"), placed("1.2", service="K", side="right")
