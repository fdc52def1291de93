"""Instances are received in pieces, and stored or refused with a reason."""

import pytest
import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.archive_disk import ArchiveDisk
from meshpacs.archive.contents import Contents
from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import Unavailable
from meshpacs.node.incoming import receiver as store
from meshpacs.node.incoming.views import InstanceNotStored, NotStoredReason
from tests.mesh.fetching.fetch_nodes import CT, STUDY, instance
from tests.node.whole_nodes import local_mesh


def data_set(file):
    return file[144 + int.from_bytes(file[140:144], "little") :]


EXPLICIT = "1.2.840.10008.1.2.1"


async def test_an_instance_can_arrive_in_pieces_of_any_size(tmp_path, monkeypatch):
    monkeypatch.setattr(store, "BUFFER_BYTES", 1000)
    monkeypatch.setattr(ArchiveDisk, "check", lambda _: None)  # it writes a file, too
    data = data_set(instance(1, size=10_000))
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        service = nord.service
        for outcome in ("stored", "unchanged"):
            async with service.receive_instance(CT, f"{STUDY}.1.1", EXPLICIT, "CT1") as receiver:
                for start in range(0, len(data), 777):
                    await receiver.write(memoryview(data)[start : start + 777])
                stored = await receiver.commit()
                assert (stored.outcome, stored.study_uid) == (outcome, STUDY)
        async with service.receive_instance(CT, f"{STUDY}.1.2", EXPLICIT, "CT1") as receiver:
            await receiver.write(memoryview(data))
        archive = nord.context.archive
        assert [e.sop_uid for e in archive.study_entries(STUDY)] == [f"{STUDY}.1.1"]
        assert list((archive.folder / "arriving").iterdir()) == []


@pytest.mark.parametrize("size", [9_000, 9_842, 25_000])
async def test_a_thread_writes_while_data_arrives(tmp_path, monkeypatch, size):
    monkeypatch.setattr(store, "BUFFER_BYTES", 10_000)
    monkeypatch.setattr(store, "WRITTEN_BYTES", 3000)
    monkeypatch.setattr(ArchiveDisk, "check", lambda _: None)  # it writes a file, too
    data = memoryview(data_set(instance(1, size=size)))
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        arriving = nord.context.archive.folder / "arriving"

        def receive(sizes):
            receiver = nord.service.receive_instance(CT, f"{STUDY}.1.1", EXPLICIT, "CT1")
            for start in range(0, len(data), 777):
                receiver.write_in_thread(data[start : start + 777])
                sizes += [file.stat().st_size for file in arriving.glob("*.part")]
            return receiver.commit_in_thread()

        sizes = []
        stored = await trio.to_thread.run_sync(receive, sizes)
        assert (stored.outcome, stored.study_uid) == ("stored", STUDY)
        assert len(set(sizes)) > 1
        assert (await trio.to_thread.run_sync(receive, [])).outcome == "unchanged"
        (entry,) = nord.context.archive.study_entries(STUDY)
        assert Contents(nord.context.archive).reader(entry.content)(0, len(data)) == data
        assert list(arriving.glob("*.part")) == []


class TakenByAnotherThread(list[memoryview]):
    """Seems to have a buffer, which another thread then takes."""

    def __bool__(self):
        return True

    def __len__(self):
        return 1


async def test_another_thread_may_take_the_last_spare_buffer(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        nord.context.executor.spare_buffers = TakenByAnotherThread()
        async with nord.service.receive_instance(CT, f"{STUDY}.1.1", EXPLICIT, "CT1") as receiver:
            await receiver.write(memoryview(data_set(instance(1))))
            assert (await receiver.commit()).outcome == "stored"


@pytest.mark.parametrize(
    ("sop_uid", "data", "why"),
    [
        ("1.2.3", data_set(instance(1)), NotStoredReason.MISMATCH),
        (f"{STUDY}.1.1", b"no data set", NotStoredReason.UNREADABLE),
        (f"../{STUDY}", data_set(instance(1)), NotStoredReason.UNREADABLE),
    ],
)
async def test_a_refused_instance_has_a_reason(tmp_path, sop_uid, data, why):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        async with nord.service.receive_instance(CT, sop_uid, EXPLICIT, "CT1") as receiver:
            await receiver.write(memoryview(data))
            with pytest.raises(InstanceNotStored) as caught:
                await receiver.commit()
        assert caught.value.why is why


async def test_a_full_disk_and_a_failing_disk_have_different_reasons(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for fault, why in (
            (DiskFull("Full."), NotStoredReason.NO_ROOM),
            (Unavailable("Off."), NotStoredReason.FAILED),
        ):

            def fail(*_, fault=fault, **__):
                raise fault

            monkeypatch.setattr(Archive, "write_instance", fail)
            async with nord.service.receive_instance(CT, "1.2", EXPLICIT, "CT1") as receiver:
                with pytest.raises(InstanceNotStored) as caught:
                    await receiver.commit()
            assert caught.value.why is why
