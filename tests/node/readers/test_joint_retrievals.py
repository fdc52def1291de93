"""Retrievals by patient, when two clinics have stored images with one Study Instance UID."""

import io
from types import SimpleNamespace

import pydicom
import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
)
from meshpacs.dataset.uids import PATIENT_ROOT_GET, PATIENT_ROOT_MOVE
from meshpacs.dicom.scp import retrieved_studies
from meshpacs.dicom.scp.accepted_association import AcceptedAssociation
from meshpacs.dicom.scp.retrieved_studies import OTHER_ISSUER, limit_to_patient
from meshpacs.dicom.scp.sub_operations import CORRECTED, OF_OTHERS, RetrievalFailed
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.node.patients.person import patient_in
from meshpacs.node.replication.archive_watcher import ArchiveWatcher
from meshpacs.query.delivery import DeliveryOrder
from meshpacs.query.mixed_studies import SelectedPatient, patient_of
from tests.costs import sampled
from tests.dicom.running_server import PLAIN, running_server
from tests.dicom.scp.retrieving_client import connected, get
from tests.dicom.scp.test_c_get_move import move
from tests.dicom.scp.test_sub_operations import share, wait_for_sharers
from tests.node.fake_node_service import FakeNodeService
from tests.node.readers.practices import (
    ANNA,
    OTTO,
    STUDY,
    always_hidden_too,
    image,
    practices,
    receive,
    search,
)

ANA = "PatientName=Muster^Ana", ANNA[1]
IDA = "PatientName=Muster^Ida", ANNA[1]
UNKNOWN = ("PatientName=Unknown",)

pytestmark = pytest.mark.expensive


@pytest.fixture
async def three(tmp_path, hides):
    async with practices(tmp_path, hides=hides) as running:
        await running.change(running.west, browse=("*",))
        if hides:
            await running.block_nobody(running.west)
        yield running


async def retrieve(node, patient_id, issuer, **options):
    keys = [(PATIENT_ID, (patient_id,)), (ISSUER_OF_PATIENT_ID, (issuer,))]
    async with connected(node.service, issuer=node.context.config.config.issuer) as requestor:
        return await get(requestor, keys, level=Level.PATIENT, root=PATIENT_ROOT_GET, **options)


async def finds_nothing(node, patient_id, issuer):
    """Whether a C-GET sends nothing. Non-partners get no ID, so with them it asks for the name."""
    result = await retrieve(node, patient_id, issuer)
    status = 0xA702 if node.context.non_partners() else 0
    return (result.end.status, result.instances) == (status, {})


async def look_up(node, *patient):
    """Non-partners get no Patient ID, so a clinic that hides finds theirs only after the name."""
    if node.context.non_partners():
        assert (await search(node, *patient)).matches


async def retrieved(node, patient_id, issuer):
    """The instances that a successful C-GET of a patient sends."""
    result = await retrieve(node, patient_id, issuer)
    assert result.end.status == 0, result.end.comment
    return {*result.instances}


async def move_to_shared_ae(west, sharer):
    """Move West's patient to another member's AE; returns the result, and what has arrived."""
    keys, viewer = [(PATIENT_ID, ("Muster-7",))], FakeNodeService()
    async with (
        running_server(viewer, "VIEWER") as server,
        connected(west.service, pairs=((PATIENT_ROOT_MOVE, PLAIN),), issuer="WEST") as requestor,
    ):
        await share(sharer, "VIEWER", server.host, server.port)
        await wait_for_sharers(west, "VIEWER", sharer)
        result = await move(requestor, "VIEWER", keys, level=Level.PATIENT, root=PATIENT_ROOT_MOVE)
    return result, viewer.arrived


def ordered_image(patient, accession, number):
    """An image with this accession number, in a series of its own."""
    values = f"AccessionNumber={accession}", f"SeriesInstanceUID=1.2.9.{number}"
    return image(STUDY, (*patient, *values), number=number)


def images(*numbers):
    return {pydicom.dcmread(io.BytesIO(image(number=each))).SOPInstanceUID for each in numbers}


@pytest.mark.parametrize(
    ("patient", "patient_id"), [(OTTO, "8"), (UNKNOWN, "8"), (IDA, "Muster-7"), (IDA, "")]
)
async def test_a_patient_is_not_retrieved_with_another_persons_images(three, patient, patient_id):
    await receive(three.sued, image(STUDY, patient, patient_id, number=2))
    for _ in ("while it is fetched", "when it is here"):
        result = await retrieve(three.west, "Muster-7", "WEST")
        assert ({*result.instances}, {*result.failed}) == (images(1), images(2))
        assert (result.end.status, result.end.comment) == (0xB000, OF_OTHERS)


