"""Whole nodes migrate a source, and keep its studies inside the clinic until their release."""

import itertools
import time
from functools import partial
from unittest.mock import Mock

import pytest
import trio

from meshpacs.archive.unreleased_list import UnreleasedList
from meshpacs.common.errors import Damaged, LocalFault, MeshError, Unavailable
from meshpacs.common.problems import Health
from meshpacs.dataset.attributes import SOP_INSTANCE_UID, Level
from meshpacs.dicom.protocol.messages import StoreRequest
from meshpacs.features.migration import work
from meshpacs.features.migration.listing import SOP_CLASS_UID
from meshpacs.mesh.protocol.messages import DeclareEmergency
from meshpacs.node.core.home import Home
from meshpacs.node.corrections.patient_corrections import StudyPart
from meshpacs.node.outgoing.gate import CollectionReader, CopyHolder, LinkVisitor, OtherMember
from meshpacs.node.restrictions.table import DecisionTable
from meshpacs.node.restrictions.unreleased import UnreleasedStudies
from meshpacs.operation.backup.restore import restore
from meshpacs.query.parser import parse_query
from tests.dataset.small_files import CT, EXPLICIT, dataset
from tests.dicom.running_server import running_server
from tests.features.migration.old_pacs import COPYING, attach, migrate, report, verified, view_when
from tests.node.whole_nodes import local_mesh, uids
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.waiting import until


def held(node, uid):
    return len(node.context.archive.study_entries(uid))


async def test_the_newest_studies_come_first_and_those_without_a_date_last(nord, pacs):
    for uid, day in {"1.1": "20100101", "1.2": "", "1.3": "20240101", "1.4": "20170101"}.items():
        pacs.add(uid, day=day)
    view = await migrate(nord.service.migration, parallel=1)
    assert [uid[:3] for uid in pacs.sent] == ["1.3", "1.4", "1.1", "1.2"]
    assert (view.phase, view.copied, view.expected_instances) == ("finished", 4, 4)
    assert len(nord.context.archive.unread.own(nord.context.node, ())) == 1  # it has no date
    await migrate(nord.service.migration)
    assert len(pacs.sent) == 4


@pytest.mark.expensive
async def test_migrated_studies_stay_inside_until_released_but_shared_ones_stay_shared(
    nord, pacs, tmp_path
):
    sued, migration = await nord.mesh.member("Sued", nord, **COPYING), nord.service.migration
    pacs.add("1.1", 2, patient="1")
    pacs.add("1.2", patient="2")
    pacs.add("1.3", patient="3")
    await nord.take_in(tmp_path / "in", {"1": pacs.file(pacs.rows[0])})
    seen = []
    pacs.on_sent = lambda uid: seen.append(uid[:3] in nord.service.recipients._unreleased)
    assert (await migrate(migration)).unreleased == 2
    assert sorted(seen) == [False, True, True]
    await until(lambda: held(sued, "1.1") == 2)
    patient = parse_query(["PatientID=2"], Level.STUDY)
    await sued.service.emergencies.declare([patient], "unconscious")
    assert uids(await sued.find()) == ["1.1"]
    assert len((await sued.find(parse_query([], Level.PATIENT))).matches) == 1
    assert uids(await nord.find()) == ["1.1", "1.2", "1.3"]
    with pytest.raises(MeshError):
        await sued.fetch("1.2")
    node = sued.context.node
    for to in (OtherMember(node), CopyHolder(node), LinkVisitor(), CollectionReader()):
        assert await nord.service.gate.withheld(to) == {"1.2", "1.3"}
    cohorts = nord.service.publishing._sources.cohorts
    assert [*cohorts.eligible(["1.1", "1.2"])] == ["1.1"]
    with pytest.raises(LocalFault, match="not released"):
        await nord.service.moves.move("1.2", StudyPart(("1.2.1",)), "1.1", confirmed=True)
    troubles = (await nord.service.health.report()).troubles
    assert [e.level for e in troubles if "2 studies from the migr" in e.what] == [Health.DEGRADED]

    await nord.service.restrictions.restrict("3")
    assert await migration.release(["1.2"]) == 1
    await until(lambda: held(sued, "1.2"))
    assert await migration.release() == 1
    assert uids(await sued.find()) == ["1.1", "1.2"]
    assert not [*migration.problems()]


