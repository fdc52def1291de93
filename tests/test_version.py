"""One version number, which grows with each release."""

import re

from meshpacs import __version__
from tests.releases import CHANGES, COMMITS, PROJECT

VERSIONS = re.findall(r"^## (\S+)", CHANGES, re.MULTILINE)


def test_the_changes_begin_with_the_present_version_and_it_is_the_highest():
    numbers = [tuple(map(int, version.split("."))) for version in VERSIONS]
    assert VERSIONS[0] == __version__
    assert numbers == sorted(numbers, reverse=True)


def test_the_table_of_releases_lacks_at_most_the_present_version():
    assert list(COMMITS) in (VERSIONS, VERSIONS[1:])


def test_the_conformance_statement_names_the_present_version():
    statement = (PROJECT / "docs" / "conformance.md").read_text(encoding="utf-8")
    assert f"This statement is for meshpacs {__version__}," in statement
