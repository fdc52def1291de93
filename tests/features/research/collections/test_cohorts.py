"""A released study is withdrawn when it gets another patient, and only then."""

import hmac

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.features.research.collections.state import Original
from meshpacs.node.corrections.patient_corrections import typed_values
from tests.features.research.collections.lab import ct, store
from tests.node.whole_nodes import local_mesh

STUDY, KEY = "1.2.826.0.1.1", b"k" * 32


@pytest.fixture
async def north(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield await mesh.founder("North", issuer="NORTH")


def stored_by_0_4_0(patient):
    """The original of a study as earlier releases have stored it."""
    digest = hmac.digest(KEY, b"meshpacs/original/1\0" + patient.encode(), "sha256")[:16]
    return Original(STUDY, digest, b"", frozenset())


def has_changed(node, original):
    return node.service.collections.shared.has_changed(original, KEY)


@pytest.mark.parametrize("issuer", ["", "NORTH", "RIS"])
async def test_a_stored_digest_stays_valid_before_and_after_a_report(north, issuer):
    await store(north, ct(1, "A", IssuerOfPatientID=issuer))
    original = stored_by_0_4_0("ID77A|19610203" + f"^^^{issuer}" * bool(issuer))
    assert not has_changed(north, original)
    await north.service.reports.sign(STUDY, "No finding.", signer="Doctor")
    assert not has_changed(north, original)
    await north.service.change_settings({"dicom.issuer": "RENAMED"})
    assert not has_changed(north, original)


@pytest.mark.parametrize(
    ("patient_id", "born"), [("ID77B", None), ("ID77A^^^SOUTH", None), (None, "1990-01-01")]
)
async def test_a_correction_to_another_person_withdraws_a_reported_study(north, patient_id, born):
    await store(north, ct(1, "A"))
    await north.service.reports.sign(STUDY, "No finding.", signer="Doctor")
    values = typed_values(None, patient_id, born, None)
    await north.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
    for patient in ("ID77A|19610203", "ID77A|19610203^^^NORTH"):
        assert has_changed(north, stored_by_0_4_0(patient))


@pytest.mark.parametrize("is_one_person", [False, True])
async def test_a_study_with_two_patient_ids_is_neither_eligible_nor_published(north, is_one_person):
    await store(north, ct(1, "A"), ct(1, "B", series=2), ct(2, "A"), ct(3, "B"))
    others = ["1.2.826.0.1.2", "1.2.826.0.1.3"]
    if is_one_person:
        await north.service.match_decisions.decide(*others, "staff", same=True)
    assert [*north.service.collections.sources.cohorts.eligible([STUDY, *others])] == others
    with pytest.raises(LocalFault, match="a pseudonym needs one identity"):
        await north.service.publishing.outline(STUDY)
