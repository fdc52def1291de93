"""The audit log on the page: filters, pages and CSV."""

import csv
import html
import io
import re

import pytest

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.patient_id import PatientId
from meshpacs.common.table_files import csv_text
from meshpacs.node.audit import audit_log
from meshpacs.node.audit.kinds import KINDS
from meshpacs.node.audit.messages import Event
from meshpacs.web.page.texts import texts_in
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

JANUARY_15 = 1_736_942_400_000_000
DAY_US = 86_400_000_000


@pytest.fixture
async def browser(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        browser = Browser(north.service, tmp_path / "web")
        for day in range(130):
            north.service.audit.note(
                Event.EXPORTED, f"1.2.3.4.5.{day}", user=ActingUser("<i>Ben" if day % 2 else "CT"),
                patient=PatientId(f"P{day % 10}", "N"), at_us=JANUARY_15 + day * DAY_US,
            )  # fmt: skip
        await browser.sign_in()
        yield browser


async def listed(browser, path):
    page = (await browser.get(path)).body.decode()
    assert "<i>" not in page
    older = re.search(r'href="([^"]+)">Older', page)
    days = [int(day) for day in re.findall(r">1\.2\.3\.4\.5\.(\d+)<", page)]
    return days, older and html.unescape(older[1])


@pytest.mark.parametrize("block", [100, 1000, audit_log.BLOCK_BYTES])
async def test_pages_have_each_entry_once_also_while_the_log_grows(browser, monkeypatch, block):
    monkeypatch.setattr(audit_log, "BLOCK_BYTES", block)
    first, older = await listed(browser, "/settings/audit")
    await browser.sign_in()
    second, older = await listed(browser, older)
    assert (first + second, older) == (list(range(129, -1, -1)), None)


@pytest.mark.parametrize(
    ("form", "days"),
    [
        ({"patient": "P7", "until": "2025-02-20"}, [27, 17, 7]),
        ({"user": "ben", "since": "2025-01-31", "until": "2025-02-03"}, [19, 17]),
        ({"study": "1.2.3.4.5.1"}, [1]),
        ({"event": "signed_in"}, []),
        ({"patient": "<i>"}, []),
    ],
)
async def test_filters_select_entries_and_stay_out_of_the_address(browser, form, days):
    path = (await browser.post("/settings/audit", form)).headers["location"]
    assert re.fullmatch(r"/settings/audit\?filter=[\w-]{12}", path)
    assert (await listed(browser, path))[0] == days


async def test_the_reason_of_an_erasure_does_not_make_it_a_prefetch(browser):
    for event in (Event.DELETED, Event.PREFETCHED):
        browser.node.audit.note(event, "1.9", patient=PatientId("P", ""), detail="prefetch from S")
    assert (await browser.get("/settings/audit")).body.decode().count("<td>Prefetched") == 1


@pytest.mark.parametrize(
    ("event", "detail", "kind", "name"),
    [
        (Event.CHANGED, "emergency: stroke", "emergency", "Emergency access"),
        (Event.CHANGED, "restricted to this clinic", "restricted", "Restricted"),
        (Event.CHANGED, "restricted to another clinic", "restricted", "Restricted"),
        (Event.IMPORTED, "uploaded in the web page", "uploaded", "Uploaded"),
        (Event.DELETED, "emergency: a typed reason", "deleted", "Deleted or erased"),
    ],
)
async def test_an_entry_is_named_and_found_by_its_kind(browser, event, detail, kind, name):
    browser.node.audit.note(event, "1.2.3.4.5.999", patient=PatientId("Q", ""), detail=detail)
    for form, days in [
        ({"event": kind}, [999]),
        ({"event": "changed"}, []),
        ({"event": kind, "patient": "Q"}, [999]),
    ]:
        path = (await browser.post("/settings/audit", form)).headers["location"]
        assert (await listed(browser, path))[0] == days
    assert f"<td>{name}<" in (await browser.get(path)).body.decode()


def test_each_kind_has_a_name():
    assert set(KINDS) <= texts_in("en").section("audit").keys()


async def test_a_forgotten_filter_or_a_wrong_date_is_refused(browser):
    assert (await browser.get("/settings/audit.csv?filter=old")).status == 400
    assert (await browser.post("/settings/audit", {"until": "9999-12-31"})).status == 400


@pytest.mark.parametrize(("written", "read"), [",;", ";,", ",\t"])
def test_a_spreadsheet_that_splits_at_another_character_finds_no_formula(written, read):
    text = csv_text([("a", "x,=1+1,;@A1;\t+2\n=3", "b")], written)
    cells = [cell for row in csv.reader(io.StringIO(text), delimiter=read) for cell in row]
    assert not [cell for cell in cells if cell.startswith(("=", "@", "+"))]


@pytest.mark.parametrize(("language", "delimiter"), [("en", ","), ("de", ";")])
async def test_texts_stay_text_in_the_export_which_is_audited(browser, language, delimiter):
    changed = ["=1+1", " @SUM(A1)", "-2", "0815", "1E5", "1.2", "12345678901234567"]
    unchanged = ["4711", 'Müller; "Anna", B', "1.2.826.0.1"]
    for each in changed + unchanged:
        browser.node.audit.note(Event.CHANGED, user=ActingUser(each))
    body = (await browser.get("/settings/audit.csv", accept_language=language)).body
    rows = list(csv.DictReader(io.StringIO(body.decode("utf-8-sig")), delimiter=delimiter))
    users = [row["user"] for row in reversed(rows) if row["event"] == "Security Alert"]
    assert users == [f"'{each}" for each in changed] + unchanged
    assert len(rows) > 140
    page = (await browser.get("/settings/audit?check")).body.decode()
    assert "exported as CSV" in page
    assert "entries was changed or removed" in page
