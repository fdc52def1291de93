"""Proposals follow from announcements and studies, and what staff decide about them lasts."""

import shutil
from datetime import date
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, Level
from meshpacs.dicom.scp import retrieved_studies
from meshpacs.features.practice_software import proposals, waiting
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.search.study_search import find_text
from meshpacs.node.worklist.announced_changes import UNSEEN_S
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.operation.health.views import PeerState
from meshpacs.query.query import Query
from meshpacs.query.typed_search import read_search
from tests.features.practice_software.hl7.conftest import Clinic
from tests.features.practice_software.hl7.messages import ANNA, message, order, result
from tests.features.practice_software.hl7.test_patient_messages import patient
from tests.node.whole_nodes import wait_for_state
from tests.waiting import until
from tests.web.page.sample_patients import BELA, browser

pytestmark = pytest.mark.expensive

IRMA = "PID|||9^^^PRAXIS||Quastel^Irma||19810305|F"
AS_IRMA = {"PatientName": "Quastel^Irma", "PatientBirthDate": "19810305"}
FORMER = PatientId("4711", "")


def change(event="A40", pid=IRMA, former="4711"):
    if event == "A08":
        return message("ADT^A08", pid.replace("|9^", f"|{former}^"))
    return message(f"ADT^{event}", pid, f"MRG|{former}^^^PRAXIS")


async def confirm(clinic):
    await until(clinic.store.changes.proposals)
    (proposal,) = await clinic.store.changes.proposals()
    await proposals.confirm(clinic.node, proposal.name)


async def changed(clinic, event="A40"):
    await clinic.accept(order("NW", "P1", "ZDS|1.1"))
    await clinic.add_study()
    await clinic.accept(change(event))
    await confirm(clinic)


async def derived(clinic):
    await proposals.refresh(clinic.node, ["4711", "9"])
    return await clinic.store.changes.proposals()


async def restarted(clinic, meanwhile):
    await clinic.local.stop()
    meanwhile()
    await clinic.local.start()
    return Clinic(clinic.mesh, clinic.local)


@pytest.mark.parametrize("event", ["A08", "A40", "A47"])
async def test_a_study_that_arrives_after_a_change_gets_a_proposal(clinic, event):
    await clinic.accept(order(), change(event))
    await clinic.add_study()
    await confirm(clinic)
    await clinic.add_study("1.2", person=BELA)
    assert (await patient(clinic)).patient_name == "Quastel^Irma"
    assert await derived(clinic) == []


async def test_a_study_that_only_differs_from_its_order_gets_none(clinic):
    await clinic.accept(order(), message("ADT^A04", ANNA), change("A08", former="5"))
    await clinic.add_study(person={"PatientName": "Muster^A", "PatientBirthDate": "19700101"})
    assert (await derived(clinic), await clinic.store.changes.announced_ids()) == ([], set())


@pytest.mark.parametrize("event", ["A08", "A40"])
@pytest.mark.parametrize("end", ["dismissal", "undo", "correction"])
async def test_an_ended_proposal_does_not_come_back(clinic, event, end):
    await clinic.accept(order())
    await clinic.add_study()
    await clinic.accept(change(event), change(event, IRMA + "|"))
    correct = clinic.node.patient_corrections.correct
    if end == "dismissal":
        await waiting.dismiss(clinic.node, [(await derived(clinic))[0].name])
    elif end == "undo":
        await confirm(clinic)
        await correct("1.1", "", None, confirmed=True)
    else:
        await correct("1.1", "", {PATIENT_NAME: "Muster^Anna^Maria"}, confirmed=True)
    assert await clinic.store.changes.proposals() == await derived(clinic) == []
    assert clinic.node.patient_links.all() == ()


