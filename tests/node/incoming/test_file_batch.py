"""The files of a request share commits. Each has its own result, and none before it is durable."""

import errno

import pytest
import trio

from meshpacs.archive.archive_disk import ArchiveDisk
from meshpacs.archive.file_import.importer import GROUP_FILES
from meshpacs.common.errors import LocalFault
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.node.incoming.receiver import BUFFER_BYTES
from meshpacs.node.incoming.views import NotStoredReason
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.stored_files import store_batch
from tests.node.whole_nodes import local_mesh

WAYS = pytest.mark.parametrize("way", ["receive_from_client", "receive_files"])


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(ArchiveDisk, "check", lambda _: None)  # it writes and flushes a file, too
    async with local_mesh(tmp_path) as mesh:
        yield (await mesh.founder()).service


async def add(batch, results, *files):
    for file in files:
        await batch.write(file)
        await batch.end_file(results.append)


def files_in(node, folder):
    return sorted(path.read_bytes() for path in node.context.archive.folder.glob(f"{folder}/*"))


@WAYS
async def test_files_share_commits_and_keep_their_bytes(node, way, monkeypatch):
    archive, groups = node.context.archive, []
    commit_together = archive.commit_together

    def counted(writers):
        groups.append(len(writers))
        return commit_together(writers)

    monkeypatch.setattr(archive, "commit_together", counted)
    files = [b"a preamble".ljust(128) + instance(n)[128:] for n in range(GROUP_FILES + 4)]
    results = await store_batch(getattr(node, way)("client"), *files)
    assert [result.sop_uid for result in results] == [file_meta_of(f).media_uid for f in files]
    assert groups == [1, GROUP_FILES, 3]
    assert files_in(node, "blobs/*") == sorted(files)


@WAYS
async def test_each_file_has_its_own_result_and_the_first_version_stays(node, way):
    large = instance(3, size=2 * BUFFER_BYTES)
    files = instance(0), instance(1), instance(1), instance(1, size=200), b"no DICOM", large[:-2]
    results = []
    async with getattr(node, way)("client") as batch:
        await add(batch, results, *files, bytes(2 * BUFFER_BYTES), large)
    assert [getattr(result, "outcome", "refused") for result in results] == [
        "stored", "stored", "unchanged", "conflict", "refused", "refused", "refused", "stored",
    ]  # fmt: skip
    assert not files_in(node, "arriving")


async def test_a_file_that_the_disk_fails_to_flush_is_the_only_one_refused(node, monkeypatch):
    blobs = node.context.archive._storage.blobs
    make_durable, flushed = blobs.make_durable, []

    def failing(file):
        flushed.append(file)
        if len(flushed) == 3:
            raise OSError(errno.EIO, "Input/output error")
        make_durable(file)

    monkeypatch.setattr(blobs, "make_durable", failing)
    results = []
    async with node.receive_from_client("client") as batch:
        await add(batch, results, *map(instance, range(4)))
    assert [getattr(result, "why", None) for result in results] == [
        None, None, NotStoredReason.FAILED, None,
    ]  # fmt: skip
    assert len(await node.references(STUDY)) == 3


async def test_a_complete_file_does_not_wait_for_the_next_one(node):
    is_stored = trio.Event()
    async with node.receive_from_client("client") as batch:
        await add(batch, [], instance(1))
        await batch.write(instance(2))
        await batch.end_file(lambda _: is_stored.set())
        await is_stored.wait()
        assert len(await node.references(STUDY)) == 2


async def test_a_request_that_breaks_off_keeps_its_complete_files(node):
    results = []

    async def break_off():
        async with node.receive_from_client("client") as batch:
            await add(batch, results, *map(instance, range(3)))
            await batch.write(instance(4, size=2 * BUFFER_BYTES)[:-2])
            raise LocalFault("It is incomplete.")

    with pytest.raises(LocalFault, match="incomplete"):
        await break_off()
    assert len(results) == len(await node.references(STUDY)) == 3
    assert not files_in(node, "arriving")


async def test_a_cancelled_request_leaves_no_file_without_a_result(node):
    results = []
    with trio.CancelScope() as scope:
        async with node.receive_from_client("client") as batch:
            await batch.write(instance(1, size=2 * BUFFER_BYTES))
            scope.cancel()
            await batch.end_file(results.append)
    assert results == files_in(node, "arriving") == files_in(node, "blobs/*") == []
