"""Before a member leaves, the others copy what only it has."""

import io

import pydicom
import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.node.core.member_requests import NoAnswer
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copy_counts import COPYING, instances
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until


def dated(file: bytes, day: int, year: int = 2024) -> bytes:
    """The same instance with a study date."""
    data, out = pydicom.dcmread(io.BytesIO(file)), io.BytesIO()
    data.StudyDate = f"{year}01{day:02}"
    data.save_as(out)
    return out.getvalue()


ONE, TWO = "1.2.826.0.1.1", "1.2.826.0.1.2"


@pytest.mark.expensive
async def test_what_a_retired_member_has_is_copied_to_enough_others(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await sued.take_in(tmp_path / "in", {"1": study(1), "2": study(2)})
        await until(lambda: instances([nord], ONE) == instances([nord], TWO) == [1])
        west = await mesh.member("West", nord, **COPYING)
        await sued.take_in(tmp_path / "more", {"3": study(3)})
        left = await nord.service.departures.retire("Sued", confirmed=True)
        assert (left.retired, left.copied, left.complete) == (True, True, True)
        for number in (1, 2, 3):
            uid = f"1.2.826.0.1.{number}"
            await until(lambda uid=uid: instances([nord, west], uid) == [1, 1])
        left = await nord.service.departures.retire("Sued", confirmed=True)
        assert left.only_there == ()
        with pytest.raises(LocalFault, match="founder's key"):
            await sued.service.departures.retire("West", confirmed=False)


async def test_studies_that_only_one_member_has_are_named_before_it_leaves(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.archive.index.search.MAX_ROWS_PER_HOLDER", 2)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", {str(n): dated(study(n), n) for n in range(1, 6)})
        await nord.fetch(ONE)
        look = await nord.service.departures.retire("Sued", confirmed=False)
        assert (look.retired, look.copied, look.complete) == (False, False, True)
        assert look.only_there == tuple(f"1.2.826.0.1.{n}" for n in range(2, 6))
        await sued.stop()
        gone = await nord.service.departures.retire("Sued", confirmed=False)
        assert (gone.complete, gone.only_there) == (False, ())


async def test_an_image_that_only_the_member_has_is_named_also_if_others_have_more(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "nord", {str(n): instance(n) for n in (1, 2)})
        await sued.take_in(tmp_path / "sued", {"3": instance(3)})
        look = await nord.service.departures.retire("Sued", confirmed=False)
        assert look.only_there == (STUDY,)
        await nord.fetch(STUDY)
        look = await nord.service.departures.retire("Sued", confirmed=False)
        assert (look.complete, look.only_there) == (True, ())


@pytest.mark.expensive
async def test_a_study_with_an_impossible_date_or_a_copy_only_at_a_retired_member_is_named(
    tmp_path,
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        await sued.take_in(tmp_path / "in", {"1": dated(study(1), 1, year=2199), "2": study(2)})
        await west.fetch(TWO)
        look = await nord.service.departures.retire("Sued", confirmed=False)
        assert look.only_there == (ONE,)
        await nord.service.departures.retire("West", confirmed=True)
        look = await nord.service.departures.retire("Sued", confirmed=False)
        assert look.only_there == (ONE, TWO)


async def test_unreleased_studies_are_counted_and_their_uids_stay_inside(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        sued.service.recipients._unreleased.add(ONE)
        await sued.take_in(tmp_path / "in", {"1": study(1)})
        look = await nord.service.departures.retire("Sued", confirmed=True)
        assert (look.complete, look.only_there) == (True, ())
        assert look.unreleased == 1
        await sued.service.migration.release()
        look = await nord.service.departures.retire("Sued", confirmed=True)
        assert (look.unreleased, look.only_there) == (0, (ONE,))


@pytest.mark.parametrize("answer", NoAnswer)
async def test_a_member_that_has_not_counted_its_migrations_may_have_some(
    tmp_path, monkeypatch, answer
):
    async def ask_members(_connections, nodes, *_):
        return dict.fromkeys(nodes, answer)

    monkeypatch.setattr("meshpacs.node.membership.retirement.ask_members", ask_members)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await mesh.member("Sued", nord)
        look = await nord.service.departures.retire("Sued", confirmed=False)
        assert not look.complete
