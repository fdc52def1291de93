"""Metadata of studies at other clinics comes without their images."""

import json

import pytest

from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.mesh.fetching import metadata_client
from meshpacs.mesh.fetching.metadata_client import request_metadata
from meshpacs.mesh.protocol.messages import FoundMetadata, Missing, Unsupported
from meshpacs.operation.health.views import PeerState
from meshpacs.query.query import Status
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.mesh.fetching.memory_link import pipe
from tests.node.whole_nodes import local_mesh, wait_for_state


def uids(found):
    return [json.loads(text)["00080018"]["Value"][0] for text in found.documents()]


@pytest.mark.expensive
async def test_a_study_at_two_other_clinics_is_described_whole_and_stays_there(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued, west = [await mesh.member(name, nord) for name in ("Süd", "West")]
        await nord.take_in(tmp_path / "a", {"0": instance(0, series="0")})
        await sued.take_in(tmp_path / "b", {f"{n}": instance(n, series="1") for n in (1, 2)})
        await west.take_in(tmp_path / "c", {f"{n}": instance(n, series="2") for n in (3, 4)})
        found = await nord.service.retrievals.find_metadata(STUDY)
        assert sorted(uids(found)) == [f"{STUDY}.{n // 2 + n % 2}.{n}" for n in range(5)]
        assert found.missing == 0
        assert len(nord.context.archive.study_entries(STUDY)) == 1
        series = frozenset({f"{STUDY}.2"})
        assert len(uids(await nord.service.retrievals.find_metadata(STUDY, series=series))) == 2
        one = frozenset({f"{STUDY}.1.1"})
        assert uids(await nord.service.retrievals.find_metadata(STUDY, instances=one)) == [*one]
        with pytest.raises(NoHolderFound):
            await nord.service.retrievals.find_metadata("1.2.3")


async def test_a_holder_that_sends_no_metadata_sends_its_images(tmp_path, monkeypatch):
    async def refuse(*_):
        raise Unavailable(
            "The other clinic's version of meshpacs cannot send metadata without the images."
        )

    monkeypatch.setattr("meshpacs.node.outgoing.metadata.request_metadata", refuse)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await sued.take_in(tmp_path / "b", {f"{n}": instance(n, series="1") for n in (1, 2)})
        found = await nord.service.retrievals.find_metadata(STUDY)
        assert len(uids(found)) == 2
        assert found.missing == 0


async def test_the_report_names_a_clinic_that_is_off(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await nord.take_in(tmp_path / "a", {"0": instance(0, series="0")})
        await sued.stop()
        await wait_for_state(nord, "Süd", PeerState.UNREACHABLE)
        found = await nord.service.retrievals.find_metadata(STUDY)
        assert len(uids(found)) == 1
        statuses = {member.status for member in found.report.members}
        assert statuses == {Status.ANSWERED, Status.UNREACHABLE}


@pytest.mark.parametrize(
    ("answer", "fault"),
    [
        (Unsupported(32), Unavailable),
        (Missing(0, b"r" * 32), PeerFault),
        (FoundMetadata(7, b"", more=False), PeerFault),
        (FoundMetadata(0, b"too long", more=True), PeerFault),
        (None, Unavailable),
    ],
)
async def test_a_wrong_answer_is_an_error(answer, fault, autojump_clock, monkeypatch):
    monkeypatch.setattr(metadata_client, "MAX_KEPT_METADATA_BYTES", 7)
    mine, theirs = pipe()
    if answer is not None:
        await theirs.send(answer)
    with pytest.raises(fault):
        await request_metadata(mine, STUDY, [f"{STUDY}.1"])


@pytest.mark.expensive
async def test_metadata_that_cannot_be_read_is_the_holders_fault(tmp_path, monkeypatch):
    async def send_nonsense(_link, _study, series):
        return [b"nonsense"] * len(series)

    monkeypatch.setattr("meshpacs.node.outgoing.metadata.request_metadata", send_nonsense)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await sued.take_in(tmp_path / "b", {"1": instance(1, series="1")})
        found = await nord.service.retrievals.find_metadata(STUDY)
        assert len(uids(found)) == 1, "The image itself was fetched."
        (peer,) = [p for p in (await nord.service.status.peers()) if p.name == "Süd"]
        assert peer.blamed
