"""The files on a portable disk with copies."""

import errno
import os
import random
from pathlib import Path

import pytest

from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import content_root, leaf
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import replace
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.node.core.home import Home
from meshpacs.node.replication.disks import disk_format as disk_study
from meshpacs.node.replication.disks.disk_folder import (
    KEY_FILE,
    DiskFolder,
    OtherReceiver,
    copy_folders,
    is_on_own_disk,
    portable_disk_fault,
)
from meshpacs.node.replication.disks.disk_format import (
    StoredContent,
    StudyHead,
    StudyReader,
    write_study,
)
from tests.mesh.membership.sample_mesh import identity, mesh_of

UID = "1.2.826.0.1.4711"
NORTH, SOUTH, WEST = identity("north"), identity("south"), identity("west")
ROOT = Digest(bytes(32))


@pytest.fixture(scope="module")
def roster():
    return mesh_of("north", "south", "west").copy()


@pytest.fixture
def folder(tmp_path, roster):
    """Copies from North for South."""
    keys = roster.keys(SOUTH.node)
    return DiskFolder.create(tmp_path, NORTH, RosterCrypto(NORTH, roster), keys)


def opened(path, reader, roster):
    return DiskFolder.open(path, reader, RosterCrypto(reader, roster), roster.members())


def content(*leaves):
    digests = b"".join(map(leaf, leaves))
    size = sum(map(len, leaves))
    return StoredContent(content_root(size, digests), size, digests if len(leaves) > 1 else b"")


def store(folder, *contents):
    """Write a study with these contents; returns the path of its first part."""
    head = StudyHead(
        UID,
        NORTH.node,
        (b"manifest",),
        b"\1",
        tuple(content(*c) for c in contents),
        folder.is_compressed,
    )
    path = folder.study_path(folder.name(UID, ROOT))
    write_study(path, folder.secret, head, [part for each in contents for part in each])
    return path


def test_the_receiver_and_the_writer_can_open_a_folder_and_nobody_else(folder, roster):
    for reader in (NORTH, SOUTH):
        assert opened(folder.path, reader, roster) == folder
    with pytest.raises(OtherReceiver) as refused:
        opened(folder.path, WEST, roster)
    assert refused.value.receiver == SOUTH.node


def test_a_disk_of_another_mesh_is_for_no_member(folder):
    other = mesh_of("east", "west").copy()
    with pytest.raises(OtherReceiver) as refused:
        opened(folder.path, WEST, other)
    assert refused.value.receiver is None


def test_an_outsider_reads_neither_uids_nor_images_nor_names_of_clinics(folder):
    store(folder, [b"Muster^Anna" * 9])
    files = [path for path in folder.path.rglob("*") if path.is_file()]
    everything = b"".join(str(path).encode() + path.read_bytes() for path in files)
    secrets = (UID.encode(), b"Muster", b"manifest", NORTH.node, SOUTH.node)
    assert len(files) == 2
    assert not any(secret in everything for secret in secrets)


def test_a_study_is_read_as_it_was_written_also_if_it_has_several_parts(folder, monkeypatch):
    monkeypatch.setattr(disk_study, "PART_BYTES", 400_000)
    small, large = [b"small"], [b"a" * LEAF_BYTES, b"b" * 5]
    path = store(folder, small, large)
    assert len(list(path.parent.iterdir())) == 3
    (stored,) = folder.studies()
    assert stored.size_bytes > LEAF_BYTES
    study = StudyReader(stored.path, folder.secret)
    assert study.head.study_uid == UID
    assert study.leaf(content(*small).root, 0) == b"small"
    assert [study.leaf(content(*large).root, index) for index in range(3)] == [*large, None]
    assert study.leaves(content(*large).root) == content(*large).leaves
    assert study.leaf(ROOT, 0) is None
    study.close()


