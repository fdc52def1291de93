"""Data sets and statuses of storage commitment (PS3.4 J.3, PS3.7 10.1), compared with pydicom."""

import io

import pydicom
import pytest
from pydicom.dataset import Dataset
from pydicom.filewriter import write_dataset

from meshpacs.common.instances import InstanceReference
from meshpacs.common.limits import MAX_COMMITMENT_BYTES, MAX_COMMITMENT_INSTANCES
from meshpacs.common.structs import replace
from meshpacs.dataset.encoding import DataSetLimits, MalformedIdentifier, OversizedIdentifier
from meshpacs.dataset.uids import STORAGE_COMMITMENT, Service, service_of
from meshpacs.dicom.protocol import storage_commitment
from meshpacs.dicom.protocol.storage_commitment import (
    ALL_COMMITTED,
    FAILURES_EXIST,
    CommitmentReport,
    CommitmentRequest,
    action_request,
    check_action,
    check_event_report,
    event_report_request,
    read_commitment_report,
    read_commitment_request,
    write_commitment_report,
    write_commitment_request,
)

CT = "1.2.840.10008.5.1.4.1.1.2"
ONE, TWO, THREE = (InstanceReference(CT, f"1.2.3.{number}") for number in (1, 2, 3))
ACTION, EVENT = action_request(1), event_report_request(1, ALL_COMMITTED)


def item(reference: InstanceReference, reason: int | None = None) -> Dataset:
    made = Dataset()
    made.ReferencedSOPClassUID = reference.sop_class
    made.ReferencedSOPInstanceUID = reference.sop_uid
    if reason is not None:
        made.FailureReason = reason
    return made


def request_data(*references: InstanceReference, uid: str = "1.2.9") -> Dataset:
    made = Dataset()
    made.TransactionUID = uid
    made.ReferencedSOPSequence = [item(reference) for reference in references]
    return made


def encoded(made: Dataset, *, explicit: bool = True, undefined: bool = False) -> bytes:
    out = pydicom.filebase.DicomBytesIO()
    out.is_little_endian, out.is_implicit_VR = True, not explicit
    if undefined:
        made["ReferencedSOPSequence"].is_undefined_length = True
        for each in made.ReferencedSOPSequence:
            each.is_undefined_length_sequence_item = True
    write_dataset(out, made)
    return out.getvalue()


def decoded_by_pydicom(data: bytes, *, explicit: bool) -> Dataset:
    read = pydicom.filereader.read_dataset(
        io.BytesIO(data), is_implicit_VR=not explicit, is_little_endian=True
    )
    return Dataset(read)


def test_storage_commitment_is_a_service_of_its_own() -> None:
    assert service_of(STORAGE_COMMITMENT) is Service.COMMIT


@pytest.mark.parametrize("explicit", [True, False])
@pytest.mark.parametrize("undefined", [True, False])
def test_a_request_is_read_in_its_order_without_duplicates(
    *, explicit: bool, undefined: bool
) -> None:
    made = request_data(TWO, ONE, TWO)
    made.StorageMediaFileSetID = "DISC 7"  # ignored
    data = encoded(made, explicit=explicit, undefined=undefined)
    assert read_commitment_request(data, explicit=explicit) == CommitmentRequest(
        "1.2.9", (TWO, ONE)
    )


@pytest.mark.parametrize("explicit", [True, False])
def test_pydicom_decodes_our_requests(*, explicit: bool) -> None:
    data = write_commitment_request(CommitmentRequest("1.2.9", (ONE, TWO)), explicit=explicit)
    assert decoded_by_pydicom(data, explicit=explicit) == request_data(ONE, TWO)
    assert read_commitment_request(data, explicit=explicit) == CommitmentRequest(
        "1.2.9", (ONE, TWO)
    )


@pytest.mark.parametrize(
    ("missing", "words"),
    [
        ("TransactionUID", "Transaction UID"),
        ("ReferencedSOPSequence", "Referenced SOP Sequence"),
        ("ReferencedSOPClassUID", "Referenced SOP Class UID"),
        ("ReferencedSOPInstanceUID", "Referenced SOP Instance UID"),
    ],
)
def test_the_error_names_a_missing_attribute(missing: str, words: str) -> None:
    made = request_data(ONE)
    del (made if missing in made else made.ReferencedSOPSequence[0])[missing]
    with pytest.raises(MalformedIdentifier, match=words):
        read_commitment_request(encoded(made), explicit=True)


