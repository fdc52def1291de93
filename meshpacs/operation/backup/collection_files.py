"""Finds the images of collections that a backup needs: those that no other node can send again.

They are a reader's own instances, such as segmentations, and a clinic's teaching cases. Fetched
studies come back from their sources, and a mere source can repeat its release.

The images are stored like any file of the home, and without their archive's index, which the
restored node builds from them. The next backup drops those that were withdrawn or erased. A node
that is restored from an older one deletes them when it learns of that decision.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from meshpacs.common.home_layout import SOURCE_ONLY, home_file
from meshpacs.node.core.home import Home

COLLECTION_ROWS = (Home.collection_images, Home.collection_images_aside)


def collection_files(home: Home) -> list[Path]:
    """The files, oldest first.

    A restore writes them in this order, from which a new index learns the newest of duplicate
    instances.
    """
    times = {}
    for row in COLLECTION_ROWS:
        for path in home.folder.glob(row.name):
            collection = home.collections / path.relative_to(home.collections).parts[0]
            with suppress(FileNotFoundError):  # withdrawn meanwhile
                if not (collection / SOURCE_ONLY).exists():
                    times[path] = path.stat().st_mtime_ns
    return sorted(times, key=times.__getitem__)


def count_collection_files(names: Iterable[str]) -> int:
    """How many of these paths in a home are `collection_files`."""
    return sum(home_file(name) in COLLECTION_ROWS for name in names)
