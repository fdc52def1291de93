"""An import of another node's files publishes nothing erased or restricted, and undoes nothing."""

import shutil

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
    first_text,
)
from meshpacs.node.incoming.receiver import import_offline
from meshpacs.query.query import Query
from tests.node.corrections import test_series_moves
from tests.node.erasure.test_patient_traces import ANNA, BELA, file, has_anna
from tests.node.ownership.test_handovers import states
from tests.node.rejections import test_rejections
from tests.node.whole_nodes import local_mesh, study, uids
from tests.operation.backup.backed_up_nodes import save
from tests.waiting import until
from tests.web.sharing.clinic import file_of

KEPT, RESTRICTED, CORRECTED, ERASED, FOREIGN = (f"1.2.826.0.1.{n}" for n in range(1, 6))


ALL = Query(Level.STUDY, ((PATIENT_ID, ()),))


def patients(node):
    """The Patient ID and its issuer of each study in a node's archive."""
    return {
        first_text(record, STUDY_INSTANCE_UID): tuple(
            first_text(record, tag) for tag in (PATIENT_ID, ISSUER_OF_PATIENT_ID)
        )
        for record in (row.record for row in node.context.archive.search(ALL).rows)
    }


async def imported(node, path):
    async with node.service.import_paths([path]) as importing:
        async for _ in importing:
            pass
    return importing.summary


async def same_notes(*nodes):
    """Wait for all notes but the digests of audit logs, which wait for the hourly contact."""

    async def digests(store):
        def read(con):
            recorded = (store.table.disk.recorded(each) for each in members)
            stored = frozenset(digest for (digest,) in con.execute("SELECT digest FROM notes"))
            return stored - {each.digest for notes in recorded for each in notes}

        return await store.do(read)

    async def are_equal():
        return len({await digests(node.service.holds._store) for node in nodes}) == 1

    members = [*nodes[0].context.roster.members()]
    await until(are_equal)


async def correct(node, uid, number):
    values = {PATIENT_ID: number, PATIENT_NAME: f"Name^{number}"}
    await node.service.patient_corrections.correct(uid, "", values, confirmed=True)
    await node.service.corrections.publish()


async def leave_and_join_again(mesh, tmp_path, *, shared):
    """Nord, the old and the new Sued. The erasure is newer than the backup."""
    nord = await mesh.founder(issuer="NORD")
    old = await mesh.member("Sued", nord, issuer="OLD")
    await old.take_in(tmp_path / "in", {str(n): study(n) for n in range(1, 5)})
    await nord.take_in(tmp_path / "nord", {"5": study(5)})
    await old.fetch(FOREIGN)
    for uid in (KEPT, RESTRICTED, CORRECTED, ERASED) if shared else ():
        await nord.fetch(uid)
    await correct(old, CORRECTED, "8")
    await correct(old, RESTRICTED, "9")
    await old.service.restrictions.restrict("9^^^OLD")
    await save(old, tmp_path / "backup")
    await old.service.erasures.erase(ERASED, "faulty", confirmed=True)
    await same_notes(old, nord)
    await old.stop()
    await nord.service.membership.revoke("Sued")
    mesh.folder = tmp_path / "again"
    return nord, old, await mesh.member("Sued", nord, issuer="NEW")


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("source", "shared", "handed_over"),
    [
        ("Sued", True, True),
        ("Sued/archive/blobs", False, False),
        ("backup", True, False),
        ("Sued without key", True, False),
    ],
)
async def test_an_old_home_keeps_its_decisions(tmp_path, source, shared, handed_over):
    async with local_mesh(tmp_path) as mesh:
        nord, old, new = await leave_and_join_again(mesh, tmp_path, shared=shared)
        if handed_over:
            await nord.service.handovers.offer("Sued", "Sued")
            await until(lambda: states(new))
            await new.service.handovers.accept("Sued")
        if source.endswith("without key"):
            old.home.identity_key.unlink()
        path = tmp_path / source.split()[0]
        summary = await imported(new, path)
        assert (summary.refused, summary.conflicts, summary.restricted) == (0, 0, 1)
        assert summary.stored == (3 if source.endswith("blobs") else 4)
        assert bool(summary.left_out) != source.endswith("blobs")
        await new.service.corrections.publish()
        await same_notes(new, nord)

        here = patients(new)
        assert here.pop(FOREIGN, ("7", "NORD")) == ("7", "NORD")
        numbers = {uid: number for uid, (number, _) in here.items()}
        assert numbers == {KEPT: "7", CORRECTED: "8", RESTRICTED: "9"}
        assert set(uids(await nord.find())) == {KEPT, CORRECTED, FOREIGN}
        if handed_over or not shared:
            assert here[KEPT][1] == "OLD"
        assert not new.service.ownership.owns(FOREIGN)
        assert (await imported(new, path)).stored == 0


