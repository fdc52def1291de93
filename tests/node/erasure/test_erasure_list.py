"""An erased study that is sent again is withheld and reported, until a user decides."""

import shutil
from typing import get_args

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.problems import Health
from meshpacs.dataset.attributes import PATIENT_NAME
from meshpacs.mesh.signed_notes.study_notes import StudyNotes
from meshpacs.node.outgoing import gate
from meshpacs.web.users import UserRole
from tests.dataset.small_files import CT, EXPLICIT, dataset, instance
from tests.node.readers.practices import listed
from tests.node.replication.copy_counts import COPYING
from tests.node.stored_files import store_batch
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.backed_up_nodes import lose_and_restore, save
from tests.operation.backup.test_backup import replace_archive_disk
from tests.waiting import until
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive

STUDY = "2.1"
RLE = "1.2.840.10008.1.2.5"


async def send(node, title, *numbers, name="Doe^Jane", syntax=EXPLICIT, **values):
    for uid in (f"1.{n}" for n in numbers):
        data = dataset(uid, STUDY, PatientID="7", PatientName=name, **values)
        async with node.service.receive_instance(CT, uid, syntax, title) as receiver:
            await receiver.write(memoryview(data))
            await receiver.commit()


async def after_erasure(mesh, reason="wrong-patient"):
    node = await mesh.founder()
    await send(node, "CT1", 1, 2)
    await node.service.erasures.erase(STUDY, reason, confirmed=True)
    assert await reported(node) == []
    return node


async def reported(node):
    report = await node.service.health.report()
    found = [each for each in (*report.troubles, *report.notes) if "the erasure" in each.what]
    assert not any(text in each.what + each.mend for each in found for text in ("Doe", STUDY))
    return [(each.level, each.what.split()[0]) for each in found]


@pytest.mark.parametrize("end", ["erase", "stop", "keep"])
async def test_the_finding_survives_a_restart_and_ends_with_a_decision(tmp_path, end):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        await send(node, "ROUTER", 1, 2)
        await node.stop()
        erasures = (await node.start()).erasures
        assert await reported(node) == [(Health.DEGRADED, "ROUTER")]
        (view,) = await erasures.listing.erasures()
        assert (view.returned.senders, view.returned.unchanged) == (("ROUTER",), 2)
        if end == "erase":
            await erasures.erase(STUDY, "wrong-patient", confirmed=True)
        else:
            await getattr(erasures, end)(STUDY)
        assert await reported(node) == []
        assert len(node.context.archive.study_entries(STUDY)) == (0 if end == "erase" else 2)
        assert bool(await listed(node)) == (end != "erase")


@pytest.mark.parametrize("reason", ["wrong-patient", "other", "requested"])
async def test_a_changed_version_shows_unless_the_patient_has_asked(tmp_path, reason):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh, reason)
        await send(node, "CT1", 1, name="Roe^Mary")
        is_withheld = reason == "requested"
        assert bool(await listed(node)) != is_withheld
        assert await reported(node) == [(Health.DEGRADED, "CT1")] * is_withheld


@pytest.mark.parametrize("reason", ["wrong-patient", "faulty"])
@pytest.mark.parametrize("change", [{"syntax": RLE}, {"StationName": "VIEWER"}])
async def test_an_image_is_recognised_by_its_uid_and_patient(tmp_path, reason, change):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh, reason)
        await send(node, "VIEWER", 1, name="DOE^JANE^^", **change)
        may_be_repaired = reason == "faulty" and "syntax" not in change
        assert bool(await listed(node)) == may_be_repaired


@pytest.mark.parametrize("name", ["Doe^Jane", "Roe^Mary"])
async def test_an_image_from_before_or_after_a_correction_is_recognised(tmp_path, name):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await send(node, "CT1", 1)
        values = {PATIENT_NAME: "Roe^Mary"}
        await node.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
        await node.service.erasures.erase(STUDY, "other", confirmed=True)
        await send(node, "VIEWER", 1, name=name, syntax=RLE)
        assert not await listed(node)


