"""The OHIF viewer is taken from its npm package, and nothing else is."""

import gzip

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.web import viewer_package
from meshpacs.web.viewer_package import ViewerFiles, add_viewer, remove_viewer
from tests.web.viewer_packages import FILES, npm_package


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
    assert {each.name for each in tmp_path.iterdir()} == {"a.tgz", "b.tgz"}


def test_a_version_that_was_not_tried_is_refused_unless_the_administrator_trusts_it(tmp_path):
    package = npm_package(tmp_path / "a.tgz")
    with pytest.raises(LocalFault, match="no version of the viewer that was tried"):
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
    with pytest.raises(LocalFault, match="no built OHIF viewer"):
        add_viewer(tmp_path / "viewer", npm_package(tmp_path / "b.tgz", files), untried=True)
    assert ViewerFiles(tmp_path / "viewer").package.version == "3.99.0"


def test_a_file_that_is_no_package_or_too_large_is_refused(tmp_path, monkeypatch):
    text = tmp_path / "text"
    text.write_text("no package")
    with pytest.raises(LocalFault, match="no built OHIF viewer"):
        add_viewer(tmp_path / "viewer", text, untried=True)
    package = npm_package(tmp_path / "a.tgz")
    package.with_name("cut.tgz").write_bytes(package.read_bytes()[:-40])
    with pytest.raises(LocalFault, match="no built OHIF viewer"):
        add_viewer(tmp_path / "viewer", package.with_name("cut.tgz"), untried=True)
    monkeypatch.setattr(viewer_package, "MAX_VIEWER_BYTES", 10)
    with pytest.raises(LocalFault, match="no built OHIF viewer"):
        add_viewer(tmp_path / "viewer", package, untried=True)
