"""A laboratory gets what clinics have released, pseudonymised, and loses what they withdraw."""

import shutil
from contextlib import suppress

import pytest

from meshpacs.archive.index.search import START
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.deidentification.views import Decisions
from meshpacs.features.research.collections.documents import sign
from meshpacs.features.research.collections.sources import review_name
from meshpacs.mesh.protocol.messages import (
    CollectionStatus,
    OpenCollection,
    WantChunks,
    WantManifests,
    WantMetadata,
    WantRows,
)
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.erasure.reasons import EraseReason
from meshpacs.node.outgoing.gate import OtherMember, Withheld
from meshpacs.operation.backup.collection_files import count_collection_files
from meshpacs.operation.backup.restore import restore
from tests.features.research.collections.lab import QUERY, TERMS, ct, research, store
from tests.node.whole_nodes import ALL_STUDIES, uids
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.waiting import until

pytestmark = pytest.mark.expensive

STUDY = "1.2.826.0.1.1"


@pytest.fixture
async def asked(tmp_path):
    async with research(tmp_path) as found:
        await found.ask()
        yield found


@pytest.fixture
async def released(tmp_path):
    async with research(tmp_path, released=True) as found:
        yield found


def held(found, node=None, name="lungs"):
    return len(found.at(node or found.lab, name).archive.study_uids())


def everything_in(folder):
    return b"".join(file.read_bytes() for file in folder.rglob("*") if file.is_file())


async def answers(found, opening, *requests):
    """All that North says on a link of the laboratory, in a form that can be searched."""
    said = []
    for request in requests:
        with suppress(Unavailable):
            async with found.lab.context.connections.bulk(found.north.context.node) as link:
                for message in (*opening, request):
                    await link.send(message)
                    said.append(await link.receive())
    return said


def wishes(found):
    (entry,) = found.north.context.archive.study_entries("1.2.826.0.1.2")
    return (
        WantRows(1, ALL_STUDIES, START), WantManifests(1, (STUDY,)),
        WantMetadata(1, STUDY, f"{STUDY}.1"), WantChunks(1, ((entry.root, 0, 1),)),
    )  # fmt: skip


async def test_before_a_release_the_laboratory_gets_no_row_or_byte(asked):
    await asked.prepare(asked.north)
    assert await answers(asked, (), *wishes(asked)) == []
    said = await answers(asked, [OpenCollection(asked.at(asked.lab).signed)], *wishes(asked))
    assert {(each.status, each.release, each.key) for each in said} == {
        (CollectionStatus.WAITING, b"", b"")
    }
    found = await asked.lab.find()
    assert not found.matches
    assert [each.status for each in found.report.members].count("refused") == 2


async def test_an_open_collection_gives_nothing_of_the_clinics_archive(released):
    said = await answers(
        released, [OpenCollection(released.at(released.lab).signed)], *wishes(released)
    )
    rows, manifests, _, chunk = said[1::2]
    assert b"2.25." in rows.rows
    assert not [word for word in (b"Hidden", b"ID77", b"1.2.826") if word in rows.rows]
    assert (manifests.signed, type(chunk).__name__) == ((), "Missing")


async def test_the_laboratory_has_no_identifier_and_no_key_and_the_clinic_knows_who_got_what(
    released,
):
    assert held(released) == 3
    home, key = everything_in(released.lab.home.folder), released.at(released.north).state.key
    for secret in (b"Hidden", b"Erika", b"ID77", b"19610203", b"20200304", b"1.2.826.0.1.", key):
        assert secret not in home
    assert released.at(released.south).state.key == key
    assert uids(await released.north.find()) == [f"1.2.826.0.1.{n}" for n in (1, 2, 3)]
    await released.north.service.audit.write()
    log = everything_in(released.north.home.audit_log).decode().splitlines()
    assert [
        line for line in log if all(w in line for w in ("Transferred", '"Lab"', STUDY, "lungs"))
    ]


