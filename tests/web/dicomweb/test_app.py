"""DICOMweb as its clients see it."""

import base64
from functools import partial

import pytest
import trio
from pydicom import Dataset, dcmread
from pydicom.data import get_testdata_file

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import MemberAnswer, Query, Status
from meshpacs.web.dicomweb.app import dicomweb_app
from meshpacs.web.tokens import TokenRole
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import FOUND
from tests.node.whole_nodes import local_mesh
from tests.web.asgi_client import ask
from tests.web.dicomweb.web_client import web_client
from tests.web.known_callers import callers_with_token

STUDIES = "/dicomweb/studies"


class Web:
    """DICOMweb in front of a fake node, without a server."""

    def __init__(self, folder):
        self.node = FakeNodeService()
        callers, self.token = callers_with_token(folder, TokenRole.VIEWER)
        self.app = dicomweb_app(self.node, callers)

    async def ask(self, path, method="GET", disconnect_at=None, **headers):
        headers = {"authorization": f"Bearer {self.token}"} | headers
        return await ask(self.app, method, path, headers=headers, disconnect_at=disconnect_at)


@pytest.fixture
def web(tmp_path):
    return Web(tmp_path)


async def test_only_options_are_answered_without_a_token(web):
    refused = await web.ask(STUDIES, authorization="")
    assert refused.status == 401
    assert "Bearer" in refused.headers["www-authenticate"]
    assert "meshpacs token add" in refused.json["mend"]
    assert (await web.ask("/dicomweb/nothing", authorization="Bearer x")).status == 401
    assert (await web.ask(STUDIES, "OPTIONS", authorization="")).status == 200
    assert not web.node.asked


async def test_a_token_is_also_a_password(web):
    for user, password, status in (("", web.token, 200), ("anna", web.token, 200), ("a", "b", 401)):
        basic = base64.b64encode(f"{user}:{password}".encode()).decode()
        assert (await web.ask(STUDIES, authorization=f"Basic {basic}")).status == status
    assert (await web.ask(STUDIES, authorization="Basic %%%")).status == 401


async def test_an_incomplete_answer_names_the_clinics_that_are_missing(web):
    answer = await web.ask(STUDIES)
    assert answer.status == 200
    assert len(answer.json) == 1
    assert "1 of 2 clinics answered. Missing: Süd (unreachable)." in answer.headers["warning"]
    assert answer.headers["cache-control"] == "no-store"
    complete = replace(FOUND.report, members=FOUND.report.members[:1])
    web.node.found = replace(FOUND, report=complete)
    assert "warning" not in (await web.ask(STUDIES)).headers


async def test_a_search_fails_if_this_archive_could_not_be_searched(web):
    own = replace(FOUND.report.members[0], status=Status.FAILED)
    web.node.found = replace(FOUND, report=replace(FOUND.report, members=(own,)))
    answer = await web.ask(STUDIES)
    assert answer.status == 503
    assert "own archive" in answer.json["what"]


async def test_the_warning_names_few_of_many_missing_clinics(web):
    missing = tuple(
        MemberAnswer(NodeId(bytes([n]) * 32), Status.UNREACHABLE) for n in range(100, 200)
    )
    web.node.found = replace(FOUND, report=replace(FOUND.report, members=missing))
    warning = (await web.ask(STUDIES)).headers["warning"]
    assert "0 of 100 clinics answered" in warning
    assert "and 80 others" in warning
    assert len(warning) < 4096


async def test_pages_follow_each_other_and_say_how_much_is_left(web):
    records = [{0x0020_000D: (f"1.{n}",), 0x0008_0020: (f"2024010{n}",)} for n in range(1, 6)]
    web.node.found = replace(
        FOUND, report=None, matches=tuple(replace(FOUND.matches[0], record=r) for r in records)
    )
    uids = []
    for offset in range(0, 6, 2):
        page = await web.ask(f"{STUDIES}?limit=2&offset={offset}")
        uids += [match["0020000D"]["Value"][0] for match in page.json]
        assert ("additional results" in page.headers.get("warning", "")) == (offset < 4)
    assert uids == ["1.5", "1.4", "1.3", "1.2", "1.1"]
    assert (await web.ask(f"{STUDIES}?offset=9")).json == []


