"""*Ours* lists the clinic's studies wherever they are stored, and asks no more than it must."""

import json
import re
import time

import pytest
import trio

from meshpacs.node.ownership import own_study_search
from meshpacs.web.page.studies import study_filters
from tests.node.corrections.test_patient_corrections import EVA, KARL, send
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive


class Ours:
    """Nord's list. Eva has the studies 1.2 and 1.3, Karl 1.4. Sued's 1.9 has Eva's Patient ID."""

    def __init__(self, nord, sued):
        self.nord, self.sued = nord, sued
        self.user = Browser(nord.service, nord.home.folder)
        self.queries = []

    async def delete(self, *uids):
        for uid in uids:
            await self.sued.fetch(uid)
            await self.nord.service.deletion.delete(uid, confirmed=True)
        self.queries.clear()

    async def search(self, **form):
        return await self.open(await self.user.post("/studies", {"where": "ours", **form}))

    async def open(self, redirect):
        self.address = redirect.headers["location"]
        self.view = (await self.user.get(self.address)).body.decode()
        return await self.refresh()

    async def refresh(self):
        events = await self.user.get(self.address.replace("/studies", "/studies/found"))
        self.last = json.loads(events.body.splitlines()[-1])
        return re.findall(r'id="pick-([\d.]+)"', self.last["rows"])


@pytest.fixture
async def ours(tmp_path, monkeypatch):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        ours = Ours(nord, await mesh.member("Sued", nord))
        today = time.strftime("%Y%m%d")
        send(nord, "1.2", StudyDate="20160105", **EVA)
        send(nord, "1.3", StudyDate=today, **EVA)
        send(nord, "1.4", StudyDate="20200105", **KARL)
        stranger = KARL | {"PatientID": EVA["PatientID"], "IssuerOfPatientID": "SUED"}
        send(ours.sued, "1.9", StudyDate=today, **stranger)
        await ours.user.sign_in()
        ask = nord.context.engine_driver.ask

        async def counting(pending, *arguments):
            ours.queries.append(pending.query)
            await ask(pending, *arguments)

        monkeypatch.setattr(nord.context.engine_driver, "ask", counting)
        yield ours


@pytest.mark.parametrize("most_uids", [512, 1])
async def test_deleted_studies_are_listed_and_no_others(ours, monkeypatch, most_uids):
    monkeypatch.setattr(own_study_search, "MAX_VALUES_PER_KEY", most_uids)
    await ours.delete("1.2", "1.3")
    assert await ours.search() == ["1.3", "1.4", "1.2"]
    assert "Only this clinic" not in ours.view + ours.last["state"]
    assert await ours.search(text="7") == await ours.search(text="Mutser") == ["1.3", "1.2"]
    assert await ours.search(report="unread") == ["1.3", "1.4", "1.2"]
    following = await ours.user.get(ours.address.replace("/studies", "/images/1.4/next"))
    assert "/images/1.2" in following.headers["location"]
    monkeypatch.setattr(study_filters, "PAGE_ROWS", 2)
    assert await ours.search() == ["1.3", "1.4"]
    turn = ours.address.replace("/studies", "/studies/page")
    after = re.search(r'name="after" value="([^"]*)"', ours.last["pager"])[1].replace("&#34;", '"')
    assert await ours.open(await ours.user.post(turn, {"after": after})) == ["1.2"]


async def test_nobody_is_asked_unless_a_deleted_study_matches(ours):
    assert await ours.search() == ["1.3", "1.4", "1.2"]
    assert ours.queries == []
    await ours.delete("1.2")
    assert await ours.search(period="today") == ["1.3"]
    assert await ours.search(text="Maier") == ["1.4"]
    assert (ours.queries, "Only this clinic" in ours.view) == ([], True)


async def test_an_open_list_asks_once_and_follows_arrivals_and_erasures(ours):
    await ours.delete("1.3")
    assert "1.3" in await ours.search(report="unread")
    assert len(ours.queries) == 2  # for the recent studies, and for those that were unread here
    send(ours.nord, "1.5", StudyDate=time.strftime("%Y%m%d"), **KARL)
    await trio.sleep(60)
    assert {"1.3", "1.5"} <= set(await ours.refresh())
    assert len(ours.queries) == 2
    await ours.nord.service.erasures.erase("1.3", "test", confirmed=True)
    assert "1.3" not in await ours.refresh()


async def test_without_a_holder_the_record_is_no_match_and_the_list_is_incomplete(ours):
    await ours.delete("1.2")
    await ours.sued.stop()
    assert await ours.search(text="7") == ["1.3"]
    assert 'class="notice"' in ours.last["state"]
    assert "Sued" in ours.last["state"]
    await ours.sued.start()
    await trio.sleep(60)
    assert await ours.search(text="7") == ["1.3", "1.2"]