async def test_an_emergency_does_not_tell_of_a_restricted_study_that_is_not_released(nord, pacs):
    sued = await nord.mesh.member("Sued", nord)
    pacs.add("1.1", patient="1")
    await migrate(nord.service.migration)
    await nord.service.restrictions.restrict("1")
    declared = DeclareEmergency(parse_query(["PatientID=1"], Level.STUDY), "coma", "eva")
    answer = partial(nord.service.emergencies.answer, sued.context.node, declared)
    assert (await answer()).studies == ()
    await nord.service.migration.release()
    assert (await answer()).studies == ("1.1",)


@pytest.mark.expensive
async def test_a_source_that_begins_to_refuse_is_waited_for_and_not_flooded(nord, pacs):
    pacs.limit = 10
    for number in range(30):
        pacs.add(f"1.{number + 1}", day=f"202001{number + 1:02}")
    refused = set()

    def refuses(keys):
        if pacs.queries > 5:
            refused.add(frozenset(keys.items()))
        return bool(refused)

    pacs.refuses = refuses
    await nord.service.migration.start("OLD")
    await view_when(nord.service.migration, lambda view: view.obstacle)
    assert len(refused) == 2  # that query, and the probe
    pacs.refuses = lambda _keys: False
    assert (await view_when(nord.service.migration)).copied == 30


@pytest.mark.expensive
async def test_they_stay_inside_after_a_rebuilt_index_and_a_restored_backup(nord, pacs, tmp_path):
    pacs.add("1.1")
    await migrate(nord.service.migration)
    await nord.stop()
    back_up_plain(nord.home, tmp_path / "backup", lambda *_: None)
    for file in nord.home.archive.glob("index.sqlite*"):
        file.unlink()
    restored = Home(tmp_path / "restored")
    restore(tmp_path / "backup", restored, lambda *_: None)
    for nord.home in (nord.home, restored):  # noqa: B020
        await nord.start()
        assert held(nord, "1.1") == 1
        assert await nord.service.gate.withheld(LinkVisitor()) == {"1.1"}
        await nord.stop()


@pytest.mark.parametrize("loses_index", [False, True])
async def test_those_migrated_after_a_backup_stay_inside_if_a_restore_keeps_their_images(
    nord, pacs, tmp_path, loses_index
):
    await trio.to_thread.run_sync(back_up_plain, nord.home, tmp_path / "backup", lambda *_: None)
    pacs.add("1.1")
    pacs.add("1.2")
    await migrate(nord.service.migration)
    await nord.service.migration.release(["1.2"])
    await nord.stop()
    images, nord.home = nord.home.archive, Home(tmp_path / "restored")
    restore(tmp_path / "backup", nord.home, lambda *_: None, str(images))
    for file in nord.home.archive.glob("index.sqlite*") if loses_index else ():
        file.unlink()
    await nord.start()
    await until(lambda: held(nord, "1.1") and held(nord, "1.2"))
    assert await nord.service.gate.withheld(LinkVisitor()) == {"1.1"}


async def test_either_list_of_unreleased_studies_replaces_the_other(nord, pacs):
    pacs.add("1.1")
    await migrate(nord.service.migration)
    for lost in (nord.home.decisions, nord.context.archive.unreleased.path) * 2:
        await nord.stop()
        lost.unlink()
        await nord.start()
        assert await nord.service.gate.withheld(LinkVisitor()) == {"1.1"}
    await nord.service.migration.release()
    await nord.stop()
    await nord.start()
    assert not await nord.service.gate.withheld(LinkVisitor())


async def test_a_damaged_list_of_unreleased_studies_releases_nothing(tmp_path):
    (tmp_path / "list").write_bytes(b"no database" * 100)
    beside_images = UnreleasedList(tmp_path)
    for _ in range(2):
        with pytest.raises(Damaged, match="Restore it"):
            DecisionTable(tmp_path / "list")
    beside_images.path.write_bytes(b'"1.')  # a crash has cut it off
    beside_images.add("1.1")
    (tmp_path / "list.damaged").unlink()
    unreleased = UnreleasedStudies(table := DecisionTable(tmp_path / "list"), beside_images)
    assert [*unreleased] == ["1.1"]
    await table.close()


