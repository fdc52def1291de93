"""The page serves the OHIF viewer as it was built, and only its files may evaluate scripts."""

import gzip

import pytest

from meshpacs.node.audit import access_changes
from meshpacs.node.core.pending_changes import pending_changes
from meshpacs.web.app import web_app
from meshpacs.web.page.viewer import full_viewer
from meshpacs.web.viewer_package import ViewerFiles, add_viewer
from tests.node.fake_node_service import FakeNodeService
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser
from tests.web.viewer_packages import INDEX, npm_package, release_with, version_of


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
    for path in ("/viewer/local", "/viewer/viewer?StudyInstanceUIDs=1.2"):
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


async def test_its_own_study_list_is_off_and_leads_to_ours(tmp_path):
    person = browser(tmp_path)
    await person.sign_in()
    for path in ("/viewer", "/viewer/"):
        assert (await person.get(path)).headers["refresh"] == "0; url=/studies"
    assert b"showStudyList: false" in (await person.get("/app-config.js")).body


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
    reply = await person.get("/viewer/viewer")
    assert reply.status == 400
    assert b'href="/settings/viewer"' in reply.body


@pytest.fixture
async def administrator(tmp_path, monkeypatch):
    """A function that signs an administrator in at a real node."""
    async with local_mesh(tmp_path) as mesh:
        node = (await mesh.founder()).service
        person = Browser(node, tmp_path / "web")
        monkeypatch.setattr(access_changes, "pending_changes", lambda _home: ())  # they stay
        monkeypatch.setattr(access_changes, "forget_changes", lambda *_: None)

        async def sign_in():
            files = ViewerFiles(node.context.home.viewer)
            person.app = web_app(node, person.callers, full_viewer=files)
            await person.sign_in()
            return person

        yield sign_in


async def upload(person, package, **headers):
    headers |= {"sec-fetch-site": "same-origin", "accept": "application/json"}
    return await person._ask("POST", "/settings/viewer?untried=1", package.read_bytes(), headers)


async def test_an_administrator_uploads_the_tested_package_and_no_other(
    administrator, tmp_path, monkeypatch
):
    package, person = release_with(monkeypatch, tmp_path, "4.0"), await administrator()
    assert b"/app-4.0.tgz" in (await person.get("/settings/viewer")).body
    refused = await upload(person, version_of(tmp_path, "5.0"), accept_language="de")
    assert "getestet ist aber die Version 4.0" in refused.json["what"]
    assert (await person.get("/app.js")).status == 404

    assert (await upload(person, package)).status == 303
    assert (await person.get("/app.js")).body == b"4.0"
    assert b"OHIF 4.0 is in use" in (await person.get("/settings/viewer")).body
    await person.post("/settings/viewer/remove")
    assert (await person.get("/app.js")).status == 404
    assert [
        (each.user.name, each.detail) for each in pending_changes(person.node.context.home.folder)
    ] == [
        ("eva", "full viewer added: OHIF 4.0"),
        ("eva", "full viewer removed"),
    ]

    monkeypatch.setattr(full_viewer, "MAX_VIEWER_UPLOAD_BYTES", 10)
    assert "The file has more than" in (await upload(person, package)).json["what"]


async def test_a_bundled_viewer_needs_no_step_and_browsers_notice_another_one(
    administrator, tmp_path, monkeypatch
):
    release_with(monkeypatch, tmp_path, "3.99.0", bundled=True)
    person = await administrator()
    shown = (await person.get("/settings/viewer")).body
    assert b"It comes with meshpacs" in shown
    assert b"/settings/viewer/remove" not in shown
    tag = (await person.get("/app.js")).headers["etag"]

    add_viewer(person.node.context.home.viewer, npm_package(tmp_path / "a.tgz"), untried=True)
    assert (await person.get("/app.js", if_none_match=tag)).body == b"two()"
    assert b"tested with another package" in (await person.get("/settings/viewer")).body
