"""Whether a study is mixed depends only on its instances and on the asking clinic's decisions."""

import random
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import trio

from meshpacs.archive.archive import Archive
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level
from meshpacs.dataset.uids import PATIENT_ROOT_GET, STUDY_ROOT_MOVE
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.scp.sub_operations import MIXED
from meshpacs.node.outgoing import instance_stream
from meshpacs.node.patients.patients import MixedStudy
from meshpacs.node.patients.views import StudyPatient
from meshpacs.query.merge import merge
from meshpacs.query.mixed_studies import COMPARED_TAGS, is_mixed, patient_of
from meshpacs.query.query import Query
from meshpacs.query.same_person import Demographics
from meshpacs.web.page.study_rows import study_row
from meshpacs.web.users import UserRole
from tests.costs import sampled
from tests.dataset.small_files import instance, take
from tests.dicom.running_server import PLAIN, FakeAeRegistry, running_server
from tests.dicom.scp.retrieving_client import connected, get
from tests.dicom.scp.test_c_find import find
from tests.dicom.scp.test_c_get_move import move
from tests.dicom.scp.test_sub_operations import share, wait_for_sharers
from tests.node.fake_node_service import FakeNodeService
from tests.node.readers.practices import receive, search
from tests.node.whole_nodes import local_mesh
from tests.patient_pairs import keywords
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import browser

BORN = "19700214"
NAMES = (
    "Muster^Anna",
    "Muster^Ana",
    "Muster^Ida",
    "Roth^Anna",
    "Muster^Baby",
    "Muster",
    "Unknown",
    "",
)
ANNA, ANA, IDA, MARRIED, BABY = (Demographics(name, BORN, "7") for name in NAMES[:5])
OTTO = Demographics("Quirling^Otto", "19551103", "8")


def file(study, number, patient, series=1):
    uid = f"{study}.{series}"
    return instance(
        f"{uid}.{number}",
        study=study,
        series=uid,
        AccessionNumber=f"A{number}",
        **keywords(patient),
    )


def random_patient(dice):
    born, number = dice.choice([BORN, BORN, BORN, "", "19551103"]), dice.choice([*"77778", ""])
    return Demographics(dice.choice(NAMES), born, number)


@pytest.mark.parametrize("seed", sampled(range(20), every=10))
def test_neither_the_order_nor_the_holders_of_the_instances_matter(tmp_path, seed):
    dice, verdicts = random.Random(seed), set()
    with ExitStack() as stack:
        archives = {
            bytes([n]): stack.enter_context(Archive.open(tmp_path / str(n))) for n in range(3)
        }
        for study in (f"1.{n}" for n in range(40)):
            patients = [random_patient(dice) for _ in range(dice.randint(2, 4))]
            files = [file(study, n, each, dice.randint(1, 2)) for n, each in enumerate(patients)]
            arrivals = [
                (node, e) for e in files for node in dice.sample([*archives], dice.randint(1, 2))
            ]
            dice.shuffle(arrivals)
            for node, each in arrivals:
                take(archives[node], each)
            query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study,)),))
            rows = {node: each.search(query).rows for node, each in archives.items()}
            holdings = {(node, study): each.study_entries(study) for node, each in archives.items()}
            found = {is_mixed(each.patients) for each in merge(Level.STUDY, rows, holdings)}
            assert found == {is_mixed(patients)}, patients
            verdicts |= found
    assert verdicts == {True, False}


async def test_a_patient_counts_whose_image_arrives_while_a_retrieval_looks(monkeypatch):
    entries = [SimpleNamespace(sop_uid="1"), SimpleNamespace(sop_uid="2")]
    stored = iter([1, 2])  # the number of images here at each read

    async def read(function):
        await trio.lowlevel.checkpoint()
        return function(next(stored))

    stream = SimpleNamespace(
        _executor=SimpleNamespace(read=read),
        _fetch=SimpleNamespace(holdings={"Sued": entries[1:]}),
        checked=SimpleNamespace(rows={"Sued": [IDA]}),
        study=SimpleNamespace(
            part=None,
            entries=lambda n: entries[:n],
            patients=lambda: read(lambda n: {*(ANNA, IDA)[:n]}),
        ),
    )
    monkeypatch.setattr(instance_stream, "patients_in_rows", set)
    assert await instance_stream.InstanceStream.patients(stream) == {ANNA, IDA}


async def verdicts_at(node, web, study, count):
    """What each way to list or retrieve a study says about it. Each sends all its instances."""
    keys, viewer = [(STUDY_INSTANCE_UID, (study,))], FakeNodeService()
    matches = (await search(node, f"StudyInstanceUID={study}", *keywords(ANNA))).matches
    found = {
        f"row {n}": study_row(node.service, each, {}).is_mixed for n, each in enumerate(matches)
    }
    for name in ("WADO-RS from the holders", "WADO-RS from here"):
        answer = await web.get(f"/studies/{study}", "*/*")
        assert answer.content.count(b"DICM") == count
        found[name] = "two patients" in answer.headers.get("Warning", "")
    async with connected(node.service) as requestor:
        ends = {"C-GET": (await get(requestor, keys)).end}
    async with running_server(viewer, "VIEWER") as server:
        registry = FakeAeRegistry(RemoteAe("VIEWER", server.host, server.port))
        async with connected(
            node.service, pairs=((STUDY_ROOT_MOVE, PLAIN),), ae_registry=registry
        ) as requestor:
            ends |= {
                title: (await move(requestor, title, keys)).end for title in ("VIEWER", "SHARED")
            }
    for name, end in ends.items():
        assert (end.status, end.comment, end.completed) in ((0, "", count), (0xB000, MIXED, count))
        found[name] = bool(end.status)
    return found