def test_compressed_chunks_are_read_in_any_order_and_damage_is_noticed(tmp_path, roster):
    crypto, keys = RosterCrypto(NORTH, roster), roster.keys(SOUTH.node)
    folder = DiskFolder.create(tmp_path, NORTH, crypto, keys, is_compressed=True)
    assert opened(folder.path, SOUTH, roster) == folder
    assert (folder.path / KEY_FILE).read_bytes().startswith(b"meshpacs disk 2\n")
    leaves = [b"ab" * (LEAF_BYTES // 2), random.Random(1).randbytes(LEAF_BYTES), b"c" * 999]
    path, root = store(folder, [b"small"], leaves), content(*leaves).root
    data = path.read_bytes()
    assert len(data) < LEAF_BYTES + 1000

    def read(changed):
        path.write_bytes(changed)
        study = StudyReader(path, folder.secret)
        found = [study.leaf(root, index) for index in (2, 1, 0)]
        study.close()
        return found[::-1]

    assert read(data) == leaves
    assert read(data[:9000] + bytes(8) + data[9008:]) == [leaves[0], None, leaves[2]]
    assert read(data[:9000]) == [leaves[0], None, None]
    assert read(data[:-1]) == leaves


@pytest.mark.parametrize("damage", [b"\xff" * 4, (77).to_bytes(4, "big"), bytes(512)], ids=len)
@pytest.mark.parametrize("part_bytes", [1500, 100_000])
def test_a_damaged_length_loses_no_later_chunk(folder, monkeypatch, damage, part_bytes):
    monkeypatch.setattr(disk_study, "PART_BYTES", part_bytes)
    leaves = [random.Random(seed).randbytes(1000) for seed in range(4)]
    path = store(replace(folder, is_compressed=True), *([each] for each in leaves))
    data = path.read_bytes()
    at = data.index((1 + 1000 + disk_study.TAG_BYTES).to_bytes(4, "big"))
    path.write_bytes(data[:at] + damage + data[at + len(damage) :])
    study = StudyReader(path, folder.secret)
    found = [study.leaf(content(each).root, 0) for each in reversed(leaves)][::-1]
    study.close()
    assert found == [leaves[0] if len(damage) == 4 else None, *leaves[1:]]


def test_changed_and_missing_bytes_are_noticed(folder, monkeypatch):
    monkeypatch.setattr(disk_study, "PART_BYTES", 400_000)
    leaves = [b"a" * LEAF_BYTES, b"b" * 5]
    path = store(folder, leaves)
    last = path.with_suffix(".2")
    data = bytearray(last.read_bytes())
    data[-1] ^= 1
    last.write_bytes(data)
    study, root = StudyReader(path, folder.secret), content(*leaves).root
    assert [study.leaf(root, 0), study.leaf(root, 1)] == [leaves[0], None]
    study.close()
    path.with_suffix(".1").unlink()
    study = StudyReader(path, folder.secret)
    assert study.leaf(root, 0) is None
    study.close()
    for cut in (40, 10, 0):
        path.write_bytes(path.read_bytes()[:cut])
        with pytest.raises(Damaged):
            StudyReader(path, folder.secret)


def test_an_interrupted_study_is_not_there_and_the_next_export_removes_its_rest(folder):
    def interrupted():
        yield b"a"
        raise Damaged("The archive's disk has lost it.")

    head = StudyHead(UID, NORTH.node, (), b"", (content(b"a"), content(b"b")))
    path = folder.study_path(folder.name(UID, ROOT))
    with pytest.raises(Damaged):
        write_study(path, folder.secret, head, interrupted())
    assert not list(path.parent.iterdir())
    for rest in (".new", ".1"):  # of a power cut
        path.with_suffix(rest).write_bytes(b"rest")
    assert not folder.names()
    assert folder.remove_others(set()) == 0
    assert not list(path.parent.iterdir())


def test_only_studies_that_are_not_needed_any_more_are_removed(folder):
    path = store(folder, [b"a"])
    assert folder.remove_others(folder.names()) == 0
    assert path.exists()
    assert folder.remove_others(set()) == 1
    assert not folder.studies()


def test_links_on_a_disk_lead_to_no_other_files(folder, tmp_path):
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    (elsewhere / "image.0").write_bytes(b"image")
    path = store(folder, [b"a"])
    path.with_suffix(".new").symlink_to(elsewhere / "image.0")
    path.with_name("a.0").symlink_to(elsewhere / "image.0")
    (folder.path / "zz").symlink_to(elsewhere)
    (tmp_path / "meshpacs-copies-link").symlink_to(folder.path)
    assert copy_folders(tmp_path) == [folder.path]
    assert len(folder.studies()) == 1
    assert folder.remove_others(folder.names()) == 0
    assert [found.name for found in path.parent.iterdir()] == [path.name]
    assert not (folder.path / "zz").exists()
    assert (elsewhere / "image.0").read_bytes() == b"image"


def test_a_folder_of_this_machine_is_told_from_a_mounted_disk(tmp_path):
    assert is_on_own_disk(tmp_path, Home(tmp_path))
    assert not is_on_own_disk(Path("/proc"), Home(tmp_path))


def test_folders_are_found_from_the_disk_and_from_themselves(folder, tmp_path):
    assert copy_folders(tmp_path) == copy_folders(folder.path) == [folder.path]


def test_a_damaged_key_and_a_newer_format_are_told_apart(folder, roster):
    file = folder.path / KEY_FILE
    data = file.read_bytes()
    for wrong in (b"", data[:-5], data[:-100] + bytes(100) * 2, data.replace(b"mesh", b"dish")):
        file.write_bytes(wrong)
        with pytest.raises(Damaged, match="have the other clinic write"):
            opened(folder.path, SOUTH, roster)
    file.write_bytes(data.replace(b"disk 1", b"disk 3"))
    with pytest.raises(LocalFault, match="newer version"):
        opened(folder.path, SOUTH, roster)


def test_only_the_named_writer_can_have_signed_a_key(tmp_path, roster):
    class Forger:
        """West, in the name of North."""

        node, link = NodeId(NORTH.node), WEST.link

    crypto = RosterCrypto(WEST, roster)
    forged = DiskFolder.create(tmp_path, Forger, crypto, roster.keys(SOUTH.node))
    with pytest.raises(Damaged):
        opened(forged.path, SOUTH, roster)


@pytest.mark.parametrize(
    ("number", "what", "mend"),
    [
        (errno.ENOENT, "There is no folder", "mount it there"),
        (errno.EACCES, "may not read or write", "uid="),
        (errno.EROFS, "may not read or write", "Mount the disk"),
        (errno.ENOSPC, "is full", "Delete something"),
        (errno.EIO, "has failed: Input/output error", "repeat the command"),
    ],
)
def test_an_error_of_the_disk_names_the_remedy(number, what, mend):
    fault = portable_disk_fault(OSError(number, os.strerror(number)), Path("/media/disk"))
    assert what in fault.what
    assert "/media/disk" in fault.what
    assert mend in fault.mend
