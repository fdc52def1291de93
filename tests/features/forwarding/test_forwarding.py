"""What a rule sends, what it keeps back, and what it says about both."""

import shutil
import threading
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from io import BytesIO
from time import strftime
from types import SimpleNamespace

import pytest
import trio
from pydicom.uid import ExplicitVRLittleEndian
from standardwebhooks import Webhook
from structlog.testing import capture_logs

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.dataset.attributes import PATIENT_NAME, tag_of
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.dicom.ae_registry import RemoteAe, write_ae_registry
from meshpacs.dicom.scp.sub_operations import DeliverySender
from meshpacs.features.forwarding import echoes, forwarding, intake, sender
from meshpacs.features.forwarding.views import UNSENT
from meshpacs.node.corrections.series_moves import StudyPart
from meshpacs.node.corrections.wording import correction_findings
from meshpacs.node.incoming.views import InstanceNotStored
from meshpacs.node.restrictions.wording import restriction_findings
from meshpacs.operation.backup.restore import restore
from meshpacs.web import metrics
from meshpacs.web.users import UserRole
from testbed.nodes import free_ports
from tests.dicom.scp.test_mpps import begun, ended, modality
from tests.features.forwarding.receivers import storage_scp, webhook
from tests.features.practice_software.hl7.conftest import Clinic as Hl7Clinic
from tests.features.practice_software.hl7.messages import message
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.incoming.test_arrival_gate import LETTER, capture, erase
from tests.node.stored_files import changed, store, store_batch
from tests.node.whole_nodes import LocalMesh, LocalNode, local_mesh
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.waiting import until
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive

OTHER, PDF = "1.2.3", "1.2.840.10008.5.1.4.1.1.104.1"


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(forwarding, "POLL_S", 0.02)
    monkeypatch.setattr(intake, "PAUSE_US", 0)
    monkeypatch.setattr(sender, "SOON_US", 20_000)
    monkeypatch.setattr(sender, "RETRY_S", Backoff(3600.0, 3600.0))  # tests call `retry`


@pytest.fixture(scope="module")
def server():
    with storage_scp(without=PDF) as running:
        yield running


@pytest.fixture
def scp(server):
    server.got, server.offered, server.status = [], [], lambda data: 0
    return server


@dataclass
class Clinic:
    """A node whose rules run only in `rest`, so that a test decides what has happened by then."""

    mesh: LocalMesh
    node: LocalNode

    @property
    def service(self):
        return self.node.service

    @property
    def rules(self):
        return self.service.forwarding

    async def add(self, name="ward", to="WARD", **options):
        return await self.rules.add(name, to, **{"quiet_s": 0} | options)

    async def store(self, *files, title="CT1"):
        await store(self.node, title, *files)

    async def rest(self, name="ward"):
        """Do all that can be done now. Returns a rule's number of studies in each state."""
        await self.service.decisions.worker.catch_up()
        await self.rules._look()
        async with trio.open_nursery() as nursery:
            for each in self.rules._senders.values():
                nursery.start_soon(each.take_turn, "https://pacs.example/")
        (view,) = await self.rules.views(name)
        return {state: getattr(view, state) for state in (*UNSENT, "sent") if getattr(view, state)}

    async def problems(self):
        return " ".join(each.what for each in await self.rules.problems())


@pytest.fixture
def started(tmp_path, scp):
    @asynccontextmanager
    async def start():
        async with local_mesh(tmp_path) as mesh:
            node = await mesh.founder("North", issuer="N")
            write_ae_registry(node.home.ae_registry_file, [RemoteAe("WARD", "127.0.0.1", scp.port)])
            yield Clinic(mesh, node)

    return start


def offered(scp):
    return [uid.removeprefix(f"{STUDY}.") for uid in scp.offered]


