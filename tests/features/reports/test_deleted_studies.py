"""A study that is deleted to make room waits for a report, or for none, as if it were here."""

import pytest
import trio

from meshpacs.features.reports.needs import NeedMark
from meshpacs.query.reported_images import Reopening
from meshpacs.web.users import User
from tests.features.reports.test_report_needs import mark, old
from tests.features.reports.test_report_states import listed, send, two
from tests.web.page.sample_patients import browser

__all__ = ["two"]

pytestmark = pytest.mark.expensive


async def act(nord, sued, step):
    service = nord.service
    if step == "sign":
        await service.reports.sign("1.2", "Normal", signer="Eva")
    elif step == "addendum":
        await service.reports.sign("1.2", "Addendum", signer="Eva")
    elif step == "order":
        nord.context.archive.reopen(("", "A", "4711"), Reopening.ORDER)
    elif step == "strangers_order":
        nord.context.archive.reopen(("", "A", "8"), Reopening.ORDER)
    elif step == "delete":
        await sued.fetch("1.2")
        await service.deletion.delete("1.2", confirmed=True)
    elif step == "open":
        await nord.fetch("1.2")
    elif step == "erase_and_stop":
        await service.erasures.erase("1.2", "other", confirmed=True)
        assert not nord.context.archive.absent.of("1.2")
        await service.erasures.stop("1.2")
        while not nord.context.archive.absent.of("1.2"):  # the holder restores it first
            await service.absent_patients.refill()
            await trio.lowlevel.checkpoint()
    else:
        assert await mark(nord, NeedMark(step.lstrip("!")), "1.2") == (step[0] != "!"), step


HISTORIES = {
    "sign order delete": "unread",
    "sign order delete open": "unread",
    "sign order delete not_needed": "reported",
    "sign delete order": "unread",
    "sign delete order open": "unread",
    "sign delete order open addendum": "reported",
    "sign delete order not_needed": "reported",
    "sign delete strangers_order": "reported",
    "sign delete !needed !not_needed": "reported",
    "not_needed sign delete !needed": "reported",
    "not_needed delete order": "unread",
    "not_needed delete needed": "unread",
    "not_needed delete erase_and_stop": None,
    "delete not_needed !not_needed": None,
    "delete not_needed open": None,
    "delete not_needed removed": "unread",
    "delete erase_and_stop": "unread",
}
"""The state after these steps. A mark after `!` changes nothing, and says so."""


@pytest.mark.parametrize("steps", HISTORIES)
async def test_the_owner_lists_a_deleted_study_as_if_it_were_here(two, tmp_path, steps):
    person = await browser(two[0].service, tmp_path / "web")
    await send(two[0], old("1.2", AccessionNumber="A"))
    for step in steps.split():
        await act(*two, step)
    for where in ({}, {"where": "ours"}):
        assert (await listed(person, **where)).get("1.2") == HISTORIES[steps]
        assert ("1.2" in await listed(person, "unread", **where)) == (HISTORIES[steps] == "unread")


async def test_all_studies_of_a_search_include_the_deleted_ones(two, tmp_path, monkeypatch):
    person = await browser(two[0].service, tmp_path / "web")
    monkeypatch.setattr(User, "may_report", True)
    await send(two[0], old("1.2"))
    await act(*two, "delete")
    address = (await person.post("/studies", {"report": "unread"})).headers["location"]
    form = {"mark": "not_needed", "all": "on", "seen": str(2**40)}
    await person.post(address.replace("?", "/marks?"), form)
    assert await listed(person) == {}