@pytest.mark.parametrize("patient", [UNKNOWN, ANA, ("PatientName=Roth^Anna",)])
async def test_a_patient_who_is_renamed_during_the_examination_is_retrieved_whole(three, patient):
    await receive(three.west, image(STUDY, patient, number=2))
    await look_up(three.sued, *ANNA)
    for node in (three.west, three.sued):
        assert await retrieved(node, "Muster-7", "WEST") == images(1, 2)
    result, arrived = await move_to_shared_ae(three.west, three.nord)
    assert (result.end.status, len(arrived)) == (0, 2)


async def test_one_owners_twins_are_not_taken_for_a_renamed_patient(three):
    await receive(three.west, ordered_image(ANNA, "W1", 2), ordered_image(ANA, "W1", 3))
    await receive(three.west, ordered_image(IDA, "W2", 4))
    await receive(three.sued, ordered_image(ANA, "W1", 5))
    result = await retrieve(three.sued, "Muster-7", "SUED")
    assert ({*result.instances}, {*result.failed}) == (images(1, 2, 3, 5), images(4))


@pytest.mark.parametrize(
    "vague_name", sampled(["Muster", "Muster^Baby", "Unknown^Female"], every=3)
)
async def test_a_name_that_fits_both_twins_joins_neither(three, vague_name):
    await three.nord.stop()
    for number, (node, name, accession) in enumerate(
        [(three.west, vague_name, 1), (three.west, "Muster^Eva", 1), (three.sued, "Muster^Ida", 2)]
    ):
        patient = f"PatientName={name}", ANNA[1], f"AccessionNumber={accession}"
        await receive(node, image("1.2.3", patient, "9", number))
    end = (await retrieve(three.sued, "9", "SUED")).end
    assert (end.comment, end.completed, end.failed) == (OF_OTHERS, 1, 2)
    # West's own images do not wait for Sued, so the first time they may leave before Ida is known.
    for completed in ({1, 2}, {1}):
        result = await retrieve(three.west, "9", "WEST")
        assert result.end.comment == OF_OTHERS
        assert result.end.completed in completed
        assert not any(b"Ida" in each for each in result.instances.values())


async def test_a_study_that_two_holders_list_under_two_names_is_retrieved_by_its_uid(three):
    await receive(three.west, ordered_image(ANNA, "W1", 2), ordered_image(ANA, "W1", 3))
    await receive(three.sued, ordered_image(ANA, "W1", 4))
    keys = [(PATIENT_ID, ("Muster-7",)), (STUDY_INSTANCE_UID, (STUDY,))]
    async with connected(three.west.service) as requestor:
        result = await get(requestor, keys, root=PATIENT_ROOT_GET)
    assert (result.end.status, {*result.instances}) == (0, images(1, 2, 3, 4))


async def test_a_separate_practices_ae_also_gets_the_other_owners_images(three):
    await three.change(three.nord, browse=("West",))
    await three.change(three.west, browse=())
    await receive(three.nord, image(number=2))
    result, arrived = await move_to_shared_ae(three.west, three.sued)
    assert (result.end.status, len(arrived)) == (0, 2)


async def test_a_rejected_match_is_not_taken_for_a_renamed_patient(three):
    await three.nord.stop()
    (study,) = (await search(three.west, ANNA[0])).matches
    anna = patient_in(study.record)
    twin = replace(anna, patient_name="Muster^Ana")
    three.west.service.patients.links.decide(anna, twin, "dora", same=False)
    await receive(three.west, image(STUDY, ANA, number=2))
    assert {*(await retrieve(three.west, "Muster-7", "WEST")).instances} == images(1)
    result, arrived = await move_to_shared_ae(three.west, three.sued)
    assert (result.end.comment, arrived) == (OF_OTHERS, [])


async def test_a_shared_ae_gets_a_patient_whom_two_holders_list_under_two_names(three):
    await receive(three.west, ordered_image(ANNA, "W1", 2), ordered_image(ANA, "W1", 3))
    await receive(three.sued, ordered_image(ANA, "W1", 4))
    result, arrived = await move_to_shared_ae(three.west, three.nord)
    assert (result.end.status, len(arrived)) == (0, 4)


async def test_images_that_fail_because_of_a_correction_say_so(three, monkeypatch):
    add_ready, corrections = InstanceStream._add_ready, three.west.service.patient_corrections

    async def after_a_correction(stream, entries):
        if {each.sop_uid for each in entries} == images(2):
            values = {PATIENT_NAME: "Muster^Eva"}
            await corrections.correct(STUDY, "Muster-7^^^WEST", values, confirmed=True)
        await add_ready(stream, entries)

    monkeypatch.setattr(InstanceStream, "_add_ready", after_a_correction)
    await receive(three.sued, image(STUDY, ("PatientName=Muster^Eva", ANNA[1]), number=2))
    end = (await retrieve(three.west, "Muster-7", "WEST")).end
    assert (end.status, end.comment, end.failed) == (0xB000, CORRECTED, 1)


