"""The command `meshpacs-sim`.

A command's file is only imported when that command runs, so `--help` is quick and also works
without the libraries of the extra `sim`.
"""

import gc
import importlib
import importlib.util
import os
import sys
from collections.abc import Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import Any, NoReturn

import click

from meshpacs import __version__
from meshpacs.common.errors import MeshError

BROKEN = 2
"""Exit code for invalid input and failures. Code 1 is for results that fail their check."""

INTERRUPTED = 130
"""Exit code after Ctrl-C: 128 + SIGINT, as in shells."""

COMMANDS = {
    "new": ("scenario", "List the scenarios that come with meshpacs-sim, or copy one."),
    "describe": ("scenario", "Describe a scenario in words."),
    "graph": ("scenario", "Print degrees, path lengths and clustering of a scenario's mesh."),
    "churn": ("scenario", "Print how long a scenario's nodes are online."),
    "run": ("run_sweep", "Run a scenario once."),
    "sweep": ("run_sweep", "Run a scenario with several values and seeds, and compare them."),
    "table": ("table", "Write the results of a whole sweep as one table."),
    "plot": ("report_plot_reproduce", "Plot results."),
    "report": ("report_plot_reproduce", "Write an HTML page about results."),
    "plan": ("plan", "Compute which priors clinics can fetch, and the bandwidth that they use."),
    "reproduce": ("report_plot_reproduce", "Recompute published results."),
    "keys": ("scenario", "List all keys of scenario files."),
}
"""The file and the help text of each command. A new command is a line here and a function there."""

EXTRA = ("matplotlib", "networkx", "numba", "numpy", "pyarrow", "scipy")
"""Packages of the extra `sim`."""


class LazyGroup(click.Group):
    """Imports a command's file when the command runs or shows its help."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        """The names in the order of `COMMANDS`."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002
        """Import a command, if the packages that it needs are installed."""
        if cmd_name not in COMMANDS:
            return None
        if any(importlib.util.find_spec(name) is None for name in EXTRA):
            raise click.ClickException(
                'this needs the simulator\'s libraries: pip install "meshpacs[sim]"'
            )
        is_first = "meshpacs_sim.lab" not in sys.modules
        module = importlib.import_module(f"meshpacs_sim.cli.{COMMANDS[cmd_name][0]}")
        if is_first:
            gc.freeze()  # or the collector would scan all modules again, also at the exit
        command = module.__dict__[cmd_name]
        assert isinstance(command, click.Command)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. An unknown name gets a hint."""
        if args[0] not in COMMANDS and not ctx.resilient_parsing:
            for meant in get_close_matches(args[0], COMMANDS, n=1):
                ctx.fail(f"No such command {args[0]!r}. Did you mean `meshpacs-sim {meant}`?")
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        """List the commands without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, text) in COMMANDS.items()])


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="meshpacs-sim")
def meshpacs_sim() -> None:
    """Simulate meshes of meshpacs nodes and other search strategies.

    \b
    A first answer, from an example:
      meshpacs-sim sweep rare-studies --set search.ttl=1,2,3
    """  # noqa: D301 - click needs the backspace


def run(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. Expected errors are printed without a traceback."""
    try:
        result: Any = meshpacs_sim.main(arguments, prog_name="meshpacs-sim", standalone_mode=False)
    except click.ClickException as error:
        error.show()
        return BROKEN
    except (click.Abort, KeyboardInterrupt):
        click.echo("interrupted", err=True)
        return INTERRUPTED
    except MeshError as error:
        click.secho(f"meshpacs-sim: {error.what}", err=True, fg="red")
        if error.mend:
            click.echo(f"  {error.mend}", err=True)
        return BROKEN
    return result if isinstance(result, int) else 0


def main() -> NoReturn:
    """Run the command line of this process."""
    for stream in (sys.stdout, sys.stderr):
        if hasattr(stream, "reconfigure"):
            stream.reconfigure(errors="backslashreplace")
    # Scenarios can name classes of modules in the current folder, as with `python -m`.
    sys.path.append(str(Path.cwd()))
    code = run()
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        # `meshpacs-sim keys | head` is not an error. Python would report the closed pipe at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    sys.exit(code)
