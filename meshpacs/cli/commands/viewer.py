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
@click.option("--untried", is_flag=True, help="Accept a version that was not tried with meshpacs.")
def add(file: Path, *, untried: bool, home: Home) -> Output:
    """Add the viewer from its npm package FILE, instead of the one that is there.

        npm pack @ohif/app
        meshpacs viewer add ohif-app-*.tgz

    The page then has the button "Full viewer". The node can stay up.
    """
    from meshpacs.web.viewer_package import add_viewer

    added = add_viewer(home.viewer, file, untried=untried)
    yield Answer({"version": added.version})
    yield f"The page has OHIF {added.version} as its full viewer."


@home_command(viewer)
def remove(home: Home) -> Output:
    """Remove the viewer from the page."""
    from meshpacs.web.viewer_package import remove_viewer

    removed = remove_viewer(home.viewer)
    yield Answer({"removed": removed})
    yield "The full viewer is removed." if removed else "There is no full viewer."
