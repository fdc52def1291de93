"""What the retrieval of a local study costs on the internet connection, if a copy is elsewhere."""

from collections import Counter
from functools import partial
from unittest.mock import AsyncMock

import pytest
import trio

from meshpacs.dataset.attributes import Level
from meshpacs.node.outgoing.late_series_checks import SHARED_S
from meshpacs.node.patients.timeline import find_timeline
from tests.features.practice_software.results.practice import image
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.local_ids.test_local_labels import Clinics
from tests.node.outgoing.two_holders import SERIES, with_two_holders
from tests.node.readers.practices import receive
from tests.node.rejections.sent_files import send
from tests.node.whole_nodes import local_mesh
from tests.request_costs.test_counts import TABLE
from tests.web.page.sample_patients import ANNA, file

pytestmark = pytest.mark.expensive


def traffic(clinic):
    counters = clinic.node.service.status.counters()
    return Counter(
        messages=sum(each.messages_in + each.messages_out for each in counters),
        links=clinic.counts["links"],
        bytes=sum(each.bytes_in + each.bytes_out for each in counters),
    )


async def cost(clinic, work, pause_s):
    """The least of each count in some repetitions: a keepalive may fall into one."""
    costs = []
    for _ in range(3):
        await trio.sleep(pause_s)
        before = traffic(clinic)
        await work()
        await trio.sleep(0.05)  # the last messages of a query follow its answer
        costs.append(traffic(clinic) - before)
    return {name: min(each[name] for each in costs) for name in ("messages", "links", "bytes")}


async def view(clinic):
    await clinic.search(f"StudyInstanceUID={STUDY}")
    await trio.sleep(0.2)
    for path in ("/series", "/instances", ""):
        await clinic.get(path)


async def measure(north, _south):
    series = partial(north.wado, SERIES)
    return {
        "a study by C-MOVE": await cost(north, north.move, 0),
        "a study by WADO-RS": await cost(north, north.wado, 0),
        "the metadata of a series": await cost(
            north, partial(north.wado, f"{SERIES}/metadata"), SHARED_S
        ),
        "a series": await cost(north, series, SHARED_S),
        "a series with a shared check": await cost(north, series, 0),
        "a study's search, series, instances and WADO-RS": await cost(
            north, partial(view, north), 0
        ),
    }


@pytest.mark.parametrize("instances", [3, 100])
def test_traffic_is_that_of_the_table_at_any_size_of_study(tmp_path, instances):
    expected = {
        name: counts | {"bytes": pytest.approx(counts["bytes"], rel=0.05)}
        for name, counts in TABLE["local_retrievals"].items()
    }
    assert with_two_holders(tmp_path, measure, instances) == expected


async def measure_searches(north, _south):
    works = {
        "a Patient ID by QIDO-RS": partial(north.search, "PatientID=7"),
        "the priors of a study": partial(find_timeline, north.node.service.patients, "1.1"),
    }
    await receive(north.node, file("1.1", "7", ANNA))
    return {name: (await cost(north, work, 0))["messages"] for name, work in works.items()}


def test_searches_for_a_patient_take_the_messages_of_the_table(tmp_path):
    assert with_two_holders(tmp_path, measure_searches) == TABLE["search_messages"]


async def test_matching_adds_one_query_to_a_c_find_and_none_to_a_timeline(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        clinics = Clinics(nord, await mesh.member("Sued", nord))
        await send(nord, image("1.1"))
        await send(clinics.sued, image("1.2", PatientID="K-8"))
        driver = clinics.sued.context.engine_driver
        answered = driver._search_archive = AsyncMock(wraps=driver._search_archive)

        async def queries(request):
            answered.reset_mock()
            await request
            return answered.await_count

        for is_on, of_c_find in ((False, 1), (True, 2)):
            await nord.service.change_settings({"priors.matching": is_on})
            assert await queries(find_timeline(nord.service.patients, "1.1")) == 3
            for level in (Level.STUDY, Level.IMAGE):
                assert await queries(clinics.find("PatientID=7", level=level)) == of_c_find