@pytest.mark.parametrize("senders", [("VIEWER", "CT1"), ("CT1", "VIEWER")])
async def test_the_corrected_study_shows_whichever_version_returns_first(tmp_path, senders):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        archive = node.context.archive
        for sender in senders:
            await send(node, sender, 1, 2, name="Roe^Mary" if sender == "CT1" else "Doe^Jane")
        await until(lambda: not archive.visibility.returned())
        await node.service.erasures.erased_copies.apply()
        await until(node.service.decisions.settled)
        patients = archive.group_by_patient(archive.study_entries(STUDY))
        assert [(record[PATIENT_NAME], len(some)) for record, some in patients] == [
            (("Roe^Mary",), 2)
        ]
        assert await listed(node)
        assert await reported(node) == []


async def test_erased_images_that_their_modality_sends_last_correct_nothing(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        archive = node.context.archive
        await send(node, "CT1", 1, 2, name="Roe^Mary")
        await send(node, "CT1", 1, 2)
        await node.context.executor.write(archive.versions.correct_resent_studies)
        assert (archive.corrections.of(STUDY), len(archive.versions.conflicts())) == ((), 2)


async def test_nobody_gets_returned_images_until_they_are_accepted(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        service, other = nord.service, sued.service.node
        await send(nord, "CT1", 1, 2)
        await service.erasures.erase(STUDY, "wrong-patient", confirmed=True)
        await send(nord, "ROUTER", 1, 2)
        recipients = (
            gate.LocalUser(), gate.OtherMember(other), gate.OtherMember(other, upkeep=True),
            gate.CopyHolder(other), gate.LinkVisitor(), gate.CollectionReader(),
        )  # fmt: skip
        assert set(map(type, recipients)) == set(get_args(gate.Recipient))
        for recipient in recipients:
            with pytest.raises(gate.Withheld):
                await service.gate.open(recipient, STUDY, None, or_part=True)
        assert not await listed(nord)
        assert not await listed(sued)
        assert not service.access.own_part(service.node, STUDY)  # for the archive's export
        assert STUDY in service.recipients.kept_inside()
        await service.copies.overview()
        user = Browser(service, tmp_path / "web", UserRole.ADMINISTRATOR)
        await user.sign_in()
        await service.health.report()
        assert b"ROUTER has sent 1 study again" in (await user.get("/todo")).body
        page = (await user.get(f"/privacy/study/{STUDY}")).body
        assert b"Keep the study" in page
        assert b"/erase" in page
        (patient,) = (await service.erasures.erase(STUDY, "other")).patients
        assert patient.name == "Doe^Jane"

        await service.erasures.keep(STUDY)
        assert await listed(sued)
        await until(lambda: len(sued.context.archive.study_entries(STUDY)) == 2)


async def test_a_study_that_is_kept_on_the_page_is_reported_only_for_erased_images(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        with pytest.raises(LocalFault, match="has not received"):
            await node.service.erasures.keep(STUDY)
        await send(node, "ROUTER", 1)
        user = Browser(node.service, tmp_path / "web", UserRole.ADMINISTRATOR)
        await user.sign_in()
        assert b"ROUTER has sent 1 instance" in (await user.get("/settings/privacy")).body
        (view,) = await node.service.erasure_list.erasures(STUDY)
        await user.post("/privacy/erasures", {"id": view.id, "keep": "on"})
        await send(node, "ROUTER", 1, 3)
        assert await reported(node) == []
        await send(node, "ROUTER", 2)
        assert await reported(node) == [(Health.DEGRADED, "ROUTER")]


async def test_no_picture_of_a_withheld_studys_versions_is_shown(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        await send(node, "ROUTER", 1)
        await send(node, "VIEWER", 1, pixels=b"\0\0")
        (pair,) = node.context.archive.versions.pairs(STUDY)
        user = Browser(node.service, tmp_path / "web", UserRole.ADMINISTRATOR)
        await user.sign_in()
        reply = await user.get(f"/conflicts/{STUDY}/{pair.inactive.root.hex()}")
        assert b"No clinic shows this study" in reply.body


async def test_a_dicomweb_client_is_named_like_an_ae(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        file = instance("1.1", study=STUDY, PatientID="7", PatientName="Doe^Jane")
        await store_batch(node.service.receive_from_client("DICOMweb client ai"), file)
        (view,) = await node.service.erasure_list.erasures()
        assert (view.returned.senders, view.returned.unchanged) == (("DICOMweb client ai",), 1)


async def start_without(node, *patterns):
    await node.stop()
    for pattern in patterns:
        for file in [*node.home.folder.rglob(pattern)]:
            file.unlink()
    await node.start()


async def test_new_images_stay_although_a_restored_node_has_an_early_clock(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await send(node, "CT1", 1, 2)
        await node.stop()
        shutil.copytree(node.home.archive, tmp_path / "older")
        await node.start()
        await node.service.erasures.erase(STUDY, "wrong-patient", confirmed=True)
        await node.stop()
        shutil.rmtree(node.home.archive)
        shutil.copytree(tmp_path / "older", node.home.archive)
        for module in ("index.writer", "erased_instances", "archive"):
            monkeypatch.setattr(f"meshpacs.archive.{module}.wall_us", lambda: 10**15)
        with monkeypatch.context() as unheard:
            unheard.setattr(StudyNotes, "erasures", lambda *_: ())
            await node.start()
            await send(node, "CT1", 3)
        await node.service.erasures.erased_copies.apply()
        assert [entry.sop_uid for entry in node.context.archive.study_entries(STUDY)] == ["1.3"]
        (view,) = await node.service.erasure_list.erasures()
        assert view.returned.senders == ("CT1",)


async def test_a_rebuilt_index_keeps_the_finding_and_the_decision(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        await send(node, "ROUTER", 1, 3)
        for expected in ([(Health.DEGRADED, "ROUTER")], []):
            (before,) = await node.service.erasure_list.erasures()
            await start_without(node, "index.sqlite*")
            (after,) = await node.service.erasure_list.erasures()
            assert (after.returned, await reported(node)) == (before.returned, expected)
            await node.service.erasures.keep(STUDY)


@pytest.mark.parametrize("lost", ["machine", "disk", "images"])
async def test_a_restored_study_is_still_reported(tmp_path, lost):
    async with local_mesh(tmp_path) as mesh:
        node, backup = await after_erasure(mesh), tmp_path / "backup"
        await send(node, "ROUTER", 1, 2)
        await save(node, backup)
        if lost == "machine":
            await lose_and_restore(node, backup)
        elif lost == "disk":
            await replace_archive_disk(node)
        else:
            await start_without(node)
            await until(lambda: not node.context.archive.hidden.names())  # or they would repair it
            await start_without(node, "blobs/*/*.dcm")
        if lost != "machine":
            await node.service.backups.restore(backup)
        assert len(node.context.archive.own_entries(STUDY)) == 2
        assert await reported(node) == [(Health.DEGRADED, "ROUTER")]


async def test_a_study_that_returns_after_a_rebuild_is_reported(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        await start_without(node, "index.sqlite*")
        await send(node, "ROUTER", 1)
        await until(node.context.archive.hidden.returned)
        assert await reported(node) == [(Health.DEGRADED, "ROUTER")]


async def test_a_sender_of_which_no_record_is_left_is_called_unknown(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await after_erasure(mesh)
        await node.take_in(tmp_path / "in", {"1": instance("1.1", study=STUDY, PatientID="7")})
        await start_without(node, "index.sqlite*", "owners.sqlite*")
        await until(node.context.archive.hidden.returned)
        user = Browser(node.service, tmp_path / "web", UserRole.ADMINISTRATOR)
        await user.sign_in()
        said = b"an unknown sender has sent 1 instance (an unknown number unchanged)"
        assert said in (await user.get("/settings/privacy")).body
        assert [level for level, _ in await reported(node)] == [Health.DEGRADED]
