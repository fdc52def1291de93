"""A review at a node writes only what it has seen, as a person has decided."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.deidentification.jobs import Why
from meshpacs.deidentification.pseudonyms import Pseudonyms
from meshpacs.deidentification.views import Decisions, Mask
from meshpacs.features.research.reviews.reviews import Subject
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.outgoing.gate import LocalUser, OtherMember
from tests.deidentification.samples import KEY, PATIENT, ULTRASOUND, as_file, image, read
from tests.node.whole_nodes import local_mesh

SUBJECTS = [Subject("1.9", PATIENT)]


async def take_in(node, folder, *images):
    await node.take_in(folder, {each.SOPInstanceUID: as_file(each) for each in images})


async def written(node, study="1.9"):
    files = []

    async def store(file):
        files.append(file)

    assert await node.service.reviews.write("r", study, store) == len(files)
    return files


@pytest.mark.expensive
async def test_decisions_outlast_a_restart_and_do_not_cover_later_images(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        text = {"SeriesDescription": "Zebra Biobank", "BodyPartExamined": "CHEST"}
        await take_in(nord, tmp_path / "a", image(**text), image("1.9.2.1", **ULTRASOUND | text))
        reviews = nord.service.reviews
        assert await reviews.get("r") is None
        await reviews.prepare("r", KEY, SUBJECTS, LocalUser())
        view = await reviews.get("r")
        assert [(each.word, each.is_ticked) for each in view.words] == [
            ("biobank", False), ("zebra", False),
        ]  # fmt: skip
        assert [(each.why, each.modality) for each in view.left_out] == [(Why.MAY_HAVE_TEXT, "US")]
        assert [read(each).SeriesDescription for each in await written(nord)] == ["X X"]

        us = view.series[0].id
        assert (await reviews.picture("r", us, 0)).startswith(b"\xff\xd8")
        with pytest.raises(LocalFault, match="outside"):
            await reviews.decide("r", Decisions(("biobank",), add_masks=(Mask(us, (8, 0, 1, 1)),)))
        masks = (Mask(us, (0, 0, 8, 1)),)
        await reviews.decide("r", Decisions(("Zebra",), add_masks=masks, looked_at=(us,)))
        files = await written(nord)
        assert {read(each).SeriesDescription for each in files} == {"Zebra X"}
        assert {read(each).PatientID for each in files} == {Pseudonyms(KEY).patient(PATIENT)}
        assert read(files[1]).PixelData == bytes(16) + b"\x01\x02" * 56

        await nord.stop()
        reviews = (await nord.start()).reviews
        await take_in(nord, tmp_path / "b", image("1.9.2.2", **ULTRASOUND))
        assert await written(nord) == files
        await reviews.discard("r", keep_decisions=True)
        assert await reviews.get("r") is None
        await reviews.prepare("r", KEY, SUBJECTS, LocalUser())
        assert await written(nord) == files[:1]
        await reviews.discard("r")
        assert await reviews.changed_at() == {}


async def test_words_of_many_patients_are_ticked_in_advance_unless_they_name_a_place(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        common = {"ImageComments": "Zebra", "InstitutionAddress": "Husum"}
        others = (image(f"1.{n}.1.1", PatientID=f"P{n}", **common) for n in range(10, 20))
        own = image(SeriesDescription="Zebra Wendelin Husum", BodyPartExamined="CHEST")
        await take_in(nord, tmp_path / "a", own, *others)
        await nord.context.executor.read(nord.context.archive.text.catch_up)
        await nord.service.reviews.prepare("r", KEY, SUBJECTS, LocalUser())
        assert [read(each).SeriesDescription for each in await written(nord)] == ["Zebra X X"]


@pytest.mark.expensive
async def test_a_review_follows_corrections_restrictions_and_erasures(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await take_in(nord, tmp_path / "a", image(SeriesDescription="Thorax Meier Wendelin"))
        service, to = nord.service, OtherMember(sued.context.node)
        await service.reviews.prepare("r", KEY, SUBJECTS, to)
        await service.reviews.decide("r", Decisions(("thorax", "meier", "wendelin")))
        values = typed_values("Meier, Eva", "4712", None, None)
        await service.patient_corrections.correct("1.9", "", values, confirmed=True)
        assert read((await written(nord))[0]).SeriesDescription == "Thorax X Wendelin"

        await service.restrictions.restrict("4712")
        assert await written(nord) == []
        await service.reviews.prepare("r", KEY, SUBJECTS, to)
        assert [each.why for each in (await service.reviews.get("r")).left_out] == [Why.UNAVAILABLE]

        await service.reviews.prepare("r", KEY, SUBJECTS, LocalUser())
        file = nord.context.home.folder / "reviews" / "r" / "review.sqlite"
        assert b"wendelin" in file.read_bytes()
        await service.erasures.erase("1.9", "wrong-patient", confirmed=True)
        assert (await service.reviews.get("r")).series == ()
        assert b"wendelin" not in file.read_bytes().lower()


async def test_a_study_with_two_patients_gets_no_pseudonym(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        other = image("1.9.2.1", PatientID="8", PatientName="Bela^B")
        await take_in(nord, tmp_path / "a", image(), other)
        await nord.service.reviews.prepare("r", KEY, SUBJECTS, LocalUser())
        view = await nord.service.reviews.get("r")
        assert {each.why for each in view.left_out} == {Why.TWO_PATIENTS}
        assert await written(nord) == []


async def test_masks_come_from_ocr_and_from_series_of_the_same_device(tmp_path, monkeypatch):
    class Ocr:
        async def run(self, job, picture):
            return b"[[0, 0, 8, 1]]"

        async def close(self):
            pass

    monkeypatch.setattr("meshpacs.deidentification.store.MAX_REVIEW_PICTURES", 1)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        made = {"1.9.1.1": "A", "1.9.2.1": "A", "1.9.3.1": "B", "1.9.4.1": "B", "1.9.4.2": "B"}
        images = (image(uid, **ULTRASOUND, Manufacturer=name) for uid, name in made.items())
        await take_in(nord, tmp_path / "a", *images)
        reviews = nord.service.reviews
        reviews._workers.ocr = Ocr()
        await reviews.prepare("r", KEY, SUBJECTS, LocalUser())
        first, second, _, overlaid = (await reviews.get("r")).series
        assert overlaid.why is Why.MAY_HAVE_TEXT
        added, removed = Mask(first.id, (0, 1, 8, 2), True), Mask(second.id, (0, 0, 8, 1))
        await reviews.decide("r", Decisions(add_masks=(added,), remove_masks=(removed,)))
        assert [read(each).PixelData.count(0) // 16 for each in await written(nord)] == [3, 2, 1]