async def test_later_pages_are_of_the_first_ones_answer_while_clinics_leave(web):
    records = [{0x0020_000D: (f"1.{n}",), 0x0008_0020: (f"2024010{n}",)} for n in range(1, 8)]
    matches = [replace(FOUND.matches[0], record=r) for r in records]
    web.node.found = replace(FOUND, matches=tuple(matches[:6]))
    first = await web.ask(f"{STUDIES}?limit=2&PatientName=Meier")
    assert "Missing: Süd" in first.headers["warning"]
    web.node.found = replace(FOUND, report=None, matches=tuple(matches[3:]))
    second = await web.ask(f"{STUDIES}?PatientName=Meier&offset=2&limit=2")
    assert "Missing: Süd" in second.headers["warning"]
    third = await web.ask(f"{STUDIES}?PatientName=Meier&offset=4")
    pages = [[match["0020000D"]["Value"][0] for match in page.json] for page in (second, third)]
    assert pages == [["1.4", "1.3"], ["1.2", "1.1"]]
    assert len(web.node.asked) == 1
    # The first page, another search and another machine are searched anew.
    for path, address in (("limit=2", ""), ("offset=2", ""), ("limit=2", "192.0.2.7")):
        uids = (await web.ask(f"{STUDIES}?{path}", **{"x-forwarded-for": address})).json
        assert uids[0]["0020000D"]["Value"] == [{"limit=2": "1.7", "offset=2": "1.5"}[path]]


async def test_a_search_ends_when_its_client_disconnects(web):
    web.node.silent = True
    disconnected = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(web.ask, STUDIES, disconnect_at=disconnected))
        await trio.testing.wait_all_tasks_blocked()
        assert not web.node.left.is_set()
        disconnected.set()
        await web.node.left.wait()


@pytest.mark.parametrize(
    ("headers", "address"),
    [
        ({"host": "pacs:8117"}, "http://pacs:8117/"),
        ({"host": "pacs"}, "http://pacs:7118/"),  # as dicomweb-client sends it
        ({"host": "pacs", "x-forwarded-for": "192.0.2.7"}, "http://pacs/"),
        ({"host": "pacs", "x-forwarded-proto": "https"}, "https://pacs/"),
    ],
)
async def test_addresses_in_answers_lead_back_to_the_server(web, headers, address):
    (match,) = (await web.ask(STUDIES, **headers)).json
    assert match["00081190"]["Value"][0].startswith(f"{address}dicomweb/studies/")


@pytest.mark.parametrize(
    ("path", "accept", "status"),
    [
        (STUDIES, "application/json, text/plain, */*", 200),
        (STUDIES, 'multipart/related; type="application/dicom"', 406),
        (f"{STUDIES}?PatientNam=x", "*/*", 400),
        (f"{STUDIES}/Meier", "*/*", 400),
        ("/dicomweb/patients", "*/*", 404),
    ],
)
async def test_the_status_says_what_is_wrong_with_a_request(web, path, accept, status):
    answer = await web.ask(path, accept=accept)
    assert answer.status == status
    assert status == 200 or {*answer.json} == {"what", "mend"}


async def test_a_client_finds_the_studies_of_all_clinics_as_c_find_does(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        here = {f"{n}": instance(n, study="1.2.1", series=str(n % 2)) for n in range(3)}
        await nord.take_in(tmp_path / "a", here)
        await sued.take_in(tmp_path / "b", {"1": instance(1, study="1.2.2")})
        async with web_client(nord.service, tmp_path) as web:
            for method, level in (
                ("search_for_studies", Level.STUDY),
                ("search_for_series", Level.SERIES),
                ("search_for_instances", Level.IMAGE),
            ):
                found = [Dataset.from_json(match) for match in await web(method)]
                wanted = (await nord.find(Query(level))).matches
                uid = {
                    Level.STUDY: 0x0020_000D,
                    Level.SERIES: 0x0020_000E,
                    Level.IMAGE: 0x0008_0018,
                }
                assert sorted(match[uid[level]].value for match in found) == sorted(
                    match.record[uid[level]][0] for match in wanted
                )
            # Both clinics have a patient 7. Only the issuer tells whose number it is.
            people = await web("search_for_studies", search_filters={"PatientID": "7"})
            issuers = {
                match["0020000D"]["Value"][0]: match["00100021"].get("Value") for match in people
            }
            own = [[node.service.patients.own_issuer] for node in (nord, sued)]
            assert [issuers["1.2.1"] in own, issuers["1.2.2"]] == [True, own[1]]
            assert len(await web("search_for_series", "1.2.1")) == 2
            assert len(await web("search_for_instances", "1.2.1", "1.2.1.1")) == 1


async def test_metadata_and_images_have_the_corrected_name(tmp_path):
    first, second = (dcmread(get_testdata_file("CT_small.dcm")) for _ in range(2))
    second.PatientName = "Neu^Name"
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        async with web_client(node.service, tmp_path) as web:
            await web("store_instances", [first])
            await web("store_instances", [second])
            await node.service.corrections.use(str(first.StudyInstanceUID), newer=True)
            (found,) = await web("retrieve_study_metadata", first.StudyInstanceUID)
            assert found["00100010"]["Value"] == [{"Alphabetic": "Neu^Name"}]
            (image,) = await web("retrieve_study", first.StudyInstanceUID)
            assert image.PatientName == "Neu^Name"