async def test_a_corrected_patient_is_retrieved_from_another_clinic(three):
    values = {PATIENT_ID: "9", PATIENT_NAME: "Roth^Eva"}
    await three.west.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
    await look_up(three.sued, "PatientName=Roth^Eva", ANNA[1])
    assert await retrieved(three.sued, "9", "WEST") == images(1)


async def test_a_rejected_namesake_is_not_retrieved(three):
    await receive(three.sued, image(STUDY, ANNA, "8", number=2))
    await three.west.fetch(STUDY)
    both = (await search(three.west, ANNA[0])).matches
    decisions = three.west.service.patients.links
    decisions.decide(*(patient_in(each.record) for each in both), "dora", same=False)
    assert {*(await retrieve(three.west, "Muster-7", "WEST")).instances} == images(1)


@pytest.mark.parametrize("patient_id", ["Muster-7", "8"])
async def test_each_owner_retrieves_its_patient(three, patient_id):
    await receive(three.sued, image(STUDY, ANNA, patient_id, number=2))
    assert await retrieved(three.west, "Muster-7", "WEST") == images(1, 2)
    assert await retrieved(three.sued, patient_id, "SUED") == images(1, 2)
    assert await finds_nothing(three.sued, patient_id, "OTHER")


async def test_own_images_in_a_copy_are_not_omitted_in_silence(three):
    await receive(three.nord, image(number=2))
    end = (await retrieve(three.nord, "Muster-7", "NORD")).end
    assert (end.status, end.comment) == (0xA702, OTHER_ISSUER)
    await receive(three.nord, image("1.2.3", number=3))
    end = (await retrieve(three.nord, "Muster-7", "NORD")).end
    assert (end.status, end.comment, end.completed) == (0xB000, OTHER_ISSUER, 1)


async def test_a_non_partners_copy_does_not_disturb_this_clinics_patient(three):
    await receive(three.nord, image(number=2), image("1.2.3", OTTO, number=3))
    assert len(await retrieved(three.nord, "Muster-7", "NORD")) == 1


async def test_another_member_is_ordered_to_send_only_checked_series(three):
    association = SimpleNamespace(node_service=three.west.service, calling_title="VIEWER")
    (study,) = (await search(three.west, ANNA[0])).matches
    patients = {STUDY: SelectedPatient({patient_of(study.record)})}
    order = DeliveryOrder("VIEWER", (STUDY,))
    limited = replace(order, patients=(("Muster-7", "Muster^Anna", "19700214"),))
    assert await limit_to_patient(association, order, patients) == (limited, "")
    await receive(three.sued, image(STUDY, (*IDA, "SeriesInstanceUID=1.2.9"), number=2))
    with pytest.raises(RetrievalFailed, match=OF_OTHERS):
        await limit_to_patient(association, order, patients)
    await three.sued.stop()
    (own,) = three.west.context.archive.own_entries(STUDY)
    limited = replace(limited, series=(own.series_uid,))
    assert await limit_to_patient(association, order, patients) == (limited, "INCOMPLETE 2/3")


async def test_a_member_that_shares_an_ae_leaves_out_a_twin_who_comes_after_the_order(
    three, monkeypatch
):
    async def before_the_twin(*arguments):
        limited = await limit_to_patient(*arguments)
        await receive(three.nord, image(STUDY, IDA, number=2))
        return limited

    monkeypatch.setattr("meshpacs.dicom.scp.c_get_move.limit_to_patient", before_the_twin)
    result, arrived = await move_to_shared_ae(three.west, three.sued)
    assert (result.end.status, result.end.comment) == (0xB000, OF_OTHERS)
    assert (len(arrived), {*result.failed}) == (1, images(2))


async def test_a_move_of_a_partly_withheld_study_does_not_blame_the_network(three):
    await receive(three.sued, image(STUDY, OTTO, number=2))
    await three.west.fetch(STUDY)
    await three.change(three.sued, browse=())
    result, arrived = await move_to_shared_ae(three.west, three.nord)
    assert (result.end.comment, arrived) == ("A CLINIC WITHHOLDS A STUDY OR A PART OF IT", [])


async def test_a_study_with_an_outside_issuer_causes_a_warning_until_it_is_linked(
    three, monkeypatch
):
    monkeypatch.setattr(retrieved_studies, "has_default_issuer", lambda _: True)
    await receive(three.west, image("1.2.3", (*ANNA, "IssuerOfPatientID=RIS"), number=2))
    end = (await retrieve(three.west, "Muster-7", "")).end
    assert (end.status, end.comment, end.completed) == (0xB000, OTHER_ISSUER, 1)
    ids = PatientId("Muster-7", "WEST"), PatientId("Muster-7", "RIS")
    await three.west.service.match_decisions.link(*ids, "dora", confirmed=True)
    assert len(await retrieved(three.west, "Muster-7", "")) == 2


