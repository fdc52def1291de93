"""Finds the manual of this release, for "Help" on the page and for `meshpacs help`.

A wheel has the manual inside the package, in the layout of the repository. A clone reads its own
files. A message cites a page as the command that shows it, such as `meshpacs help disks`.
"""

import re
from pathlib import Path

INDEX = "index"
"""The name of the page that lists all others."""

PAGES_OUTSIDE_DOCS = ("CHANGES.md", "CONTRIBUTING.md")

ALIASES = {
    "special-cases": "troubleshooting",
}
"""Names of pages that a release had, each with the page that is shown instead."""

_PACKAGE = Path(__file__).parents[1]
ROOT = _PACKAGE / "manual" if (_PACKAGE / "manual").is_dir() else _PACKAGE.parent


def manual_pages() -> dict[str, Path]:
    """The Markdown file of each page, by the page's name."""
    files = [*sorted(ROOT.glob("docs/*.md")), *(ROOT / name for name in PAGES_OUTSIDE_DOCS)]
    return {page_name(file.name): file for file in files}


def find_page(link: str) -> Path | None:
    """The Markdown file of the page that a name, an alias or a link means."""
    name = page_name(link)
    return manual_pages().get(ALIASES.get(name, name))


def manual_pictures() -> dict[str, Path]:
    """The file of each picture, by its file name."""
    return {file.name: file for file in ROOT.glob("docs/pictures/*")}


def page_name(link: str) -> str:
    """The name of the page to which a link leads: `disks` for `docs/disks.md#encryption`."""
    name = Path(link.partition("#")[0]).stem.lower()
    return INDEX if name == "readme" else name


def anchor_of(heading: str, separator: str = "-") -> str:
    """The anchor that GitHub makes of a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", separator)
