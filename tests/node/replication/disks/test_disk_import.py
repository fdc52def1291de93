"""Copies travel on a portable disk."""

import errno
from types import SimpleNamespace

import pytest

from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import LocalFault, MeshError, PeerFault, fault_within
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching.manifest import Manifest
from meshpacs.mesh.fetching.manifest_reader import VerifiedManifests
from meshpacs.mesh.membership.authentication import RosterCrypto
from meshpacs.mesh.protocol.messages import AskSpace, OfferAnswer
from meshpacs.node.replication.disks import disk_export, disk_import
from meshpacs.node.replication.disks.disk_folder import DiskFolder
from meshpacs.node.replication.disks.disk_format import StudyHead, write_study
from meshpacs.node.replication.disks.disk_import import DiskChannel, DiskImport
from tests.mesh.membership.sample_mesh import identity, mesh_of
from tests.node.replication.copy_counts import COPYING, instances, kept
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until

ROOT = Digest(bytes(32))


# ---------------------------------------------------------------- one node


class Clinics:
    """Three clinics of one mesh. North has written a disk for South."""

    def __init__(self, disk):
        self.disk = disk
        self.roster = mesh_of("north", "south", "west").copy()
        self.renewed = []
        self.answers = {}
        """By study, what `copy_from_disk` returns or raises."""
        north, keys = identity("north"), self.roster.keys(identity("south").node)
        self.folder = DiskFolder.create(disk, north, RosterCrypto(north, self.roster), keys)

    def write(self, *uids):
        for uid in uids:
            path = self.folder.study_path(self.folder.name(uid, ROOT))
            write_study(
                path, self.folder.secret, StudyHead(uid, self.folder.writer, (), b"", ()), []
            )

    async def take(self, clinic="south", **options):
        """What the import says."""
        context = SimpleNamespace(
            stored_identity=SimpleNamespace(identity=identity(clinic)),
            roster=self.roster,
            names=lambda: {identity(name).node: name for name in ("north", "south", "west")},
        )
        contacts = SimpleNamespace(renew_now=self.renewed.append)
        taking = DiskImport(context, self, contacts, self.check, self.disk)
        view = await taking.run(**{"from_former": False} | options)
        return {name: getattr(view, name) for name in view.__struct_fields__ if getattr(view, name)}

    def check(self, uid, _received, writer):
        if uid == "1.erased":
            return VerifiedManifests((), ())
        entry = InstanceEntry(f"{uid}.1", "1.2", f"{uid}.0", "CT", "1.2.1", 10, ROOT)
        manifest = Manifest(writer, uid, 1, ROOT, ROOT, (entry,))
        return VerifiedManifests((manifest,), (entry,))

    async def copy_from_disk(self, writer, offer, _links):
        answer = self.answers.get(offer[0].study_uid, OfferAnswer.ACCEPTED)
        if isinstance(answer, MeshError):
            raise answer
        return answer


@pytest.fixture
def clinics(tmp_path):
    return Clinics(tmp_path)


async def test_each_study_is_counted_by_what_became_of_it(clinics):
    clinics.answers = {
        "1.held": OfferAnswer.HELD,
        "1.large": OfferAnswer.NO_SPACE,
        "1.larger": DiskFull("The disk is full."),
        "1.deleted": OfferAnswer.REFUSED,
        "1.wrong": PeerFault("Not signed."),
    }
    clinics.write("1.new", "1.erased", *clinics.answers)
    taken = await clinics.take()
    tally = taken.pop("tally")
    assert (tally.expected, tally.done) == (7, 2)
    assert [e.study_uid for e in tally.not_done if e.is_fault] == ["1.large", "1.larger", "1.wrong"]
    assert taken == {
        "folder": clinics.disk, "studies": 1, "bytes": 10, "held": 1, "no_space": 2, "declined": 1,
        "erased": 1, "damaged": 1,
    }  # fmt: skip
    assert clinics.renewed == [clinics.folder.writer]