async def test_an_unlink_gives_back_all_studies_and_keeps_an_earlier_correction(clinic):
    await clinic.add_study("1.2", "4712")
    await clinic.node.patient_corrections.correct("1.2", "", {PATIENT_ID: "4711"}, confirmed=True)
    before = await patient(clinic, "1.2")
    await changed(clinic)
    await clinic.add_study("1.3")
    await confirm(clinic)
    await clinic.node.reports.sign("1.1", "Normal.", signer="Eva")
    view = await clinic.node.linked_patients.unlink(FORMER, "Eva")
    (entry,) = entry_files(clinic.local.home)
    assert (view.removed, view.studies, view.studies_to_check) == (1, ("1.1", "1.2", "1.3"), ())
    assert {await patient(clinic, each) for each in view.studies} == {before}
    assert (view.taken_along, view.entries_to_check) == (1, (entry.accession,))
    assert entry.study_uid != "1.1"
    await clinic.add_study("1.4")
    assert await derived(clinic) == []
    await clinic.accept(change(pid=IRMA.replace("Quastel", "Muster").replace("Irma", "Anna")))
    await confirm(clinic)
    assert len(clinic.node.patient_links.all()) == 1


@pytest.mark.parametrize("is_erased", [False, True])
async def test_an_unlink_gives_back_a_study_that_is_not_here(clinic, is_erased):
    async def is_hers(node):
        return [e.patient.number for e in await node.patients.people_in("1.1")] == ["4711"]

    node, sued = clinic.node, await clinic.mesh.member("Sued", clinic.local, issuer="SUED")
    await changed(clinic)
    await node.reports.sign("1.1", "Normal.", signer="Eva")
    await sued.fetch("1.1")
    if is_erased:
        await node.erasures.erase("1.1", "requested", confirmed=True)
    else:
        await node.deletion.delete("1.1")
    assert (await node.linked_patients.unlink(FORMER, "Eva")).studies == ("1.1",)
    if is_erased:
        await node.erasures.stop("1.1")
    await until(lambda: is_hers(node))
    await until(lambda: is_hers(sued.service))


@pytest.mark.parametrize("event", ["A40", "A47"])
async def test_two_unidentified_patients_with_one_temporary_id_stay_two(clinic, event):
    node, unknown = clinic.node, {"PatientName": "Unknown^Female", "PatientBirthDate": ""}
    temporary = "PID|||4711||Unknown^Female|||F"
    for n, survivor in enumerate((IRMA, ANNA.replace("4711", "10")), 1):
        uid = f"1.{n}"
        await clinic.accept(order("NW", f"P{n}", f"ZDS|{uid}", pid=temporary, obr={18: f"A{n}"}))
        await clinic.add_study(uid, person=unknown, accession=f"A{n}")
        received = await patient(clinic, uid)
        assert await derived(clinic) == []
        assert node.decisions.known_as(received) == [received]
        assert await node.results._filing.addressee(received, uid) == received
        assert uid == "1.1" or (await node.patients.match("1.1", uid)).relation != "same"
        await clinic.accept(message(f"ADT^{event}", survivor, "MRG|4711"))
        await confirm(clinic)
        assert node.decisions.is_same(received, await patient(clinic, uid))
    first, second = await patient(clinic, "1.1"), await patient(clinic, "1.2")
    assert (first.number, second.number) == ("9", "10")
    assert not node.decisions.is_same(first, second)
    assert second.patient_id not in node.restrictions.resolver.person(first.patient_id)
    assert node.patient_links.survivors(FORMER) == []
    await clinic.accept(result(pid=temporary, obr={18: "A2"}))
    assert [len((await node.reports.of_study(each)).reports) for each in ("1.1", "1.2")] == [0, 1]


async def test_an_unlink_takes_back_a_merge_and_its_inverse(clinic):
    await clinic.add_study("1.2", "9", AS_IRMA)
    await changed(clinic)
    await clinic.accept(change(pid=ANNA, former="9"))
    await confirm(clinic)
    await clinic.node.linked_patients.unlink(FORMER, "Eva")
    assert [(await patient(clinic, each)).number for each in ("1.1", "1.2")] == ["4711", "9"]


