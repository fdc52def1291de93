"""While a clinic's studies are out of reach, "nothing found" is no success for a patient."""

from functools import partial

import pytest

from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, STUDY_INSTANCE_UID, Level
from meshpacs.dataset.uids import PATIENT_ROOT_GET
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.scp.retrieved_studies import OTHER_ISSUER
from meshpacs.query.order import ACCESSION, STUDY_DATE
from meshpacs.query.query import Absence, ReaderLimits, Status
from tests.dicom.running_server import CT, PLAIN, FakeAeRegistry, running_server
from tests.dicom.scp.retrieving_client import connected, get
from tests.dicom.scp.test_c_find import find
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import ALL_STUDIES, local_mesh, study
from tests.web.page.sample_patients import ANNA, file

NOBODY = {PATIENT_NAME: ("Quastel*",)}
FAILURE = 0xC001, "INCOMPLETE 1/2: NO ANSWER FROM Sud"
SUCCESS = 0, "INCOMPLETE 1/2"


@pytest.fixture
async def clinics(tmp_path):
    """North, and South, which has stopped with a study that has no copy."""
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder(issuer="NORD")
        south = await mesh.member("Süd", north)
        await north.take_in(tmp_path / "n", {"0": instance(0)})
        await south.take_in(tmp_path / "s", {"1": study(1)})
        await south.stop()
        yield north, south


async def ending(node, keys, **options):
    registry = FakeAeRegistry()
    registry.entries_for = lambda title, host: (RemoteAe(title, host, **options),)
    async with (
        running_server(node.service, ae_registry=registry) as server,
        server.associate() as requestor,
    ):
        *_, end = await find(
            requestor, Level.STUDY, sorted(({STUDY_INSTANCE_UID: ()} | keys).items())
        )
    return end.status, end.comment


async def test_only_an_empty_search_for_a_patient_fails(clinics):
    north, _ = clinics
    day = {STUDY_DATE: ("19990101",)}
    for keys in NOBODY, {PATIENT_ID: ("none",)}, NOBODY | day:
        assert await ending(north, keys) == FAILURE
    for keys in (
        day | {PATIENT_NAME: ("*",)},
        NOBODY | {ACCESSION: ("A1",)},
        NOBODY | {STUDY_INSTANCE_UID: ("1.9",)},
        {PATIENT_ID: ("?*",)},  # has a match
    ):
        assert await ending(north, keys) == SUCCESS
    assert await ending(north, NOBODY, incomplete_succeeds=True) == SUCCESS


async def test_a_retrieval_by_patient_ends_with_a_warning_if_the_clinic_may_add_to_it(clinics):
    north, _ = clinics
    north.context.config.config = replace(north.context.config.config, priors_matching=True)
    (match,) = (await north.find(local_only=True)).matches
    async with connected(
        north.service, pairs=[(PATIENT_ROOT_GET, PLAIN), (CT, PLAIN)], issuer="NORD"
    ) as requestor:
        keys = [(PATIENT_ID, match.record[PATIENT_ID])]
        end = (await get(requestor, keys, level=Level.PATIENT, root=PATIENT_ROOT_GET)).end
    assert (end.completed, end.status, end.comment) == (1, 0xB000, FAILURE[1])


async def test_an_empty_retrieval_by_patient_is_true_or_no_success(clinics, tmp_path):
    north, south = clinics

    async def retrieve(number):
        pairs = (PATIENT_ROOT_GET, PLAIN), (CT, PLAIN)
        async with connected(north.service, pairs=pairs, issuer="NORD") as requestor:
            keys = [(PATIENT_ID, (number,))]
            end = (await get(requestor, keys, level=Level.PATIENT, root=PATIENT_ROOT_GET)).end
        return end.status, end.comment

    assert await retrieve("S1") == (0xA702, FAILURE[1])
    await north.service.gaps.acknowledge()
    assert await retrieve("S1") == (0, "")
    await south.start()
    await south.take_in(tmp_path / "more", {"2": file("1.2", "S1", ANNA)})
    await south.find()
    assert await retrieve("S1") == (0xB000, OTHER_ISSUER)
    assert await retrieve("S2") == (0, "")


async def test_an_acknowledgement_lasts_until_the_clinic_has_answered(clinics):
    north, south = clinics
    assert await ending(north, NOBODY) == FAILURE
    assert ["--acknowledge" in notice.mend for notice in north.service.gaps.problems()] == [True]
    assert await north.service.gaps.acknowledge() == ["Süd"]
    assert await north.service.gaps.acknowledge() == []
    await north.stop()
    await north.start()
    assert await ending(north, NOBODY) == SUCCESS
    assert not list(north.service.gaps.problems())
    await south.start()
    await south.find()
    assert await ending(north, NOBODY) == (0, "")
    await south.stop()
    assert await ending(north, NOBODY) == FAILURE


async def test_a_covered_late_or_withholding_member_is_no_gap(clinics, monkeypatch):
    north, south = clinics
    report = (await north.find()).report
    (absent,) = (member for member in report.members if member.is_missing)
    failing = partial(north.service.gaps.absent, asked=ALL_STUDIES)

    def with_member(**changes):
        return replace(report, members=(replace(absent, **changes),))

    assert await failing(report) == [absent.node]
    assert await failing(with_member(status=Status.FAILED)) == [absent.node]
    assert await failing(with_member(absence=Absence("", covered=True))) == []
    assert await failing(with_member(absence=Absence("", only_restricted=True))) == []
    assert await failing(with_member(status=Status.BUSY)) == []
    for is_named, expected in (False, []), (True, [absent.node]):
        limits = ReaderLimits((absent.node,), (), is_named)
        assert await failing(replace(report, limits=limits)) == expected
    await south.start()
    await south.find()
    assert await failing(replace(report, cancelled=True)) == []