async def test_a_disk_for_another_clinic_or_mesh_is_refused_by_name(clinics):
    for clinic in ("north", "west"):
        with pytest.raises(LocalFault, match="are for south"):
            await clinics.take(clinic)
    clinics.roster = mesh_of("west").copy()
    with pytest.raises(LocalFault, match="not a member of this mesh"):
        await clinics.take("west")


async def test_a_disk_of_a_clinic_that_has_left_is_taken_only_if_a_person_says_so(clinics):
    clinics.write("1.1")
    members = dict(clinics.roster.members())
    del members[clinics.folder.writer]
    clinics.roster.members = lambda: members
    with pytest.raises(LocalFault, match=r"no longer a member.*--from-former-member"):
        await clinics.take()
    assert (await clinics.take(from_former=True))["studies"] == 1
    keys = clinics.roster.keys(identity("south").node)
    west = identity("west")
    DiskFolder.create(clinics.disk, west, RosterCrypto(west, clinics.roster), keys)
    (why,) = (await clinics.take())["unusable"]
    assert "north, which wrote this disk" in why


async def test_an_import_ends_if_the_disk_is_removed_but_not_for_one_bad_sector(
    clinics, monkeypatch
):
    clinics.write(*(f"1.{number}" for number in range(6)))
    bad = set()
    read = disk_import.StudyReader

    def read_disk(path, secret):
        if path in bad:
            raise OSError(errno.EIO, "Input/output error")
        return read(path, secret)

    monkeypatch.setattr(disk_import, "StudyReader", read_disk)
    paths = [found.path for found in clinics.folder.studies()]
    bad.add(paths[2])
    assert (await clinics.take())["damaged"] == 1
    bad.update(paths)
    with pytest.raises(ExceptionGroup) as raised:
        await clinics.take()
    assert "Connect it again" in str(fault_within(raised.value))


async def test_a_folder_without_copies_is_named(clinics, tmp_path):
    clinics.disk = tmp_path / "missing"
    with pytest.raises(LocalFault, match="There is no folder"):
        await clinics.take()
    clinics.disk.mkdir()
    with pytest.raises(LocalFault, match="There are no copies in"):
        await clinics.take()


async def test_a_disk_answers_only_requests_for_contents():
    channel = DiskChannel(SimpleNamespace(head=None))
    await channel.send(AskSpace())
    with pytest.raises(PeerFault):
        await channel.receive()


# ---------------------------------------------------------------- whole nodes


async def ignore(_progress):
    """Show no progress."""


@pytest.mark.expensive
async def test_copies_travel_on_a_disk_and_count_once_the_clinics_are_connected(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(disk_export, "is_on_own_disk", lambda _folder, _home: False)
    uids = [f"1.2.826.0.1.{number}" for number in range(5)]
    disk, other_disk = tmp_path / "disk", tmp_path / "other"
    disk.mkdir()
    other_disk.mkdir()
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await until(lambda: nord.context.roster.members()[sued.context.node].hours)
        await sued.stop()
        await nord.take_in(tmp_path / "in", {str(n): study(n) for n in range(5)})
        await until(lambda: len(kept(nord)) == 5)
        export = nord.service.copies.export_to_disk
        written, again = [await export(disk, "Sued", ignore) for _ in range(2)]
        assert (written.studies, again.studies, again.present) == (5, 0, 5)
        second = await export(other_disk, "Sued", ignore)
        assert (second.studies, second.other_disks) == (0, 5)
        damaged = next(disk.glob("*/*/*.0"))
        data = bytearray(damaged.read_bytes())
        data[-30] ^= 1  # within its last chunk
        damaged.write_bytes(data)

        await nord.stop()
        await sued.start()
        await until(lambda: sued.service.copies.store)
        taken = await sued.service.copies.import_from_disk(disk, ignore)
        assert (taken.studies, taken.damaged) == (4, 1)
        assert sum(instances([sued], uid) == [1] for uid in uids) == 4
        assert not any(sued.context.archive.own_entries(uid) for uid in uids)  # they are Nord's

        await nord.start()
        await until(lambda: nord.service.copies.store and sum(kept(nord).values()) >= 9)
        rest = await nord.service.copies.export_to_disk(disk, "Sued", ignore)
        assert (rest.studies, rest.present + rest.removed) == (0, 5)