async def test_a_patient_has_one_pseudonym_in_a_collection_and_two_people_have_two(asked):
    north, south = asked.north, asked.south
    await store(south, ct(4, "A", IssuerOfPatientID="NORTH"))
    await store(north, ct(5, "A", PatientName="Other^Otto", PatientBirthDate="19990909"))
    await north.service.match_decisions.link(
        PatientId("ID77B", "NORTH"), PatientId("ID77C", "SOUTH"), "eva", confirmed=True
    )
    await asked.ask("second", ["North"])
    for clinic, name in ((south, "lungs"), (north, "lungs"), (north, "second")):
        await asked.release(clinic, name)

    def study(number, name="lungs"):
        uid = asked.at(north, name).pseudonyms.uid(f"1.2.826.0.1.{number}")
        return asked.at(asked.lab, name).offered[uid][1]

    assert study(1).pseudonym == study(4).pseudonym
    assert len({study(1).pseudonym, study(5).pseudonym, study(1, "second").pseudonym}) == 3
    assert study(2).linked == (study(3).pseudonym,)


async def test_new_matches_and_other_clinics_studies_wait(released):
    north = released.north
    await north.fetch("1.2.826.0.1.3")
    await store(north, ct(6, "D"), ct(7, "E", StudyDescription="Knee"), ct(3, "C", series=2))
    view = await north.service.collections.status.collection(released.at(north))
    assert (view.own.new_studies, view.own.studies, held(released)) == (2, 2, 3)
    await released.release(north)
    offers = released.at(north).state.offers
    assert [
        offers[released.at(north).pseudonyms.uid(f"1.2.826.0.1.{n}")].study.instances
        for n in (3, 6)
    ] == [1, 1]
    assert held(released) == 4


async def test_an_opt_out_reaches_a_reader_that_was_off(released, monkeypatch):
    monkeypatch.setattr("meshpacs.features.research.collections.collections.RECEIPTS_S", 0)
    north, patient = released.north.service, PatientId("ID77A", "")
    await released.lab.stop()
    (view,) = await north.collections.opt_out(patient)
    assert [(e.reader, e.studies, e.deleted) for e in view.receipts] == [("Lab", 1, 0)]
    assert held(released, released.north) == 1
    await released.lab.start()
    await released.settled(released.north)
    (view,) = await north.collections.status.opt_outs()
    assert (view.receipts[0].deleted, held(released)) == (1, 2)
    assert (await released.south.fetch(STUDY)).instances == 2  # treatment goes on
    with pytest.raises(LocalFault, match="No further study"):
        await released.prepare(released.north)
    await north.collections.opt_out(patient, is_on=False)
    await released.release(released.north)
    assert held(released) == 3


async def test_an_opt_out_during_the_review_counts(asked):
    await asked.prepare(asked.north)
    await asked.north.service.collections.opt_out(PatientId("ID77A", "NORTH"))
    await asked.release(asked.north)
    assert held(asked) == 1


@pytest.mark.parametrize("decision", ["restrict", "erase", "correct", "delete"])
async def test_a_decision_about_the_original_withdraws_its_copy(released, decision):
    north = released.north.service
    match decision:
        case "restrict":
            await north.restrictions.restrict("ID77A")
        case "erase":
            await north.erasures.erase(STUDY, next(iter(EraseReason)), confirmed=True)
        case "correct":
            values = typed_values("Other^Otto", "ID99", None, None)
            await north.patient_corrections.correct(STUDY, "", values, confirmed=True)
            collection = released.at(released.north)
            reader = OtherMember(released.lab.context.node)
            with pytest.raises(Withheld):
                await collection.gate.open(reader, collection.pseudonyms.uid(STUDY), None)
            await north.collections.act(collection, "show")
        case "delete":
            await north.deletion.delete(STUDY, confirmed=True, even_if_last=True)
    await until(lambda: released.at(released.north).withdrawn)
    await released.settled(released.north)
    assert (held(released), held(released, released.north)) == (2, 1)


async def test_declining_withdraws_and_tells_the_reason(released):
    collections = released.north.service.collections
    await collections.act(released.at(released.north), "decline", "No permit")
    await released.settled(released.north)
    view = await released.lab.service.collections.status.collection(released.at(released.lab))
    assert [(e.status, e.reason, e.fetched) for e in view.sources] == [
        ("declined", "No permit", 0), ("open", "", 1),
    ]  # fmt: skip


