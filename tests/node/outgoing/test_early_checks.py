"""A viewer waits for the mesh once for each study, and gets what the mesh would have given it."""

import json

import pytest
import trio

from meshpacs.dataset.attributes import Level
from meshpacs.dataset.uids import STUDY_ROOT_FIND
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.outgoing.late_series_checks import (
    EARLY_S,
    GROWING_US,
    MAX_EARLY_CHECKS,
    SHARED_S,
)
from meshpacs.query.parser import parse_query
from tests.dicom.running_server import PLAIN
from tests.dicom.scp.retrieving_client import GET_PAIRS, connected, get
from tests.dicom.scp.test_c_find import find
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.outgoing.test_late_series_checks import PATHS, simulated
from tests.node.outgoing.two_holders import SERIES, with_two_holders
from tests.node.readers.practices import image, practices, receive
from tests.waiting import until

pytestmark = pytest.mark.expensive

BY_UID = f"StudyInstanceUID={STUDY}"

SEARCHES = (
    "/series",
    "/series?includefield=all",
    "/series?Modality=MR",
    "/series?PatientID=7",
    "/instances",
    "/instances?limit=2&offset=1",
    f"{SERIES}/instances?includefield=all",
)


async def listed(clinic, path="/series"):
    """The matches of a search within the study, and its warning."""
    reply = await clinic.get(path)
    assert reply.status == 200
    return json.loads(reply.body), reply.headers.get("warning", "")


async def open_study(clinic):
    await clinic.search(BY_UID)
    await trio.sleep(0.2)
    clinic.counts.clear()


async def assert_like_the_mesh(clinic):
    """Compare each search after the study's own with one that no early check can serve."""
    for path in SEARCHES:
        await trio.sleep(EARLY_S)
        expected = await listed(clinic, path)
        await open_study(clinic)
        assert await listed(clinic, path) == expected


@simulated
async def test_a_viewer_asks_the_mesh_only_with_its_first_search(north, south):
    south.delay_s = 0.2
    await north.search(BY_UID)
    assert len((await listed(north))[0]) == 1
    assert len((await listed(north, "/instances"))[0]) == 3
    assert (await north.wado())[:2] == (3, "")
    assert north.counts == {"checks": 1}
    assert south.answered == 2


@simulated
async def test_a_search_that_is_answered_here_has_the_rows_of_the_mesh(north, south):
    await north.receive(0, 1, series="2", modality="MR")
    await south.node.fetch(STUDY)
    await assert_like_the_mesh(north)
    assert not north.counts


@simulated
async def test_searches_list_a_part_that_only_another_clinic_has(north, south):
    await south.receive(0, series="2", modality="MR")
    await assert_like_the_mesh(north)
    assert len((await listed(north))[0]) == 2


@simulated
async def test_searches_have_a_value_that_only_another_holder_shows(north, south):
    """As after a correction of a series whose note has not arrived."""
    driver = south.node.context.engine_driver
    search = driver._search_archive

    async def described(effect):
        answer, rows = await search(effect)
        for row in rows if effect.query.level is not Level.STUDY else ():
            row.record[0x0008_103E] = ("knee",)
        return answer, rows

    driver._search_archive = described
    await open_study(north)
    assert (await listed(north))[0][0]["0008103E"]["Value"] == ["knee"]


@simulated
async def test_searches_warn_of_a_silent_member(north, south):
    south.delay_s = 60
    await north.search(BY_UID)
    assert "South" in (await listed(north))[1]
    assert "South" in (await north.wado())[1]


@simulated
async def test_searches_warn_of_a_member_that_is_off(north, south):
    await south.node.stop()
    await trio.sleep(1)
    await open_study(north)
    assert "South" in (await listed(north))[1]


@simulated
async def test_a_member_that_has_returned_is_searched(north, south):
    await south.receive(3)
    await south.node.stop()
    await open_study(north)
    await south.node.start()
    await until(lambda: north.node.context.connections.control(south.node.context.node))
    assert len((await listed(north, "/instances"))[0]) == 4


@simulated
async def test_a_correction_ends_an_early_check(north, south):
    await open_study(north)
    values = typed_values("Keller, Anna", None, None, None)
    await north.node.service.patient_corrections.correct(STUDY, "", values, confirmed=True)
    before = south.answered
    rows, _ = await listed(north, "/series?includefield=PatientName")
    assert rows[0]["00100010"]["Value"] == [{"Alphabetic": "Keller^Anna"}]
    assert south.answered > before


@pytest.mark.parametrize("path", ["", "/metadata"])
def test_only_the_next_retrieval_uses_an_early_check(tmp_path, path):
    async def work(north, south):
        await open_study(north)
        await south.receive(3)
        assert (await north.wado(path))[:2] == (3, "")
        assert (await north.wado(path))[:2] == (4, "")

    with_two_holders(tmp_path, work)


@simulated
async def test_series_share_an_early_check_from_its_start(north, south):
    await open_study(north)
    await trio.sleep(EARLY_S - 1)
    await north.wado(SERIES)
    await trio.sleep(SHARED_S - EARLY_S)
    await north.wado(SERIES)
    assert not north.counts
    await trio.sleep(1)
    await north.wado(SERIES)
    assert north.counts == {"checks": 1}


