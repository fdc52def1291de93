"""The shell of all commands: `--json`, `--home`, safe output and the exit code.

A command is a generator. It does its work, yields one `Answer`, and then the lines that say the
same to a user:

    @node_command()
    def restart(home: Home) -> Output:
        restart_node(home)
        yield Answer({"restarted": True})
        yield "The node has restarted."

With `--json` the command is not continued after its `Answer`, so it must change nothing there.
Of the lines before its `Answer`, only warnings are printed then.
"""

from collections.abc import Callable, Generator
from contextlib import closing
from functools import wraps
from typing import Any, NamedTuple

import click

from meshpacs.admin_client.run_as_service import act_for_caller
from meshpacs.cli.options import home_option, home_option_of_caller
from meshpacs.cli.output import Json, Line, Printable, print_json, print_lines, warning
from meshpacs.cli.typed_options import say_readings
from meshpacs.node.core.home import Home


class Answer(NamedTuple):
    """The result of a command for scripts: its JSON document and its exit code."""

    document: Json
    incomplete: object = False
    """Whether the result is incomplete: any truthy value makes the exit code 1."""
    code: int = 0
    """An exit code that takes precedence, unless it is 0."""


Output = Generator[Answer | Printable, None, None]


Function = Callable[..., Output]


def _shell(function: Function) -> Callable[..., int]:

    @click.option(
        "--json",
        "as_json",
        is_flag=True,
        help="Print a JSON document for scripts (`meshpacs help json-output`).",
    )
    @wraps(function)
    def command(*, as_json: bool, **options: Any) -> int:
        answer = None
        say_readings()
        with closing(function(**options)) as output:
            for item in output:
                if isinstance(item, Answer):
                    answer = item
                    if as_json:
                        print_json(answer.document)
                        break
                elif not as_json or (isinstance(item, Line) and item.err):
                    print_lines(item)
        assert answer is not None, f"{function.__name__} has yielded no Answer"
        return answer.code or int(bool(answer.incomplete))

    return command


def upgrade_if_needed(home: Home) -> None:
    """Upgrade the home of an earlier release, before a command uses its files."""
    if home.has_node and home.needs_upgrade:
        from meshpacs.node.core.logs import set_up_logs
        from meshpacs.upgrades.steps import upgrade  # imports the whole node

        set_up_logs("warning", "auto")
        upgrade(home)
        print_lines(warning(f"Upgraded {home.folder}. Earlier versions refuse it from now on."))


def _with_existing_node(function: Function) -> Function:
    @wraps(function)
    def command(home: Home, **options: Any) -> Output:
        home.require_node()
        upgrade_if_needed(home)
        act_for_caller()
        return function(home=home, **options)

    return home_option(command)


class Shell(NamedTuple):
    """A decorator that takes the place of `click.command`, or of a group's `command`."""

    add_home: Callable[[Function], Function]

    def __call__(
        self,
        group: click.Group | None = None,
        name: str | None = None,
        cls: type[click.Command] = click.Command,
        **settings: Any,
    ) -> Callable[[Function], click.Command]:
        def declare(function: Function) -> click.Command:
            command = click.command(name, cls, **settings)(function)
            shell = click.command(_shell(self.add_home(function)))
            command.callback = shell.callback
            command.params += shell.params  # `--help` shows them last
            if group is not None:
                group.add_command(command)
            return command

        return declare


json_command = Shell(lambda function: function)
"""Makes a command that needs no home."""

node_command = Shell(home_option)
"""Makes a command that gets a `home`. For a service's home, it runs as the service's user."""

home_command = Shell(_with_existing_node)
"""Makes a `node_command` that uses the files of an existing node, which need not be running. The
audit log names the caller for its changes."""

caller_command = Shell(home_option_of_caller)
"""Makes a command that gets a `home`, and runs as the caller, whose files it uses."""
