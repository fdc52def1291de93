"""The `meshpacs` command: finds the file of a subcommand, and turns errors into exit codes.

A file in `commands/` declares its commands, each with its group and line in `meshpacs --help`:

    COMMANDS = {"Node": {"up": "Run the node.", "down": "Stop the node."}}

This literal is read from the source. Only the file of the command that runs is imported, so that
commands start quickly.
"""

import ast
import importlib
import os
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

import click

from meshpacs import __version__
from meshpacs.common.errors import MeshError, only_fault

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

FAILED = 2
"""The exit code of a command that failed or was refused. 1 is an incomplete result, 0 success."""

INTERRUPTED = 130
"""128 + SIGINT, as in shells."""

GROUPS = (
    "Node",
    "Mesh",
    "Studies",
    "Patients and corrections",
    "Privacy and retention",
    "Research and teaching",
    "Modalities and users",
    "Monitoring and backup",
)
"""The order of groups in `meshpacs --help`. Any other group follows these."""

FIRST_STEPS = (
    "setup", "init", "import", "user", "up", "down",
    "status", "health",
    "invite", "config", "join", "find", "fetch", "help",
)  # fmt: skip
"""The README's commands, and the checks. `meshpacs --help` lists them before the groups."""

HOME_HELP = (
    "The node's data directory. Default: $MESHPACS_HOME, a folder in your user "
    "data, or that of this host's service."
)


class Declaration(NamedTuple):
    """A command, as its file declares it."""

    name: str
    module: str
    group: str
    summary: str


def declared_commands(wanted: str = "") -> Iterator[Declaration]:
    """Yield all commands, first those of the files that have `wanted` in their names."""
    folder = Path(__file__).parent / "commands"
    for name in sorted(os.listdir(folder), key=lambda name: (wanted not in name, name)):  # noqa: PTH208
        file = name if name.endswith(".py") else f"{name}/group.py"
        source = (folder / file).read_text(encoding="utf-8") if (folder / file).is_file() else ""
        if literal := re.search(r"^COMMANDS = (\{.*?\})\n\n", source, re.MULTILINE | re.DOTALL):
            module = file.removesuffix(".py").replace("/", ".")
            for group, summaries in ast.literal_eval(literal[1]).items():
                yield from (
                    Declaration(command, module, group, summaries[command]) for command in summaries
                )


class LazyGroup(click.Group):
    """Imports the file of a command when it is run or its own help is shown."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands, group by group."""
        del ctx
        return [name for group in command_groups().values() for name, _ in group]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a command."""
        del ctx
        declared = next(
            (command for command in declared_commands(cmd_name) if command.name == cmd_name), None
        )
        if declared is None:
            return None
        module = importlib.import_module(f"meshpacs.cli.commands.{declared.module}")
        is_reserved = cmd_name in ("import", "help")  # by Python
        command = module.__dict__[f"{cmd_name}_" if is_reserved else cmd_name.replace("-", "_")]
        assert isinstance(command, click.Command)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. An unknown name, also that of a subcommand, gets a hint."""
        inner = ctx
        for name in () if ctx.resilient_parsing else args:
            if name.startswith("-") or not isinstance(group := inner.command, click.Group):
                break
            if (command := group.get_command(inner, name)) is None:
                from meshpacs.cli.command_hints import unknown_command

                raise unknown_command(inner, group, name)
            inner = click.Context(command, inner, name)
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list["CompletionItem"]:
        """Complete the name of a command or option without importing any command."""
        from click.shell_completion import CompletionItem

        commands = (
            command for command in declared_commands() if command.name.startswith(incomplete)
        )
        names = [CompletionItem(command.name, help=command.summary) for command in commands]
        return names + click.Command.shell_complete(self, ctx, incomplete)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the groups of commands without importing any."""
        del ctx
        sections = {"First steps": list(FIRST_STEPS)}
        summaries: dict[str, str] = {}
        for group, commands in command_groups().items():
            sections[group] = [name for name, _ in commands if name not in FIRST_STEPS]
            summaries.update(commands)
        width = max(map(len, summaries))
        for title, names in sections.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in names])


def command_groups() -> dict[str, list[tuple[str, str]]]:
    """Names and summaries of the commands in each group."""
    groups: dict[str, list[tuple[str, str]]] = {group: [] for group in GROUPS}
    for declared in declared_commands():
        groups.setdefault(declared.group, []).append((declared.name, declared.summary))
    return groups


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="meshpacs")
@click.option("--home", type=click.Path(path_type=Path, file_okay=False), help=HOME_HELP)
@click.pass_context
def meshpacs(ctx: click.Context, home: Path | None) -> None:
    """Store a clinic's DICOM studies, and search and fetch those of other clinics.

    `meshpacs COMMAND --help` explains a command, and `meshpacs help` has the manual.
    """
    ctx.obj = home


def run(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code; print expected errors without a traceback."""
    as_json = "--json" in (arguments if arguments is not None else sys.argv)
    try:
        result: Any = meshpacs.main(args=arguments, prog_name="meshpacs", standalone_mode=False)
    except (click.Abort, KeyboardInterrupt) as error:
        # click turns Ctrl-C into `Abort`, as it does a question that was answered with no.
        if isinstance(cause := error.__cause__ or error, KeyboardInterrupt):
            _print_error(" ".join(("Interrupted.", *getattr(cause, "__notes__", ()))))
        return INTERRUPTED
    except click.ClickException as error:
        error.show()
        if as_json:
            context = error.ctx if isinstance(error, click.UsageError) else None
            path = context.command_path if context else "meshpacs"
            _print_json_error(error.format_message(), f"See `{path} --help`.")
        return FAILED
    except (MeshError, BaseExceptionGroup) as error:
        if isinstance(error, BaseExceptionGroup) and error.subgroup(KeyboardInterrupt):
            _print_error("Interrupted.")  # within a nursery
            return INTERRUPTED
        fault = only_fault(error)
        if fault is None:
            raise
        _print_error(f"meshpacs: {fault.what}", "red")
        if fault.mend:
            _print_error(f"  {fault.mend}")
        if as_json:
            _print_json_error(fault.what, fault.mend)
        return FAILED
    return result if isinstance(result, int) else 0


def _print_error(words: str, style: str = "") -> None:
    from meshpacs.cli.output import print_lines, warning

    print_lines(warning(words, style))


def _print_json_error(what: str, mend: str) -> None:
    import json

    from meshpacs.node.core.home import typable

    click.echo(json.dumps({"error": {"what": typable(what), "mend": typable(mend)}}))


def main() -> NoReturn:
    """Run the installed program."""
    for stream in (sys.stdout, sys.stderr):
        # A terminal's character set may lack letters of patients' names: escape them.
        if hasattr(stream, "reconfigure"):
            # Windows would write files and pipes in a local code page; JSON is in UTF-8.
            encoding = "utf-8" if sys.platform == "win32" else None
            stream.reconfigure(encoding=encoding, errors="backslashreplace")
    code = run()
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        # As in `meshpacs find | head`. Without this, Python reports an error at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    sys.exit(code)