async def test_a_start_unites_the_lists_of_unreleased_studies_only_if_one_has_changed(tmp_path):
    home, beside_images = tmp_path / "list", UnreleasedList(tmp_path)

    async def start():
        unreleased = UnreleasedStudies(table := DecisionTable(home), beside_images)
        listed = sorted(unreleased)
        await table.close()
        assert sorted(beside_images) == listed
        return listed, beside_images.path.stat().st_ino

    beside_images.add("1.1")
    assert await start() == await start()  # the same file
    old_home = home.read_bytes()
    beside_images.add("1.2")
    assert (await start())[0] == ["1.1", "1.2"]
    home.write_bytes(old_home)
    assert (await start())[0] == ["1.1", "1.2"]
    beside_images.path.unlink()
    assert (await start())[0] == ["1.1", "1.2"]
    old_file = beside_images.path.read_bytes()
    unreleased = UnreleasedStudies(table := DecisionTable(home), beside_images)
    unreleased.add("1.3")
    await table.close()
    beside_images.path.write_bytes(old_file)
    assert (await start())[0] == ["1.1", "1.2", "1.3"]


@pytest.mark.expensive
async def test_a_release_reaches_replication_after_a_crash(nord, pacs):
    sued = await nord.mesh.member("Sued", nord, **COPYING)
    pacs.add("1.1")
    await migrate(nord.service.migration)
    table = nord.service.copies.store._con
    await until(lambda: table.execute("SELECT wanted FROM studies").fetchall() == [(-1,)])
    nord.service.recipients._unreleased.release()
    await nord.stop()
    await nord.start()
    await attach(nord, pacs)
    await until(lambda: held(sued, "1.1"))


async def test_it_waits_for_the_source_and_continues_after_a_restart_within_a_study(nord, pacs):
    pacs.add("1.1", 5)
    pacs.on_sent = lambda uid: setattr(pacs, "is_up", uid != "1.1.1.2")
    await nord.service.migration.start("OLD")
    view = await view_when(nord.service.migration, lambda view: view.obstacle)
    assert (view.obstacle, view.failed) == ("OLD cannot be reached.", 0)
    await nord.stop()
    pacs.is_up = True
    await nord.start()
    assert (await view_when(await attach(nord, pacs))).copied == 1
    assert pacs.sent == [f"1.1.1.{n}" for n in range(1, 6)]


async def test_a_bad_instance_is_named_and_does_not_hold_back_the_others(nord, pacs):
    migration = nord.service.migration
    pacs.add("1.1", 4)
    pacs.broken = {"1.1.1.2"}
    (failure,) = (await migrate(migration)).failures
    assert failure.reason == "It lacks 1 instance. OLD cannot read its file."
    assert held(nord, "1.1") == 3
    assert failure.reason in await report(migration)
    assert any("could not copy 1 study" in each.what for each in migration.problems())
    assert (await verified(migration))["missing_here"] == 1
    assert (await migration.view()).failures == (failure,)
    pacs.broken = set()
    assert (await migrate(migration)).failed == 0


async def test_a_study_is_not_copied_if_its_list_is_cut_off_before_a_bad_instance(nord, pacs):
    pacs.add("1.1", 3)
    pacs.counts = False
    pacs.limit = 2
    pacs.broken = {"1.1.1.3"}
    view = await migrate(nord.service.migration)
    assert (view.copied, held(nord, "1.1")) == (0, 2)
    assert [failure.reason for failure in view.failures] == ["OLD cannot read its file."]


async def test_status_shows_the_problems_of_a_migration_and_health_shows_them_once(nord, pacs):
    pacs.add("1.1", 2)
    pacs.broken = {"1.1.1.2"}
    await migrate(nord.service.migration)
    for shown in (await nord.service.health.status(), await nord.service.health.report()):
        (problem,) = [each for each in shown.troubles if "migration" in each.what]
        assert "could not copy 1 study" in problem.what
        assert shown.level is Health.DEGRADED


async def test_a_migration_stops_if_nothing_ever_arrives_and_goes_further_next_time(nord, pacs):
    for n in range(15):
        pacs.add(f"1.{n}", day=f"20{30 - n}0101")
    pacs.broken = {f"1.{n}.1.1" for n in range(12)}
    view = await migrate(nord.service.migration, parallel=1)
    assert (view.phase, view.failed, view.waiting) == ("stopped", 10, 5)
    view = await migrate(nord.service.migration)
    assert (view.phase, view.failed, view.copied) == ("finished", 12, 3)


