"""Stores follow erasures and corrections, and only as far as these reach."""

import shutil

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.dicom.scp.worklist_entries import Entry
from meshpacs.features.practice_software.orders import Mention, Order, place_order
from meshpacs.features.practice_software.patient_changes import (
    PatientChange,
    update_worklist,
)
from meshpacs.features.practice_software.proposals import confirm, propose
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.patients.timeline import find_timeline
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist import mpps_status
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.node.worklist.mpps_status import PerformedStep, ScheduledStep, State, read_progress
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.node.worklist.practice_file import Source
from meshpacs.node.worklist.work_item_rules import REQUIRED
from meshpacs.operation.health.views import PeerState
from tests.features.research.collections.lab import ct, store
from tests.mesh.fetching.fetch_nodes import STUDY as OF_ANNA
from tests.node.readers.practices import ANNA, OTTO, image, practices, receive
from tests.node.readers.practices import OTHER as OF_OTTO
from tests.node.used_home import STUDY
from tests.node.whole_nodes import local_mesh, wait_for_state
from tests.waiting import until

ERIKA = Entry("HiddenA^Erika", "ID77A", "19610203", modality="CT", description="CT")
RIS = Source("hl7", "RIS")


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


async def with_order(mesh):
    """A node at which Erika's study was ordered and made."""
    node = await mesh.founder(issuer="NORD")
    await place_order(
        node.service, Order(Mention(RIS, OrderNumbers("1", study_uid=STUDY), None), ERIKA)
    )
    await store(node, ct(1, "A"))
    return node


async def add_item(
    node, uid, name="HiddenA^Erika", born="19610203", start="2020", study="", number="ID77A"
):
    values = {"00100010": {"Alphabetic": name}, "00100020": number, "00100030": born}
    values = dict.fromkeys(REQUIRED, "x") | values | {"00404005": start, "0020000D": study}
    item = {tag: {"vr": "LO", "Value": [value]} for tag, value in values.items()}
    await node.service.work_items.add(uid, item, lambda *_: True)


async def items(node):
    found, _ = await node.service.work_items.find(bool)
    return {each["00080018"]["Value"][0]: each["0020000D"]["Value"][0] for each in found}


async def erase(node):
    await node.service.erasures.erase(STUDY, "requested", confirmed=True)


@pytest.mark.expensive
async def test_an_erasure_spares_appointments_later_rows_and_another_person_with_the_id(mesh):
    node = await with_order(mesh)
    await add_item(node, "1.1")
    await add_item(node, "1.2", start="29990101", study=STUDY)
    await add_item(node, "1.3", start="29990101")
    await add_item(node, "1.4", "Other^Otto", "19551103")
    await erase(node)
    assert (await items(node)).keys() == {"1.3", "1.4"}
    assert not entry_files(node.home)
    await add_item(node, "1.5")
    await place_order(
        node.service, Order(Mention(RIS, OrderNumbers("1", study_uid=STUDY), None), ERIKA)
    )
    await node.service.decisions.reconcile([STUDY])
    assert "1.5" in await items(node)
    assert entry_files(node.home)
    assert await node.service.practice_store.orders.standing()


@pytest.mark.expensive
async def test_a_patient_with_a_further_study_keeps_the_rows_that_name_no_study(mesh):
    node = await with_order(mesh)
    await store(node, ct(2, "A"))
    await add_item(node, "1.1")
    await erase(node)
    assert "1.1" in await items(node)


@pytest.mark.parametrize(
    ("name", "number", "born", "is_detached"),
    [
        ("Other, Otto", "4712", "1955-11-03", True),
        ("HiddenA, Lena", "4712", None, True),
        ("Married, Erika", None, None, False),
        (None, "4712", None, True),
    ],
)
async def test_only_a_correction_to_another_person_detaches(mesh, name, number, born, is_detached):
    node = await with_order(mesh)
    await add_item(node, "1.1", study=STUDY)
    values = typed_values(name, number, born, None)
    view = await node.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
    (entry,), (order,) = entry_files(node.home), await node.service.practice_store.orders.standing()
    assert view.entries_detached == (entry.accession,) * is_detached
    assert entry.study_uid == order.study_uid == (await items(node))["1.1"]
    assert (entry.study_uid != STUDY, entry.patient) == (is_detached, ERIKA.patient)


async def test_an_announced_id_detaches_nothing_from_a_corrected_study(mesh):
    node = await with_order(mesh)
    service, values = node.service, typed_values("Married, Erika", None, None, None)
    change = PatientChange(
        RIS, ERIKA.patient, {"patient_id": "9000", "patient_name": "Married^Erika"}, is_merge=False
    )
    await service.patient_corrections.correct(STUDY, "", values, confirmed=True)
    await propose(service, change)
    await update_worklist(service, change)
    await service.decisions.reconcile([STUDY])
    await confirm(service, (await service.practice_store.changes.proposals())[0].name)
    assert [each.study_uid for each in entry_files(node.home)] == [STUDY]