async def test_a_restored_source_learns_what_it_has_released_and_withdrawn(asked, tmp_path):
    north, file = asked.north, asked.north.home.collections_file
    back_up_plain(north.home, tmp_path / "backup", lambda *_: None)
    assert "collections/" not in (tmp_path / "backup" / "backup.json").read_text()
    await asked.release(north)
    await north.service.collections.opt_out(PatientId("ID77A", ""))
    await asked.settled(north)
    await north.stop()
    shutil.rmtree(north.home.collections)
    for lost in (*file.parent.glob(f"{file.name}*"), north.home.decisions):
        lost.unlink()
    await north.start()
    await asked.lab.service.collections.act(asked.at(asked.lab), "ask")
    assert held(asked) == 1  # nothing is deleted because the source lacks it
    await asked.release(north)
    assert held(asked) == 1  # and the opt-out that it has forgotten still holds
    await north.service.collections.opt_out(PatientId("ID77B", ""))
    await asked.settled(north)
    assert held(asked) == 0


async def test_a_backup_has_a_readers_own_instances_until_their_study_is_withdrawn(
    released, tmp_path
):
    north, lab = released.north, released.lab
    uid = released.at(north).pseudonyms.uid(STUDY)
    await released.at(lab).add_file(ct(9, "X", StudyInstanceUID=uid))
    entries = set(released.at(lab).archive.study_entries(uid))

    def saved(node, name):
        files = back_up_plain(node.home, tmp_path / name, lambda *_: None).record.files
        count = sum(file.startswith("collections/") for file in files)
        assert count_collection_files(files) == count
        return count

    async def restore_lab():
        await lab.stop()
        shutil.rmtree(lab.home.folder)
        restore(tmp_path / "old", lab.home, lambda *_: None)
        await lab.start()

    assert (saved(north, "source"), saved(lab, "old"), saved(lab, "new")) == (0, 1, 1)
    await restore_lab()
    await until(lambda: set(released.at(lab).archive.study_entries(uid)) == entries)
    await north.service.collections.opt_out(PatientId("ID77A", ""))
    await released.settled(north)
    assert saved(lab, "new") == 0
    await restore_lab()
    await until(lambda: not released.at(lab).archive.study_entries(uid))


@pytest.mark.parametrize("source_runs", [True, False])
async def test_a_reader_says_that_a_restored_source_must_release_again(
    released, tmp_path, source_runs
):
    north, lab = released.north, released.lab
    uid = released.at(north).pseudonyms.uid(STUDY)
    await released.at(lab).add_file(ct(9, "X", StudyInstanceUID=uid))
    offered = released.at(lab).offered
    uids = {key for key, (source, _) in offered.items() if source == north.context.node}
    assert {uid} < uids  # with and without an own instance
    for node in (north, lab):
        folder = tmp_path / f"backup-{node.home.folder.name}"
        back_up_plain(node.home, folder, lambda *_: None)
        await node.stop()
        shutil.rmtree(node.home.folder)
        restore(folder, node.home, lambda *_: None)
        if node is lab or source_runs:
            await node.start()
    await until(lambda: released.at(lab).failure)
    collection = released.at(lab)
    for study_uid in uids:
        with pytest.raises(Unavailable) as caught:
            await lab.service.collections.readers.fetch(collection, study_uid)
        assert ("North no longer has" in caught.value.what) == source_runs


async def test_a_readers_own_instances_stay_when_a_study_has_grown_and_is_released_again(released):
    north, lab = released.north, released.lab
    uid = released.at(north).pseudonyms.uid(STUDY)
    await released.at(lab).add_file(ct(9, "X", StudyInstanceUID=uid))
    await lab.stop()
    await store(north, ct(1, "A", image=3))
    await released.release(north)
    await lab.start()
    await released.settled(north)
    archive = released.at(lab).archive
    assert (len(archive.study_entries(uid)), len(archive.own_entries(uid))) == (4, 1)


async def test_a_release_that_was_interrupted_continues(asked, monkeypatch):
    north, sources = asked.north, asked.north.service.collections.sources
    write, written = sources._write, []

    async def stop_at_second(*arguments):
        if written:
            north.service.stop()
            await until(lambda: False)
        written.append(await write(*arguments))
        return written[0]

    monkeypatch.setattr(sources, "_write", stop_at_second)
    await asked.prepare(north)
    await sources.begin_release(asked.at(north))
    await north.closed.wait()
    assert held(asked) == 0
    await north.start()
    await until(lambda: not asked.at(north).state.work)
    await asked.settled(north)
    assert held(asked) == 2