@pytest.mark.expensive
@pytest.mark.parametrize("seed", sampled(range(4), every=4))
async def test_lists_and_all_retrievals_agree(tmp_path, seed):
    dice, linked = random.Random(seed), MARRIED._replace(number="9")
    studies = {
        (ANNA, ANA): False,
        (BABY, ANNA): False,
        (ANNA, ANNA._replace(number="8")): False,
        (ANNA, linked): False,
        (ANNA, IDA): True,
        (ANNA, OTTO): True,
        (BABY, ANNA, IDA): True,
    }
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        ends = (
            StudyPatient("7", "NORD", ANNA.patient_name, BORN),
            StudyPatient("9", "SUED", linked.patient_name, BORN),
        )
        await nord.service.match_decisions.keep_decision(*ends, "dora", same=True)
        async with (
            web_client(nord.service, tmp_path) as web,
            running_server(FakeNodeService(), "SHARED") as shared,
            running_server(nord.service) as server,
        ):
            await share(sued, "SHARED", shared.host, shared.port)
            await wait_for_sharers(nord, "SHARED", sued)
            for at, (patients, expected) in enumerate(studies.items()):
                study = f"1.{at}"
                for number, patient in enumerate(dice.sample(patients, len(patients))):
                    await receive(dice.choice([nord, sued]), file(study, number, patient))
                keys = [(STUDY_INSTANCE_UID, (study,)), *((tag, ()) for tag in COMPARED_TAGS)]
                async with server.associate() as requestor:
                    rows, _, _ = await find(requestor, Level.STUDY, sorted(keys))
                if expected or len({each.number for each in patients}) == 1:
                    assert (len(rows) > 1) == expected, patients
                else:
                    assert not nord.service.patients.is_mixed({*map(patient_of, rows)})
                found = await verdicts_at(nord, web, study, len(patients))
                assert found == dict.fromkeys(found, expected), patients


@pytest.mark.expensive
async def test_only_one_persons_study_is_signed_and_its_report_has_this_clinics_id(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await receive(nord, file("1.1", 1, ANNA), file("1.2", 1, ANNA))
        await receive(sued, file("1.1", 2, IDA), file("1.2", 2, ANNA._replace(number="1")))
        with pytest.raises(MixedStudy):
            await nord.service.reports.sign("1.1", "Normal.", signer="Dora")
        await nord.fetch("1.2")
        report = await nord.service.reports.sign("1.2", "Normal.", signer="Dora")
        ((record, _),) = nord.context.archive.patients_of_instances([report.uid])
        assert patient_of(record) == ANNA


async def test_a_retrieval_by_the_id_alone_names_both_given_names_until_they_are_confirmed(
    tmp_path,
):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        await receive(nord, file("1.1", 1, ANNA), file("1.2", 1, IDA))
        async with connected(nord.service, issuer="NORD") as requestor:
            asked = {
                "keys": [(PATIENT_ID, ("7",))],
                "level": Level.PATIENT,
                "root": PATIENT_ROOT_GET,
            }
            end = (await get(requestor, **asked)).end
            assert end.comment == "Anna or Ida? Confirm the prior on the web page."
            await nord.service.match_decisions.decide("1.1", "1.2", "dora", same=True)
            end = (await get(requestor, **asked)).end
            assert (end.status, end.completed) == (0, 2)


async def test_a_link_avoids_a_mixed_study_whose_stray_series_can_become_a_study(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        await receive(nord, file("1.1", 1, ANNA), file("1.1", 2, OTTO, 2), file("1.2", 1, ANNA))
        admin = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
        archive = nord.context.archive
        link = await admin.get("/IHEInvokeImageDisplay?patientID=7")
        assert (await admin.get(link.headers["location"])).headers["location"] == "/patients/1.2"
        page = await admin.post("/privacy/study/1.2/move", {"series": "1.2.1", "confirmed": "on"})
        assert b"Only a series of a second patient" in page.body
        await admin.post("/privacy/study/1.1/move", {"series": "1.1.2", "confirmed": "on"})
        (new,) = (each.study_uid for each in archive.patient_studies(["8"]))
        assert [{*archive.patients_in_study(e)} for e in ("1.1", new)] == [{ANNA}, {OTTO}]
        await admin.post("/privacy/study/1.1/move", {"series": "1.1.2", "undo": "on"})
        assert {*archive.patients_in_study("1.1")} == {ANNA, OTTO}


@pytest.mark.expensive
async def test_staff_confirm_that_two_spellings_on_one_cd_are_one_person(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await receive(nord, file("1.1", 1, ANNA))
        await receive(sued, file("1.1", 2, ANA._replace(number="9")))
        view = await nord.service.match_decisions.decide("1.1", "1.1", "dora", same=True)
        assert [each.number for each in view.patients] == ["7", "9"]
        await nord.service.patients.check_one_patient("1.1")