def test_an_empty_or_malformed_request_is_refused() -> None:
    for bad in (
        encoded(request_data()),
        encoded(request_data(ONE))[:-3],
        b"\x08\0\x95\x11UI\4\0a\nb\0",
    ):
        with pytest.raises(MalformedIdentifier):
            read_commitment_request(bad, explicit=True)
    long = write_commitment_request(CommitmentRequest("1.2." + "3" * 125, (ONE,)), explicit=True)
    with pytest.raises(MalformedIdentifier, match="Transaction UID"):
        read_commitment_request(long, explicit=True)


def test_the_number_of_instances_and_the_size_are_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(storage_commitment, "BOUNDS", DataSetLimits(MAX_COMMITMENT_BYTES, 100, 3))
    assert (
        len(
            read_commitment_request(
                encoded(request_data(ONE, TWO, THREE)), explicit=True
            ).references
        )
        == 3
    )
    with pytest.raises(OversizedIdentifier, match="3 items"):
        read_commitment_request(
            encoded(request_data(ONE, TWO, THREE, InstanceReference(CT, "1.4"))), explicit=True
        )
    with pytest.raises(OversizedIdentifier):
        read_commitment_request(bytes(MAX_COMMITMENT_BYTES + 1), explicit=True)


def test_the_size_limit_suffices_for_the_most_instances_with_the_longest_uids() -> None:
    most, some = MAX_COMMITMENT_INSTANCES, 500
    references = tuple(
        InstanceReference("1.2." + "8" * 60, f"1.2.{number:060d}") for number in range(some)
    )
    asked = write_commitment_request(CommitmentRequest("1.2.9", references), explicit=False)
    failed = write_commitment_report(
        CommitmentReport("1.2.9", (), tuple((r, 1) for r in references)), explicit=False
    )
    assert len(asked) * most // some < len(failed) * most // some <= MAX_COMMITMENT_BYTES
    assert read_commitment_request(asked, explicit=False).references == references


@pytest.mark.parametrize("explicit", [True, False])
def test_a_report_has_only_the_sequences_that_are_not_empty(*, explicit: bool) -> None:
    whole = CommitmentReport("1.2.9", (ONE, TWO), retrieve_title="MESHPACS")
    partly = CommitmentReport("1.2.9", (ONE,), ((TWO, 0x0112), (THREE, 0x0119)), "MESHPACS")
    nothing = CommitmentReport("1.2.9", (), ((ONE, 0x0131),), "MESHPACS")
    assert [each.event_type for each in (whole, partly, nothing)] == [
        ALL_COMMITTED,
        FAILURES_EXIST,
        FAILURES_EXIST,
    ]
    expected = request_data(ONE)
    expected.RetrieveAETitle = "MESHPACS"
    expected.FailedSOPSequence = [item(TWO, 0x0112), item(THREE, 0x0119)]
    assert (
        decoded_by_pydicom(write_commitment_report(partly, explicit=explicit), explicit=explicit)
        == expected
    )
    for report in (whole, partly):
        assert (
            read_commitment_report(
                write_commitment_report(report, explicit=explicit), explicit=explicit
            )
            == report
        )
    read = read_commitment_report(
        write_commitment_report(nothing, explicit=explicit), explicit=explicit
    )
    assert read == replace(nothing, retrieve_title="")


def test_a_report_without_a_failure_reason_is_refused() -> None:
    made = Dataset()
    made.TransactionUID = "1.2.9"
    made.FailedSOPSequence = [item(ONE)]
    with pytest.raises(MalformedIdentifier, match="Failure Reason"):
        read_commitment_report(encoded(made), explicit=True)


@pytest.mark.parametrize(
    ("change", "status"),
    [
        ({}, None),
        ({"requested_sop_class": "1.2.3"}, 0x0118),
        ({"requested_sop_uid": "1.2.3"}, 0x0112),
        ({"action_type": 2}, 0x0123),
        ({"has_data": False}, 0x0114),
    ],
)
def test_an_invalid_action_is_refused_with_the_status_of_the_standard(
    change: dict[str, object], status: int | None
) -> None:
    assert check_action(replace(ACTION, **change), STORAGE_COMMITMENT) == status  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("change", "status"),
    [
        ({}, None),
        ({"event_type": 2}, None),
        ({"sop_class": "1.2.3"}, 0x0118),
        ({"sop_uid": "1.2.3"}, 0x0112),
        ({"event_type": 3}, 0x0113),
        ({"has_data": False}, 0x0114),
    ],
)
def test_an_invalid_event_report_is_refused_with_the_status_of_the_standard(
    change: dict[str, object], status: int | None
) -> None:
    assert check_event_report(replace(EVENT, **change), STORAGE_COMMITMENT) == status  # type: ignore[arg-type]
