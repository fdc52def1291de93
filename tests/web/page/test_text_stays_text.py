"""No view of the page turns a text into HTML, whether it came with a study or from a form."""

import re
import socket
from html.parser import HTMLParser

import pytest

from meshpacs.web.app import web_app
from meshpacs.web.sharing.app import Sharing
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.web.asgi_client import no_such_host
from tests.web.page.browser import PASSWORD, Browser
from tests.web.page.test_roles import LEAST_ROLE

HTML = "\"'><zz>"

ATTRIBUTES = (
    "PatientName", "StudyDescription", "SeriesDescription", "AccessionNumber", "StudyID",
    "ReferringPhysicianName", "InstitutionName", "Modality", "PatientSex", "BodyPartExamined",
)  # fmt: skip

VALID = {
    "password": PASSWORD,
    "date": "2099-01-01",
    "time": "08:00",
    "number": "1",
}
"""By the type of a field."""

NO_TEXT = {"host": "127.0.0.1", "port": "", "modality": "CT", "birth_date": "1970-01-01"}
"""By the name of a field."""

ENDING = re.compile(r"/sign-out|/password|/restart|/remove|/revoke|/cancel|/erase|/users/change")
"""Forms that end the session or remove what later views show are sent last."""


class Forms(HTMLParser):
    """The links of a page, and its forms with HTML in every field for text."""

    def __init__(self, address, page):
        super().__init__()
        self.address, self.links, self.forms, self.select = address, [], [], None
        self.feed(page)

    def handle_starttag(self, tag, attrs):
        given = {name: value or "" for name, value in attrs}
        assert tag != "zz"
        assert not [name for name in given if re.search("[\"'<]", name)]
        if tag == "a" and re.match("/[^/]", given.get("href", "")):
            self.links.append(given["href"])
        elif tag == "form" and given.get("method") == "post":
            self.forms.append((given.get("action", self.address), {}))
        elif self.forms and "name" in given and tag in ("input", "textarea", "button"):
            kind, value = given.get("type", "text"), given.get("value", "")
            if tag != "button" and kind not in ("hidden", "checkbox", "radio"):
                value = VALID.get(kind) or (value if value.isdecimal() else HTML)
                value = NO_TEXT.get(given["name"], value)
            if kind != "checkbox" or "checked" in given or given["name"] == "anyway":
                self.forms[-1][1].setdefault(given["name"], value or "on" * (kind == "checkbox"))
        elif self.forms and tag == "select":
            self.select = given.get("name")
        elif self.forms and tag == "option" and self.select:
            self.forms[-1][1].setdefault(self.select, given.get("value", ""))


def study(uid, patient_id, variant=""):
    texts = dict.fromkeys(ATTRIBUTES, HTML) | {"StudyDescription": HTML + variant}
    return instance(
        f"{uid}.1.1", study=uid, series=f"{uid}.1", PatientID=patient_id,
        PatientBirthDate="19700101", StudyDate="20240101", **texts,
    )  # fmt: skip


@pytest.mark.expensive
@pytest.mark.filterwarnings("ignore::UserWarning:pydicom")
async def test_html_in_every_text_stays_text_in_every_view(tmp_path, monkeypatch):
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda host, *rest, **more: (
            resolve if host in ("127.0.0.1", b"127.0.0.1") else no_such_host
        )(host, *rest, **more),
    )
    monkeypatch.chdir(tmp_path)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(f"N{HTML}", issuer=f"N{HTML}")
        sued = await mesh.member(f"S{HTML}", nord, issuer=f"S{HTML}")
        await nord.take_in(tmp_path / "n", {"1": study("1.2", HTML), "2": study("1.3", HTML)})
        await nord.take_in(tmp_path / "again", {"1": study("1.3", HTML, "other")})
        await sued.take_in(tmp_path / "s", {"1": study("1.4", f"S{HTML}")})
        node = nord.service
        browser = Browser(node, tmp_path / "web")
        browser.app = web_app(node, browser.callers, sharing=Sharing(node, browser.callers).app)
        await browser.sign_in()
        pages, forms, showing = {"/scheduled?day=2099-01-01": None}, {}, set()

        def check(route, reply):
            assert reply.status != 500, route
            is_list = route == "/studies/found"  # its events are HTML
            if is_list or reply.headers.get("content-type", "").startswith("text/html"):
                page = "".join(reply.lines[-1].values()) if is_list else reply.body.decode()
                if "&lt;zz&gt;" in page.rpartition("<main")[2]:
                    showing.add(route.partition("?")[0])
                parsed = Forms(route, page)
                pages.update(dict.fromkeys(parsed.links))
                for action, fields in parsed.forms:
                    forms.setdefault((action.partition("?")[0], *fields), (action, fields))

        async def read_all():
            for address in list(pages):
                check(address, await browser.get(address))

        for method, path in LEAST_ROLE:
            if method == "GET":
                pages[re.sub(r"\{.*?\}", "1.2", path.replace("{entry}", "new"))] = None
        await read_all()
        await read_all()
        sent = set()
        for last in (False, False, True):
            for key, (action, fields) in list(forms.items()):
                if key not in sent and bool(ENDING.search(action)) == last:
                    sent.add(key)
                    if action != "/settings/restart":
                        check(action, await browser.post(action, fields))
                    if last:
                        await browser.sign_in()
            await read_all()

        # Routes that no form of these pages leads to get the text in the usual fields.
        for method, path in LEAST_ROLE:
            if method == "POST" and path != "/settings/restart":
                names = ("name", "study", "reason", "title", "number", "text", "next", "node")
                address = re.sub(r"\{.*?\}", "1.2", path)
                check(address, await browser.post(address, dict.fromkeys(names, HTML)))
                if ENDING.search(path):
                    await browser.sign_in()
    assert len(sent) > 40
    assert showing >= {
        "/studies/found", "/patients/1.4", "/timeline/1.2", "/scheduled",
        "/conflicts", "/settings", "/settings/audit", "/settings/privacy", "/machines",
        "/mesh/state", "/export/1.2", "/privacy/study/1.2",
    }  # fmt: skip