async def test_a_merge_names_the_survivor_first_and_keeps_a_restriction(mesh):
    node = await with_order(mesh)
    service = node.service
    await service.restrictions.restrict("ID77A")
    change = PatientChange(RIS, ERIKA.patient, {"patient_id": "9000"}, is_merge=True)
    await update_worklist(service, change)
    assert await service.restrictions.covering(PatientId("9000", "NORD"))
    await propose(service, change)
    await confirm(service, (await service.practice_store.changes.proposals())[0].name)
    for number, issuer in (("ID77A", "NORD"), ("ID77A", "RIS"), ("9000", "")):
        patient = StudyPatient(number, issuer, ERIKA.patient_name, ERIKA.birth_date)
        assert service.decisions.known_as(patient)[0].number == "9000"
        assert service.decisions.is_same(patient, ERIKA.patient)


async def test_a_node_does_not_start_without_the_feature_of_a_file_with_patients(mesh):
    node = mesh.new_node("Nord", kind=NodeService)
    node.found_mesh()
    node.home.reports.touch()
    with pytest.raises(LocalFault, match=r"reports\.sqlite can name patients"):
        await node.start()


@pytest.mark.expensive
async def test_a_snapshot_is_reported_until_it_is_acknowledged_and_a_restart_is_not(mesh, tmp_path):
    nord = await with_order(mesh)
    sued = await mesh.member("Sued", nord)

    async def restart(change=lambda: None):
        await nord.stop()
        change()
        await nord.start()
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        await until(nord.service.decisions.settled)

    def put_back():
        shutil.rmtree(nord.home.folder)
        (tmp_path / "snapshot").rename(nord.home.folder)

    await restart(lambda: shutil.copytree(nord.home.folder, tmp_path / "snapshot"))
    await erase(nord)
    await until(lambda: sued.service.erasures.is_erased(STUDY))
    assert not [*nord.service.set_back.problems()]
    await restart(put_back)
    assert not entry_files(nord.home)
    await restart()
    assert "set back" in str((await nord.service.health.report()).troubles)
    assert await nord.service.set_back.acknowledge()
    assert not [*nord.service.set_back.problems()]


async def give_new_id(service):
    change = PatientChange(RIS, ERIKA.patient, {"patient_id": "9000"}, is_merge=False)
    await propose(service, change)
    await update_worklist(service, change)
    await confirm(service, (await service.practice_store.changes.proposals())[0].name)


async def test_a_finished_examination_stays_finished_under_a_new_patient_id(mesh):
    node = await with_order(mesh)
    await add_item(node, "1.1")
    await add_item(node, "1.2", "Other^Otto", "19551103")
    order = mpps_status.Order(STUDY, "", "")
    step = PerformedStep("1.9", "CT1", ERIKA.patient, "F", (order,), "CT", "20200304", "0930")
    await node.service.performed_steps.create(replace(step, state=State.COMPLETED), ())
    await give_new_id(node.service)
    (entry,) = entry_files(node.home)
    scheduled = ScheduledStep(entry.patient, order, "CT", "", 0)
    assert read_progress(node.home.performed_steps, [scheduled])[0].state is State.COMPLETED
    found, _ = await node.service.work_items.find(bool)
    assert [each["00100020"]["Value"] for each in found] == [["9000"], ["ID77A"]]


async def test_an_erasure_covers_the_patients_former_id(mesh):
    node = await with_order(mesh)
    await give_new_id(node.service)
    await add_item(node, "1.1")
    await erase(node)
    assert not await items(node)


@pytest.mark.expensive
async def test_priors_are_sought_when_a_user_asks_and_never_under_a_replaced_name(tmp_path):
    async with practices(tmp_path) as three:
        sued, own, wrong = three.sued.service, "1.2.3", "1.2.4"
        await receive(three.sued, image(own, ANNA, "S1"), image(wrong, OTTO, "S2"))
        await sued.restrictions.restrict("S1")

        async def priors(**options):
            timeline = await find_timeline(sued.patients, own, **options)
            return {study_uid_of(match) for match, _ in timeline.studies} - {own, wrong}

        assert not await priors()
        assert await priors(is_asked=True) == {OF_ANNA}
        await sued.match_decisions.link(
            PatientId("S1", ""), PatientId("S2", ""), "eva", confirmed=True
        )
        assert OF_OTTO in await priors(is_asked=True)
        values = typed_values("Muster, Anna", None, None, None)
        await sued.patient_corrections.correct(wrong, "", values, confirmed=True)
        assert await priors(is_asked=True) == {OF_ANNA}
