"""A modality's new pixels replace its own image. In doubt, the first version stays."""

import pytest

from meshpacs.archive.archive import Archive
from meshpacs.archive.context import CorrectionPolicy
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from tests.dataset.small_files import CT, EXPLICIT, blobs, dataset

STUDY = "1.2.3.1"
NEW = b"\4\3\2\1"


@pytest.fixture
def archive(tmp_path):
    with Archive.open(tmp_path / "archive") as opened:
        yield opened


def send(archive, title="CR1", *, sop="1.2.3", is_examined=True, **values):
    with archive.write_instance(AnnouncedInstance(CT, sop, EXPLICIT, title)) as writer:
        writer.write(dataset(sop, **{"PatientID": "7", "PatientName": "A"} | values))
        entry = writer.commit().entry
    if is_examined:
        archive.versions.correct_resent_studies()
    return (entry,)


def test_new_pixels_become_active_and_wait_for_staff_with_the_first_version(archive):
    first = send(archive)
    newer = send(archive, pixels=NEW, ImageLaterality="L")
    send(archive, "VIEWER")
    assert (archive.study_entries(STUDY), len(blobs(archive.folder))) == (newer, 2)
    assert not archive.instance("1.2.3").in_conflict
    (study,) = archive.versions.studies()
    assert (study.replaced, study.came_from, archive.versions.studies_in_conflict()) == (
        1,
        "CR1",
        [STUDY],
    )
    archive.versions.use(STUDY, newer=False)
    send(archive, pixels=NEW, ImageLaterality="L")
    assert (archive.study_entries(STUDY), archive.versions.studies_in_conflict()) == (first, [])


def test_the_last_of_several_versions_is_active(archive):
    send(archive)
    send(archive, pixels=NEW, is_examined=False)
    assert send(archive, pixels=b"\0\0") == archive.study_entries(STUDY)


def test_a_removed_first_version_does_not_return(archive):
    send(archive)
    newer = send(archive, pixels=NEW)
    archive.versions.remove(STUDY)
    send(archive)
    assert archive.study_entries(STUDY) == newer


@pytest.mark.parametrize(
    "other",
    [
        {"title": "ROUTER"},
        {"PatientID": "8"},
        {"PatientName": "B"},
        {"series": "1.2.3.1.2"},
        {"study": "1.2.4"},
        {"InstanceNumber": "2"},
        {"LossyImageCompression": "01"},
        {"pixels": b"\1\2\3\4", "ImageLaterality": "L"},
    ],
)
def test_anything_but_the_same_senders_new_pixels_stays_a_conflict(archive, other):
    first = send(archive)
    send(archive, **{"pixels": NEW} | other)
    assert (archive.study_entries(STUDY), archive.counts().conflicts) == (first, 1)


def test_a_choice_leaves_earlier_ones_and_the_images_that_it_does_not_name(archive):
    def active():
        return [entry.root for entry in archive.study_entries(STUDY)]

    first = [send(archive, sop=f"1.{n}")[0].root for n in range(3)]
    flipped = send(archive, sop="1.0", pixels=NEW)[0].root
    archive.versions.use(STUDY, newer=True)
    other = [send(archive, "VIEWER", sop=f"1.{n}", pixels=NEW)[0].root for n in (1, 2)]
    assert [pair.inactive.root for pair in archive.versions.pairs(STUDY)] == other
    assert [study.came_from for study in archive.versions.studies()] == ["VIEWER"]
    assert archive.versions.use(STUDY, newer=True, only=other[:1]) == 1
    assert archive.versions.use(STUDY, newer=False) == 1
    assert active() == [flipped, other[0], first[2]]
    assert archive.versions.use(STUDY, newer=False) == 3
    assert active() == first


def test_a_refused_copy_leaves_the_replacement_active(archive):
    send(archive)
    flipped = send(archive, pixels=NEW)
    archive.versions.use(STUDY, newer=True)
    send(archive, "VIEWER", pixels=b"\0\0")
    archive.versions.use(STUDY, newer=False)
    assert archive.study_entries(STUDY) == flipped


def test_a_modality_that_always_compresses_with_loss_can_replace_its_image(archive):
    send(archive, LossyImageCompression="01")
    assert send(archive, pixels=NEW, LossyImageCompression="01") == archive.study_entries(STUDY)


def test_a_legal_hold_keeps_the_first_version_even_after_its_end(archive):
    first = send(archive)
    archive.set_holds({STUDY}.__contains__)
    send(archive, pixels=NEW)
    archive.set_holds(lambda _: False)
    send(archive, pixels=NEW)
    assert (archive.study_entries(STUDY), archive.counts().conflicts) == (first, 1)


def test_an_older_conflict_stays_although_its_image_is_sent_again(tmp_path):
    with Archive.open(tmp_path, corrections=CorrectionPolicy.ASK) as archive:
        first = send(archive)
        send(archive, pixels=NEW)
    with Archive.open(tmp_path) as archive:
        archive.versions.settle_old_conflicts()
        send(archive, pixels=NEW)
        send(archive, pixels=b"\0\0")
        assert (archive.study_entries(STUDY), archive.counts().conflicts) == (first, 2)


def test_new_pixels_that_arrived_just_before_a_stop_become_active(tmp_path):
    with Archive.open(tmp_path) as archive:
        send(archive)
        newer = send(archive, pixels=NEW, is_examined=False)
    with Archive.open(tmp_path) as archive:
        archive.versions.correct_resent_studies()
        assert archive.study_entries(STUDY) == newer
