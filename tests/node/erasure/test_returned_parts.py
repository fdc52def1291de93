"""An erased part of a study that comes back is erased again, and the other images stay."""

import re

import pytest

from meshpacs.common.problems import Health
from meshpacs.node.corrections.patient_corrections import StudyPart
from meshpacs.web.users import UserRole
from tests.dataset.small_files import CT, EXPLICIT, IMPLICIT, dataset
from tests.node.erasure.test_erasure_list import STUDY, reported
from tests.node.readers.practices import listed
from tests.node.replication.copy_counts import COPYING
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive


async def send(node, uid, syntax=EXPLICIT, study=STUDY, **values):
    values = {"PatientID": "7", "PatientName": "Doe^Jane"} | values
    data = dataset(uid, study, f"{uid}.1", syntax=syntax, **values)
    async with node.service.receive_instance(CT, uid, syntax, "VIEWER") as receiver:
        await receiver.write(memoryview(data))
        await receiver.commit()


async def shown(node):
    await node.service.gate.wait_hidden(STUDY)
    entries = node.context.archive.study_entries(STUDY) if await listed(node) else ()
    return sorted(entry.sop_uid for entry in entries)


@pytest.fixture
async def node(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        node = await mesh.founder()
        await send(node, "1.1")
        await send(node, "1.2")
        yield node


async def erase(node, reason):
    await node.service.erasures.erase(STUDY, reason, instances=["1.2"], confirmed=True)


@pytest.mark.parametrize(
    ("reason", "back", "is_shown", "is_offered"),
    [
        ("wrong-patient", {}, False, False),
        ("wrong-patient", {"syntax": IMPLICIT}, False, False),
        ("wrong-patient", {"StationName": "VIEWER"}, False, False),
        ("requested", {"syntax": IMPLICIT}, False, False),
        ("faulty", {}, False, False),
        ("faulty", {"syntax": IMPLICIT}, False, True),
        ("faulty", {"pixels": b"\0\0"}, True, False),
    ],
)
async def test_only_the_returned_image_is_hidden(node, reason, back, is_shown, is_offered):
    await erase(node, reason)
    await send(node, "1.2", **back)
    assert await shown(node) == ["1.1", "1.2"][: 1 + is_shown]
    assert await reported(node) == []
    assert bool(await node.service.returned_parts.possible_repairs()) == is_offered


async def test_a_repair_still_shows_under_the_uid_of_a_returned_image(node):
    await erase(node, "faulty")
    await send(node, "1.2", IMPLICIT)
    assert await shown(node) == ["1.1"]
    await send(node, "1.2", pixels=b"\0\0")
    assert await shown(node) == ["1.1", "1.2"]


@pytest.mark.parametrize("is_kept", [True, False])
async def test_to_do_offers_to_keep_a_faulty_image_in_another_syntax(node, tmp_path, is_kept):
    await erase(node, "faulty")
    await send(node, "1.2", IMPLICIT, pixels=b"\0\0")
    assert await shown(node) == ["1.1"]
    user = Browser(node.service, tmp_path / "web", UserRole.ADMINISTRATOR)
    await user.sign_in()
    (key,) = re.findall(r'id="repair-(\w+)"', (await user.get("/todo")).body.decode())
    if is_kept:
        await user.post("/privacy/erasures?todo", {"id": key, "study": STUDY})
    else:
        await user.post(f"/todo/dismiss/{key}", {})
    await send(node, "1.2", IMPLICIT, pixels=b"\0\0")
    assert await shown(node) == ["1.1", "1.2"][: 1 + is_kept]
    assert b"repair-" not in (await user.get("/todo")).body


async def test_the_study_stays_withheld_if_the_erasure_is_refused(node):
    await erase(node, "other")
    await node.service.holds.hold(STUDY, "legal")
    await send(node, "1.2", IMPLICIT)
    assert (await shown(node), await reported(node)) == ([], [(Health.DEGRADED, "VIEWER")])
    await node.service.erasures.keep(STUDY)
    assert await shown(node) == ["1.1", "1.2"]


async def test_stopping_the_first_erasure_brings_the_original_back_at_all_clinics(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder(**COPYING)
        sued = await mesh.member("Sued", nord, **COPYING)
        await send(nord, "1.1")
        await send(nord, "1.2")
        originals = nord.context.archive.study_entries(STUDY)
        await until(lambda: sued.context.archive.study_entries(STUDY) == originals)
        await erase(nord, "wrong-patient")
        (first,) = await nord.service.erasure_list.erasures(STUDY)
        await send(nord, "1.2", IMPLICIT)
        assert (await shown(nord), await shown(sued)) == (["1.1"], ["1.1"])
        await nord.service.erasures.stop(first.id)
        assert nord.context.archive.study_entries(STUDY) == originals
        await until(lambda: sued.context.archive.study_entries(STUDY) == originals)


async def test_a_move_can_be_undone_after_its_originals_have_come_back(node):
    await send(node, "3.1", study="2.2", PatientID="8", PatientName="Roe^Mary")
    move = STUDY, StudyPart(instances=("1.2",)), "2.2"
    await node.service.moves.move(*move, confirmed=True)
    await send(node, "1.2", IMPLICIT)
    assert await shown(node) == ["1.1"]
    await node.service.moves.undo(*move, confirmed=True)
    assert await shown(node) == ["1.1", "1.2"]