async def test_an_unlink_in_a_chain_keeps_the_earlier_merge(clinic):
    await changed(clinic)
    await clinic.accept(change(pid=ANNA.replace("4711", "10"), former="9"))
    await confirm(clinic)
    for number, former in (("9", "9"), ("9", "4711")):
        await clinic.node.linked_patients.unlink(PatientId(number, ""), "Eva")
        assert (await patient(clinic)).number == former


@pytest.mark.parametrize("is_confirmed", [False, True])
async def test_a_merge_that_contradicts_an_earlier_one_waits_for_staff(clinic, is_confirmed):
    await clinic.accept(order("NW", "P1", "ZDS|1.1"))
    await clinic.add_study()
    await clinic.accept(change())
    if is_confirmed:
        await confirm(clinic)
    assert await clinic.send(change(pid=ANNA.replace("4711", "10"))) == "AE PID-3"
    if is_confirmed:
        await clinic.node.linked_patients.unlink(FORMER, "Eva")
    else:
        await waiting.dismiss(clinic.node, [(await derived(clinic))[0].name])
    await waiting.retry(clinic.node, [(await clinic.store.refused.waiting())[0].name])
    await confirm(clinic)
    assert (await patient(clinic)).number == "10"


async def test_a_cd_under_the_id_of_an_unidentified_patient_is_not_merged(clinic):
    await clinic.add_study("1.2", person=BELA)
    await clinic.accept(order(pid="PID|||4711||Unknown^Female"))
    await clinic.add_study(person={"PatientName": "Unknown^Female"})
    await clinic.accept(message("ADT^A40", IRMA, "MRG|4711"))
    assert [each.old.patient_name for each in await derived(clinic)] == ["Unknown^Female"]


async def test_an_undo_lists_the_other_studies_of_the_merge(clinic):
    await clinic.add_study("1.2")
    await changed(clinic)
    view = await clinic.node.patient_corrections.correct("1.1", "", None, confirmed=True)
    assert view.still_merged == ("1.2",)


async def test_a_strangers_cd_under_her_id_does_not_prevent_a_new_name(clinic):
    await clinic.add_study()
    await clinic.add_study("1.2", person=BELA)
    await clinic.accept(message("ADT^A08", ANNA.replace("Muster", "Distel")))
    await confirm(clinic)
    names = [(await patient(clinic, each)).patient_name for each in ("1.1", "1.2")]
    assert names == ["Distel^Anna", BELA["PatientName"]]


async def test_the_survivors_restriction_applies_before_the_merge_is_confirmed(clinic):
    await clinic.add_study()
    await clinic.add_study("1.2", "9", AS_IRMA)
    await clinic.node.restrictions.restrict("9")
    await clinic.accept(order(), change())
    assert "1.1" in await clinic.node.gate.withheld(LinkVisitor())


async def test_a_dismissed_merge_gives_the_entry_another_study(clinic):
    await clinic.accept(order("NW", "P1", "ZDS|1.1"))
    await clinic.add_study()
    await clinic.accept(change())
    await waiting.dismiss(clinic.node, [(await derived(clinic))[0].name])
    (entry,), (placed,) = entry_files(clinic.local.home), await clinic.store.orders.standing()
    assert entry.study_uid == placed.study_uid != "1.1"


async def test_a_twin_who_comes_later_under_the_former_id_gets_no_proposal(clinic):
    await clinic.accept(order(), change("A47", ANNA.replace("4711", "9")))
    await clinic.add_study(person={"PatientName": "Muster^Berta", "PatientBirthDate": "19700101"})
    assert await derived(clinic) == []


async def test_a_merge_of_unseen_patients_is_soon_forgotten_unless_a_study_arrives(clinic):
    await clinic.accept(change(), change(former="5"))
    await clinic.add_study()
    assert await derived(clinic)
    later_s = clinic.store.now_s() + UNSEEN_S + 1
    clinic.store.file.now_s = lambda: later_s
    await clinic.store.worker.catch_up()
    assert await clinic.store.changes.announced_ids() == {"4711"}


