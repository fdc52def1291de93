"""`meshpacs viewer` adds and removes the OHIF viewer, also while the node is stopped."""

import pytest

from meshpacs.common.errors import LocalFault
from tests.cli.served_node import create_home, run
from tests.web.viewer_packages import npm_package, release_with


def test_the_viewer_is_added_from_its_package_and_removed(tmp_path):
    home, package = create_home(tmp_path / "home"), npm_package(tmp_path / "ohif.tgz")

    def viewer(*words):
        return run("--home", str(home.folder), "viewer", *words)

    assert isinstance(viewer("add", str(package)).exception, LocalFault)
    added = viewer("add", str(package), "--untried")
    assert "OHIF 3.99.0" in added.stdout
    assert home.viewer.is_dir()
    assert "removed" in viewer("remove").stdout
    assert "There is no full viewer." in viewer("remove").stdout


def test_the_commands_say_that_a_bundled_viewer_stays_in_use(tmp_path, monkeypatch):
    words = ("--home", str(create_home(tmp_path / "home").folder), "viewer")
    package = release_with(monkeypatch, tmp_path, "4.0", bundled=True)
    for command in (("add", str(package)), ("remove",)):
        assert "OHIF 4.0, which comes with meshpacs" in run(*words, *command).stdout


@pytest.mark.parametrize("words", [("add",), ("add", "missing.tgz")])
def test_a_missing_file_is_refused(tmp_path, words):
    home = create_home(tmp_path / "home")
    assert run("--home", str(home.folder), "viewer", *words).exception