@pytest.mark.expensive
@pytest.mark.parametrize("counts", [True, False])
async def test_follow_takes_new_instances_but_none_that_were_erased_or_deleted(nord, pacs, counts):
    service, today, pacs.counts = nord.service, time.strftime("%Y%m%d"), counts
    studies = "1.1", "1.2", "1.3", "1.4", "1.5"
    for uid in studies:
        pacs.add(uid, 2, day=today)
    await service.migration.start("OLD", follow=True)
    await until(lambda: len(pacs.sent) == 10)
    await view_when(service.migration, lambda view: view.phase == "following")
    erase = service.erasures.erase
    await erase("1.1", "other", confirmed=True)
    await erase("1.2", "other", instances=["1.2.1.1"], rejected=True, confirmed=True)
    await erase("1.3", "other", instances=["1.3.1.1"], confirmed=True)
    await service.deletion.delete("1.4", even_if_last=True, confirmed=True)
    for uid in (*studies, "1.6"):
        pacs.add(uid, day=today, first=3)
    await view_when(service.migration, lambda v: (v.left_out, v.failed, v.copied) == (2, 0, 4))
    await until(lambda: len(pacs.sent) == 14)
    assert sorted(pacs.sent[10:]) == ["1.2.1.3", "1.3.1.3", "1.5.1.3", "1.6.1.3"]
    view = await view_when(service.migration, lambda view: view.tally and view.tally.done == 4)
    assert [(e.study_uid, e.reason[:12]) for e in view.tally.not_done] == [
        ("1.1", "Erased here."), ("1.4", "Deleted here"),
    ]  # fmt: skip


async def test_a_study_that_is_deleted_while_it_is_compared_stays_deleted(nord, pacs):
    arrivals, reads = nord.service.migration._arrivals, itertools.count(1)
    ownership = arrivals._ownership
    delete = partial(nord.service.deletion.delete, even_if_last=True, confirmed=True)

    def delete_and_read_parts(uid):
        if pacs.sent and next(reads) == 2:  # the first is that after the retrieval
            trio.from_thread.run(delete, uid)
        return ownership.parts(uid)

    arrivals._ownership = Mock(wraps=ownership, parts=delete_and_read_parts)
    pacs.counts = False
    pacs.add("1.1", 2)
    view = await migrate(nord.service.migration, parallel=1)
    assert (view.left_out, held(nord, "1.1"), len(pacs.sent)) == (1, 0, 2)


async def test_images_that_were_erased_before_the_migration_are_not_guessed(nord, pacs, tmp_path):
    pacs.add("1.1", 3)
    await nord.take_in(tmp_path / "in", {str(n): pacs.file(pacs.rows[n]) for n in range(2)})
    await nord.service.erasures.erase("1.1", "other", instances=["1.1.1.1"], confirmed=True)
    (failure,) = (await migrate(nord.service.migration)).failures
    assert "were erased here" in failure.reason
    assert not pacs.sent


@pytest.mark.parametrize("staying", [0, 1])
async def test_moved_images_are_reported_as_moved_and_not_as_missing(nord, pacs, staying):
    migration = nord.service.migration
    pacs.add("1.1", 1 + staying)
    pacs.add("1.2")
    await migrate(migration)
    await nord.service.moves.move("1.1", StudyPart((), ("1.1.1.1",)), "1.2", confirmed=True)
    assert await verified(migration) == {"equal": 1 + staying, "moved_here": 1, "only_here": 1}
    assert "Moved here to the study 1.2." in await report(migration)
    await migrate(migration)
    assert len(pacs.sent) == 2 + staying


@pytest.mark.parametrize("bad", [0, 2, 4])
async def test_one_bad_study_costs_one_study_and_the_counts_add_up(nord, pacs, bad):
    for n in range(5):
        pacs.add(f"1.{n}", 2, day=f"202{n}0101")
    pacs.broken = {f"1.{bad}.1.1"}
    view = await migrate(nord.service.migration, parallel=1)
    assert view.tally.summary("copied") == "5 studies expected: 4 copied, 1 failed."
    assert [each.study_uid for each in view.tally.not_done] == [f"1.{bad}"]
    assert view.copied_instances == 9