async def test_a_held_study_is_merged_while_a_clinic_is_off_and_old_links_open_it(clinic, tmp_path):
    await (await clinic.mesh.member("Sued", clinic.local, issuer="SUED")).stop()
    await clinic.add_study()
    await clinic.node.holds.hold("1.1", "legal")
    await clinic.accept(order(), change())
    await confirm(clinic)
    staff = await browser(clinic.node, tmp_path)
    for more in ("PATIENT&patientName=Muster", "STUDY&accessionNumber=A1"):
        asked = await staff.get(f"/IHEInvokeImageDisplay?patientID=4711&requestType={more}")
        assert "/1.1" in (await staff.get(asked.headers["location"])).headers["location"]


async def test_a_merge_into_the_id_of_a_stranger_is_refused_and_links_nothing(clinic):
    await clinic.add_study("1.2", "9", BELA)
    with pytest.raises(LocalFault, match="belongs to"):
        await changed(clinic)
    assert clinic.node.patient_links.all() == ()


async def test_the_survivor_may_have_a_study_under_her_maiden_name(clinic):
    await clinic.add_study("1.2", "9", AS_IRMA | {"PatientName": "Distel^Irma"}, "A0")
    await changed(clinic)
    assert (await clinic.node.patients.match("1.1", "1.2")).relation == "same"
    await clinic.accept(result())


async def test_a_merge_without_a_name_takes_that_of_the_survivor(clinic, tmp_path):
    await clinic.add_study("1.2", "9", AS_IRMA)
    await clinic.add_study()
    await clinic.accept(order(), change(pid="PID|||9^^^PRAXIS"))
    staff = await browser(clinic.node, tmp_path)
    page = (await staff.get("/practice")).body
    assert b"research collection" in page
    assert [uid in page for uid in (b"/images/1.1", b"/images/1.2")] == [True, False]
    await confirm(clinic)
    assert await patient(clinic) == await patient(clinic, "1.2")


@pytest.mark.parametrize("event", ["A40", "A47"])
async def test_the_former_id_finds_her_and_no_patient_of_another_clinic(clinic, event):
    sued = await clinic.mesh.member("Sued", clinic.local, issuer="SUED")
    await clinic.add_study("1.2", "9", BELA, at=sued)
    await changed(clinic, event)
    finder, asked = clinic.node.finder, Query(Level.STUDY, ((PATIENT_ID, ("4711",)),))
    typed = await clinic.node.id_searches.by_text(read_search("4711", (), date(2026, 1, 1)))
    found = await find_text(finder, typed, asked, None, local_only=False, budget_us=None)
    assert [*map(study_uid_of, found.matches)] == ["1.1"]
    search = await clinic.node.id_searches.by_keys(asked)
    matches = await search.listed((await finder.find_quickly(search.query)).matches)
    association = SimpleNamespace(
        node_service=clinic.node,
        issuer="NORD",
        calling_title="VIEWER",
        gap_comment=AsyncMock(return_value=""),
    )
    named = await retrieved_studies._studies_of_patient(association, "4711", "", with_priors=False)
    assert [*map(study_uid_of, matches)] == [*named.uids] == (["1.1"] if event == "A40" else [])


@pytest.mark.parametrize(("event", "number"), [("A08", "4711"), ("A40", "9")])
async def test_a_refused_order_follows_a_later_change(clinic, event, number):
    assert await clinic.send(order(obr={24: ""})) == "AE OBR-24"
    await clinic.accept(change(event))
    await clinic.node.change_settings({"hl7.modality": "US"})
    await waiting.retry(clinic.node, [(await clinic.store.refused.waiting())[0].name])
    assert [(e.patient_id, e.patient_name) for e in clinic.entries()] == [(number, "Quastel^Irma")]


@pytest.mark.parametrize("event", ["A40", "A47"])
async def test_an_erasure_leaves_neither_of_her_names(clinic, event):
    await changed(clinic, event)
    for pid in (ANNA, IRMA):
        assert await clinic.send(result(pid=pid, obr={18: "B1"})) != "AA"
    await clinic.node.erasures.erase("1.1", "requested", confirmed=True)
    await clinic.node.decisions.settled()
    home = clinic.local.home
    files = *home.folder.glob("*.json"), home.practice
    assert not [(e, n) for e in files for n in (b"Muster", b"Quastel") if n in e.read_bytes()]