async def test_matching_series_go_once_and_a_late_one_goes_alone(started, scp):
    def chest(*number, **options):
        return changed(instance(*number, **options), StudyDescription="CT chest")

    async with started() as north:
        today = strftime("%Y%m%d")
        await north.store(chest(1, study_date=today), instance(1, study=OTHER, study_date=today))
        assert not north.node.home.forwarding.exists()
        added = await north.add(keys=("Modality=CT", "StudyDescription=*chest*"))
        assert (added.matched, added.of_studies, added.secret) == (1, 2, "")
        assert "Letter case matters in StudyDescription" in added.warnings[0]
        await north.store(chest(2), chest(3), capture(), instance(2, study=OTHER))
        assert "same destination" in (await north.add("later")).warnings[0]
        assert await north.rest() == {"sent": 1}
        await north.rules.remove("later")
        await north.store(chest(2), chest(1, series="2"))
        assert await north.rest() == {"sent": 1}
        assert offered(scp) == ["1.2", "1.3", "2.1"]
        users, aes = north.service.audit.local_recipients(STUDY)
        assert (users, aes) == ({"forwarding rule ward"}, {"WARD"})


async def test_only_new_work_of_other_senders_counts(started, scp, tmp_path):
    async with started() as north:
        await north.add()
        await store_batch(north.service.receive_from_client("a client"), instance(1))
        await north.node.take_in(tmp_path / "cd", {"2": instance(2)})
        await north.store(instance(3), title="WARD")
        meta = file_meta_of(file := instance(4))
        announced = meta.media_class, meta.media_uid, meta.transfer_syntax, "OLD"
        async with north.service.receive_instance(*announced, is_sub_operation=True) as receiver:
            await receiver.write(memoryview(file)[meta.offset :])
            await receiver.commit()
        await north.rest()
        assert offered(scp) == ["1.1"]


async def test_an_addition_to_another_clinics_study_needs_a_rule_with_its_sender(started, scp):
    async with started() as north:
        await store(await north.mesh.member("South", north.node), "CT2", instance(1))
        await north.add()
        await north.add("findings", sender="AI")
        await north.node.fetch(STUDY)
        await north.store(capture(), title="AI")
        assert (await north.rest(), offered(scp)) == ({}, ["9.1"])


async def test_a_result_of_an_unknown_study_waits_until_staff_name_it(started):
    async with started() as north:
        await north.mesh.member("South", north.node)
        await north.add()
        report = instance(1, modality="SR", sop_class="1.2.840.10008.5.1.4.1.1.88.11")
        ecg = instance(1, study=OTHER, modality="ECG", sop_class="1.2.840.10008.5.1.4.1.1.9.1.1")
        await north.store(report, ecg)
        await north.rest()
        await north.rules.retry("ward")
        assert await north.rest() == {"held": 1, "sent": 1}
        assert (await north.rules.views())[0].reasons == (sender.UNDECIDED,)
        await north.rules.retry("ward", STUDY)
        assert await north.rest() == {"sent": 2}


async def test_an_erased_study_that_returns_goes_only_if_it_is_kept(started, scp, monkeypatch):
    async with started() as north:
        await north.add()
        await north.store(instance(1))
        await north.rest()
        await erase(north.node)
        await north.store(instance(1), title="ARCHIVE")
        await north.rules.retry("ward", STUDY)
        assert await north.rest() == {"withheld": 1}
        await north.service.erasures.keep(STUDY)
        assert (await north.rest(), len(scp.got)) == ({"sent": 1}, 2)
        await erase(north.node)
        await north.rest()
        monkeypatch.setattr(forwarding, "KEPT_US", 0)
        await north.rules._shrink()
        assert await north.service.hooks.forwarded_to([STUDY]) == ()


async def test_decisions_about_others_do_not_end_a_round(started, scp):
    async with started() as north:
        await north.add()
        await north.store(*map(instance, range(4)))
        associations = set()

        def decide(_data):
            associations.add(threading.current_thread())
            north.service.revision.advance()
            return 0

        scp.status = decide
        assert (await north.rest(), len(scp.got), len(associations)) == ({"sent": 1}, 4, 1)


async def test_a_study_waits_for_its_pause_and_cannot_be_deleted_meanwhile(started, scp):
    async with started() as north:
        await north.add(quiet_s=None)
        await north.store(instance(1))
        with pytest.raises(LocalFault, match="ward has yet to forward"):
            await north.service.deletion.delete(STUDY, even_if_last=True, confirmed=True)
        assert await north.rest() == {"receiving": 1}
        await north.rules.dismiss("ward", STUDY)
        await north.service.deletion.delete(STUDY, even_if_last=True, confirmed=True)
        assert (await north.rest(), scp.offered) == ({}, [])


