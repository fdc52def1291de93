"""A series of the wrong patient is moved into the right patient's study."""

from contextlib import suppress
from io import BytesIO

import pydicom
import pytest
import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_ID
from meshpacs.features.reports.marks import Measurement
from meshpacs.node.corrections.patient_corrections import StudyPart, typed_values
from meshpacs.node.corrections.wording import move_findings
from meshpacs.node.outgoing.gate import LocalUser
from meshpacs.node.patients.person import StudyPatient
from tests.dataset.small_files import instance
from tests.node.corrections.test_parts import FILES, SERIES, STUDY
from tests.node.erasure.erasing_nodes import pass_a_week
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.sharing.clinic import CT, file_of

TARGET = "1.2.8"


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def node(mesh):
    node = await mesh.founder()
    right = file_of(
        "MR_small.dcm", StudyInstanceUID=TARGET, PatientID="8",
        SpecificCharacterSet="ISO_IR 192", PatientName="Łukasz^Otto",
    )  # fmt: skip
    await node.take_in(mesh.folder / "files", FILES | {"right": right})
    return node


def counts(node):
    return [len(node.context.archive.study_entries(uid)) for uid in (STUDY, TARGET)]


@pytest.mark.expensive
async def test_a_series_moves_at_all_clinics_without_its_former_patient_and_back(mesh, node):
    other, moves = await mesh.member("Ost", node), node.service.moves
    await other.fetch(STUDY)
    assert not (await moves.move(STUDY, SERIES, TARGET, confirmed=False)).moved
    assert counts(node) == [3, 1]
    await moves.move(STUDY, SERIES, TARGET, confirmed=True)
    await other.fetch(TARGET)
    await until(lambda: counts(node) == counts(other) == [2, 2])
    study = await other.service.gate.open(LocalUser(), TARGET, None)
    (entry,) = (each for each in study.entries() if each.modality == "CT")
    data = bytes(study.reader(entry)(0, entry.size_bytes))
    read = pydicom.dcmread(BytesIO(data), force=True)
    assert (read.StudyInstanceUID, read.PatientID, read.PatientName) == (TARGET, "8", "Łukasz^Otto")
    assert read.PixelData == CT.PixelData
    assert b"Muster" not in data
    assert not read.OtherPatientIDsSequence
    await moves.undo(STUDY, SERIES, TARGET, confirmed=True)
    await until(lambda: counts(node) == counts(other) == [3, 1])


async def test_an_interrupted_move_is_continued_without_further_copies(node, monkeypatch):
    moves, erase = node.service.moves, node.service.erasures.erase

    async def fail(*arguments, confirmed, **keywords):
        if confirmed:
            raise LocalFault("The power is off.")
        return await erase(*arguments, confirmed=False, **keywords)

    monkeypatch.setattr(node.service.erasures, "erase", fail)
    with pytest.raises(LocalFault, match="power"):
        await moves.move(STUDY, SERIES, TARGET, confirmed=True)
    assert counts(node) == [3, 2]
    monkeypatch.setattr(node.service.erasures, "erase", erase)
    await moves.move(STUDY, SERIES, TARGET, confirmed=True)
    assert counts(node) == [2, 2]


async def test_a_move_does_not_end_a_restriction_of_what_may_be_one_person(node):
    married = typed_values("Neu, Eva", None, None, None)
    await node.service.patient_corrections.correct(TARGET, "", married, confirmed=True)
    await node.service.restrictions.restrict("7")
    with pytest.raises(LocalFault, match="restricted"):
        await node.service.moves.move(STUDY, SERIES, TARGET, confirmed=True)
    assert counts(node) == [3, 1]


async def test_nothing_moves_into_a_study_of_two_patients(mesh, node):
    stranger = instance("1.2.8.9.1", study=TARGET, series="1.2.8.9", PatientID="99")
    await node.take_in(mesh.folder / "stranger", {"stranger": stranger})
    with pytest.raises(LocalFault, match="has images of several patients"):
        await node.service.moves.move(STUDY, SERIES, TARGET, confirmed=True)
    assert counts(node) == [3, 2]


