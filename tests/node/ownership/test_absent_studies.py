"""A study that its owner has deleted remains that clinic's."""

import pytest

from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_NAME
from meshpacs.node.erasure import restricted_copies
from meshpacs.node.ownership import absent_studies
from meshpacs.node.study_state.lost_studies import still_lost
from tests.node.corrections.test_patient_corrections import EVA, correct, send
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive

DAYS = {"1.2": "20160105", "1.3": "20170105", "1.4": "29990105"}


async def deleted_at_owner(mesh, days=DAYS, issuer="NORD"):
    nord = await mesh.founder()
    sued = await mesh.member("Sued", nord)
    for uid, day in days.items():
        send(nord, uid, StudyDate=day, IssuerOfPatientID=issuer, **EVA)
        await sued.fetch(uid)
        await nord.service.deletion.delete(uid, confirmed=True)
    return nord, sued


def keep_for_a_year(node):
    config = node.context.config
    config.config = replace(config.config, retention_years=1)
    return node.service.deletion.retention


async def test_it_expires_and_is_erased_at_its_holders(tmp_path, monkeypatch):
    monkeypatch.setattr(absent_studies, "MAX_VALUES_PER_KEY", 2)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await deleted_at_owner(mesh)
        retention = keep_for_a_year(nord)
        listed = await retention.expired()
        assert ([one.study_uid for one in listed.studies], listed.unchecked) == (["1.2", "1.3"], ())
        assert not (await keep_for_a_year(sued).expired()).studies
        done = await nord.service.expired.erase(["1.2", "1.4"])
        assert (done.erased, [*done.left]) == (("1.2",), ["1.4"])
        await until(lambda: sorted(sued.context.archive.study_uids()) == ["1.3", "1.4"])
        listed = await retention.expired()
        assert ([one.study_uid for one in listed.studies], listed.unchecked) == (["1.3"], ())


async def test_nothing_is_decided_about_it_while_its_holders_are_off(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await deleted_at_owner(mesh)
        await sued.stop()
        listed = await keep_for_a_year(nord).expired()
        assert (listed.studies, listed.unchecked, listed.unheard) == ((), (*DAYS,), ("Sued",))
        with pytest.raises(LocalFault, match="retention period is unknown"):
            await nord.service.erasures.erase("1.4", "test", confirmed=True)
        with pytest.raises(Unavailable, match="No study in this archive"):
            await correct(nord, patient="7^^^NORD", name="Muster, Eva")
        send(nord, "1.5", **EVA)
        assert (await correct(nord, patient="7^^^NORD", name="Muster, Eva")).unheard == ("Sued",)


@pytest.mark.parametrize(
    ("named", "issuer"),
    [({"study": "1.2"}, "NORD"), ({"patient": "7^^^NORD"}, "NORD"), ({"patient": "7"}, "")],
)
async def test_it_is_corrected_without_a_manual_fetch(tmp_path, named, issuer):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await deleted_at_owner(mesh, {"1.2": "20160105"}, issuer)
        done = await correct(nord, name="Muster, Eva", **named)
        assert [study.study_uid for study in done.studies] == ["1.2"]

        async def is_corrected_at_holder():
            (match,) = (await sued.find(local_only=True)).matches
            return match.record[PATIENT_NAME] == ("Muster^Eva",)

        await until(is_corrected_at_holder)


async def test_once_restricted_it_is_not_lost_and_returns_when_there_is_room(tmp_path, monkeypatch):
    monkeypatch.setattr(restricted_copies, "FULL_S", 1)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, _ = await deleted_at_owner(mesh, {"1.2": "20160105"})
        archive = nord.context.archive
        copies = nord.service.erasures.erased_copies._hidden_copies

        def refuse(*_, **__):
            raise DiskFull("There is no room.")

        with monkeypatch.context() as full:
            full.setattr(archive._storage.blobs.space, "require", refuse)
            await nord.service.restrictions.restrict("7^^^NORD")
            await until(lambda: copies._no_room)
            assert not still_lost(nord.context, copies._store, ["1.2"])
            with pytest.raises(DiskFull):
                await nord.service.retrievals.fetch_whole("1.2")
        await until(lambda: archive.study_entries("1.2"))
