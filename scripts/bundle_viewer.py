"""Puts the tested version of the OHIF viewer beside the meshpacs that this Python has installed.

    PYTHON scripts/bundle_viewer.py         gets its package with npm
    PYTHON scripts/bundle_viewer.py FILE    takes this package
    PYTHON scripts/bundle_viewer.py none    does nothing

The Debian package and the container are built with it. It refuses a package with another digest.
The viewer's licence ends up in `share/meshpacs/viewer/LICENSE`, and in the package's `copyright`.
"""

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from meshpacs.common.errors import LocalFault
from meshpacs.web import viewer_package


def download(folder: str) -> Path:
    """Get the package, without running any of its scripts."""
    name = f"@ohif/app@{viewer_package.tested_version()}"
    npm = [shutil.which("npm") or "", "pack", "--ignore-scripts", "--loglevel=error", name]
    if not npm[0] or subprocess.run(npm, cwd=folder, stdout=sys.stderr, check=False).returncode:
        sys.exit(f"Cannot get {name} with npm. Install npm, or set OHIF to the file or to none.")
    return next(Path(folder).glob("*.tgz"))


def main(source: str = "") -> None:
    """Unpack the viewer, readable for the service's user."""
    if source == "none":
        return
    folder = viewer_package.BUNDLED
    with TemporaryDirectory() as temporary:
        package = Path(source) if source else download(temporary)
        try:
            with package.open("rb") as file:
                viewer_package.unpack_viewer(file, folder)
        except LocalFault as fault:
            sys.exit(f"{package}: {fault.what} See docs/install.md for the tested package.")
        except OSError as error:
            sys.exit(str(error))
    for path in (folder.parents[1], folder.parent, folder, *folder.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)


if __name__ == "__main__":
    main(*sys.argv[1:])
