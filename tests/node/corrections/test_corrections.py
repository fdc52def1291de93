"""A correction reaches all members that have the study, without any image being copied again."""

import msgpack
import pytest
import trio
import trio.testing

from meshpacs.archive.index.stored_corrections import Rule, read_rule, write_rule
from meshpacs.common.errors import LocalFault
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.node.corrections import corrections
from meshpacs.transcoding.corrections import new_values
from meshpacs.transcoding.transfer_syntax import installed
from tests.dataset.small_files import corpus, dataset, store, tag_of, without_originals
from tests.node.replication.copy_counts import COPYING
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

STUDY = "1.2.3.1"
NAME = tag_of("PatientName")


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(corrections, "POLL_S", 0.05)


def send(node, name, **more):
    """Store the study's only image as its modality does."""
    return store(node.context.archive, dataset(PatientName=name, **more), "1.2.3")


async def shown(node, name):
    """Wait until a node's archive lists the study under this name."""
    with trio.fail_after(60):
        while True:
            (match,) = (await node.find(local_only=True)).matches
            if match.record[NAME] == (name,):
                return
            with trio.move_on_after(0.1):
                await trio.testing.wait_all_tasks_blocked(0.01)


async def delivered(node):
    """What a workstation gets of the study."""
    async with node.service.retrievals.retrieve(STUDY) as source:
        (entry,) = await source.entries()
        async with source.study.converted(entry, EXPLICIT_LITTLE) as data:
            return without_originals(bytes(data))


@pytest.mark.expensive
async def test_copies_and_later_fetches_follow_a_correction_until_it_is_withdrawn(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        send(nord, "Mutser")
        await sued.fetch(STUDY)
        before = sued.context.archive.study_entries(STUDY)
        send(nord, "Muster")
        await shown(sued, "Muster")
        assert sued.context.archive.study_entries(STUDY) == before
        assert await delivered(sued) == dataset(PatientName="Muster")
        (study,) = await sued.service.corrections.studies()
        assert (study.corrected, study.origin) == (True, "from Nord")
        west = await mesh.member("West", nord)
        with trio.fail_after(60):
            while not len(west.service.corrections._store.table.notes):
                await trio.testing.wait_all_tasks_blocked(0.01)
        async with west.service.retrievals.retrieve(STUDY) as source:
            await source.entries()
            assert await source.is_corrected()  # before the study is here
        await west.fetch(STUDY)
        await shown(west, "Muster")
        with pytest.raises(LocalFault, match="Nord has corrected"):
            await sued.service.corrections.use(STUDY, newer=False)
        await nord.service.corrections.use(STUDY, newer=False)  # it has the founder's key, too
        for node in (nord, sued, west):
            await shown(node, "Mutser")


@pytest.mark.expensive
async def test_copies_follow_the_choice_of_another_image(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        first = send(nord, "Mutser").entry
        await until(lambda: sued.context.archive.study_entries(STUDY) == (first,))
        newer = send(nord, "Muster", pixels=b"\0\0").entry
        await nord.service.corrections.use(STUDY, newer=True)
        await nord.service.holds.hold(STUDY, "legal")
        with pytest.raises(LocalFault, match="legal hold"):
            await nord.service.corrections.remove(STUDY)
        await until(lambda: sued.context.archive.study_entries(STUDY) == (newer,))
        await shown(sued, "Muster")
        assert await sued.service.corrections.conflicts() == ()


@pytest.mark.skipif(not installed(), reason="needs the extra `pixel`")
async def test_a_losslessly_compressed_image_equals_the_original(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for name, outcome in (
            ("", "stored"),
            ("_jp2klossless", "unchanged"),
            ("_RLE", "unchanged"),
        ):
            (file,) = (path for path in corpus() if path.name == f"MR_small{name}.dcm")
            summary = await nord.take_in(tmp_path / f"in{name}", {"1": file.read_bytes()})
            assert getattr(summary, outcome) == 1, name


async def test_a_correction_survives_the_loss_of_the_index(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        send(nord, "Mutser")
        send(nord, "Muster")
        await shown(nord, "Muster")
        with trio.fail_after(60):
            while nord.context.archive.corrections.unpublished():
                await trio.testing.wait_all_tasks_blocked(0.01)
        await nord.stop()
        for file in nord.home.archive.glob("index.sqlite*"):
            file.unlink()
        await nord.start()
        await shown(nord, "Muster")


def values(**texts):
    data = dataset(**texts)
    return new_values(data, EXPLICIT_LITTLE, {tag_of(keyword) for keyword in texts}, "latin_1")


PATIENT = {
    "PatientName": "A", "PatientID": "1", "IssuerOfPatientID": "", "PatientBirthDate": "",
}  # fmt: skip


@pytest.mark.parametrize(
    ("rule", "valid"),
    [
        (Rule(values(**PATIENT), values(PatientName="B")), True),
        (Rule(values(PatientName="A"), values(PatientName="B")), False),
        (Rule(values(**PATIENT), values(SOPInstanceUID="1.2")), False),
        (Rule(values(**PATIENT), b"no data set"), False),
        (Rule(values(**PATIENT), values(PatientName="B"), 2**32), False),
        (Rule(values(**PATIENT), values(PatientName="B"), 1, "CT\\MR"), False),
    ],
)
def test_members_may_only_correct_descriptions_of_a_named_patient(rule, valid):
    assert (read_rule(write_rule(rule)) == rule) is valid
    assert read_rule(write_rule(rule)[:-1]) is None
    assert read_rule(msgpack.packb((5, 5))) is None
