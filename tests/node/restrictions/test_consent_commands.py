"""With opt-in nothing of a patient leaves without consent, whatever is lost or restored."""

from pathlib import Path
from tempfile import mkdtemp
from unittest.mock import AsyncMock

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.patient_id import PatientId
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.node.patients.views import StudyPatient
from tests.dataset.small_files import instance
from tests.features.migration.test_migration import COPYING
from tests.node.restrictions.test_covered_studies import (
    FIRST,
    SECOND,
    held,
    link,
    receive,
    restored,
    withheld,
)
from tests.node.whole_nodes import local_mesh, uids
from tests.operation.backup.backed_up_nodes import save
from tests.operation.backup.test_old_home_import import correct, imported, same_notes
from tests.waiting import until

pytestmark = pytest.mark.expensive


async def choose(node, setting):
    await node.service.change_settings({"readers.consent": setting})
    await node.service.consents.catch_up()


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(issuer="NORD", **COPYING)
        await choose(node, "opt-in")
        await receive(node)
        await receive(node, SECOND, "8", PatientName="Secret^Sam")
        node.mesh = mesh
        yield node


async def test_copies_follow_consent_and_nothing_else_reaches_another_home(nord):
    sued, consents = await nord.mesh.member("Sued", nord, **COPYING), nord.service.consents
    assert not uids(await sued.find())
    assert (await consents.problems())[0].what.startswith("2 studies without")
    view = await consents.give(" 7 ", "3.2.2020")
    assert (view.consent.date, view.studies) == ("2020-02-03", 1)
    await until(lambda: held(sued))
    assert uids(await sued.find()) == [FIRST]
    with pytest.raises(NoHolderFound):
        await sued.fetch(SECOND)
    assert (await consents.withdraw("7")).hidden == ("Sued",)
    assert not uids(await sued.find())
    await consents.give("7")
    await until(lambda: held(sued))
    await sued.stop()
    files = filter(lambda each: each.is_file(), sued.home.folder.rglob("*"))
    assert not [each for each in files if b"Secret^Sam" in each.read_bytes()]
    await sued.start()
    await choose(nord, "opt-out")
    await until(lambda: held(sued, SECOND))


async def test_a_study_that_arrives_or_changes_during_a_search_is_withheld(nord, tmp_path):
    await nord.service.consents.give("7")
    before = await nord.service.gate.withheld(LinkVisitor())
    assert FIRST not in before
    assert "1.2.3" not in before
    await receive(nord, "1.2.3", "9")
    stray = instance("1.9.1", study=FIRST, series="1.9", PatientID="9", PatientName="Other^Olga")
    await nord.take_in(tmp_path / "stray", {"1": stray})
    assert set(before) == {FIRST, SECOND, "1.2.3"}


async def test_a_consent_covers_linked_ids_but_no_other_issuer_and_no_former_id(nord):
    await receive(nord, "1.2.3", IssuerOfPatientID="HOSPITAL")
    assert (await nord.service.consents.give("7")).not_covered == ("7^^^HOSPITAL",)
    assert await withheld(nord) == {SECOND, "1.2.3"}
    await link(nord, PatientId("7", "NORD"), other := PatientId("7", "HOSPITAL"))
    assert await withheld(nord) == {SECOND}
    await nord.service.linked_patients.unlink(other, "Eva")
    await correct(nord, FIRST, "9")
    assert await withheld(nord) == {FIRST, SECOND, "1.2.3"}


async def test_a_consent_under_a_reused_emergency_id_counts_for_no_other_patient(nord):
    unknown = StudyPatient("E1", "NORD", "Unknown^Female", "")
    consents = nord.service.consents
    await consents.give("E1")
    jane = StudyPatient("7", "NORD", "Roe^Jane", "")
    await nord.service.match_decisions.keep_decision(unknown, jane, "Eva", same=True, is_merge=True)
    await receive(nord, "1.2.3", "E1", PatientName=unknown.patient_name)
    assert await withheld(nord) == {FIRST, SECOND, "1.2.3"}
    assert not await consents.all()
    await consents.give("E1")
    assert await withheld(nord) == {FIRST, SECOND}


async def test_a_consent_does_not_lift_a_restriction_and_needs_a_past_date(nord):
    consents = nord.service.consents
    await consents.withdraw("7")
    await nord.service.restrictions.restrict("7")
    with pytest.raises(LocalFault, match="is restricted"):
        await consents.give("7")
    for date, cause in (
        ("2999-01-01", "future"),
        ("30.2.2020", "not a date"),
        ("soon", "not a date"),
    ):
        with pytest.raises(LocalFault, match=cause):
            await consents.give("8", date)
    assert not await consents.all()


async def test_a_lost_table_means_no_also_for_a_portable_disk(nord, tmp_path):
    async def written():
        disk = Path(mkdtemp(dir=tmp_path))
        return (
            await nord.service.copies.export_to_disk(disk, "Sued", AsyncMock(), every=True)
        ).studies

    sued = await nord.mesh.member("Sued", nord, **COPYING)
    await until(lambda: nord.context.roster.members()[sued.context.node].hours)
    await sued.stop()
    await nord.service.consents.give("7")
    await nord.service.copies.overview()
    assert await until(written) == 1
    await nord.stop()
    nord.home.decisions.unlink()
    await nord.start()
    assert await withheld(nord) == {FIRST, SECOND}
    assert not await written()


async def test_a_restore_undoes_neither_a_withdrawal_nor_the_choice_of_opt_in(nord, tmp_path):
    await nord.service.consents.give("7")
    sued = await nord.mesh.member("Sued", nord, copies_least=0)
    await choose(nord, "opt-out")
    await save(nord, tmp_path / "backup")
    await choose(nord, "opt-in")
    await nord.service.consents.withdraw("7")
    await nord.service.restrictions.lift("7")
    await same_notes(nord, sued)
    await restored(nord, tmp_path / "backup")
    assert await withheld(nord) == {FIRST, SECOND}
    assert nord.context.config.config.readers_consent == "opt-in"


@pytest.mark.parametrize("name", ["Sued", "Successor"])
async def test_an_imported_home_lets_out_only_the_studies_with_consent(tmp_path, name):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        old = await mesh.member("Sued", nord)
        await choose(old, "opt-in")
        await receive(old)
        await receive(old, SECOND, "8")
        await old.service.consents.give("7")
        assert (await nord.service.departures.retire("Sued", confirmed=False)).without_consent == 1
        await old.stop()
        await nord.service.membership.revoke("Sued")
        mesh.folder = tmp_path / "again"
        new = await mesh.member(name, nord)
        await imported(new, old.home.folder)
        assert uids(await nord.find()) == [FIRST]
        assert new.service.consents.recorded.is_required == (name == "Sued")
