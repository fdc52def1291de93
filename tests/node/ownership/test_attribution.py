"""Whose instance it is that an AE has sent."""

from itertools import product

import pytest

from meshpacs.common.instances import InstanceEntry
from meshpacs.node.ownership.attribution import Arrival, Attribution, Sender, attribute

STORAGE = "1.2.840.10008.5.1.4.1.1."
OWN, COPY, ADDITION, UNDECIDED, DOUBTFUL, MISFILED = Attribution
MODALITY, LIKELY_MODALITY, LIKELY_WORKSTATION, WORKSTATION, SHARED = Sender
CT, PET, CAPTURE, GRABBED = ("2", "CT"), ("128", "PT"), ("7", "CT"), ("7.4", "ES")
RESULTS = CAPTURE, ("88.22", "SR"), ("11.1", "PR"), ("66.4", "SEG"), ("104.1", "OT")
FLAGS = "is_known", "is_derived", "is_recent", "repeats_acquisition"
ANY_FLAGS = [dict(zip(FLAGS, each, strict=True)) for each in product((False, True), repeat=4)]
UNKNOWN = {"has_other_owner": False, "modalities": frozenset()}


def attributed(kind, sender, **facts):
    """By default, a new instance for another clinic's CT."""
    entry = InstanceEntry("1", STORAGE + kind[0], "2", kind[1], "", 0, bytes(32))
    usual = {
        "is_own_study": False,
        "is_misfiled": False,
        "is_withdrawn": False,
        "has_other_owner": True,
        "modalities": frozenset({"CT"}),
    }
    return attribute(Arrival(entry=entry, sender=sender, **usual | ANY_FLAGS[0] | facts))


def test_everything_in_an_own_study_is_own():
    for kind, sender, flags in product((CT, *RESULTS), Sender, ANY_FLAGS):
        assert attributed(kind, sender, is_own_study=True, **flags) is OWN


def test_an_image_of_a_modality_is_own_whatever_its_type_and_even_if_its_copy_is_here():
    for kind, flags in product((CT, PET, GRABBED), ANY_FLAGS):
        assert attributed(kind, MODALITY, **flags) is OWN


def test_an_image_of_an_unknown_ae_is_own_unless_it_is_derived_from_the_copys_acquisition():
    reformat = {"is_derived": True, "repeats_acquisition": True, "is_known": False}
    for flags in ANY_FLAGS:
        expected = ADDITION if reformat.items() <= flags.items() else OWN
        assert attributed(CT, LIKELY_MODALITY, **flags) is expected


def test_a_doubtful_sender_returns_old_images_but_may_have_acquired_recent_ones():
    assert attributed(CT, LIKELY_WORKSTATION, is_known=True) is COPY
    assert attributed(CT, LIKELY_WORKSTATION, is_known=True, is_recent=True) is OWN
    assert attributed(CT, WORKSTATION, is_known=True, is_recent=True) is COPY
    restricted = {"is_known": True, "is_recent": True, "is_withdrawn": True}
    assert attributed(CT, LIKELY_WORKSTATION, **restricted) is DOUBTFUL
    assert attributed(CT, WORKSTATION, **restricted) is COPY


def test_a_result_of_any_sender_is_an_addition_once_its_study_is_known():
    for kind, sender in product(RESULTS, Sender):
        assert attributed(kind, sender) is ADDITION
        assert attributed(kind, sender, is_known=True) is COPY
        assert attributed(kind, sender, **UNKNOWN) is UNDECIDED


@pytest.mark.parametrize(
    ("kind", "facts", "of_workstation", "of_shared_ae"),
    [
        (CT, {"is_known": True}, COPY, COPY),
        (CT, {"is_derived": True}, ADDITION, ADDITION),
        (CT, {}, OWN, ADDITION),
        (CT, {"is_recent": True}, OWN, OWN),
        (CT, {"is_recent": True, "is_derived": True}, OWN, ADDITION),
        (CT, {"is_recent": True, "repeats_acquisition": True}, ADDITION, ADDITION),
        (PET, {"is_derived": True}, OWN, OWN),
        (CT, {"modalities": frozenset()}, ADDITION, ADDITION),
        (CT, UNKNOWN, OWN, OWN),
        (CT, UNKNOWN | {"is_derived": True}, OWN, UNDECIDED),
    ],
)
def test_an_image_of_a_workstation_is_own_only_if_it_may_be_an_acquisition(
    kind, facts, of_workstation, of_shared_ae
):
    assert attributed(kind, WORKSTATION, **facts) is of_workstation
    assert attributed(kind, SHARED, **facts) is of_shared_ae


def test_without_a_copy_a_result_follows_a_note_unless_it_may_begin_an_examination():
    facts = {"is_withdrawn": True, "modalities": frozenset()}
    assert attributed(CAPTURE, LIKELY_MODALITY, **facts) is ADDITION
    assert attributed(CAPTURE, MODALITY, **facts) is UNDECIDED
    assert attributed(("88.67", "SR"), LIKELY_MODALITY, **facts) is UNDECIDED
    assert attributed(("481.1", "RTIMAGE"), MODALITY, **facts) is OWN


def test_a_document_that_a_modality_sends_to_two_nodes_does_not_become_a_copy():
    facts = {"is_known": True, "modalities": frozenset()}
    assert attributed(("104.1", "ECG"), MODALITY, **facts) is UNDECIDED


def test_a_known_instance_with_our_id_is_own_unless_its_sender_has_got_the_study():
    relabelled = {"is_known": True, "is_relabelled": True}
    for kind in (CT, *RESULTS):
        assert attributed(kind, LIKELY_WORKSTATION, **relabelled) is OWN
        assert attributed(kind, WORKSTATION, **relabelled) is COPY
        assert attributed(kind, LIKELY_WORKSTATION, **relabelled, is_withdrawn=True) is COPY
