"""The steps for the viewer's description, the sent alerts, and *To do*."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

from meshpacs.common.disk import write_durably
from meshpacs.common.json_file import JsonFile
from meshpacs.node.core.home import Home
from meshpacs.node.corrections.dismissals import StoredDismissals
from meshpacs.upgrades.databases import select, tables
from meshpacs.web.viewer_package import TESTED


def add_viewer_digest(home: Home) -> None:
    """Releases up to 0.3.0 knew a tested viewer by its version alone."""
    path = home.viewer / "viewer.json"
    if (viewer := _read(path, dict)) and "sha512" not in viewer:
        _write(path, viewer | {"sha512": TESTED.get(str(viewer.get("version")), "")})


def drop_alerts_without_key(home: Home) -> None:
    """Releases up to 0.3.0 stored no problem's identity. Those that last are sent once more."""
    alerts = _read(home.notified, list)
    kept = [alert for alert in alerts if isinstance(alert, dict) and alert.get("key")]
    if kept != alerts:
        _write(home.notified, kept)


def note_time_of_update(home: Home) -> None:
    """Releases up to 0.9.0 let items leave *To do*. Those that come back are listed as one."""
    if not home.dismissed_items.exists():
        last = "SELECT arrived_us + 1 FROM instances WHERE own ORDER BY instance DESC LIMIT 1"
        arrivals = select(home.index, last) if "instances" in tables(home.index) else ()
        file = JsonFile(home.dismissed_items, StoredDismissals)
        file.write(StoredDismissals(updated_us=max(arrivals, default=0)))


def _read(path: Path, kind: type) -> Any:
    """The document in a file; an empty one if the file is missing, damaged or of another kind."""
    with suppress(OSError, ValueError, RecursionError):
        if isinstance(document := json.loads(path.read_bytes()), kind):
            return document
    return kind()


def _write(path: Path, document: object) -> None:
    write_durably(path, json.dumps(document, ensure_ascii=False, indent=1).encode())
