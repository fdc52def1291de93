"""A home in which every feature was used, by the features' own code."""

from meshpacs.archive.s3.client import Credentials
from meshpacs.archive.s3.home_files import BucketAddress, S3HomeFiles
from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.dicom.ae_registry import AeRegistry, RemoteAe, write_ae_registry
from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.dicom.tls_key_store import create_credentials, trusted_file
from meshpacs.features.practice_software.model.results import Channel
from meshpacs.features.reports.views import DraftView
from meshpacs.node.core.home import Home
from meshpacs.node.corrections.patient_corrections import StudyPart
from meshpacs.node.incoming.recent_callers import callers_file
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.mpps_status import Order, PerformedStep
from meshpacs.node.worklist.practice_file import Source
from meshpacs.node.worklist.work_item_rules import REQUIRED
from meshpacs.operation.backup.backup import back_up, save_key
from meshpacs.web.page.studies.study_filters import Filters, keep_filters
from meshpacs.web.sharing.shares import NewShare, Shares
from meshpacs.web.tokens import TokenRole, add_token
from meshpacs.web.users import UserRole, add_user
from meshpacs.web.viewer_package import add_viewer
from tests.features.migration.old_pacs import OldPacs, attach, migrate
from tests.features.research.collections.lab import ct, research, store
from tests.node.rejections import test_rejections as rejections
from tests.waiting import until
from tests.web.viewer_packages import npm_package

PATIENT = b"Hidden|ID77"
"""Matches the names and Patient IDs of the patients."""

STUDY = "1.2.826.0.1.1"


def files_in(home: Home) -> set[str]:
    paths = filter(lambda path: path.is_file(), home.folder.rglob("*"))
    return {path.relative_to(home.folder).as_posix() for path in paths}


async def add_work_item(node, uid):
    item = {tag: {"vr": "LO", "Value": ["x"]} for tag in REQUIRED}
    item["00100020"] = {"vr": "LO", "Value": ["ID77A"]}
    await node.service.work_items.add(uid, item, lambda *_: True)
    return await node.service.work_items.get(uid)


async def refuse_message(node):
    store, patient = node.service.practice_store, StudyPatient("ID77A", "", "HiddenA^Erika", "")
    data, fault = b"PID|||ID77A||HiddenA^Erika", LocalFault("It is wrong.")
    return await store.refused.refuse(Source("hl7", "RIS"), "ORM^O01", data, fault, (patient,))


async def add_step(node, uid):
    patient, orders = StudyPatient("ID77A", "", "HiddenA^Erika", ""), (Order(STUDY, "A1", ""),)
    step = PerformedStep(uid, "CT1", patient, "F", orders, "CT", "20270101", "1200")
    await node.service.performed_steps.create(step, [])
    return await node.service.performed_steps.of_studies([STUDY])


async def use_everything(folder, backup) -> tuple[Home, set[str]]:
    """The home of a stopped node with a backup, and all files that it had at some time."""
    async with research(folder, released=True) as clinics:
        node = clinics.north
        home = node.home
        await _decide_about_patients(node)
        await store(node, ct(7, "G"))
        await clinics.prepare(node)
        await node.service.questions.send(clinics.south.name, (STUDY,), "Is HiddenA well?")
        await node.service.reports.save_draft(DraftView("d", STUDY, "eva", "HiddenA is well."))
        await _run_workflows(node)
        await _use_parts_of_the_daemon(node)
        seen = files_in(home)
        await node.stop()
    _use_commands(home, node.config, folder)
    back_up(home, folder / "encrypted", lambda *_: seen.update(files_in(home)))
    save_key(home, S3HomeFiles(home.folder).key(), folder / "backup.key")
    back_up(home, backup, lambda *_: None, encrypt=False)
    return home, seen | files_in(home)


async def _decide_about_patients(node):
    service = node.service
    await store(node, ct(4, "D"), ct(4, "D", series=2), ct(5, "E"), ct(6, "F"))
    await service.moves.move(
        "1.2.826.0.1.4", StudyPart(series=("1.2.826.0.1.4.2",)), "1.2.826.0.1.5", confirmed=True
    )
    await service.match_decisions.decide("1.2.826.0.1.4", "1.2.826.0.1.5", "eva", same=True)
    await service.restrictions.restrict("ID77F")
    await service.opt_outs.add([PatientId("ID77E", "")])
    await service.consents.give("ID77D")
    await service.emergency_state.change(lambda now: now)  # as emergency access does
    await service.holds.hold(STUDY, "court")
    await rejections.send(node, rejections.instance(rejections.WRONG))
    await rejections.send(node, rejections.note())


async def _run_workflows(node):
    await add_work_item(node, "1.1")
    await add_step(node, "1.1")
    await refuse_message(node)
    await Shares(node.home.shares_file, node.context.node).add(NewShare(STUDY, 60, "eva", "a"))
    (pacs := OldPacs()).add("1.9", patient="ID77M")
    await attach(node, pacs)
    await migrate(node.service.migration)
    await node.service.change_settings({"copies.least": 2, "copies.most": 2})
    await until(node.home.copies.exists)


async def _use_parts_of_the_daemon(node):
    service, home = node.service, node.home
    write_ae_registry(home.ae_registry_file, (RemoteAe("CT1", "127.0.0.1"),))
    await AeRegistry(home.ae_registry_file).refresh()
    service.dicom_callers.note("CT1", "127.0.0.1")
    await service.dicom_callers._save(callers_file(home.dicom_callers))
    await service.history._write()
    service.prefetch._stored.kept.add(STUDY)
    await service.prefetch._save()
    await service.forwarding.add("ris", "http://127.0.0.1:1", sender="NOBODY")
    await service.kept_searches.keep("", [f"StudyInstanceUID={STUDY}.9"])
    await service.notifier._write_sent()
    for file in (service.clinics._file, service.health_sharing._file):
        file.write(file.now)
    service.handovers._acknowledged.write((bytes(32),))
    await service.gaps._write({})
    await service.corrections.dismissals.add(["key"])
    service.activity.note_retrieval(bytes(32), STUDY, prefetch=False)
    await service.activity.worker.catch_up()
    await service.results.outbox.add(Channel.HL7, "1.2", "", 0)


def _use_commands(home, config, folder):
    add_user(home.users_file, "eva", UserRole.STAFF, "four words and more")
    add_token(home.tokens_file, "ris", TokenRole.VIEWER)
    keep_filters(home.filters_file, "eva", "CT", Filters(modality="CT"))
    save_entry(home, Entry("HiddenA^Erika", "ID77A", "19610203", modality="CT", description="CT"))
    create_credentials(home, config, ["localhost"])
    trusted_file(home, "CT1").write_bytes(home.authority.read_bytes())
    add_viewer(home.viewer, npm_package(folder / "viewer.tgz"), untried=True)
    s3 = S3HomeFiles(home.folder)
    s3.enter_key(s3.key(create=True))
    s3.keep_credentials(Credentials("id", "secret"))
    s3.keep_address(BucketAddress())  # as after `s3 move --back`
    s3.trust(str(home.authority))
    s3.claim(_AnyBucket())
    s3.needs_comparison = True


class _AnyBucket:
    def mark(self, _writer):
        """Claiming a folder writes the home's own files, too."""