@pytest.mark.parametrize("event", ["A40", "A47"])
@pytest.mark.parametrize(("same", "relation"), [(True, "same"), (False, "rejected")])
async def test_a_decision_follows_a_new_id_and_name_until_the_undo(clinic, event, same, relation):
    patients = clinic.node.patients
    await clinic.accept(order("NW", "P1", "ZDS|1.1"))
    await clinic.add_study()
    await clinic.add_study("1.2", "K-8", BELA | {"IssuerOfPatientID": "CD"}, "B1")
    await clinic.node.match_decisions.decide("1.1", "1.2", "Eva", same=same)
    before = patients.links.all(), patients.links.rejected()
    await clinic.accept(change(event))
    await confirm(clinic)
    assert (await patients.match("1.2", "1.1")).relation == relation
    await clinic.node.patient_corrections.correct("1.1", "", None, confirmed=True)
    assert (patients.links.all(), patients.links.rejected()) == before


async def test_a_merge_of_0_5_0_changes_no_study_and_its_survivor_can_be_merged(clinic):
    await clinic.add_study()
    old = await patient(clinic)
    survivor = replace(old, number="9")
    await clinic.node.match_decisions.keep_decision(old, survivor, "Eva", same=True, is_merge=True)
    assert await derived(clinic) == []
    await clinic.accept(change(pid=ANNA.replace("4711", "10"), former="9"))
    await confirm(clinic)
    assert (await patient(clinic), await derived(clinic)) == (old, [])
    assert clinic.node.decisions.known_as(old)[0].number == "10"


async def test_merges_rejections_and_dismissals_survive_a_restore(clinic, tmp_path):
    sued = await clinic.mesh.member("Sued", clinic.local, issuer="SUED")
    folder = clinic.local.home.folder

    def put_back():
        shutil.rmtree(folder)
        shutil.copytree(tmp_path / "snapshot", folder)

    async def restored():
        await clinic.node.access_changes.sign_pending()
        await clinic.node.decisions.settled()
        await clinic.node.note_exchange.compare_now(sued.service.node)
        again = await restarted(clinic, put_back)
        await wait_for_state(again.local, "Sued", PeerState.LINKED)
        await until(again.node.decisions.settled)
        await until(lambda: again.node.patients.people_in("1.3"))  # Sued answers queries
        await again.node.linked_patients.worker.catch_up()
        return again

    await clinic.accept(order("NW", "P1", "ZDS|1.1"))
    await clinic.add_study()
    await clinic.add_study("1.2", "5", AS_IRMA)
    await clinic.add_study("1.3", "6", AS_IRMA, at=sued)
    await clinic.accept(change("A08", IRMA.replace("Quastel", "Distel"), "5"))
    clinic = await restarted(clinic, lambda: shutil.copytree(folder, tmp_path / "snapshot"))
    await wait_for_state(clinic.local, "Sued", PeerState.LINKED)
    await waiting.dismiss(clinic.node, [(await derived(clinic))[0].name])
    await clinic.accept(change())
    await confirm(clinic)
    await clinic.node.match_decisions.decide("1.2", "1.3", "Eva", same=False)
    decided = clinic.node.patient_links.all(), clinic.node.patient_links.rejected()

    async def nothing_waits():
        return not await derived(clinic)

    clinic = await restored()
    assert (clinic.node.patient_links.all(), clinic.node.patient_links.rejected()) == decided
    assert [(e.patient.number, e.study_uid) for e in entry_files(clinic.local.home)] == [
        ("9", "1.1")
    ]
    assert "Quastel" not in str(clinic.node.decisions.identities.rejections())
    await until(nothing_waits)
    await clinic.node.linked_patients.take_back([*decided[0], *decided[1]], "Eva")
    clinic = await restored()
    assert (clinic.node.patient_links.all(), clinic.node.patient_links.rejected()) == ((), ())
    assert (await patient(clinic)).number == "4711"
