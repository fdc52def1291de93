"""`meshpacs help`: shows the manual in the terminal, even if the node does not start."""

import re
from difflib import get_close_matches

import click

from meshpacs.cli.main import meshpacs
from meshpacs.common.errors import LocalFault
from meshpacs.common.manual import INDEX, find_page, manual_pages, page_name

COMMANDS = {"Node": {"help": "Read the manual."}}


@click.command("help")
@click.argument("words", metavar="[PAGE]", nargs=-1)
@click.option("--home", hidden=True, expose_value=False)  # every command accepts it
def help_(words: tuple[str, ...]) -> None:
    """Show a PAGE of the manual, or list all pages.

    The name of a command shows that command's options. Help on the web page has the same manual
    with its pictures.

    Example: meshpacs help troubleshooting
    """
    name = page_name("-".join(words))
    if not words:
        _list_pages()
    elif page := find_page(name):
        click.echo_via_pager(page.read_text(encoding="utf-8"))
    elif meshpacs.get_command(click.get_current_context(), words[0]):
        meshpacs.main([*words, "--help"], prog_name="meshpacs", standalone_mode=False)
    else:
        pages = manual_pages()
        similar = [known for known in pages if name in known] or get_close_matches(name, pages)
        guess = f"Did you mean `meshpacs help {similar[0]}`? " if similar else ""
        raise LocalFault(
            f"The manual has no page {' '.join(words)!r}.", f"{guess}`meshpacs help` lists all."
        )


def _list_pages() -> None:
    """List the pages in the order of the manual's index, and then those that it lacks."""
    pages = manual_pages()
    links = re.findall(r"\]\((.*?)\)", pages.pop(INDEX).read_text(encoding="utf-8"))
    rows = []
    for name in dict.fromkeys([*map(page_name, links), *pages]):
        if name in pages:
            lines = pages[name].read_text(encoding="utf-8").splitlines()
            title = next(line for line in lines if line.startswith("# "))
            rows.append((name, title.removeprefix("# ")))
    formatter = click.HelpFormatter()
    with formatter.section("Pages of the manual"):
        formatter.write_dl(rows)
    click.echo(formatter.getvalue())
    click.echo("`meshpacs help PAGE` shows a page, and `meshpacs --help` lists the commands.")