@pytest.mark.parametrize("lists_classes", [True, False])
async def test_this_nodes_refusals_are_not_blamed_on_the_source(nord, pacs, lists_classes):
    private = "2.25.987"
    pacs.add("1.1")
    pacs.add("1.2")
    pacs.rows[0][SOP_CLASS_UID] = private
    if not lists_classes:
        pacs.database = {"1.1": {SOP_CLASS_UID: ""}}
    async with running_server(nord.service) as server:
        nord.service.migration._arrivals._callers = (
            server.dicom_server._context.access_control.recent
        )

        async def move(_method, part, _sink):
            pairs = (CT, (EXPLICIT,)), (private, (EXPLICIT,))
            async with server.associate(pairs=pairs, calling="OLD") as requestor:
                if part.study == "1.2":
                    sop, (context,) = "1.2.1.1", requestor.agreement.of(CT)
                    request = StoreRequest(has_data=True, message_id=1, sop_class=CT, sop_uid=sop)
                    await requestor.ask(context.id, request, dataset(sop, "1.2", "1.2.1")[:-3])
            return "OLD has failed."

        pacs.retrieve = move
        reasons = {e.study_uid: e.reason for e in (await migrate(nord.service.migration)).failures}
    assert f"SOP class {private}. Add it to dicom.private_classes." in reasons["1.1"]
    assert "This node has refused an instance: " in reasons["1.2"]


async def test_verification_names_what_differs_and_the_next_run_repairs_it(nord, pacs):
    migration, pacs.limit = nord.service.migration, 10
    for uid, count in {"1.1": 15, "1.2": 2, "1.3": 2, "1.4": 2}.items():
        pacs.add(uid, count)
    await migrate(migration)
    rejection = {"instances": ["1.4.1.1"], "rejected": True, "confirmed": True}
    await nord.service.erasures.erase("1.4", "other", **rejection)
    assert await verified(migration) == {"equal": 20, "erased_here": 1}
    assert (await migration.view()).verification.agrees
    del pacs.rows[15]
    pacs.add("1.5")
    (file,) = (e for e in nord.home.archive.rglob("*.dcm") if b"1.3.1.2" in e.read_bytes())
    file.write_bytes(file.read_bytes()[:-1] + b"\xff")
    assert await verified(migration) == {
        "equal": 18, "erased_here": 1, "only_here": 1, "missing_here": 1, "damaged_here": 1,
    }  # fmt: skip
    text = await report(migration)
    assert '"only_here","1","\'1.2","20200101","1.2.1.1"' in text
    assert "Muster" not in text
    await migrate(migration)
    assert await verified(migration) == {"equal": 20, "erased_here": 1, "only_here": 1}


async def test_a_rejected_image_that_the_source_has_dropped_hides_no_retake(nord, pacs):
    pacs.add("1.1", 2)
    await migrate(nord.service.migration)
    rejection = {"instances": ["1.1.1.1"], "rejected": True, "confirmed": True}
    await nord.service.erasures.erase("1.1", "other", **rejection)
    del pacs.rows[0]
    pacs.add("1.1", first=3)
    assert await verified(nord.service.migration) == {"equal": 1, "missing_here": 1}


async def test_a_study_whose_instances_are_not_listed_is_not_verified(nord, pacs):
    pacs.add("1.1")
    pacs.counts, pacs.broken = False, {"1.1.1.1"}
    pacs.refuses = lambda keys: SOP_INSTANCE_UID in keys
    await migrate(nord.service.migration)
    await verified(nord.service.migration)
    view = await nord.service.migration.view()
    assert (view.verification.agrees, view.copied) == (False, 0)


async def test_a_patient_whose_study_is_not_released_gets_no_study_of_attachments(nord, pacs):
    pacs.add("1.1")
    await migrate(nord.service.migration)
    with pytest.raises(LocalFault, match="not released"):
        await nord.service.attachments.attach("1.1", b"%PDF-1.4\n%%EOF", "", as_new_study=True)


async def test_outside_its_hours_it_lists_but_copies_nothing(nord, pacs):
    migration = nord.service.migration
    pacs.add("1.1")
    await migration.start("OLD", hours=(time.strftime("%a", time.localtime(time.time() + 3e5)),))
    view = await view_when(migration, lambda view: view.phase == "outside_hours")
    assert (view.listed, pacs.sent) == (1, [])
    with pytest.raises(LocalFault, match="is running"):
        await migration.start("OTHER")
    assert (await migrate(migration, hours=(), release_new=True)).unreleased == 0
    assert held(nord, "1.1")


@pytest.mark.expensive
async def test_it_is_no_faster_than_its_limit_and_estimates_the_rest(nord, pacs):
    for n in range(40):
        pacs.add(f"1.{n}", 5)
    began_s = trio.current_time()
    await nord.service.migration.start("OLD", speed=("0.1 Mbit/s",), parallel=1)
    view = await view_when(nord.service.migration, lambda view: view.copied >= 8)
    assert view.copied_bytes * 7 / 8 <= 12_500 * (trio.current_time() - began_s)
    assert view.expected_bytes == pytest.approx(40 * view.copied_bytes / view.copied, rel=0.1)
    assert view.remaining_us >= 80 * (view.expected_bytes - view.copied_bytes - 1)


