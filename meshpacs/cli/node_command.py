"""The shell of all commands: `--json`, `--home`, safe output and the exit code.

A command is a generator. It does its work, yields one `Answer`, and then the lines that say the
same to a user:

    @click.command()
    @node_command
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

from meshpacs.cli.options import home_option, home_option_of_caller
from meshpacs.cli.output import Json, Line, Printable, print_json, print_lines
from meshpacs.cli.run_as_service import act_for_caller
from meshpacs.node.core.home import Home


class Answer(NamedTuple):
    """The result of a command for scripts: its JSON document and its exit code."""

    document: Json
    incomplete: object = False
    """If this is true, or not empty, the exit code is 1."""
    code: int = 0
    """An exit code that takes precedence, unless it is 0."""


Output = Generator[Answer | Printable, None, None]


def json_command(function: Callable[..., Output]) -> Callable[..., int]:
    """Make a command that has no home. It must be the innermost decorator."""

    @click.option(
        "--json",
        "as_json",
        is_flag=True,
        help="Print a JSON document for scripts (docs/admin-api.md).",
    )
    @wraps(function)
    def command(*, as_json: bool, **options: Any) -> int:
        answer = None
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


def node_command(function: Callable[..., Output]) -> Callable[..., int]:
    """Make a command that gets a `home`. For the home of a service, that user runs it."""
    return json_command(home_option(function))


def home_command(function: Callable[..., Output]) -> Callable[..., int]:
    """Make a `node_command` that uses the files of an existing node, which need not be running.

    The audit log names the caller for its changes.
    """

    @wraps(function)
    def command(home: Home, **options: Any) -> Output:
        home.require_node()
        act_for_caller()
        return function(home=home, **options)

    return node_command(command)


def caller_command(function: Callable[..., Output]) -> Callable[..., int]:
    """Make a command that gets a `home`, and runs as the caller, whose files it uses."""
    return json_command(home_option_of_caller(function))