async def test_a_procedure_step_says_when_its_study_is_finished(started):
    async with started() as north, modality(north.node) as ct:
        await north.add()
        await ct.create(step := begun(study=STUDY))
        await north.store(changed(instance(1), PatientID=step.PatientID))
        assert await north.rest() == {"receiving": 1}
        await ct.set(ended(f"{STUDY}.1.1", f"{STUDY}.1.2"))
        await north.store(changed(instance(2), PatientID=step.PatientID))
        assert await north.rest() == {"sent": 1}


async def test_a_refused_instance_waits_for_staff_and_the_rest_goes(started, scp):
    async with started() as north:
        await north.add()
        statuses = {"1": 0xA900, "2": 0xB000, "3": 0xC000}
        scp.status = lambda data: statuses.get(data.SOPInstanceUID[-1], 0)
        await north.store(LETTER, *map(instance, (1, 2, 3, 4)))
        assert await north.rest() == await north.rest() == {"refused": 1}
        assert "needs a decision about 1 study" in await north.problems()
        studies, _ = metrics._forwarding(await north.rules.views())
        assert 'meshpacs_forwarding_studies{rule="ward",state="refused"} 1.0\n' in studies.lines
        statuses.clear()
        await north.rules.retry("ward")
        assert await north.rest() == {"refused": 1}
        await north.rules.dismiss("ward")
        assert await north.rest() == {"sent": 1}
        assert offered(scp) == ["1.1", "1.2", "1.3", "1.4", "1.1", "1.3"]


async def test_an_administrator_settles_a_refused_study_under_to_do(started, scp, tmp_path):
    async with started() as north:
        await north.add()
        await north.store(LETTER, instance(1))
        user = await browser(north.service, tmp_path, UserRole.ADMINISTRATOR)
        path = f"/todo/forwarding/ward/{STUDY}"
        for decision in ("retry", "dismiss"):
            assert await north.rest() == {"refused": 1}
            assert path in (await user.get("/todo")).body.decode()
            await user.post(path, {"decision": decision})
            assert b"Nothing is waiting" in (await user.get("/todo")).body
        assert await north.rest() == {"sent": 1}


async def test_a_full_destination_is_reported_and_retried_without_end(started, scp, monkeypatch):
    monkeypatch.setattr(sender, "RETRY_S", Backoff(0.01, 0.01))
    monkeypatch.setattr(forwarding, "KEPT_US", 0)
    monkeypatch.setattr(forwarding, "SHRINK_S", 0)
    async with started() as north:
        await north.add()
        scp.status = lambda data: 0xA700 if data.StudyInstanceUID == STUDY else 0
        await north.store(instance(1), instance(1, study=OTHER))
        await north.mesh.nursery.start(north.rules.run, "")
        await until(lambda: scp.got and len(scp.offered) > sender.ROUNDS + 2)
        assert not await north.problems()
        monkeypatch.setattr(forwarding, "LATE_US", 0)
        assert "over an hour behind" in await north.problems()
        scp.status = lambda data: 0

        async def has_shrunk():
            return not await north.rules.store.execute("SELECT 1 FROM receipts")

        await until(has_shrunk)
        assert len(scp.got) == 2
        assert await north.service.hooks.forwarded_to([STUDY]) == ("WARD",)


