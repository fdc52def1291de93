"""Behind a reverse proxy, a request is that of the proxy's client."""

import mimetypes
import re

import pytest

from meshpacs.web.app import web_app
from meshpacs.web.proxy import ReverseProxies
from meshpacs.web.viewer_package import ViewerFiles, add_viewer
from tests.node.fake_node_service import FakeNodeService
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import PASSWORD, Browser
from tests.web.viewer_packages import FILES, npm_package


@pytest.mark.parametrize(
    ("peer", "forwarded", "client"),
    [
        ("127.0.0.1", ["192.0.2.20"], "192.0.2.20"),
        ("::ffff:127.0.0.1", ["192.0.2.20:51000"], "192.0.2.20"),
        ("::1", ["[2001:db8::7]:51000"], "2001:db8::7"),
        ("127.0.0.1", ["192.0.2.99, 192.0.2.20"], "192.0.2.20"),
        ("127.0.0.1", ["192.0.2.99", "192.0.2.20"], "192.0.2.20"),
        ("127.0.0.1", ["192.0.2.99, 127.0.0.1"], "127.0.0.1"),
        ("127.0.0.1", ["192.0.2.99, 192.0.2.20, 10.1.0.5"], "192.0.2.20"),
        ("10.1.0.5", ["192.0.2.20"], "192.0.2.20"),
        ("10.2.0.5", ["192.0.2.20"], "10.2.0.5"),
        ("127.0.0.1", ["=cmd|<b>"], "127.0.0.1"),
        ("127.0.0.1", ["fe80::1%<b>"], "fe80::1"),
        ("127.0.0.1", [], "127.0.0.1"),
    ],
)
def test_only_what_a_trusted_proxy_has_appended_names_the_client(peer, forwarded, client):
    headers = [(b"x-forwarded-for", each.encode()) for each in forwarded]
    scope = ReverseProxies("", ["10.1.0.0/24"]).original({"client": (peer, 5), "headers": headers})
    assert scope["client"][0] == client


async def test_the_audit_log_names_the_workstation_and_not_the_proxy(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        person = Browser((await mesh.founder()).service, tmp_path)
        form = {"name": "eva", "password": PASSWORD}
        await person.post("/sign-in", form, x_forwarded_for="192.0.2.20")
        assert b"192.0.2.20" in (await person.get("/settings/audit")).body


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"origin": "http://pacs.example"}, 303),
        ({"origin": "http://second.example", "x_forwarded_host": "second.example"}, 303),
        ({"origin": "http://127.0.0.1:7118"}, 303),
        ({"origin": "http://other.example"}, 403),
        ({"origin": "null"}, 403),
    ],
)
async def test_without_fetch_metadata_the_origin_decides(tmp_path, headers, status):
    person = Browser(FakeNodeService(), tmp_path)
    person.app = web_app(FakeNodeService(), person.callers, "http://pacs.example/archive")
    assert (await person.get("/sign-in")).headers["referrer-policy"] == "same-origin"
    form = {"name": "eva", "password": PASSWORD}
    assert (await person.post("/sign-in", form, sec_fetch_site="", **headers)).status == status


async def test_the_full_viewer_loads_its_files_from_below_the_path(tmp_path):
    files = FILES | {
        "package/dist/index.html": b'<script src="/app.js"></script>',
        "package/dist/app.js": b'__webpack_require__.p = "/";',
    }
    add_viewer(tmp_path / "viewer", npm_package(tmp_path / "a.tgz", files), untried=True)
    person, viewer = Browser(FakeNodeService(), tmp_path), ViewerFiles(tmp_path / "viewer")
    person.app = web_app(FakeNodeService(), person.callers, "https://pacs/a", full_viewer=viewer)
    await person.sign_in()
    index = (await person.get("/viewer/viewer")).body
    assert index.startswith(b'<script src="/a/app.js"></script>')
    assert (await person.get("/app.js")).body == b'__webpack_require__.p = "/a/";'


async def test_scripts_are_javascript_whatever_the_system_calls_them(tmp_path, monkeypatch):
    mimetypes.init()
    monkeypatch.setitem(mimetypes.types_map, ".js", "text/plain")
    person = Browser(FakeNodeService(), tmp_path)
    await person.sign_in()
    script = re.search(r'<script[^>]* src="([^"]+)"', (await person.get("/password")).body.decode())
    assert (await person.get(script[1])).headers["content-type"].startswith("text/javascript")
