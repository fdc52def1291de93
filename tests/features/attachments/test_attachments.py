"""PDF documents and photos become valid instances of the right patient."""

import io

import pydicom
import pytest
from PIL import ExifTags, Image, ImageCms

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.attributes import PATIENT_ID, Level
from meshpacs.node.corrections.patient_corrections import StudyPart, typed_values
from meshpacs.node.outgoing.gate import LocalUser
from meshpacs.query.query import Query
from tests.features.export.test_exports import run, written
from tests.node.whole_nodes import local_mesh, uids
from tests.waiting import until
from tests.web.page.sample_patients import ANNA, file

PDF = b"%PDF-1.4\nof odd length\n%%EOF\n"


def photo(kind, mode="RGB", **options):
    """Forty by twenty pixels, of which the left half is red."""
    picture = Image.new(mode, (40, 20))
    picture.paste("red", (0, 0, 20, 20))
    picture.save(out := io.BytesIO(), kind, **options)
    return out.getvalue()


def of_a_telephone():
    exif = Image.Exif()
    exif[ExifTags.Base.Orientation] = 6  # to be turned to the right
    exif[ExifTags.IFD.GPSInfo] = {ExifTags.GPS.GPSAreaInformation: "Secret Street"}
    profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    return photo("JPEG", exif=exif, comment="Secret Street", progressive=True, icc_profile=profile)


@pytest.fixture
async def clinics(tmp_path):
    """Sued has a study."""
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await sued.take_in(tmp_path / "in", {"1": file("1.1", "4711", ANNA)})
        yield nord, sued


async def stored(node, view, folder):
    """The file of an attachment, which dciodvfy accepts."""
    (await node.service.gate.open(LocalUser(), view.study_uid, None)).export(folder)
    (path,) = folder.glob(f"*/{view.sop_uid}.dcm")
    assert "Error" not in (run("dciodvfy", path) or "")
    return path


async def test_a_document_joins_the_corrected_study_of_another_clinic(clinics, tmp_path):
    nord, sued = clinics
    values = typed_values("Müller, Anna", None, None, None)
    await sued.service.patient_corrections.correct("1.1", "", values, confirmed=True)
    view = await nord.service.attachments.attach("1.1", PDF, " U\u0308ber\\weisung\n" + "ä" * 70)
    data = pydicom.dcmread(await stored(nord, view, tmp_path / "out"))
    assert data.EncapsulatedDocument[: data.EncapsulatedDocumentLength] == PDF
    assert (data.PatientName, data.IssuerOfPatientID) == ("Müller^Anna", "SUED")
    assert data.DocumentTitle == "Über/weisung " + "ä" * 25
    assert uids(await sued.find()) == ["1.1"]
    assert (await sued.fetch("1.1")).instances == 2
    assert (await nord.service.audit.who("", "1.1"))[0].detail == "attached a document"


@pytest.mark.expensive
async def test_photos_are_upright_and_without_metadata(clinics, tmp_path):
    _, sued = clinics
    attachments = sued.service.attachments
    study = await attachments.study_of("4711")
    view = await attachments.attach(study, of_a_telephone(), "Wound", as_new_study=True)
    path = await stored(sued, view, tmp_path / "out")
    assert b"Secret Street" not in path.read_bytes()
    pixels = pydicom.dcmread(path).pixel_array
    assert pixels.shape == (40, 20, 3)
    assert [*pixels[5, 10], *pixels[35, 10]] == pytest.approx([255, 0, 0, 0, 0, 0], abs=4)
    assert sorted(await sued.service.patients.study_uids(PatientId("4711", "SUED"))) == [
        "1.1",
        view.study_uid,
    ]

    view = await attachments.attach(view.study_uid, photo("PNG", "RGBA"), "")
    pixels = pydicom.dcmread(await stored(sued, view, tmp_path / "out")).pixel_array
    assert [*pixels[10, 5], *pixels[10, 35]] == [255, 0, 0, 255, 255, 255]

    Image.new("I;16", (3, 3), 0x8080).save(deep := io.BytesIO(), "PNG")
    view = await attachments.attach(view.study_uid, deep.getvalue(), "")
    assert pydicom.dcmread(await stored(sued, view, tmp_path / "out")).pixel_array.max() == 128
    with pytest.raises(LocalFault, match="damaged"):
        await attachments.attach("1.1", of_a_telephone()[:-60], "")


