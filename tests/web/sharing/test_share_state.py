"""A link that has ended never opens again."""

import json
import shutil

import pytest
import trio

from meshpacs.common.errors import Unavailable
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME
from meshpacs.web.sharing.admin_routes import ShareBody, ShareRequests
from meshpacs.web.sharing.shares import Shares
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.sharing.clinic import Clinic, file_of


def links(node):
    return ShareRequests(node.service, Shares(node.home.shares_file, node.service.node))


async def states(node):
    return [link["state"] for link in await links(node).all()]


async def store(node, patient_id="7"):
    file = file_of("CT_small.dcm", StudyInstanceUID=STUDY, PatientID=patient_id)
    await node.take_in(node.home.folder.parent / "files", {"1": file})


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def node(mesh):
    """A clinic with a study and a link to it."""
    node = await mesh.founder(sharing_meeting_place="https://images.example.org")
    await store(node)
    await links(node).add(ShareBody(STUDY))
    return node


async def restrict_and_lift(node):
    await node.service.restrictions.restrict("7")
    await node.service.restrictions.lift("7")


async def erase_and_stop(node):
    await node.service.erasures.erase(STUDY, "wrong-patient", confirmed=True)
    await node.service.erasures.stop(STUDY)


async def correct_and_undo(node):
    for values in ({PATIENT_ID: "8"}, None):
        await node.service.patient_corrections.correct(STUDY, "", values, confirmed=True)


async def delete_and_store_for_another_patient(node):
    archive = node.context.archive
    await node.context.executor.write(
        lambda: archive.remove_study(STUDY, archive.study_entries(STUDY))
    )
    await store(node, "8")


@pytest.mark.parametrize(
    "history",
    [restrict_and_lift, erase_and_stop, correct_and_undo, delete_and_store_for_another_patient],
)
async def test_a_link_stays_ended_although_nobody_has_looked_at_it_meanwhile(node, history):
    await history(node)
    await node.stop()
    await node.start()
    await links(node).add(ShareBody(STUDY))
    assert await states(node) == ["open", "revoked"]


async def test_a_corrected_name_leaves_a_link_open(node):
    values = {PATIENT_NAME: "Muster^Eva"}
    await node.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
    assert await states(node) == ["open"]


async def test_a_link_of_an_earlier_release_ends_too(node):
    document = json.loads(node.home.shares_file.read_text())
    del document["shares"][0]["decisions"], document["shares"][0]["patients"]
    node.home.shares_file.write_text(json.dumps(document))
    assert await states(node) == ["open"]
    await restrict_and_lift(node)
    assert await states(node) == ["revoked"]


@pytest.mark.expensive
async def test_a_revocation_survives_the_return_to_an_older_home(mesh, node):
    other = await mesh.member("Ost", node)
    await node.stop()
    shutil.copytree(node.home.folder, mesh.folder / "older")
    await node.start()
    (link,) = await links(node).revoke(STUDY)
    await until(lambda: removals(other))
    await node.stop()
    shutil.rmtree(node.home.folder)
    (mesh.folder / "older").rename(node.home.folder)
    await node.start()
    await until(lambda: removals(node))
    assert (link["state"], await states(node)) == ("revoked", ["revoked"])


def removals(node):
    return node.service.access_changes._store.table.notes.all("remove")


async def test_no_link_opens_or_is_made_while_the_node_may_lack_decisions(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder(sharing_meeting_place="https://images.example.org")
        south = await mesh.member("South", north)
        await store(north)
        await south.stop()
        await north.stop()
        north.home.heard_since_restore.touch()  # as the manual says after a snapshot
        clinic = Clinic(await north.start(), tmp_path, mesh.nursery)
        with pytest.raises(Unavailable, match="waits for the other clinics"):
            await links(north).add(ShareBody(STUDY))
        older = await clinic.share()
        viewer = await clinic.viewer(older)
        assert (await viewer.open()).status == 503
        await south.start()
        await until(lambda: not north.service.awaited_notes.is_waiting())
        assert (await viewer.open()).status == 200
        await south.stop()
        await trio.to_thread.run_sync(north.service.awaited_notes.begin_waiting)
        assert (await viewer.ask("/contents")).status == 503


async def test_links_to_the_studies_of_an_unheard_clinic_wait_without_ending(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder(sharing_meeting_place="https://images.example.org")
        south = await mesh.member("South", north)
        await store(south)
        await north.fetch(STUDY)
        await links(north).add(ShareBody(STUDY))
        await south.stop()
        await trio.to_thread.run_sync(north.service.awaited_notes.begin_waiting)
        assert await states(north) == ["waiting"]
        await south.start()
        await until(lambda: not north.home.heard_since_restore.exists())
        assert await states(north) == ["open"]
