"""`meshpacs viewer`: adds the OHIF viewer to the web page."""

from pathlib import Path

import click

from meshpacs.cli.node_command import Answer, Output, home_command
from meshpacs.node.core.home import Home

COMMANDS = {"Modalities and users": {"viewer": "Add the OHIF viewer to the web page."}}


@click.group()
def viewer() -> None:
    """Add the OHIF viewer to the web page."""


@home_command(viewer)
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.option("--untried", is_flag=True, help="Accept a version that was not tested with meshpacs.")
def add(file: Path, *, untried: bool, home: Home) -> Output:
    """Add the viewer from its npm package FILE, replacing the current one.

        meshpacs viewer add ohif-app-*.tgz

    The page then has the button "Full viewer". The node need not be stopped. You can also upload
    the package on the web page, under Settings, Full viewer, which says where to get it.
    """
    from meshpacs.web.viewer_package import ViewerFiles, add_viewer

    added = add_viewer(home.viewer, file, untried=untried)
    yield Answer({"version": added.version})
    if (files := ViewerFiles(home.viewer)).uses_bundled and files.bundled:
        yield f"The page keeps OHIF {files.bundled.version}, which comes with meshpacs."
        yield "`meshpacs viewer remove` removes the added copy."
    else:
        yield f"The page has OHIF {added.version} as its full viewer."


@home_command(viewer)
def remove(home: Home) -> Output:
    """Remove the viewer that was added. One that comes with meshpacs stays."""
    from meshpacs.web.viewer_package import ViewerFiles, remove_viewer

    removed = remove_viewer(home.viewer)
    yield Answer({"removed": removed})
    if bundled := ViewerFiles(home.viewer).bundled:
        yield "The added viewer is removed." if removed else "No viewer was added."
        yield f"The page has OHIF {bundled.version}, which comes with meshpacs."
    else:
        yield "The full viewer is removed." if removed else "There is no full viewer."
