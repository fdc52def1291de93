"""The page serves the OHIF viewer as it was built, and only its files may evaluate scripts."""

import gzip

from meshpacs.web.app import web_app
from meshpacs.web.viewer_package import ViewerFiles, add_viewer
from tests.node.fake_node_service import FakeNodeService
from tests.web.page.browser import Browser
from tests.web.viewer_packages import INDEX, npm_package


def browser(folder, *, viewer=True):
    person = Browser(FakeNodeService(), folder)
    if viewer:
        add_viewer(folder / "viewer", npm_package(folder / "a.tgz"), untried=True)
    files = ViewerFiles(folder / "viewer")
    person.app = web_app(FakeNodeService(), person.callers, full_viewer=files)
    return person


async def test_a_person_who_is_signed_in_sees_the_viewer_at_all_its_addresses(tmp_path):
    person = browser(tmp_path)
    assert (await person.get("/viewer")).headers["location"] == "/sign-in?next=/viewer"
    await person.sign_in()
    for path in ("/viewer", "/viewer/viewer?StudyInstanceUIDs=1.2"):
        reply = await person.get(path)
        assert reply.body.startswith(INDEX)
        assert b'/session.js" data-user="eva"' in reply.body
        policy = reply.headers["content-security-policy"]
        assert "'unsafe-eval'" in policy
        assert "'sha256-" in policy
        assert "'unsafe-inline'" not in policy.partition("style-src")[0]
    assert "unsafe-eval'" not in (await person.get("/password")).headers[
        "content-security-policy"
    ].replace("wasm-unsafe-eval", "")


async def test_its_files_are_at_the_root_and_its_configuration_is_ours(tmp_path):
    person = browser(tmp_path)
    assert (await person.get("/app.js")).body == b"two()"
    packed = await person.get("/ort/decoder.wasm", accept_encoding="gzip")
    assert gzip.decompress(packed.body) == b"\0asm"
    assert packed.headers["content-type"] == "application/wasm"
    assert (await person.get("/app.js", if_none_match=packed.headers["etag"])).status == 304
    assert b"routerBasename" in (await person.get("/app-config.js")).body
    assert (await person.get("/nothing.js")).status == 404


async def test_without_the_viewer_the_page_says_how_to_add_it(tmp_path):
    person = browser(tmp_path, viewer=False)
    await person.sign_in()
    reply = await person.get("/viewer")
    assert reply.status == 400
    assert b"meshpacs viewer add" in reply.body
