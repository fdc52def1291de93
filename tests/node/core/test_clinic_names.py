"""A typed name or id selects one clinic, and no choice of a name takes another's place."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.node.core.clinic_names import find_clinic

SOUTH, WEST = NodeId(b"\xca\xfe" * 16), NodeId(b"\xbb" * 32)


@pytest.mark.parametrize(
    "typed", [" clinic  SÜD", "cafe", "CAFECAFE", SOUTH.hex(), "Former name (cafecafe)"]
)
def test_a_name_or_an_id_selects_a_clinic(typed):
    assert find_clinic(typed, {SOUTH: "Clinic Süd", WEST: "West"}) == SOUTH


@pytest.mark.parametrize("name", ["south", "Cafe", "cafecafe", "South (cafecafe)"])
def test_a_name_that_looks_like_another_clinic_selects_neither(name):
    with pytest.raises(LocalFault, match=r"more than one member.*cafecafe.*") as refusal:
        find_clinic(name, {SOUTH: "South", WEST: name})
    assert "(bbbbbbbb" in refusal.value.mend


def test_a_whole_id_always_selects_its_clinic():
    assert find_clinic(SOUTH.hex(), {SOUTH: "South", WEST: SOUTH.hex()}) == SOUTH


@pytest.mark.parametrize("typed", ["cafecafe", SOUTH.hex(), "South (cafecafe)"])
def test_a_name_does_not_stand_in_for_the_id_of_an_absent_clinic(typed):
    with pytest.raises(LocalFault, match="does not match any member"):
        find_clinic(typed, {WEST: typed})


@pytest.mark.parametrize("typed", ["", "caf", "Soth"])
def test_a_refusal_lists_the_clinics(typed):
    with pytest.raises(LocalFault, match=r"South \(cafecafe\), West \(bbbbbbbb\)"):
        find_clinic(typed, {WEST: "West", SOUTH: "South"})