@pytest.mark.expensive
async def test_a_successor_does_not_restrict_its_own_patient_with_the_same_id(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, old, _ = await leave_and_join_again(mesh, tmp_path, shared=True)
        await nord.service.handovers.offer("Sued", "Nord")
        await imported(nord, old.home.folder)
        restricted = await nord.service.restrictions.all()
        assert {(each.number, each.issuer) for each in restricted} == {("9", "OLD")}
        assert RESTRICTED in nord.service.restrictions.studies()


async def test_files_that_were_copied_out_of_an_archive_stay_erased(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"1": study(1), "4": study(4)})
        shutil.copytree(nord.home.archive / "blobs", tmp_path / "copied")
        await nord.service.erasures.erase(ERASED, "faulty", confirmed=True)
        summary = await imported(nord, tmp_path / "copied")
        assert (summary.stored, summary.unchanged, summary.left_out) == (0, 1, 1)


@pytest.mark.expensive
async def test_a_stopped_node_imports_no_old_home(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        old, new = await mesh.founder("Old"), await mesh.founder("New")
        await old.take_in(tmp_path / "in", {"1": study(1)})
        await old.service.restrictions.restrict("7")
        await old.stop()
        await new.stop()
        with (
            import_offline(new.home, [old.home.archive / "blobs"]) as importing,
            pytest.raises(LocalFault, match="erasures, restrictions and corrections"),
        ):
            list(importing)
        await new.start()
        assert (await imported(new, old.home.folder)).stored == 1
        assert [each.number for each in await new.service.restrictions.all()] == ["7"]


@pytest.mark.expensive
async def test_a_successor_is_told_of_restricted_studies_until_it_has_imported_them(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, old, _ = await leave_and_join_again(mesh, tmp_path, shared=False)
        await nord.service.handovers.offer("Sued", "Nord")
        (note,) = await nord.service.restrictions.problems()
        assert "taken over 1 restricted study that it does not have" in note.what
        await imported(nord, old.home.folder)
        (note,) = await nord.service.restrictions.problems()
        assert note.what.startswith("1 study of restricted patients")


@pytest.mark.parametrize("source", ["Old", "backup", "images"])
async def test_a_migrated_study_of_an_old_home_stays_unreleased(tmp_path, source):
    async with local_mesh(tmp_path) as mesh:
        old, new = await mesh.founder("Old"), await mesh.founder("New")
        old.service.migration._unreleased.add(KEPT)
        await old.take_in(tmp_path / "in", {"1": study(1), "2": study(2)})
        await save(old, tmp_path / "backup")
        await old.stop()
        shutil.copytree(old.home.archive / "blobs", tmp_path / "images" / "blobs")
        await imported(new, tmp_path / source)
        assert (len(uids(await new.find())), [*new.service.migration._unreleased]) == (2, [KEPT])


async def imported_after_joining_again(mesh, nord, old, path):
    await same_notes(old, nord)
    await old.stop()
    await nord.service.membership.revoke("Sued")
    mesh.folder /= "again"
    new = await mesh.member("Sued", nord, issuer="OLD")
    await nord.service.handovers.offer("Sued", "Sued")
    await until(lambda: states(new))
    await new.service.handovers.accept("Sued")
    await imported(new, path)
    return new


async def test_an_old_homes_rejection_notes_and_moves_are_taken_over(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        old = await mesh.member("Sued", nord, issuer="OLD")
        right = file_of("MR_small.dcm", StudyInstanceUID=test_series_moves.TARGET, PatientID="8")
        await old.take_in(tmp_path / "in", test_series_moves.FILES | {"right": right})
        move = test_series_moves.STUDY, test_series_moves.SERIES, test_series_moves.TARGET
        await old.service.moves.move(*move, confirmed=True)
        await test_rejections.send(old, test_rejections.note(), "VIEWER")
        new = await imported_after_joining_again(mesh, nord, old, old.home.folder)
        assert test_rejections.state(new) == "waiting"
        assert (await new.service.moves.undo(*move, confirmed=False)).images == 1


async def test_the_links_in_a_backup_do_not_bring_back_the_name_of_an_erased_patient(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        old = await mesh.member("Sued", nord, issuer="OLD")
        await old.take_in(
            tmp_path / "s", {"1": file("1.1", "1", ANNA), "2": file("1.2", "2", BELA)}
        )
        await nord.take_in(
            tmp_path / "n", {"3": file("1.3", "3", ANNA), "4": file("1.4", "4", BELA)}
        )
        for pair in (("1.1", "1.3"), ("1.2", "1.4")):
            await old.service.match_decisions.decide(*pair, "Eva", same=True)
        await save(old, tmp_path / "backup")
        await old.service.erasures.erase("1.1", "requested", confirmed=True)
        new = await imported_after_joining_again(mesh, nord, old, tmp_path / "backup")
        assert len(new.service.patients.links.all()) == 2
        assert not has_anna(new)
        assert BELA["PatientBirthDate"] in new.home.patient_links_file.read_text()
