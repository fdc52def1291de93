"""Small npm packages in the form of the OHIF viewer's."""

import hashlib
import io
import tarfile
from base64 import b64encode
from pathlib import Path

from meshpacs.web import viewer_package

INDEX = b"<html><script>one()</script><script src='/app.js'></script></html>"

FILES = {
    "package/package.json": b'{"name": "@ohif/app", "version": "3.99.0"}',
    "package/LICENSE": b"its licence",
    "package/dist/index.html": INDEX,
    "package/dist/app.js": b"two()",
    "package/dist/app-config.js": b"its own configuration",
    "package/dist/ort/decoder.wasm": b"\0asm",
}


def npm_package(file: Path, files: dict[str, bytes] | None = None) -> Path:
    """Write a package with these files."""
    with tarfile.open(file, "w:gz") as archive:
        for name, content in (files or FILES).items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return file


def version_of(folder: Path, version: str) -> Path:
    """Write the package of a version, whose script is the version."""
    own = {"package/package.json": f'{{"version": "{version}"}}', "package/dist/app.js": version}
    return npm_package(folder / f"{version}.tgz", FILES | {k: v.encode() for k, v in own.items()})


def release_with(monkeypatch, folder: Path, version: str, *, bundled: bool = False) -> Path:
    """Update to a meshpacs that was tested with this version, and return its package."""
    package = version_of(folder, version)
    digest = b64encode(hashlib.sha512(package.read_bytes()).digest()).decode()
    monkeypatch.setattr(viewer_package, "TESTED", {**viewer_package.TESTED, version: digest})
    monkeypatch.setattr(viewer_package, "BUNDLED", folder / version / "share/meshpacs/viewer")
    if bundled:
        with package.open("rb") as file:
            viewer_package.unpack_viewer(file, viewer_package.BUNDLED)
    return package