async def test_a_collection_is_deleted_everywhere_at_its_end(released, monkeypatch):
    lab, south = released.lab, released.south
    await south.stop()
    assert await lab.service.collections.end(released.at(lab)) == ["South"]
    assert not lab.service.collections.all()
    assert not list(released.north.home.collections.iterdir())
    monkeypatch.setattr(
        "meshpacs.features.research.collections.documents.Definition.has_ended", lambda *_: True
    )
    await south.start()
    await until(lambda: not south.service.collections.by_id)
    assert not list(south.home.collections.iterdir())


async def test_a_clinic_refuses_a_definition_that_gives_the_key_away_or_names_a_patient(asked):
    lab, definition = asked.lab.context, asked.at(asked.lab).definition
    for changed in (
        replace(definition, query="PatientName:HiddenA"),
        replace(definition, community=True, sources=(*definition.sources, lab.node)),
        replace(definition, sources=(asked.south.context.node,)),
    ):
        signed = sign(changed, lab.stored_identity.identity, lab.roster.mesh)
        (answer,) = await answers(asked, (), OpenCollection(signed))
        assert (answer.status, answer.key) == (CollectionStatus.REFUSED, b"")


async def test_wrong_definitions_are_refused_with_their_cause(asked):
    create = asked.lab.service.collections.create
    for name, clinics, changes, cause in (
        ("LUNGS", ["North"], {}, "already"),
        ("../x", ["North"], {}, "name of a collection"),
        ("new", ["West"], {}, r"North \(.*, South \("),
        ("new", ["north"], {"until": "2001-01-01"}, "past"),
        ("new", ["North"], {"until": "2099-02-30"}, "is not a date"),
        ("new", ["North"], {"permit": " "}, "needs a query"),
        ("new", ["North"], {"community": True}, "role"),
    ):
        with pytest.raises(LocalFault, match=cause):
            await create(name, clinics, **({"query": QUERY} | TERMS | changes))


async def test_an_administrator_is_told_of_a_request_and_a_node_without_any_pays_nothing(tmp_path):
    async with research(tmp_path) as found:
        told = []

        async def notify(problems):
            told.extend(each.what for each in problems)

        found.north.service.collections.notify = notify
        await found.ask(clinics=["North"])
        await until(lambda: told)
        assert told == ["Lab asks this clinic to take part in the collection lungs."]
        assert told[0] in [each.what for each in (await found.north.service.health.report()).notes]
        assert not list(found.south.home.folder.glob("collections*"))


async def test_a_second_review_of_all_takes_a_word_back_and_withdraws_what_it_leaves_out(asked):
    north, lab = asked.north, asked.at(asked.lab)
    node, collection = north.service, asked.at(north)
    name, report = review_name(collection), node.collections.status.collection
    await asked.prepare(north)
    await node.reviews.decide(name, Decisions(tick=("chest",)))
    await asked.release(north)
    lab.archive.text.catch_up()
    assert len(lab.archive.text.studies("chest")) == 2

    await node.collections.act(collection, "prepare_all")
    await until(lambda: collection.state.work == "reviewing")
    series = [each.id for each in (await node.reviews.get(name)).series if each.study_uid == STUDY]
    await node.reviews.decide(name, Decisions(untick=("chest",), leave_out=tuple(series)))
    await asked.release(north)
    lab.archive.text.catch_up()
    own = (await report(collection)).own
    assert (held(asked), lab.archive.text.studies("chest")) == (1, set())
    assert (own.studies, own.left_out, own.new_studies) == (1, 1, 0)


async def test_an_opt_out_names_the_clinics_for_which_it_does_not_hold(asked):
    await asked.north.fetch("1.2.826.0.1.3")
    opt_out = asked.north.service.collections.opt_out
    views = [(await opt_out(PatientId(each, "")))[0] for each in ("ID77C", "id77a", "ID77A")]
    assert [(e.studies, e.other_owners) for e in views] == [(0, ("South",)), (1, ()), (1, ())]