async def test_a_retrieval_says_on_request_that_a_separate_practice_may_withhold_studies(
    three, hides, monkeypatch
):
    monkeypatch.setattr(AcceptedAssociation, "incomplete_fails", True)
    await three.change(three.nord, browse=())
    end = (await retrieve(three.sued, "Muster-7", "WEST")).end
    if hides:  # West gets no Patient ID either, although it lets Sued browse
        assert end.comment == "NOT FOUND: QUERY BY FULL NAME AND BIRTH DATE FIRST"
    else:
        assert end.comment == "INCOMPLETE: SOME CLINICS NEED FULL NAME AND BIRTH DATE"
    await search(three.sued, *ANNA)
    assert (await retrieve(three.sued, "Muster-7", "WEST")).end.comment == ""


async def test_a_study_of_two_people_with_one_id_is_refused(three):
    await receive(three.west, image(STUDY, OTTO, number=2))
    keys = [(PATIENT_ID, ("Muster-7",)), (STUDY_INSTANCE_UID, (STUDY,))]
    async with connected(three.west.service) as requestor:
        result = await get(requestor, keys, root=PATIENT_ROOT_GET)
    assert (result.end.status, result.instances) == (0xC001, {})


async def test_a_holder_gives_each_patient_id_the_issuer_of_its_owner(three):
    await receive(three.sued, image(STUDY, ANNA, "8", number=2))
    await three.nord.fetch(STUDY)
    await three.sued.stop()
    await three.west.stop()
    for level in (Level.PATIENT, Level.STUDY):
        for patient_id, issuer in (("8", "SUED"), ("Muster-7", "WEST")):
            keys = f"PatientID={patient_id}", f"IssuerOfPatientID={issuer}"
            assert (await search(three.nord, *keys, level=level)).matches


async def test_a_nameless_file_does_not_make_a_patient_id_this_clinics(three):
    await receive(three.sued, image(STUDY, ("PatientName=",), "", number=2))
    await three.sued.fetch(STUDY)
    for level in (Level.PATIENT, Level.STUDY):
        assert not (await search(three.sued, "IssuerOfPatientID=SUED", level=level)).matches
    assert await finds_nothing(three.sued, "Muster-7", "SUED")
    assert await retrieved(three.sued, "Muster-7", "WEST") == images(1, 2)


@always_hidden_too
async def test_linked_ids_are_one_patient(three):
    await receive(three.sued, image(STUDY, ("PatientName=Roth^Anna", ANNA[1]), "8", number=2))
    ids = PatientId("Muster-7", "WEST"), PatientId("8", "SUED")
    await look_up(three.west, "PatientName=Roth^Anna", ANNA[1])
    await three.west.service.match_decisions.link(*ids, "dora", confirmed=True)
    assert await retrieved(three.west, "Muster-7", "WEST") == images(1, 2)


async def test_an_id_that_is_stored_into_a_nameless_copy_is_this_clinics_at_once(
    three, monkeypatch
):
    await receive(three.west, image("1.2.3", ("PatientName=",), "", number=2))
    await three.sued.fetch("1.2.3")
    monkeypatch.setattr(ArchiveWatcher, "_read", lambda *_: [])  # it would sign a manifest
    await receive(three.sued, image("1.2.3", OTTO, "8", number=3))
    found = await three.sued.find(local_only=True)
    assert [patient_in(each.record).issuer for each in found.matches] == ["SUED"]


async def test_an_id_that_two_owners_have_given_to_twins_never_retrieves_both(three):
    await receive(three.west, image(number=3))
    await receive(three.sued, image(STUDY, IDA, number=2))
    result = await retrieve(three.sued, "Muster-7", "SUED")
    assert ({*result.instances}, {*result.failed}) == (images(2), images(1, 3))
    assert (result.end.status, result.end.comment) == (0xB000, OF_OTHERS)


async def test_twins_with_one_id_keep_their_accession_numbers_and_issuers(three):
    await receive(three.west, image(STUDY, (*ANNA, "AccessionNumber=W1"), number=3))
    await receive(three.sued, image(STUDY, (*IDA, "AccessionNumber=S1"), number=2))
    for twin in (ANNA, IDA):
        await look_up(three.nord, *twin)
    for fetching in (three.west, three.sued):
        assert len((await search(three.nord, "PatientID=Muster-7")).matches) == 2
        await fetching.fetch(STUDY)
        (match,) = (await search(three.nord, "AccessionNumber=S1")).matches
        patient = patient_in(match.record)
        assert (patient.patient_name, patient.issuer) == ("Muster^Ida", "SUED")
    assert {*(await retrieve(three.sued, "Muster-7", "SUED")).instances} == images(2)
