"""Studies are erased at all members, and held, between whole nodes."""

import shutil
from threading import current_thread, main_thread

import pytest
import trio
import trio.testing

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.structs import replace
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.signed_notes.study_notes import STOPPABLE_S, Act, StudyNotes
from meshpacs.node.study_state.views import ReceiptState
from meshpacs.operation.health.views import PeerState
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.mesh.signed_notes.test_note_sync import notes_about
from tests.node.erasure.erasing_nodes import held, pass_a_week
from tests.node.replication.copy_counts import COPYING, kept
from tests.node.whole_nodes import local_mesh, study, wait_for_state
from tests.waiting import until

FILES = {str(n): instance(n) for n in range(3)}


async def erase(node, **options):
    return await node.service.erasures.erase(STUDY, "wrong-patient", confirmed=True, **options)


async def receipts(node):
    """The state of each member's receipt, by name."""
    (erasure,) = await node.service.erasure_list.erasures()
    return {receipt.name: receipt.state for receipt in erasure.receipts}


async def receipt_of(holder, node, state):
    """Wait until a node has a holder's receipt."""
    with trio.fail_after(60):
        while (await receipts(node))[holder.name] is not state:
            await trio.testing.wait_all_tasks_blocked(0.01)


async def test_an_erased_study_is_hidden_everywhere_and_deleted_after_a_week(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        look = await nord.service.erasures.erase(STUDY, "wrong-patient")
        assert (look.erased, look.instances, look.others) == (False, 3, 0)
        assert look.copies == {sued.service.node: 3}
        assert (await erase(nord)).erased
        await until(lambda: not held(sued))
        assert not (await nord.find()).matches
        with pytest.raises(LocalFault, match="is not owned by this clinic"):
            await erase(nord)
        await receipt_of(sued, nord, ReceiptState.HIDDEN)
        assert await receipts(nord) == {"Nord": ReceiptState.HIDDEN, "Sued": ReceiptState.HIDDEN}
        for node in (nord, sued):
            await pass_a_week(node, monkeypatch)
            assert node.context.archive.hidden.names() == ()
        assert nord.service.node not in sued.context.archive.manifests.of(STUDY)
        await receipt_of(sued, nord, ReceiptState.DELETED)


@pytest.mark.expensive
async def test_a_corrected_study_can_be_stored_and_fetched_again(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        await erase(nord)
        await until(lambda: not held(sued))
        corrected = {"0": instance(0), "1": instance(1, variant=1)}
        await nord.take_in(tmp_path / "corrected", corrected)
        await nord.service.erasures.keep(STUDY)  # one image is unchanged
        back = await sued.fetch(STUDY)
        assert (back.instances, back.missing_total, back.conflicts) == (2, 0, 0)
        for node in (nord, sued):
            await node.service.erasures.erased_copies.apply()
            assert held(node) == 2


@pytest.mark.expensive
async def test_what_also_came_in_elsewhere_stays(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.take_in(tmp_path / "cd", {"0": FILES["0"]})
        await west.fetch(STUDY)
        done = await erase(nord)
        assert (done.instances, done.others) == (2, 1)
        await until(lambda: held(west) == 1)
        assert held(nord) == held(sued) == 1
        with pytest.raises(LocalFault, match="is owned by Sued"):
            await erase(nord)
        await nord.take_in(tmp_path / "again", {"0": FILES["0"]})
        await sued.take_in(tmp_path / "more", {"3": instance(3)})
        assert (await erase(sued)).others == 1
        await nord.service.erasures.erased_copies.apply()
        assert held(nord) == 1


@pytest.mark.expensive
async def test_what_came_in_elsewhere_stays_after_the_index_was_lost(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.take_in(tmp_path / "cd", {"0": FILES["0"]})
        await west.fetch(STUDY)
        await west.stop()
        for file in west.home.archive.glob("index.sqlite*"):
            file.unlink()
        await west.start()
        assert held(west) == 3
        await wait_for_state(nord, "West", PeerState.LINKED)
        await erase(nord)
        await until(lambda: held(west) == 1)


@pytest.mark.expensive
async def test_a_copy_with_unknown_owners_is_hidden_and_kept_until_they_are_known(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.take_in(tmp_path / "cd", {"0": FILES["0"]})
        await west.fetch(STUDY)
        await west.stop()
        for file in west.home.archive.glob("index.sqlite*"):
            file.unlink()
        west.home.owners.unlink()
        await erase(nord)
        notes = nord.service.erasures._store.table.notes.all(Act.ERASE)
        await nord.stop()
        await sued.stop()
        await west.start()
        store = west.service.erasures._store
        await store.do(lambda _: store.table.add(notes, store.now_s))
        await pass_a_week(west, monkeypatch)
        await pass_a_week(west, monkeypatch)
        hidden = west.context.archive.hidden
        assert (held(west), [*map(hidden.count, hidden.names())]) == (0, [3])
        await sued.start()
        await wait_for_state(west, "Sued", PeerState.LINKED)
        await west.service.erasures.erased_copies.apply()
        assert held(west) == 1


@pytest.mark.expensive
async def test_a_member_that_was_off_erases_before_it_answers(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        await sued.stop()
        await wait_for_state(nord, "Sued", PeerState.UNREACHABLE)
        done = await erase(nord)
        assert [done.names[node] for node in done.unheard] == ["Sued"]
        assert (await receipts(nord))["Sued"] is ReceiptState.OPEN
        await sued.start()
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        found = await nord.find()
        assert not found.matches
        assert found.report.complete


async def test_an_erasure_that_another_contact_has_just_stored_counts_before_an_answer(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        await sued.stop()
        await erase(nord)
        notes = nord.service.erasures._store.table.notes
        known = [each for act in Act for each in notes.all(act)]
        await nord.stop()
        await sued.start()
        store = sued.service.erasures._store
        await store.do(lambda _: store.table.add(known, store.now_s))
        await nord.start()
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        assert not (await nord.find()).matches


@pytest.mark.expensive
async def test_a_founder_can_stop_an_erasure(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", FILES)
        await nord.fetch(STUDY)
        await erase(sued)
        await until(lambda: not held(nord))
        (stopped,) = await nord.service.erasures.stop(STUDY)
        assert (stopped.state, stopped.name, stopped.study_uid) == ("stopped", "Sued", STUDY)
        assert held(nord) == 3
        await until(lambda: held(sued) == 3)
        assert (await nord.find()).matches
        with pytest.raises(LocalFault, match="no such erasure"):
            await sued.service.erasures.stop(STUDY)


async def test_a_hold_outranks_an_erasure_and_a_deletion(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        hold = await sued.service.holds.hold(STUDY, "legal")
        assert (hold.name, hold.study_uid) == ("Sued", STUDY)
        await until(lambda: nord.service.holds.is_held(STUDY))
        with pytest.raises(LocalFault, match="legal hold placed by Sued"):
            await erase(nord)
        with pytest.raises(LocalFault, match="legal hold placed by Sued"):
            await sued.service.deletion.delete(STUDY)
        (known,) = await nord.service.holds.holds()
        assert (known.name, known.study_uid) == ("Sued", STUDY)
        await nord.service.holds.end_hold(STUDY)  # a founder can
        await until(lambda: not sued.service.holds.is_held(STUDY))
        assert (await erase(nord)).erased


@pytest.mark.expensive
async def test_a_backup_from_before_the_erasure_does_not_bring_the_study_back(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        for node in (sued, nord):  # the origin's backup is no better
            await node.stop()
            shutil.copytree(node.home.folder, tmp_path / "backup" / node.name)
            await node.start()
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        await erase(nord)
        await until(lambda: not held(sued))
        await pass_a_week(sued, monkeypatch)
        for node, other in ((sued, nord), (nord, sued)):
            await node.stop()
            shutil.rmtree(node.home.folder)
            shutil.copytree(tmp_path / "backup" / node.name, node.home.folder)
            await node.start()
            await wait_for_state(other, node.name, PeerState.LINKED)
            assert not (await other.find()).matches
            await until(lambda node=node: not held(node))


@pytest.mark.expensive
async def test_too_many_erasures_wait_until_a_founder_approves_them(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.mesh.signed_notes.study_notes.ERASURES_AN_HOUR", 1)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", FILES | {"8": study(8)})
        first = await sued.service.erasures.erase("1.2.826.0.1.8", "test", confirmed=True)
        second = await erase(sued)
        assert (first.waiting, second.waiting, second.erased) == (False, True, False)
        await pass_a_week(sued, monkeypatch)
        assert (held(sued), len(sued.context.archive.hidden.names())) == (0, 1)
        with pytest.raises(LocalFault, match="founder's key"):
            await sued.service.erasures.approve(STUDY)
        await until(lambda: len(nord.service.erasures._store.table.notes.all(Act.ERASE)) == 2)
        (approved,) = await nord.service.erasures.approve(STUDY)
        assert approved.state == "applies"
        await nord.take_in(tmp_path / "own", {"1": study(1), "2": study(2)})
        for uid in ("1.2.826.0.1.1", "1.2.826.0.1.2"):  # a founder approves its own at once
            assert (await nord.service.erasures.erase(uid, "test", confirmed=True)).erased


async def test_what_an_interrupted_fetch_has_left_of_an_erased_study_does_not_come_back(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        archive, selection = sued.context.archive, Selection(STUDY)
        adopt = archive.adopt
        archive.adopt = fail
        with pytest.raises(Unavailable):
            await sued.fetch(STUDY)
        archive.adopt = adopt
        assert archive.selections() == (selection.name,)
        await nord.service.erasures.erase(STUDY, "faulty", confirmed=True)
        await until(lambda: not archive.selections())
        await nord.take_in(tmp_path / "corrected", {"1": instance(1, variant=1)})
        assert (await sued.fetch(STUDY)).instances == 1


def fail(*_, **__):
    raise Unavailable("The disk is full.")


@pytest.mark.expensive
async def test_a_corrected_study_is_copied_to_other_clinics(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        others = [await mesh.member(name, nord, **COPYING) for name in ("Sued", "West")]
        await nord.take_in(tmp_path / "in", FILES)
        await until(lambda: kept(nord) == {STUDY: 2})
        await nord.service.erasures.erase(STUDY, "faulty", confirmed=True)
        await until(lambda: [held(node) for node in (nord, *others)] == [0, 0, 0])
        await nord.take_in(tmp_path / "corrected", {"1": instance(1, variant=1)})
        await until(lambda: sorted(map(held, others)) == [0, 1])


@pytest.mark.expensive
async def test_a_promise_of_who_has_not_heard_of_the_erasure_does_not_count(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await nord.take_in(tmp_path / "in", FILES)
        await until(lambda: kept(nord) == {STUDY: 2})
        fetcher, contacts = (
            sued.service.erasures.erased_copies._fetcher,
            sued.service.copies._parts.contacts,
        )
        fetcher.check_not_fetched = being_fetched  # its copy stays for some seconds
        await erase(nord)
        await until(lambda: not kept(nord))
        contacts.renew_now(nord.service.node)
        await until(lambda: nord.service.node in contacts._renewed_s)
        assert not kept(nord)
        del fetcher.check_not_fetched
        await until(lambda: not held(sued) and not kept(sued))


@pytest.mark.expensive
async def test_a_running_fetch_does_not_keep_an_erased_study_on_show(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await nord.take_in(tmp_path / "in", FILES)
        await until(lambda: kept(nord) == {STUDY: 2})
        fetcher = sued.service.erasures.erased_copies._fetcher
        fetcher._services = replace(fetcher._services, locate=lambda _: trio.sleep_forever())
        async with fetcher.fetch(Selection(STUDY)) as following:
            await erase(nord)
            await until(lambda: not held(sued))
            with pytest.raises(Unavailable, match="stopped"):
                await following.end()


def being_fetched(_study):
    raise LocalFault("The study is being fetched.")


async def test_foreign_folders_and_one_failing_study_do_not_stop_the_others(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES | {"8": study(8)})
        archive, hide = nord.context.archive, nord.context.archive.hidden.hide
        (archive.hidden.folder / "@eaDir").mkdir(parents=True)
        monkeypatch.setattr(
            archive.hidden, "hide", lambda uid, *more: fail() if uid == STUDY else hide(uid, *more)
        )
        await erase(nord)
        await nord.service.erasures.erase("1.2.826.0.1.8", "test", confirmed=True)
        assert archive.study_uids() == (STUDY,)


async def test_a_jump_of_the_clock_deletes_nothing(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        await erase(nord)
        await until(lambda: not held(sued))

        def jump(engine, _now):
            for neighbour in engine.peers.all():
                neighbour.offset_us = -STOPPABLE_S * 1_000_000
            return None, []

        await sued.context.engine_driver.call(jump)
        await pass_a_week(sued, monkeypatch)
        assert sued.context.archive.hidden.names()
        await sued.take_in(tmp_path / "own", {"8": study(8)})
        with pytest.raises(LocalFault, match="clock"):
            await sued.service.erasures.erase("1.2.826.0.1.8", "test", confirmed=True)


@pytest.mark.expensive
async def test_a_node_that_has_lost_its_notes_does_not_show_erased_studies(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        await erase(nord)
        await until(lambda: not held(sued))
        for node in (nord, sued):
            await node.stop()
        sued.home.notes.unlink()
        await sued.start()
        assert not held(sued)
        await nord.start()
        await until(lambda: sued.service.erasures.is_erased(STUDY))
        assert not held(sued)


async def test_a_hold_that_comes_while_others_are_asked_prevents_a_deletion(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        deletion = nord.service.deletion
        look = deletion._look

        async def look_and_hold(*study):
            await nord.service.holds.hold(STUDY, "legal")
            return await look(*study)

        deletion._look = look_and_hold
        with pytest.raises(LocalFault, match="legal hold placed by Nord"):
            await deletion.delete(STUDY, even_if_last=True, confirmed=True)
        assert held(nord) == 3


async def test_an_own_image_in_conflict_with_an_erased_one_stays(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", FILES)
        await sued.fetch(STUDY)
        await sued.take_in(tmp_path / "own", {"1": instance(1, variant=1)})
        assert len(sued.context.archive.versions.conflicts()) == 1
        await erase(nord)
        await until(lambda: held(sued) == 1)  # it is visible now
        assert sued.context.archive.versions.conflicts() == ()
        await nord.service.erasures.stop(STUDY)
        await until(lambda: held(sued) == 3 and len(sued.context.archive.versions.conflicts()) == 1)


async def test_notes_that_were_not_stored_are_forgotten_and_others_stay(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        hold = await nord.service.holds.hold(STUDY, "legal")
        store = nord.service.erasures._store
        table, add = store.table, store.table.add

        def add_and_fail(*notes):
            add(*notes)
            fail()

        table.add = add_and_fail
        with pytest.raises(Unavailable):
            await nord.service.holds.end_hold(STUDY)
        del table.add
        assert store.table is table
        assert await nord.service.holds.holds() == (hold,)


async def test_a_link_that_ends_while_a_study_is_hidden_costs_no_receipt(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        erasures, hidden = nord.service.erasures, nord.context.archive.hidden
        store, hide, scope = erasures._store, hidden.hide, trio.CancelScope()
        monkeypatch.setattr(store, "_wall", lambda wall=store._wall: wall() + 2_000_000)
        await store.write(Act.ERASE, store.digest(STUDY), number=9, reason="test")

        def cancel_and_hide(*study):
            trio.from_thread.run_sync(scope.cancel)
            return hide(*study)

        monkeypatch.setattr(hidden, "hide", cancel_and_hide)
        with scope:
            await erasures.erased_copies.apply()
        assert scope.cancelled_caught
        await erasures.erased_copies.apply()
        assert await receipts(nord) == {"Nord": ReceiptState.HIDDEN}


async def test_a_study_can_be_held_again_at_once_and_erased_whatever_the_clock_said(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        erasures = nord.service.erasures
        store = erasures._store
        with monkeypatch.context() as patch:
            now_us = store._wall() + 180_000_000  # a clock that is ahead
            patch.setattr(store, "_wall", lambda: now_us)
            for _ in range(2):
                await nord.service.holds.hold(STUDY, "legal")
                assert nord.service.holds.is_held(STUDY)
                await nord.service.holds.end_hold(STUDY)
                assert not nord.service.holds.is_held(STUDY)
        assert (await erase(nord)).erased
        assert not held(nord)


async def test_receipts_of_others_cause_no_search_of_the_archive(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        applied = []
        for node in (nord, sued):
            exchange = node.service.erasures._exchange

            async def apply(node=node):
                applied.append(node.name)

            (acts, _), *_ = exchange._listeners
            exchange._listeners = [(acts, apply)]
        store = sued.service.erasures._store
        for act, count in ((Act.HIDDEN, 1), (Act.HOLD, 2)):
            await store.write(act, store.digest(STUDY), reason="test")
            sued.service.erasures._exchange.contact()
            await until(lambda count=count: len(nord.service.erasures._store.table.notes) == count)
            await until(lambda count=count: len(applied) >= count - 1)
            await trio.testing.wait_all_tasks_blocked(0.01)
            assert bool(applied) is (act is Act.HOLD)


async def test_work_that_grows_with_the_number_of_notes_runs_in_other_threads(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        erasures, state, calls = nord.service.erasures, StudyNotes.state, []

        def count(notes, erasure):
            calls.append(current_thread() is main_thread())
            return state(notes, erasure)

        store, many = erasures._store, notes_about(50, act=Act.ERASE)
        await store.do(lambda _: store.table.add(many, store.now_s))
        monkeypatch.setattr(StudyNotes, "state", count)
        await erasures.erased_copies.apply()
        assert (
            len(await erasures.listing.erasures())
            == len(await erasures.listing.open_erasures()) + 20
            == 50
        )
        assert calls.count(False) >= 50
        assert not any(calls)


async def test_a_comparison_just_before_an_erasure_does_not_count_as_having_heard_of_it(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        node, store = sued.context.node, nord.service.erasures._store
        await sued.stop()
        now_us = store._wall()
        monkeypatch.setattr(store, "_wall", lambda: now_us)
        await store.do(lambda _: store.table.set_compared(node, store.now_s))
        await store.write(Act.ERASE, store.digest(STUDY))
        assert (await receipts(nord))["Sued"] is ReceiptState.OPEN
