"""Retrievals of a study that is here, from whole nodes of a mesh."""

from functools import partial

import pytest

from meshpacs.dataset.uids import IMPLICIT_LITTLE, PATIENT_ROOT_GET, STUDY_ROOT_GET
from meshpacs.dicom.ae_registry import RemoteAe
from testbed.images import SMALL_SIDE, Study, slices
from tests.dicom.running_server import CT, PLAIN, FakeAeRegistry
from tests.dicom.scp.retrieving_client import GET_PAIRS, connected, get
from tests.dicom.scp.test_c_get_move import PATIENT_ID, STUDY_UID
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.outgoing.two_holders import Clinic
from tests.node.whole_nodes import local_mesh

pytestmark = pytest.mark.expensive

THE_STUDY = STUDY_UID, (STUDY,)
CONVERTED = (STUDY_ROOT_GET, PLAIN), (CT, (IMPLICIT_LITTLE,))


async def by_c_get(clinic, pairs=GET_PAIRS):
    async with connected(clinic.node.service, pairs=pairs) as requestor:
        result = await get(requestor, [THE_STUDY])
    assert result.end.status == 0
    return len(result.instances)


async def by_wado(clinic):
    return (await clinic.wado())[0]


@pytest.mark.parametrize("retrieve", [by_c_get, partial(by_c_get, pairs=CONVERTED), by_wado])
async def test_damaged_files_are_replaced_during_the_retrieval(tmp_path, monkeypatch, retrieve):
    monkeypatch.setattr("meshpacs.dicom.scu.requestor.MAX_IDENTIFIER_BYTES", 10_000_000)
    async with local_mesh(tmp_path) as mesh:
        north = Clinic(await mesh.founder(), tmp_path / "n")
        south = await mesh.member("South", north.node)
        await north.receive(*range(6))
        await north.receive(6, size=3_000_000)
        await south.fetch(STUDY)
        files = sorted(
            north.node.home.archive.glob("blobs/*/*.dcm"), key=lambda f: f.stat().st_size
        )
        files[0].unlink()
        for file in files[-3:]:
            data = bytearray(file.read_bytes())
            data[len(data) // 2] ^= 1
            file.write_bytes(data)
        assert await retrieve(north) == 7
        assert len([*north.node.home.archive.glob("damaged/*")]) == 3
        assert not north.node.context.archive.losses()


async def test_another_patients_part_of_a_local_study_is_not_sent_under_this_id(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("South", north)
        await north.take_in(tmp_path / "n", {"0": instance(0)})
        stranger = instance(0, series="2").replace(b"LO\x02\x007 ", b"LO\x02\x008 ")
        await south.take_in(tmp_path / "s", {"0": stranger.replace(b"Muster^Anna", b"Keller^Bert")})
        async with connected(north.service) as requestor:
            result = await get(requestor, [(PATIENT_ID, ("7",)), THE_STUDY], root=PATIENT_ROOT_GET)
        assert [*result.instances] == [f"{STUDY}.1.0"]
        assert result.end.comment == "A study has instances of two patients."
        assert len(north.context.archive.study_entries(STUDY)) == 1


async def test_a_missing_member_leaves_a_plain_success_or_on_request_a_warning(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("South", north)
        await north.take_in(tmp_path / "n", {"0": instance(0)})
        await south.take_in(tmp_path / "s", {"1": instance(1)})
        await south.stop()
        strict = FakeAeRegistry()
        strict.entries_for = lambda title, host: (RemoteAe(title, host, incomplete_fails=True),)
        for registry, *ending in ((FakeAeRegistry(), 0, ""), (strict, 0xB000, "INCOMPLETE 1/2")):
            async with connected(north.service, ae_registry=registry) as requestor:
                end = (await get(requestor, [THE_STUDY])).end
            assert (end.completed, end.status, end.comment) == (1, *ending)


async def test_a_viewer_gets_the_frame_of_a_damaged_file(tmp_path, monkeypatch):
    study = Study(1)
    monkeypatch.setattr("tests.node.outgoing.two_holders.STUDY", study.uid)
    async with local_mesh(tmp_path) as mesh:
        north = Clinic(await mesh.founder(), tmp_path / "n")
        south = await mesh.member("South", north.node)
        image = next(slices(study, 1, side=SMALL_SIDE))
        await north.node.take_in(tmp_path / "in", {"1": image})
        await south.fetch(study.uid)
        (file,) = north.node.home.archive.glob("blobs/*/*.dcm")
        file.write_bytes(file.read_bytes()[:-4] + b"????")
        path = f"/series/{study.series_uid}/instances/{study.instance_uid(1)}/frames/1"
        assert image[-100:] in (await north.get(path)).body