@pytest.mark.parametrize("path", [*PATHS, "/instances"])
def test_an_early_check_expires(tmp_path, path):
    async def work(north, south):
        await open_study(north)
        await south.receive(3)
        await trio.sleep(EARLY_S)
        assert (await north.wado(path))[:2] == (4, "")

    with_two_holders(tmp_path, work)


@simulated
async def test_a_part_that_the_search_does_not_match_is_retrieved(north, south):
    await south.receive(0, series="2", modality="MR")
    await listed(north, "/series?Modality=CT")
    assert (await north.wado())[:2] == (4, "")


@simulated
async def test_a_difference_that_an_early_check_shows_late_is_fetched(north, south):
    await south.receive(3)
    south.delay_s = 1
    await north.node.service.holder_checks.prepare_search(parse_query([BY_UID], Level.STUDY))
    await trio.sleep(0.2)
    assert len((await north.move()).arrivals_s) == 4


@simulated
async def test_a_difference_that_another_search_has_shown_ends_an_early_check(north, south):
    await open_study(north)
    await south.receive(3)
    await north.node.find()
    assert len((await listed(north, "/instances"))[0]) == 4
    assert (await north.wado())[:2] == (4, "")


@simulated
async def test_no_early_check_serves_a_study_to_which_another_clinic_has_just_added(north, south):
    await open_study(south)
    await north.receive(3)
    assert (await south.wado())[:2] == (4, "")
    await open_study(south)
    await north.receive(4)
    assert len((await listed(south, "/instances"))[0]) == 5
    await south.wado()
    await trio.sleep(GROWING_US / 1e6)
    await open_study(south)
    await listed(south)
    await south.wado()
    assert not south.counts


async def report_series(north):
    found = await north.node.service.retrievals.find_metadata(
        STUDY, series=frozenset({f"{STUDY}.1"})
    )
    return len(found.wanted) == 4


async def search_of_reports_and_letters(north):
    found = await north.node.service.finder.find_quickly(parse_query([BY_UID], Level.IMAGE))
    return len(found.matches) == 4


async def export(north):
    await north.node.fetch(STUDY)
    return len(north.node.context.archive.study_entries(STUDY)) == 4


async def zip_file(north):
    assert (await north.get("", accept="application/zip")).status == 200
    return len(north.node.context.archive.study_entries(STUDY)) == 4


async def referral(north):
    return await north.node.service.retrievals.needs_fetch(
        Selection(STUDY, frozenset({f"{STUDY}.1"}))
    )


async def delivery(north):
    return len((await north.move(for_client=False)).arrivals_s) == 4


@simulated
async def test_a_zip_file_of_a_series_shares_no_check_with_a_viewer(north, south):
    await north.wado()
    await south.receive(3)
    assert (await north.get(SERIES, accept="application/zip")).status == 200
    assert len(north.node.context.archive.study_entries(STUDY)) == 4


@pytest.mark.parametrize(
    "is_complete",
    [report_series, search_of_reports_and_letters, export, zip_file, referral, delivery],
)
@pytest.mark.parametrize("is_viewed", [False, True])
def test_reports_letters_exports_and_referrals_use_no_early_check(tmp_path, is_complete, is_viewed):
    async def work(north, south):
        await open_study(north)
        if is_viewed:
            await north.wado(SERIES)
        await south.receive(3)
        assert await is_complete(north)

    with_two_holders(tmp_path, work)


@simulated
async def test_only_a_named_study_that_is_here_is_checked(north, south):
    for keys in ("PatientID=7", "StudyInstanceUID=1.2.3", f"{BY_UID},1.2.3"):
        await north.search(keys)
    await trio.sleep(1)
    assert not north.counts


@simulated
async def test_a_client_that_searches_through_a_list_begins_few_checks(north, south):
    studies = [f"1.2.{number}" for number in range(2 * MAX_EARLY_CHECKS)]
    for study in studies:
        await north.receive(0, study=study)
    for study in studies:
        await north.search(f"StudyInstanceUID={study}")
    assert north.counts == {"checks": MAX_EARLY_CHECKS}


async def test_c_find_and_c_get_find_the_part_of_a_separate_practice(tmp_path):
    keys = parse_query([BY_UID, "SOPInstanceUID="], Level.IMAGE).keys
    async with practices(tmp_path) as three:
        await three.change(three.sued, browse=())
        await three.sued.service.change_settings({"copies.members": ("Sued",)})
        await receive(three.sued, image(number=2))
        pairs = *GET_PAIRS, (STUDY_ROOT_FIND, PLAIN)
        async with connected(three.west.service, pairs=pairs) as requestor:
            # The check may reach a member before the search that names the patient.
            checks = three.west.service.holder_checks

            async def is_checked():  # a changed setting that arrives late drops the check
                await checks.prepare_search(parse_query([BY_UID], Level.STUDY))
                return (check := checks._early.get(STUDY)) and check.ended.is_set()

            await until(is_checked)
            assert len((await find(requestor, Level.IMAGE, keys))[0]) == 2
            assert (
                len((await get(requestor, parse_query([BY_UID], Level.STUDY).keys)).instances) == 2
            )
