"""A workstation's request fails only where an absent clinic is likely to add to it."""

from types import SimpleNamespace

import pytest

from meshpacs.archive.recovery import note_manifests_lost
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_ID, Level
from meshpacs.dataset.uids import PATIENT_ROOT_GET
from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.mesh.replication.presence import GONE_HOURS
from meshpacs.node.replication.statements import statement_of
from meshpacs.query.parser import parse_query
from tests.dicom.running_server import CT, PLAIN
from tests.dicom.scp.retrieving_client import connected, get
from tests.node.readers.practices import receive
from tests.node.replication.test_absences import COPYING, stop_cleanly
from tests.node.search.test_gaps import ending
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.page.sample_patients import ANNA, BELA, file

KURT = Entry("Klee^Kurt", "9", "19620708", modality="CT", description="Knee")
"""A scheduled new patient."""

TODAY = "&StudyDate=29990101"
"""Makes the search for a known patient an empty one."""

BY_NAME = "PatientName=Roth^Ida&PatientBirthDate=19710503"
DAY_S = 24 * 3600


async def crashed(clinics):
    await clinics.south.stop()


async def linked(clinics):
    ids = PatientId("7", "N"), PatientId("88", "S")
    await clinics.north.service.match_decisions.link(*ids, "dora", confirmed=True)
    await crashed(clinics)


async def matching(clinics):
    config = clinics.north.context.config
    config.config = replace(config.config, priors_matching=True)
    await crashed(clinics)


async def made_room(clinics):
    await clinics.south.fetch("1.1")
    await clinics.north.service.deletion.delete("1.1", confirmed=True)
    await crashed(clinics)


async def made_room_before_the_update(clinics):
    await made_room(clinics)
    clinics.north.context.archive.absent.replace({"1.1": ()})


async def rebuilt_index(clinics):
    await crashed(clinics)
    clinics.north.context.archive._storage.index.write(note_manifests_lost)


async def holiday(clinics, missed_hours=8):
    north, south = clinics.north, clinics.south
    node = south.context.node
    await until(south.service.copies.parts.contacts.online)  # else it stops without copies
    await stop_cleanly(south, north)
    clock = north.context.clock
    late_s = statement_of(north.context, node).made_s + 8 * DAY_S
    clinics.monkeypatch.setattr(clock, "wall_s", lambda: late_s)
    clinics.monkeypatch.setattr(north.service.attendances, "absent_hours", lambda _: missed_hours)


async def long_holiday(clinics):
    await holiday(clinics, GONE_HOURS - 1)


async def gone(clinics):
    await holiday(clinics, GONE_HOURS)


async def holiday_without_a_copy(clinics):
    await holiday(clinics)
    store = clinics.north.service.copies.store
    await store.call(store.note_deleted, "1.3", None)


async def holiday_with_a_wrong_clock(clinics):
    await holiday(clinics)
    clinics.monkeypatch.setattr(clinics.north.context.hooks, "is_clock_wrong", lambda: True)


HISTORIES = [
    # What happened, South's issuer, and the empty searches that succeed and that fail.
    (crashed, "S", ["PatientID=9", f"PatientID=7{TODAY}", f"PatientID=7\\9{TODAY}"], [BY_NAME]),
    (crashed, "S", ["PatientID=9&IssuerOfPatientID=N"], ["PatientID=9&IssuerOfPatientID=?*"]),
    (crashed, "S", ["PatientID=9&PatientName=Klee*"], ["PatientID=9&PatientName=Roth*"]),
    (crashed, "S", [], ["PatientID=unknown", "PatientID=9*", "PatientID=9\\unknown"]),
    (crashed, "N", [], ["PatientID=9", f"PatientID=7{TODAY}"]),
    (linked, "S", ["PatientID=9"], [f"PatientID=7{TODAY}"]),
    (matching, "S", [], ["PatientID=9"]),
    (made_room, "S", ["PatientID=9"], [f"PatientID=7{TODAY}"]),
    (made_room_before_the_update, "S", [], ["PatientID=9", f"PatientID=7{TODAY}"]),
    (rebuilt_index, "S", [], ["PatientID=9"]),
    (holiday, "S", [BY_NAME, "PatientID=unknown"], ["PatientID=1&IssuerOfPatientID=S"]),
    (holiday, "N", [BY_NAME, "PatientID=9"], []),
    (long_holiday, "S", [BY_NAME], []),
    (gone, "S", ["PatientID=9"], [BY_NAME]),
    (holiday_without_a_copy, "S", ["PatientID=9"], [BY_NAME]),
    (holiday_with_a_wrong_clock, "S", [], [BY_NAME]),
]


@pytest.mark.expensive
@pytest.mark.parametrize(("history", "issuer", "succeeding", "failing"), HISTORIES)
async def test_a_request_fails_only_if_the_absent_clinic_may_add_to_it(
    tmp_path, monkeypatch, history, issuer, succeeding, failing
):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North", **COPYING, issuer="N")
        south = await mesh.member("South", north, **COPYING, issuer=issuer)
        await receive(north, file("1.1", "7", ANNA), file("1.2", "7", ANNA))
        await receive(south, file("1.3", "88", ANNA), file("1.4", "89", BELA))
        save_entry(north.home, KURT, "")
        await history(SimpleNamespace(north=north, south=south, monkeypatch=monkeypatch))

        for query in succeeding + failing:
            keys = dict(parse_query(query.split("&"), Level.STUDY).keys)
            status, comment = await ending(north, keys)
            assert status == (0xC001 if query in failing else 0), query
            assert comment.startswith("INCOMPLETE 1/2"), query
        assert not (await north.find()).covered

        # A retrieval of the patient is judged like the search for her.
        if (by_id := f"PatientID=7{TODAY}") in succeeding + failing:
            pairs = (PATIENT_ROOT_GET, PLAIN), (CT, PLAIN)
            async with connected(north.service, pairs=pairs, issuer="N") as requestor:
                keys = [(PATIENT_ID, ("7",))]
                end = (await get(requestor, keys, level=Level.PATIENT, root=PATIENT_ROOT_GET)).end
            is_plain = (end.status, end.comment) == (0, "")
            assert is_plain == (by_id in succeeding)
