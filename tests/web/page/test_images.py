"""What the quick look learns about a study."""

from collections import Counter
from unittest.mock import AsyncMock, Mock

import pydicom
import pytest
import trio
from pydicom.data import get_testdata_file

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.query.merge import Match
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import FOUND, NORD, RECORD, STUDY, SUED
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser
from tests.web.page.presentation_states import graphic, image, state_file
from tests.web.page.test_stacks import instance
from tests.web.sharing.clinic import file_of

IMAGE = {tag: RECORD[tag] for tag in (0x00100010, 0x00100020, 0x00080020, 0x00081030)}


def found(*matches):
    return replace(FOUND, matches=matches)


@pytest.fixture
async def browser(tmp_path):
    node = FakeNodeService()
    read = AsyncMock(side_effect=lambda _work, *study: Counter() if study else ({}, Counter()))
    node.context = Mock(executor=Mock(read=read))
    browser = Browser(node, tmp_path)
    await browser.sign_in()
    return browser


async def contents(browser, node_found):
    browser.node.found = node_found
    reply = await browser.get(f"/images/{STUDY}/contents")
    assert reply.status == 200
    return reply.lines


async def test_each_image_says_whose_it_is_and_who_has_given_the_number(browser):
    other = IMAGE | {0x00100010: ("Muster^Eva",), 0x00100021: ("KLINIK",)}
    first, *_, end = await contents(
        browser,
        found(
            Match(instance(1) | IMAGE, (NORD,)),
            Match(instance(2) | IMAGE, (NORD,)),
            Match(instance(3) | other, (NORD, SUED)),
        ),
    )
    (series,) = first["series"]
    people = [first["people"][each["person"]] for each in series["instances"]]
    assert [person["names"] for person in people] == [
        ["Yamada, Tarou", "山田, 太郎"],
        ["Yamada, Tarou", "山田, 太郎"],
        ["Muster, Eva"],
    ]
    numbers = [person["number"].replace("\u2068", "").replace("\u2069", "") for person in people]
    # This clinic's own numbers have an issuer.
    assert numbers == [f"12345678 at {clinic}" for clinic in ("another clinic",) * 2 + ("KLINIK",)]
    assert (series["here"], series["clinics"]) == (True, ["Süd"])
    assert end == {"event": "end", "missing": ["Süd"]}


async def test_the_same_contents_are_sent_once_while_more_clinics_answer(browser):
    lines = await contents(browser, found(Match(instance(1) | IMAGE, (SUED,))))
    assert [line["event"] for line in lines] == ["contents", "end"]
    assert not lines[0]["series"][0]["here"]


async def test_a_study_that_nobody_has_has_no_contents(browser):
    assert await contents(browser, found()) == [{"event": "end", "missing": ["Süd"]}]


async def test_no_address_has_a_name_instead_of_a_study(browser):
    for path in ("/images/Muster", f"/images/{STUDY}?with=Muster", "/images/Muster/contents"):
        assert (await browser.get(path)).status == 400
    shown = await browser.get(f"/images/{STUDY}?with=1.2.3")
    assert shown.status == 200
    assert f'data-studies="{STUDY},1.2.3"'.encode() in shown.body


async def test_annotations_are_sent_of_the_same_patient_only_and_their_states_are_not_listed(
    tmp_path,
):
    ct = pydicom.dcmread(get_testdata_file("CT_small.dcm"))
    point, images = graphic("POINT", (3, 4)), [image(ct.SOPInstanceUID)]
    states = {
        "own": state_file(1, ct, point, images=images, PresentationCreationDate="20260304"),
        "to another patient": state_file(2, ct, point, images=images, PatientID="another"),
        "without marks": state_file(3, ct, images=images),
    }
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        browser = Browser(node.service, tmp_path)
        await browser.sign_in()
        address = f"/images/{ct.StudyInstanceUID}/contents"
        await node.take_in(tmp_path / "states", states)
        alone, _ = (await browser.get(address)).lines
        assert {series["kind"] for series in alone["series"]} == {"other"}
        await node.take_in(tmp_path / "images", {"ct": file_of("CT_small.dcm")})
        contents, marks, _ = (await browser.get(address)).lines
        (series,) = contents["series"]
        assert series["kind"] == "image"
        (state,) = marks["states"]
        assert (state["day"], marks["complete"]) == ("2026-03-04", False)
        (mark,) = state["marks"]
        assert (mark["shape"], mark["points"]) == ("point", [[3, 4]])


async def test_it_is_said_if_annotations_cannot_be_read(browser, monkeypatch):
    async def fail(*_, **more):
        raise LocalFault("The index is damaged.", "Restart the node.")

    monkeypatch.setattr(browser.node, "find_metadata", fail, raising=False)
    kind = {"Rows": "", "SOPClassUID": "1.2.840.10008.5.1.4.1.1.11.1"}
    for holder in (NORD, SUED):
        images = Match(instance(1) | IMAGE, (NORD,)), Match(instance(2, **kind) | IMAGE, (holder,))
        _, *others = await contents(browser, found(*images))
        assert {"event": "marks", "states": [], "complete": False} in others


async def test_the_page_shows_the_owners_and_holders_of_a_study(browser):
    reply = await browser.get(f"/images/{STUDY}/copies")
    assert reply.status == 200
    assert "<dt>Owned by</dt><dd>Nord</dd>" in reply.body.decode()
    assert "<td>incomplete</td>" in reply.body.decode()


async def test_the_main_series_of_a_study_elsewhere_is_fetched_once_its_page_is_open(tmp_path):
    path = get_testdata_file("CT_small.dcm")
    study = pydicom.dcmread(path).StudyInstanceUID
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Süd", nord)
        await sued.take_in(tmp_path / "in", {"1": await trio.Path(path).read_bytes()})
        browser, fetcher = Browser(nord.service, tmp_path), nord.service.retrievals._fetcher
        await browser.sign_in()
        await browser.get(f"/images/{study}/contents")
        assert not fetcher.is_fetching(study)
        await browser.get(f"/images/{study}")
        (fetch,) = fetcher._prepared.values()
        await browser.get(f"/images/{study}/contents")
        await fetch.ended.wait()
        assert (fetch.done.instances, len(fetch.selection.series)) == (1, 1)