async def test_a_destination_that_hangs_delays_no_other(started, scp):
    async with started() as north:
        (silent,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        async with silent:
            await north.add("dead", f"http://127.0.0.1:{silent.socket.getsockname()[1]}")
            await north.add()
            await north.store(instance(1))
            await north.mesh.nursery.start(north.rules.run, "")
            await until(lambda: scp.got)
            assert (await north.rules.views("dead"))[0].reasons == ()
            assert await north.rules.remove("dead") == 1


async def test_the_sixth_round_waits_for_staff(started, scp):
    async with started() as north:
        await north.add()
        for number in range(6):
            await north.store(capture(number), title="RESULTS" if number else "CT1")
            states = await north.rest()
        assert (states, len(scp.got)) == ({"held": 1}, 5)
        await north.rules.retry("ward", STUDY)
        assert (await north.rest(), len(scp.got)) == ({"sent": 1}, 6)


async def test_the_first_sender_has_its_own_limit_of_rounds(started, scp, monkeypatch):
    monkeypatch.setattr(sender, "CONTINUATIONS", 7)
    async with started() as north:
        await north.add()
        for number, title in enumerate([*["MR"] * 7, "RESULTS", "MR", "MR"]):
            await north.store(capture(number), title=title)
            states = await north.rest()
        assert (states, len(scp.got)) == ({"held": 1}, 9)
        await north.rules.retry("ward")
        assert await north.rest() == {"sent": 1}


async def test_ten_failing_studies_do_not_hold_up_the_eleventh(started, scp, monkeypatch):
    monkeypatch.setattr(sender, "RETRY_S", Backoff(0.0, 3600.0))
    monkeypatch.setattr(sender, "STUDY_RETRY_US", 0)
    async with started() as north:
        await north.add()
        north.rules._senders["ward"]._pause_s = 3600.0
        scp.status = lambda data: 0x0111 if data.StudyInstanceUID == STUDY else 0x0213
        await north.store(*(instance(1, study=f"1.1.{number}") for number in range(10)))
        assert await north.rest() == {"waiting": 10}
        await north.store(instance(1))
        assert (await north.rest(), len(scp.offered)) == ({"waiting": 10, "sent": 1}, 11)


@pytest.mark.parametrize(("to", "status"), [("WARD", None), ("WARD", 0xA700), ("AI", None)])
async def test_ten_failing_instances_do_not_hold_up_the_eleventh(started, scp, to, status):
    async with started() as north:
        if to == "AI":
            await share_ai(north, scp)
        await north.add(to=to)
        scp.status = lambda data: 0 if data.SOPInstanceUID.endswith(".20") else status
        await north.store(*map(instance, range(10, 21)))
        for _ in range(11 if status else 6):
            assert await north.rest() == {"waiting": 1}
            await north.rules.retry("ward")
        assert len(scp.got) == 1


async def test_a_rule_selects_sop_classes_within_a_series(started, scp):
    async with started() as north:
        ct = file_meta_of(instance(1)).media_class
        await north.store(instance(1, study=OTHER, sop_class=PDF, study_date=strftime("%Y%m%d")))
        added = await north.add(keys=(f"SOPClassUID=1.2,{ct}",))
        assert (added.matched, added.of_studies) == (0, 1)
        await north.store(instance(1), instance(2, sop_class=PDF))
        assert (await north.rest(), offered(scp)) == ({"sent": 1}, ["1.1"])


async def test_a_replaced_rule_sends_what_waited_and_nothing_older(started):
    with webhook() as old, webhook() as new:
        async with started() as north:
            old.status = lambda: 404
            added = await north.add(to=old.url, keys=("Modality=CT",))
            await north.store(instance(1), instance(1, study=OTHER, modality="MR"))
            assert await north.rest() == {"waiting": 1}
            assert not (await north.add(to=new.url, replace=True)).secret
            await north.rules.store.recheck_all()
            assert await north.rest() == {"sent": 1}
            assert {*await north.service.hooks.forwarded_to([STUDY])} == {old.url, new.url}
    assert [Webhook(added.secret).verify(*call)["study_uid"] for call in new.calls] == [STUDY]


async def test_a_replaced_rule_drops_unsent_instances_only_on_request(started, scp):
    async with started() as north:
        await north.add()
        await north.store(instance(1), instance(1, series="2", modality="MR"))
        for typo in ({"keys": ("Modality=TC",)}, {"keys": ("Modality=CT,RM",)}, {"sender": "CT"}):
            with pytest.raises(LocalFault, match="of 1 study would no longer match"):
                await north.add(replace=True, **typo)
        added = await north.add(replace=True, keys=("Modality=CT",), drop_unmatched=True)
        assert added.warnings == ("Dropped unsent instances of 1 study.",)
        assert (await north.rest(), offered(scp)) == ({"sent": 1}, ["1.1"])


async def test_an_unknown_sop_class_is_named_unless_it_is_private(started):
    async with started() as north:
        (warning,) = (await north.add(keys=(f"SOPClassUID=1.2,{PDF},{PDF}1",))).warnings
        assert warning.startswith(f"{PDF}1 is not a known")


async def test_a_replaced_rule_asks_the_gate_again(started, scp):
    async with started() as north:
        await north.add(inside_clinic=True)
        scp.status = lambda data: 0xA700
        await north.store(instance(1))
        await north.service.restrictions.restrict("7")
        assert await north.rest() == {"waiting": 1}
        await north.add(replace=True)
        assert (await north.rest(), len(scp.offered)) == ({"withheld": 1}, 1)


async def test_a_study_that_keeps_returning_under_new_uids_waits_for_staff(started, monkeypatch):
    monkeypatch.setattr(echoes, "MAX_ECHOES", 2)
    async with started() as north:
        await north.add()
        await north.store(*(instance(1, study=f"1.1.{number}") for number in range(4)))
        assert await north.rest() == {"sent": 4}
        for number in range(3):
            await north.store(instance(1, study=f"1.2.{number}"), title="ANONYMIZER")
            states = await north.rest()
        assert states == {"sent": 6, "held": 1}
        await north.rules.retry("ward")
        await north.rest()
        await north.store(instance(1, study="1.3"), title="ANONYMIZER")
        assert await north.rest() == {"sent": 8}


async def test_a_restricted_study_goes_only_inside_until_the_restriction_ends(started, scp):
    with webhook() as hook:
        async with started() as north:
            await north.add("ris", hook.url)
            await north.add(inside_clinic=True)
            await north.store(instance(1))
            await north.service.restrictions.restrict("7")
            assert (await north.rest("ris"), hook.calls, len(scp.got)) == ({"withheld": 1}, [], 1)
            view = await north.service.restrictions.restrict("7")
            assert "forwarded to WARD." in " ".join(restriction_findings(view))
            await north.service.restrictions.lift("7")
            assert (await north.rest("ris"), len(hook.calls)) == ({"sent": 1}, 1)


async def test_a_restriction_ends_a_round_that_has_begun(started, scp):
    async with started() as north:
        await north.add()
        await north.store(instance(1), instance(2))
        token = trio.lowlevel.current_trio_token()

        def restrict(_data):
            trio.from_thread.run(north.service.restrictions.restrict, "7", trio_token=token)
            return 0

        scp.status = restrict
        assert (await north.rest(), offered(scp)) == ({"withheld": 1}, ["1.1"])


async def test_an_erased_study_goes_only_if_its_erasure_is_stopped(started, scp):
    async with started() as north:
        await north.add()
        await north.store(instance(1))
        await erase(north.node)
        assert (await north.rest(), scp.offered) == ({}, [])
        await north.service.erasures.stop(STUDY)
        assert await until(north.rest) == {"sent": 1}
        view = await north.service.erasures.erase(STUDY, "requested", confirmed=False)
        assert view.traces.forwarded_to == ("WARD",)


async def test_a_study_that_matches_after_a_correction_goes_corrected(started, scp):
    async with started() as north:
        await north.add(keys=("PatientSex=F",))
        await north.store(changed(instance(1), PatientSex="M"))
        assert await north.rest() == {}
        correct = north.service.patient_corrections.correct
        await correct(STUDY, "", {tag_of("PatientSex"): "F"}, confirmed=True)
        assert (await north.rest(), scp.got[0].PatientSex) == ({"sent": 1}, "F")
        view = await correct(STUDY, "", {PATIENT_NAME: "Muster^Anne"}, confirmed=True)
        assert "forwarded to WARD." in " ".join(correction_findings(view))


async def test_a_study_goes_again_with_its_corrected_patient(started, scp):
    async with started() as north:
        await north.add()
        await north.store(instance(1), instance(2))
        await north.rest()
        correct = north.service.patient_corrections.correct
        await correct(STUDY, "", {PATIENT_NAME: "Muster^Anne"}, confirmed=True)
        assert await north.rest() == await north.rest() == {"sent": 1}
        assert [data.PatientName for data in scp.got] == ["Muster^Anna"] * 2 + ["Muster^Anne"] * 2


async def test_an_image_goes_again_whenever_its_active_version_changes(started, scp):
    async with started() as north:
        await north.add()
        for files in (instance(1), instance(2)), (instance(1, variant=1),):
            await north.store(*files)
            await north.service.corrections.publish()
            await north.rest()
        await north.service.corrections.use(STUDY, newer=False)
        assert (await north.rest(), offered(scp)) == ({"sent": 1}, ["1.1", "1.2", "1.1", "1.1"])
        assert scp.got[0].PixelData == scp.got[3].PixelData != scp.got[2].PixelData


async def test_nothing_goes_twice_unless_its_pixels_or_patient_change(started, scp):
    files = instance(1), instance(2)
    described = [changed(file, StudyDescription="Knee") for file in files]
    async with started() as north:
        await north.add()
        for title, sent in (
            ("CT1", files),
            ("CT1", files),
            ("CT1", described),
            ("WS", [capture()]),
        ):
            await north.store(*sent, title=title)
            await north.service.corrections.publish()
            await north.rest()
        update = message("ADT^A08", "PID|||7||Muster^Anna")
        await Hl7Clinic(north.mesh, north.node).accept(update)
        await north.service.corrections.publish()
        assert (await north.rest(), offered(scp)) == ({"sent": 1}, ["1.1", "1.2", "9.1"])


@pytest.mark.parametrize("title", ["WARD", "ROUTER", "CT1"])
async def test_a_destination_that_returns_each_study_causes_no_loop(started, scp, title):
    async with started() as north:

        async def send_and_return():
            for _ in range(2):
                await north.service.corrections.publish()
                known = len(scp.got)
                await north.rest()
                await north.store(*map(file_of, scp.got[known:]), title=title)

        await north.add()
        await north.store(instance(1))
        await send_and_return()
        correct = north.service.patient_corrections.correct
        await correct(STUDY, "", {PATIENT_NAME: "Muster^Anne"}, confirmed=True)
        await send_and_return()
        await north.store(instance(1, variant=1))
        await send_and_return()
        assert (await north.rest(), len(scp.got)) == ({"sent": 1}, 3)


def file_of(data):
    data.ensure_file_meta()
    data.file_meta.TransferSyntaxUID = ExplicitVRLittleEndian
    data.save_as(out := BytesIO(), enforce_file_format=True)
    return out.getvalue()


async def test_a_series_that_is_moved_while_it_waits_goes_with_its_new_study(started, scp):
    async with started() as north:
        await north.store(instance(1), instance(1, study=OTHER))
        await north.add()
        await north.store(instance(1, series="2"))
        part = StudyPart(series=frozenset({f"{STUDY}.2"}))
        await north.service.moves.move(STUDY, part, OTHER, confirmed=True)
        await north.rest()
        assert [each.StudyInstanceUID for each in scp.got] == [OTHER]


@pytest.mark.parametrize("lost", ["nothing", "index.sqlite*"])
async def test_an_instance_that_no_rule_had_noticed_goes_after_a_restart(started, scp, lost):
    async with started() as north:
        await north.store(instance(1))
        await north.add()
        await north.store(instance(2))
        await north.rest()
        await north.store(instance(3))
        await north.node.stop()
        for file in north.node.home.archive.glob(lost):
            file.unlink()
        await north.node.start()
        assert (await north.rest(), offered(scp)) == ({"sent": 1}, ["1.2", "1.3"])
        assert not await north.problems()


async def test_an_instance_without_a_receipt_is_not_acknowledged(started, monkeypatch):
    async def fail(*_):
        raise Unavailable("The disk fails.")

    async with started() as north:
        await north.add()
        monkeypatch.setattr(north.rules.store, "open_receipt", fail)
        with pytest.raises(InstanceNotStored):
            await north.store(instance(1))


async def test_rules_outlast_their_damaged_store_and_health_says_so(started, scp):
    async with started() as north:
        await north.add()
        await north.node.stop()
        north.node.home.forwarding.write_bytes(b"damaged" * 1000)
        await north.node.start()
        await north.store(instance(1))
        assert await north.rest() == {"sent": 1}
        assert "restored or lost" in await north.problems()


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_restored_node_sends_only_once_it_knows_the_later_decisions(
    started, scp, tmp_path, is_replaced
):
    async with started() as north:
        south, home = await north.mesh.member("South", north.node), north.node.home
        await north.add()
        await north.add("former")
        removed = north.rules._senders["former"].rule.credential
        await north.store(instance(1), changed(instance(1, study=OTHER), PatientID="8"))
        await trio.to_thread.run_sync(back_up_plain, home, tmp_path / "backup", lambda *_: None)
        await north.service.restrictions.restrict("8")
        await north.add(replace=True, quiet_s=30)
        if is_replaced:
            await north.add("former", replace=True, keys=("Modality=CT",))
        else:
            await north.rules.remove("former")
        await until(lambda: south.service.access_changes.is_removed(removed, north.service.node))
        await south.stop()
        await north.node.stop()
        shutil.rmtree(home.folder)
        await trio.to_thread.run_sync(restore, tmp_path / "backup", home, lambda *_: None)
        await north.node.start()
        await north.store(changed(instance(1, study=f"{OTHER}9"), PatientID="8"))
        await north.rest()
        await north.rules.retry("ward")
        assert (await north.rest(), scp.offered) == ({"waiting": 3}, [])
        await south.start()
        await until(lambda: not north.service.decisions.awaits_notes())
        assert (await north.rest(), offered(scp)) == ({"sent": 1, "withheld": 2}, ["1.1"])
        assert [each.name for each in await north.rules.views()] == ["ward"]
        assert "rule former was not restored" in await north.problems()


async def share_ai(north, scp):
    south = await north.mesh.member("South", north.node)
    ae = RemoteAe("AI", "127.0.0.1", scp.port, shared=True)
    registry = SimpleNamespace(destination=lambda title: (ae,))
    deliver = DeliverySender(south.service, registry, lambda: ("SOUTH",), lambda: None)
    await south.service.delivery.share(("AI",), deliver)
    await until(north.service.delivery.shared)


async def test_a_shared_ae_is_sent_again_only_what_has_failed(started, scp):
    async with started() as north:
        await share_ai(north, scp)
        for wrong in ({"to": "AI", "inside_clinic": True}, {"sender": "AI"}, {"to": "NOBODY"}):
            with pytest.raises(LocalFault, match=r"AE of South|is unknown"):
                await north.add(**wrong)
        assert "Issuer of Patient ID" in (await north.add(to="AI")).warnings[0]
        scp.status = lambda data: 0xA700 if data.SOPInstanceUID.endswith("2") else 0
        await north.store(instance(1), instance(2), LETTER)
        assert await north.rest() == {"waiting": 1}
        scp.status = lambda data: 0
        await north.rules.retry("ward")
        assert await north.rest() == {"refused": 1}
        assert sorted(offered(scp)) == ["1.1", "1.2", "1.2"]
        assert await north.service.hooks.forwarded_to([STUDY]) == ("AI (South)",)


async def test_a_shared_ae_is_named_while_it_still_receives_a_study(started, scp):
    async with started() as north:
        await share_ai(north, scp)
        await north.add(to="AI")
        await north.store(instance(1), instance(2))
        token, named = trio.lowlevel.current_trio_token(), []
        forwarded_to = partial(north.service.hooks.forwarded_to, [STUDY])

        def wait_until_named(_data):
            if scp.got:
                named.extend(trio.from_thread.run(until, forwarded_to, trio_token=token))
            return 0

        scp.status = wait_until_named
        assert (await north.rest(), named) == ({"sent": 1}, ["AI (South)"])


async def test_a_webhook_gets_signed_calls_and_nothing_shows_its_secrets(started, monkeypatch):
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_ports(1)[0]}")
    monkeypatch.setenv("no_proxy", "")
    with webhook() as hook, capture_logs() as logs:
        async with started() as north:
            added = await north.add(to=hook.url.replace("//", "//hush:hush@") + "/hush?key=hush")
            hook.status = lambda: 302
            await north.store(changed(instance(1), AccessionNumber="A1"), instance(2))
            assert await north.rest() == {"waiting": 1}
            assert await north.service.hooks.forwarded_to([STUDY]) == (hook.url,)
            shown = repr(await north.rules.views("ward"))
            hook.status = lambda: 200
            await north.store(capture())
            await north.rules.retry("ward")
            assert await north.rest() == {"sent": 1}
            await north.service.audit.write()
            home = north.node.home
            files = *home.audit_log.glob("*"), *home.folder.glob("forwarding.sqlite*")
            shown += repr([logs, *(each.read_bytes() for each in files)])
    first, repeated, late = (Webhook(added.secret).verify(*call) for call in hook.calls)
    assert first == repeated == {
        "id": hook.calls[0][1]["Webhook-Id"],
        "type": "study.finished",
        "clinic": "North",
        "study_uid": STUDY,
        "accession": "A1",
        "series": [{"series_uid": f"{STUDY}.1", "modality": "CT", "instances": 2}],
        "url": f"https://pacs.example/dicomweb/studies/{STUDY}",
    }  # fmt: skip
    assert (late["type"], len(late["series"])) == ("study.extended", 1)
    assert late["id"] != first["id"]
    assert "refused: 302" in shown
    assert not [each for each in ("hush", "Muster", added.secret) if each in shown]
