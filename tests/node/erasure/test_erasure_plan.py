"""Erasures follow ownership, can concern single images, and trust no clock."""

import time

import pytest

from meshpacs.common.errors import Damaged, LocalFault, MeshError
from meshpacs.mesh.signed_notes.study_notes import MAX_PARTS, STOPPABLE_S, Act
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.erasure.erasing_nodes import held, pass_a_week
from tests.node.erasure.test_erasures import FILES, erase
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

TWO_SERIES = {str(n): instance(n, series=str(n % 2)) for n in range(4)}
YEAR_NS = 365 * 86_400 * 10**9


def hidden(node):
    studies = node.context.archive.hidden
    return sum(map(studies.count, studies.names()))


@pytest.mark.expensive
async def test_a_study_of_two_owners_is_gone_when_both_have_erased_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        for node in (nord, sued):
            await node.take_in(tmp_path / "in", FILES)
        first = await erase(nord)
        assert (first.instances, first.others, first.owners) == (0, 3, ("Sued",))
        assert held(nord) == held(sued) == 3
        await until(lambda: sued.service.erasures.is_erased(STUDY))
        second = await erase(sued)
        assert (second.instances, second.others) == (3, 0)
        await until(lambda: not held(nord) and not held(sued))


@pytest.mark.expensive
async def test_only_a_founder_erases_the_study_of_a_former_member(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued, west = await mesh.member("Sued", nord), await mesh.member("West", nord)
        await sued.take_in(tmp_path / "in", FILES)
        await west.fetch(STUDY)
        with pytest.raises(LocalFault, match="is owned by Sued"):
            await erase(nord)
        await sued.stop()
        await nord.service.membership.revoke("Sued")
        await until(lambda: len(west.context.roster.members()) == 2)
        with pytest.raises(LocalFault, match="is owned by Sued") as refused:
            await erase(west)
        assert "the founding clinic can erase it" in refused.value.mend
        assert (await erase(nord)).instances == 3
        await until(lambda: not held(west))
        await nord.service.erasures.stop(STUDY)
        await until(lambda: held(west) == 3)


@pytest.mark.expensive
async def test_what_a_successor_has_erased_comes_back_if_the_handover_is_stopped(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued, west = await mesh.member("Sued", nord), await mesh.member("West", nord)
        await sued.take_in(tmp_path / "in", FILES)
        await nord.fetch(STUDY)
        await sued.stop()
        await nord.service.membership.revoke("Sued")
        await nord.service.handovers.offer("Sued", "West")
        await until(
            lambda: west.service.handovers.all() and len(west.context.roster.members()) == 2
        )
        await west.service.handovers.accept("Sued")
        await until(lambda: nord.service.handovers.all()[0].state == "accepted")
        with pytest.raises(LocalFault, match="is owned by West"):
            await erase(nord)
        assert (await erase(west)).instances == 3
        await until(lambda: not held(nord))
        await nord.service.handovers.stop("Sued")
        await until(lambda: held(nord) == 3)


@pytest.mark.journey
async def test_one_series_is_erased_everywhere_and_one_of_two_erasures_stopped(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued, west = await mesh.member("Sued", nord), await mesh.member("West", nord)
        await nord.take_in(tmp_path / "in", TWO_SERIES)
        await sued.fetch(STUDY)
        with pytest.raises(LocalFault, match=r"has no series or instance 1\.2\.9"):
            await erase(nord, series=["1.2.9"])
        done = await erase(nord, series=[f"{STUDY}.1"])
        assert (done.instances, done.patients[0].series) == (2, (f"{STUDY}.1",))
        await until(lambda: held(sued) == 2)
        fetched = await west.fetch(STUDY)
        assert (fetched.instances, fetched.missing_total) == (2, 0)
        other = nord.context.archive.study_entries(STUDY)[0]
        (second,) = (await erase(nord, instances=[other.sop_uid])).ids
        await until(lambda: held(sued) == 1)
        await nord.service.erasures.stop(second)
        await until(lambda: held(sued) == held(nord) == 2)
        await pass_a_week(nord, monkeypatch)
        assert (held(nord), hidden(nord)) == (2, 0)


async def test_a_faulty_image_can_be_stored_again_with_other_content(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        faulty = [f"{STUDY}.1.1"]
        await nord.service.erasures.erase(STUDY, "faulty", instances=faulty, confirmed=True)
        await nord.take_in(tmp_path / "again", {"1": instance(1, variant=1)})
        await nord.service.erasures.erased_copies.apply()
        assert (held(nord), hidden(nord)) == (3, 1)


async def test_rejected_images_are_hidden_when_they_come_also_on_legal_hold(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "first", {"0": FILES["0"]})
        await nord.service.holds.hold(STUDY, "legal")
        many = [f"{STUDY}.1.{n}" for n in range(1, 25 * MAX_PARTS)]
        done = await erase(nord, instances=many, rejected=True)
        assert len(done.ids) == 25
        assert not nord.service.erasures._store.table.notes.all(Act.APPROVE), "they count once"
        await nord.take_in(tmp_path / "in", FILES)
        await until(lambda: held(nord) == 1)
        await pass_a_week(nord, monkeypatch)
        assert hidden(nord) == 2


async def test_an_image_is_hidden_at_its_owner_while_another_clinic_is_off(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await (await mesh.member("Sued", nord)).stop()
        await nord.take_in(tmp_path / "in", FILES)
        await erase(nord, instances=[f"{STUDY}.1.1"])
        assert held(nord) == 2


async def test_a_legal_hold_keeps_an_erased_study_and_does_not_show_it(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        await erase(nord)
        assert (await nord.service.holds.hold(STUDY, "legal")).erased
        await pass_a_week(nord, monkeypatch)
        assert (held(nord), hidden(nord)) == (0, 3)
        await nord.service.holds.end_hold(STUDY)
        await nord.service.erasures.erased_copies.apply()
        assert hidden(nord) == 3, "the end of a legal hold can be a mistake, too"
        await pass_a_week(nord, monkeypatch)
        assert (held(nord), hidden(nord)) == (0, 0)


async def test_a_clock_that_was_ahead_neither_saves_nor_erases_images(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        with monkeypatch.context() as ahead:
            ahead.setattr(
                "meshpacs.archive.index.writer.wall_us", lambda: (time.time_ns() + YEAR_NS) // 1000
            )
            await nord.take_in(tmp_path / "in", FILES)
        store = nord.service.erasures._store
        with monkeypatch.context() as ahead:
            ahead.setattr(store, "_wall", lambda: (time.time_ns() + 2 * YEAR_NS) // 1000)
            await erase(nord)
        assert not held(nord)
        await nord.take_in(tmp_path / "again", {"1": instance(1, variant=1)})
        await nord.service.erasures.erased_copies.apply()
        assert held(nord) == 1


async def test_a_node_alone_does_not_delete_because_its_clock_jumps(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        await erase(nord)
        store = nord.service.erasures._store
        monkeypatch.setattr(
            store, "_wall", lambda: time.time_ns() // 1000 + 52 * STOPPABLE_S * 10**6
        )
        await nord.service.erasures.erased_copies.apply()
        assert hidden(nord) == 3


@pytest.mark.expensive
async def test_an_erasure_deletes_damaged_files_and_ends_their_loss(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        archive = nord.context.archive
        await nord.take_in(tmp_path / "in", {"0": FILES["0"]})
        (entry,) = nord.service.manifest_store.kept(STUDY)[0].entries
        (file,) = archive.folder.glob("blobs/*/*.dcm")
        file.chmod(0o600)
        file.write_bytes(file.read_bytes()[:-1] + b"?")
        with pytest.raises(Damaged):
            archive.verify(entry.root, entry.transfer_syntax)
        assert archive.losses()
        await erase(nord)
        assert not archive.losses()
        await pass_a_week(nord, monkeypatch)
        assert not list(archive.folder.rglob("*.dcm"))


@pytest.mark.expensive
async def test_the_owner_erases_a_study_that_has_lost_all_images_and_has_no_manifest(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(copies_least=0)
        archive = nord.context.archive
        await nord.take_in(tmp_path / "in", {"0": FILES["0"]})
        (entry,) = archive.study_entries(STUDY)
        (file,) = archive.folder.glob("blobs/*/*.dcm")
        file.unlink()
        with pytest.raises(MeshError):
            archive.verify(entry.root, entry.transfer_syntax)
        assert archive.losses()
        assert not archive.manifests.of(STUDY)
        view = await nord.service.erasures.erase(STUDY, "requested", confirmed=True)
        assert (view.erased, len(view.patients)) == (True, 1)
        assert not archive.losses()


async def test_an_erasure_deletes_the_damaged_databases_that_can_name_patients(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"0": FILES["0"]})
        await nord.stop()
        with (nord.home.archive / "index.sqlite").open("r+b") as index:
            index.write(b"damaged")
        for name in ("performed-steps.sqlite", "work-items.sqlite-wal", "copies.sqlite"):
            (nord.home.folder / f"{name}.damaged").write_bytes(b"damaged")
        await nord.start()
        await erase(nord)
        assert list(nord.home.archive.glob("damaged/index.sqlite"))
        await pass_a_week(nord, monkeypatch)
        assert not list(nord.home.archive.glob("damaged/*"))
        assert [each.name for each in nord.home.folder.glob("*.damaged")] == [
            "copies.sqlite.damaged"
        ]


@pytest.mark.expensive
async def test_a_rejection_at_a_founder_spares_the_images_of_a_former_member(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", FILES)
        await nord.fetch(STUDY)
        await sued.stop()
        await nord.service.membership.revoke("Sued")
        done = await erase(nord, instances=[f"{STUDY}.1.1"], rejected=True)
        assert (done.instances, done.others, held(nord)) == (0, 1, 3)


async def test_a_selection_that_names_no_instance_does_not_erase_the_whole_study(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        await erase(nord, series=["1.2.9"], rejected=True)
        assert held(nord) == 3


async def test_a_legal_hold_that_comes_while_owners_are_asked_keeps_hidden_images(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        await erase(nord)
        erasures = nord.service.erasures

        async def hold_meanwhile(study, _study_uid):
            await erasures._store.write(Act.HOLD, study, reason="legal")
            return set()

        monkeypatch.setattr(erasures.erased_copies, "_unconfirmed", hold_meanwhile)
        await pass_a_week(nord, monkeypatch)
        assert nord.service.holds.is_held(STUDY)
        assert hidden(nord) == 3
