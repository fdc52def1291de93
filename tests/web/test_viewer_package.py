"""The OHIF viewer is taken from its npm package, and nothing else is."""

import gzip
import json
import random
import re
from importlib import import_module
from pathlib import Path

import pytest

import bundle_viewer
from meshpacs.common import limits
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import pending_changes
from meshpacs.upgrades.json_files import add_viewer_digest
from meshpacs.web import viewer_package
from meshpacs.web.viewer_package import ViewerFiles, add_viewer, remove_viewer
from tests.web.viewer_packages import FILES, npm_package, release_with, version_of

PROJECT = Path(__file__).parents[2]


def served(folder):
    return gzip.decompress(ViewerFiles(folder).find("app.js").read_bytes()).decode()


def test_a_running_node_uses_a_viewer_from_when_it_is_added_until_it_is_removed(tmp_path):
    home, files = tmp_path / "viewer", ViewerFiles(tmp_path / "viewer")
    assert files.package is None
    assert add_viewer(home, npm_package(tmp_path / "a.tgz"), untried=True).version == "3.99.0"
    assert gzip.decompress(files.find("ort/decoder.wasm").read_bytes()) == b"\0asm"
    for missing in ("package.json", "../users.json", "viewer.json", ""):
        assert files.find(missing) is None

    newer = FILES | {"package/package.json": b'{"version": "4.0.0"}'}
    add_viewer(home, npm_package(tmp_path / "b.tgz", newer), untried=True)
    assert files.package.version == "4.0.0"
    assert remove_viewer(home)
    assert files.find("index.html") is None
    assert not remove_viewer(home)
    assert not list(tmp_path.glob("viewer*"))
    assert [each.detail for each in pending_changes(tmp_path)] == [
        "full viewer added: OHIF 3.99.0, untested",
        "full viewer added: OHIF 4.0.0, untested",
        "full viewer removed",
    ]


def test_a_version_that_was_not_tried_is_refused_unless_the_administrator_trusts_it(tmp_path):
    package = npm_package(tmp_path / "a.tgz")
    with pytest.raises(LocalFault, match="but the tested version is"):
        add_viewer(tmp_path / "viewer", package)
    assert not (tmp_path / "viewer").exists()


@pytest.mark.parametrize(
    "files",
    [
        {"package/package.json": b'{"version": "1.0"}', "package/src/index.js": b""},
        {"package/dist/index.html": b""},
        {"package/package.json": b"{}", "package/../../evil": b"", "package/dist/index.html": b""},
    ],
)
def test_a_package_without_a_built_viewer_changes_nothing(tmp_path, files):
    add_viewer(tmp_path / "viewer", npm_package(tmp_path / "a.tgz"), untried=True)
    with pytest.raises(LocalFault, match="not a package of the OHIF viewer"):
        add_viewer(tmp_path / "viewer", npm_package(tmp_path / "b.tgz", files), untried=True)
    assert ViewerFiles(tmp_path / "viewer").package.version == "3.99.0"


def test_a_refusal_says_what_is_wrong_with_the_file(tmp_path, monkeypatch):
    good = release_with(monkeypatch, tmp_path, "3.99.0").read_bytes()
    noise = {"package/dist/noise": random.Random(0).randbytes(50_000)}
    other = npm_package(tmp_path / "a.tgz", FILES | noise).read_bytes()
    for content, cause in (
        (b"", "not a package"),
        (b"<html>Not found</html>", "not a package"),
        (gzip.compress(b"text" * 200), "not a package"),
        (good[:30], "incomplete"),
        (other[:30_000], "incomplete"),
        (gzip.decompress(good), "has been unpacked"),
        (other, "differs from the tested package"),
    ):
        (file := tmp_path / "file").write_bytes(content)
        with pytest.raises(LocalFault, match=cause):
            add_viewer(tmp_path / "viewer", file)
    assert not list(tmp_path.glob("viewer*"))
    assert not pending_changes(tmp_path)


@pytest.mark.parametrize("limit", ["MAX_VIEWER_BYTES", "MAX_VIEWER_FILES"])
def test_a_package_past_a_limit_is_refused(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(limits, limit, 3)
    with pytest.raises(LocalFault, match="The package has more than"):
        add_viewer(tmp_path / "viewer", npm_package(tmp_path / "a.tgz"), untried=True)


def test_an_update_of_the_bundled_viewer_replaces_a_tested_one_but_no_chosen_one(
    tmp_path, monkeypatch
):
    home, earlier = tmp_path / "viewer", release_with(monkeypatch, tmp_path, "4.0")
    add_viewer(home, earlier)
    release_with(monkeypatch, tmp_path, "4.1")
    assert served(home) == "4.0"
    with pytest.raises(LocalFault, match=r"the tested version is 4\.1"):
        add_viewer(home, earlier)

    release_with(monkeypatch, tmp_path, "4.2", bundled=True)
    assert served(home) == "4.2"
    add_viewer(home, version_of(tmp_path, "5.0"), untried=True)
    assert served(home) == "5.0"
    assert remove_viewer(home)
    assert served(home) == "4.2"


@pytest.mark.parametrize(("version", "in_use"), [("3.13.2", "4.0"), ("3.14.0", "3.14.0")])
def test_a_viewer_that_an_old_release_has_added_is_judged_by_its_version(
    tmp_path, monkeypatch, version, in_use
):
    home = tmp_path / "viewer"
    add_viewer(home, version_of(tmp_path, version), untried=True)
    (home / "viewer.json").write_text(json.dumps({"version": version, "files": ["app.js"]}))
    add_viewer_digest(Home(tmp_path))
    assert served(home) == version
    release_with(monkeypatch, tmp_path, "4.0", bundled=True)
    assert served(home) == in_use


def test_a_build_bundles_only_the_tested_package_and_its_licence(tmp_path, monkeypatch):
    package = release_with(monkeypatch, tmp_path, "4.0")
    bundle_viewer.main("none")
    with pytest.raises(SystemExit, match=r"the tested version is 4\.0"):
        bundle_viewer.main(str(version_of(tmp_path, "5.0")))
    assert not viewer_package.BUNDLED.exists()
    bundle_viewer.main(str(package))
    assert served(tmp_path / "viewer") == "4.0"
    assert (viewer_package.BUNDLED / "LICENSE").read_bytes() == b"its licence"


def test_the_debian_package_is_built_with_names_that_exist():
    for script in ("debian-package", "debian/meshpacs"):
        text = (PROJECT / "scripts" / script).read_text("utf-8")
        for module, name in re.findall(r"from (meshpacs\S+) import (\w+)", text):
            assert hasattr(import_module(module), name)


def test_the_manual_and_the_set_up_name_the_tested_version():
    for name in ("docs/install.md", "scripts/setup"):
        named = re.findall(r"app[@-](\d+\.\d+\.\d+)", (PROJECT / name).read_text("utf-8"))
        assert set(named) == {viewer_package.tested_version()}
