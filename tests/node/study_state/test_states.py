"""The state of a study says what each clinic has, also if that is nothing any more."""

import pytest

from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.common.fetch_results import StudyLost
from meshpacs.dataset.attributes import PATIENT_ID, Level, first_text
from meshpacs.node.replication.intervals import Intervals
from meshpacs.query.query import Query
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.replication.copy_counts import COPYING, kept
from tests.node.replication.test_replicator import damage
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.backed_up_nodes import lose_and_restore, save
from tests.operation.backup.test_backup import replace_archive_disk
from tests.waiting import until


def copies(state):
    return {copy.name: (copy.state, copy.instances) for copy in state.copies}


async def lost_for(node, patient_id):
    found = await node.find(Query(Level.STUDY, ((PATIENT_ID, (patient_id,)),)))
    return sum(member.lost for member in found.report.members)


@pytest.mark.expensive
async def test_the_state_names_owners_holders_and_decisions(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        with pytest.raises(LocalFault, match="No clinic that answered"):
            await nord.service.study_states.of(STUDY)
        await nord.take_in(tmp_path / "1", {"1": instance(1)})
        await sued.fetch(STUDY)
        await nord.take_in(tmp_path / "2", {"2": instance(2)})
        await nord.service.holds.hold(STUDY, "legal")
        state = await nord.service.study_states.of(STUDY)
        assert [(owner.name, owner.instances) for owner in state.owners] == [("Nord", 2)]
        assert copies(state) == {"Nord": ("origin", 2), "Sued": ("cached", 1)}
        assert sorted(len(copy.missing) for copy in state.copies) == [0, 1]
        assert (state.held_by, state.lost) == (("Nord",), 0)
        west = await mesh.member("West", nord)  # it has nothing of the study
        at_west = await west.service.study_states.of(STUDY)
        assert at_west.owners == state.owners
        assert copies(at_west) == {"Nord": ("origin", 2), "Sued": ("present", 1)}

        await nord.service.holds.end_hold(STUDY)
        second = max(copy.missing for copy in state.copies)
        await nord.service.erasures.erase(STUDY, "faulty", instances=second, confirmed=True)
        state = await nord.service.study_states.of(STUDY)
        assert (state.instances, state.erased, state.erased_by, state.lost) == (1, 1, (), 0)


async def test_a_lost_study_is_reported_as_lost_unless_restricted_or_given_up(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "1", {"1": instance(1)})
        patient = first_text((await sued.find()).matches[0].record, PATIENT_ID)
        archive = nord.archive = nord.context.archive
        nord.entries = lambda: archive.study_entries(STUDY)
        entry, _, _ = damage(nord)
        with pytest.raises(Damaged):
            archive.verify(entry.root, entry.transfer_syntax)
        assert (await lost_for(sued, patient), await lost_for(sued, "another")) == (1, 0)
        for node in (nord, sued):
            with pytest.raises(StudyLost, match="was lost at Nord"):
                await node.fetch(STUDY)
        assert copies(await nord.service.study_states.of(STUDY)) == {"Nord": ("lost", 0)}
        assert await nord.service.finder.count_lost(Query(Level.STUDY)) == 1

        await nord.service.restrictions.restrict(patient)
        assert (await lost_for(nord, patient), await lost_for(sued, patient)) == (1, 0)

        with pytest.raises(LocalFault, match="is lost"):
            await nord.service.deletion.delete(STUDY, confirmed=True)
        await nord.service.deletion.delete(STUDY, even_if_last=True, confirmed=True)
        assert not await nord.service.restrictions.problems(), "nothing is left to back up"
        assert await lost_for(nord, patient) == 0


@pytest.mark.expensive
async def test_reports_do_not_wait_until_replication_has_noted_a_change(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(**COPYING), tmp_path / "backup"
        await nord.take_in(tmp_path / "1", {"1": instance(1)})
        await until(lambda: nord.service.copies.store and kept(nord))
        await save(nord, folder)
        nord.copy_intervals = Intervals(look_s=0.05, quiet_s=3600)
        for sent_again in (False, True):
            await replace_archive_disk(nord)
            await until(lambda: nord.service.copies.lost)
            assert (await nord.service.copies.overview()).lost_studies == (STUDY,)
            if sent_again:
                await nord.take_in(tmp_path / "1", {"1": instance(1)})
            else:
                await nord.service.backups.restore(folder)
            assert await lost_for(nord, "7") == 0
            view = await nord.service.copies.overview()
            assert (view.lost, view.only_here, view.arriving) == (0, 1, False)
        await nord.take_in(tmp_path / "2", {"2": instance(2)})
        assert (await nord.service.copies.overview()).arriving


@pytest.mark.expensive
async def test_all_clinics_agree_on_a_study_that_was_restricted_after_the_backup(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await nord.take_in(tmp_path / "1", {"1": instance(1)})
        await until(lambda: nord.service.copies.store and kept(nord) == {STUDY: 2})
        assert (await sued.service.restrictions.restrict("7")).foreign_owners == ("Nord",)
        await save(nord, tmp_path / "backup")
        await nord.service.restrictions.restrict("7")
        await until(lambda: not sued.context.archive.study_entries(STUDY))
        west = await mesh.member("West", nord)
        await until(lambda: west.service.erasures.is_restricted(STUDY))
        for node in (sued, west):
            state = await node.service.study_states.of(STUDY)
            assert (state.restricted_by, state.waiting, state.lost) == (("Nord",), (), 0)
        await lose_and_restore(nord, tmp_path / "backup")
        await until(lambda: not nord.home.restored.exists() and nord.service.copies.store)
        await until(lambda: kept(nord) == {STUDY: 1})
        state = await nord.service.study_states.of(STUDY)
        assert copies(state) == {"Nord": ("origin", 1), "Sued": ("hidden", 1)}
        assert (state.wanted, state.plan, (await nord.service.copies.overview()).owed) == (1, "", 0)