async def test_only_the_owner_moves(mesh, node):
    other = await mesh.member("Ost", node)
    for uid in (STUDY, TARGET):
        await other.fetch(uid)
    with pytest.raises(LocalFault, match="another clinic's"):
        await other.service.moves.move(STUDY, SERIES, TARGET, confirmed=True)


def retain(node, years=60):
    node.context.config.config = replace(node.context.config.config, retention_years=years)


@pytest.fixture(params=["retention period", "legal hold"])
async def kept_by(node, request):
    if request.param == "legal hold":
        for uid in (STUDY, TARGET):
            await node.service.holds.hold(uid, "legal")
    else:
        retain(node)
    return request.param


async def hide(node, *series, reason="wrong-patient", study=STUDY):
    return await node.service.erasures.erase(study, reason, series=series, confirmed=True)


@pytest.mark.expensive
async def test_the_originals_of_a_kept_study_outlast_the_week_at_all_clinics(
    mesh, node, kept_by, monkeypatch
):
    other = await mesh.member("Ost", node)
    await other.fetch(STUDY)
    (finding,) = move_findings(await node.service.moves.move(STUDY, SERIES, TARGET, confirmed=True))
    assert kept_by in finding
    await until(lambda: (counts(node), counts(other)) == ([2, 2], [2, 0]))
    for each in (node, other):
        await pass_a_week(each, monkeypatch)
        assert each.context.archive.hidden.names()
    await node.service.moves.undo(STUDY, SERIES, TARGET, confirmed=True)
    await until(lambda: (counts(node), counts(other)) == ([3, 1], [3, 0]))


@pytest.mark.expensive
async def test_a_hidden_part_is_deleted_once_nothing_keeps_it(node, kept_by, monkeypatch):
    await hide(node, "1.2.7.2")
    if kept_by == "legal hold":
        await node.service.holds.end_hold(STUDY)
    (erasure,) = await node.service.erasure_list.erasures()
    monkeypatch.setattr(node.service.erasures._store, "_wall", lambda: erasure.delete_us)
    await pass_a_week(node, monkeypatch)
    assert (counts(node), node.context.archive.hidden.names()) == ([2, 1], ())


@pytest.mark.expensive
async def test_a_kept_study_loses_only_misfiled_parts_and_never_its_last_image(node, kept_by):
    report = await node.service.reports.sign(STUDY, "About Otto.", signer="Dr")
    with pytest.raises(LocalFault, match=r"must be kept|legal hold"):
        await hide(node)
    for reason in ("faulty", "requested"):
        with pytest.raises(LocalFault, match="Only a misfiled part"):
            await hide(node, "1.2.7.2", reason=reason)
    await hide(node, "1.2.7.2")
    with pytest.raises(LocalFault, match="No image"):
        await hide(node, "1.2.7.1")
    with pytest.raises(LocalFault, match="No image"):
        await node.service.moves.move(STUDY, StudyPart(("1.2.7.1",)), TARGET, confirmed=True)
    await hide(node, report.series_uid, reason="faulty")
    assert counts(node) == [2, 1]
    await node.service.erasures.stop(STUDY)
    assert counts(node) == [4, 1]


async def test_two_erasures_at_once_do_not_empty_a_kept_study(node):
    async def attempt(series):
        with suppress(LocalFault):
            await hide(node, series)

    retain(node)
    async with trio.open_nursery() as nursery:
        for series in ("1.2.7.1", "1.2.7.2"):
            nursery.start_soon(attempt, series)
    assert counts(node)[0] in (1, 2)