async def test_the_last_space_is_left_to_the_modalities(nord, pacs, monkeypatch):
    pacs.add("1.1")
    with monkeypatch.context() as patch:
        patch.setattr(work, "LOW_DISK_BYTES", 2**60)
        await nord.service.migration.start("OLD")
        view = await view_when(nord.service.migration, lambda view: view.obstacle)
        assert "almost full" in view.obstacle
    assert (await view_when(nord.service.migration)).copied == 1


async def test_a_c_store_of_the_source_stays_inside_even_if_it_is_of_another_study(nord, pacs):
    await nord.service.migration.start("OLD", follow=True)
    for title, uid in {"OLD": "1.1", "CT1": "1.2"}.items():
        async with nord.service.receive_instance(CT, f"{uid}.9", EXPLICIT, title) as receiver:
            await receiver.write(memoryview(dataset(f"{uid}.9", uid, f"{uid}.1")))
            await receiver.commit()
    assert await nord.service.gate.withheld(LinkVisitor()) == {"1.1"}


async def test_a_source_that_does_not_answer_is_refused_at_once(nord, pacs):
    pacs.is_up = False
    with pytest.raises(Unavailable):
        await nord.service.migration.start("OLD")
    assert (await nord.service.migration.view()).phase == "none"


async def test_a_study_that_the_source_has_dropped_is_no_failure(nord, pacs):
    pacs.add("1.1", day="20240101")
    pacs.add("1.2")
    pacs.on_sent = lambda _: pacs.rows.pop()
    view = await migrate(nord.service.migration, parallel=1)
    assert view.tally.summary("copied") == "2 studies expected: 1 copied, 1 left out."
    assert await verified(nord.service.migration) == {"equal": 1}


async def test_a_study_that_is_being_copied_starts_no_prefetch(nord, pacs, monkeypatch):
    arrived, service = [], nord.service
    monkeypatch.setattr(service.prefetch, "note_arrival", arrived.append)
    pacs.add("1.1")
    async with running_server(service) as server:

        async def move(*_):
            """As a C-MOVE whose sub-operations name no originator, beside a modality."""
            async with server.associate(pairs=((CT, (EXPLICIT,)),)) as requestor:
                (context,) = requestor.agreement.of(CT)
                for uid in ("1.1", "1.2"):
                    sop = f"{uid}.1.1"
                    request = StoreRequest(has_data=True, message_id=1, sop_class=CT, sop_uid=sop)
                    await requestor.ask(context.id, request, dataset(sop, uid, f"{uid}.1"))
            return ""

        pacs.retrieve = move
        assert (await migrate(service.migration)).copied == 1
    assert arrived == ["1.2"]


async def test_a_deleted_study_stays_deleted_without_replication_too(tmp_path, pacs):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(copies_least=0)
        migration = await attach(node, pacs)
        pacs.add("1.1")
        await migrate(migration)
        await node.service.deletion.delete("1.1", even_if_last=True, confirmed=True)
        pacs.add("1.1", first=2)
        await verified(migration)
        assert ((await migrate(migration)).left_out, len(pacs.sent)) == (1, 1)


async def test_an_image_whose_uid_another_study_has_is_not_blamed_on_the_source(nord, pacs):
    pacs.add("1.1", 2)
    pacs.add("1.2", 2, patient="0815")
    pacs.rows[-1][SOP_INSTANCE_UID] = "1.1.1.1"
    (failure,) = (await migrate(nord.service.migration)).failures
    assert "meshpacs conflicts" in failure.reason


async def test_ten_studies_that_have_failed_come_after_an_untried_one(nord, pacs):
    for n in range(11):
        pacs.add(f"1.{n}", day=f"20{30 - n}0101")
    pacs.broken = {f"1.{n}.1.1" for n in range(10)}
    await migrate(nord.service.migration, parallel=1)
    retrieve, asked = pacs.retrieve, []
    pacs.retrieve = lambda how, part, sink: asked.append(part.study) or retrieve(how, part, sink)
    view = await migrate(nord.service.migration, parallel=1)
    assert (asked[0], view.copied, view.failed) == ("1.10", 1, 10)