async def test_other_files_and_unknown_studies_are_refused(clinics):
    nord, _ = clinics
    for study, content, words in (
        ("1.1", b"", "not PDF"),
        ("1.1", photo("GIF"), "not PDF"),
        ("1.1", file("1.1", "4711", ANNA), "DICOM file"),
        ("1.2", PDF, "has this study"),
    ):
        with pytest.raises(MeshError, match=words):
            await nord.service.attachments.attach(study, content, "")
    assert uids(await nord.find(local_only=True)) == []


async def test_an_attachment_never_reveals_a_restricted_patient(clinics):
    nord, sued = clinics
    await sued.service.restrictions.restrict("4711")
    await sued.service.attachments.attach("1.1", PDF, "", as_new_study=True)
    assert uids(await nord.find()) == []
    patient = Query(Level.STUDY, ((PATIENT_ID, ("4711",)),))
    await nord.service.emergencies.declare([patient], "unconscious")
    with pytest.raises(LocalFault, match="restricted"):
        await nord.service.attachments.attach("1.1", PDF, "")


async def test_the_owners_later_correction_reaches_an_attachment(clinics, tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.node.corrections.corrections.POLL_S", 0.05)
    nord, sued = clinics
    view = await nord.service.attachments.attach("1.1", PDF, "")
    values = typed_values("Meier, Anna", "4712", None, None)
    await sued.service.patient_corrections.correct("1.1", "", values, confirmed=True)
    await until(lambda: nord.context.archive.corrections.of("1.1"))
    data = pydicom.dcmread(await stored(nord, view, tmp_path / "out"))
    assert (data.PatientName, data.PatientID) == ("Meier^Anna", "4712")
    assert uids(await nord.find()) == ["1.1"]


async def test_an_attachment_follows_each_further_correction(clinics, tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.node.corrections.corrections.POLL_S", 0.05)
    nord, sued = clinics

    async def correct(*typed):
        values = typed_values(*typed)
        await sued.service.patient_corrections.correct("1.1", "", values, confirmed=True)

    async def is_shown_as(node, number):
        found = await node.find(Query(Level.STUDY, ((PATIENT_ID, ()),)), local_only=True)
        return {match.record[PATIENT_ID] for match in found.matches} == {(number,)}

    await correct("Meier, Anna", "4712", None, None)
    view = await nord.service.attachments.attach("1.1", PDF, "")
    for name, number, sex in (("Alt^Uwe", "4713", None), ("Neu^Ida", "4714", "F")):
        await correct(name, number, None, sex)
        await until(lambda number=number: is_shown_as(nord, number))
        data = pydicom.dcmread(await stored(nord, view, tmp_path / number))
        assert (data.PatientName, data.PatientID, data.IssuerOfPatientID) == (name, number, "SUED")
    assert (await sued.fetch("1.1")).instances == 2
    await until(lambda: is_shown_as(sued, "4714"))


async def test_each_clinic_erases_its_own_part_of_a_study_with_an_attachment(clinics):
    nord, sued = clinics
    wrong = await nord.service.attachments.attach("1.1", PDF, "")
    await nord.service.erasures.erase("1.1", "faulty", series=[wrong.series_uid], confirmed=True)
    await nord.service.attachments.attach("1.1", PDF, "")
    medium = await sued.service.exports.for_patient(["1.1"])
    assert (await written(sued.service, medium))[0].instances == 2
    erased = await sued.service.erasures.erase("1.1", "requested", confirmed=True)
    assert (erased.instances, erased.others, erased.owners) == (1, 1, ("Nord",))


async def test_the_correction_of_another_series_leaves_an_attachment_as_it_is(clinics, tmp_path):
    _, sued = clinics
    view = await sued.service.attachments.attach("1.1", PDF, "")
    values, part = typed_values("Meier, Bela", "4712", None, None), StudyPart(("1.1.1",), ())
    await sued.service.patient_corrections.correct("1.1", "", values, part, confirmed=True)
    assert pydicom.dcmread(await stored(sued, view, tmp_path / "out")).PatientID == "4711"


@pytest.mark.parametrize("as_new_study", [False, True])
async def test_a_restriction_names_the_clinic_that_shows_an_attachment(clinics, as_new_study):
    nord, sued = clinics
    await nord.service.attachments.attach("1.1", PDF, "", as_new_study=as_new_study)
    view = await sued.service.restrictions.restrict("4711")
    assert (view.foreign_owners if as_new_study else view.other_owners) == ("Nord",)
    assert (await nord.service.restrictions.restrict("4711^^^SUED")).studies == 1


async def test_a_restriction_does_not_name_a_clinic_with_the_same_number(clinics, tmp_path):
    nord, sued = clinics
    await nord.take_in(tmp_path / "other", {"2": file("1.2", "4711", ANNA)})
    assert not (await sued.service.restrictions.restrict("4711")).foreign_owners