@pytest.mark.expensive
async def test_a_part_of_an_undated_study_is_kept_from_today_and_delays_later_erasures(mesh, node):
    files = {n: instance(f"1.9.{n}.1", study="1.9", series=f"1.9.{n}", StudyDate="") for n in "12"}
    await node.take_in(mesh.folder / "undated", files)
    retain(node, 10)
    await hide(node, "1.9.2", study="1.9")
    retain(node, 0)
    await hide(node, study="1.9")
    year_us, erasures = 365 * 24 * 3600 * SECOND, await node.service.erasure_list.erasures()
    assert [(each.delete_us - each.at_us) // year_us for each in erasures] == [10, 10]


@pytest.mark.expensive
async def test_kept_measurements_move_and_hide_with_their_image(node):
    measurements = node.service.reports.measurements

    async def measured():
        return [[e.image for e in await measurements.of(uid, "dr")] for uid in (STUDY, TARGET)]

    images = ["1.2.7.1.1", "1.2.7.2.1"]
    made = [Measurement(uid[-3] * 16, uid, 1, "value", ((1, 1),), "1 HU") for uid in images]
    await measurements.change(STUDY, "dr", made, ())
    await node.service.moves.move(STUDY, SERIES, TARGET, confirmed=True)
    copies = [e.sop_uid for e in node.context.archive.study_entries(TARGET) if e.modality == "CT"]
    assert await measured() == [images[:1], copies]
    await node.service.moves.undo(STUDY, SERIES, TARGET, confirmed=True)
    assert await measured() == [images, []]
    await hide(node, "1.2.7.2")
    assert await measured() == [images[:1], []]
    await node.service.erasures.stop(STUDY)
    assert await measured() == [images, []]


async def test_a_move_names_the_patient_of_its_images_and_an_undo_the_mixed_study(node):
    service, stranger = node.service, typed_values("Nuss, Nora", None, None, None)
    await service.patient_corrections.correct(
        STUDY, "", stranger | {PATIENT_ID: "99"}, part=SERIES, confirmed=True
    )
    view = await service.moves.move(STUDY, SERIES, TARGET, confirmed=True)
    assert "Nuss" in view.source_patient
    assert "Muster" not in view.source_patient
    assert "at least until" in next(move_findings(replace(view, kept_until="2036-12-31")))
    undone = await service.moves.undo(STUDY, SERIES, TARGET, confirmed=True)
    assert f"{STUDY} now has two patients" in " ".join(move_findings(undone))


async def test_an_undo_does_not_warn_of_two_patients_whom_staff_have_confirmed_as_one(node):
    service = node.service
    misspelt = typed_values("Muster, Ewa", None, None, None) | {PATIENT_ID: "9"}
    await service.patient_corrections.correct(STUDY, "", misspelt, part=SERIES, confirmed=True)
    await service.moves.move(STUDY, SERIES, TARGET, confirmed=True)
    eva = StudyPatient("7", service.patients.own_issuer, "Muster^Eva", "")
    ewa = replace(eva, number="9", patient_name="Muster^Ewa")
    await service.match_decisions.keep_decision(eva, ewa, "staff", same=True)
    undone = await service.moves.undo(STUDY, SERIES, TARGET, confirmed=True)
    assert len(node.context.archive.study_patients([STUDY])[STUDY].records) == 2
    assert undone.two_patients == ()


@pytest.mark.expensive
async def test_the_erasure_of_a_move_or_of_its_undo_is_not_stopped_alone(node):
    moves, erasures = node.service.moves, node.service.erasures
    await moves.move(STUDY, SERIES, TARGET, confirmed=True)
    (erasure,) = await node.service.erasure_list.erasures(STUDY)
    for which in (STUDY, erasure.id):
        with pytest.raises(
            LocalFault, match=f"{STUDY} --series 1.2.7.2 --to-study {TARGET} --undo"
        ):
            await erasures.stop(which)
    await hide(node)
    assert len(await erasures.stop(STUDY)) == 1  # the erasure of the whole study
    assert counts(node) == [2, 2]
    await moves.undo_with_erasure(erasure.id)
    with pytest.raises(LocalFault, match="move them again"):
        await erasures.stop(TARGET)
    with pytest.raises(LocalFault, match="no move"):
        await moves.undo_with_erasure(erasure.id)
    assert counts(node) == [3, 1]
