"""The page docs/commands.md, made of the texts that `--help` shows.

It reads click's objects instead of their printed help, which depends on the terminal's width.
"""

import inspect
import re
import textwrap
from collections.abc import Iterator

import click

from meshpacs.cli.main import command_groups, meshpacs
from meshpacs.cli.options import CommandWithOthers

WIDTH = 120

COMMON_OPTIONS = ("--json", "--home")
"""The introduction explains these. A command's usage line says which of them it accepts."""

INTRODUCTION = """\
This page explains every command and option of `meshpacs`. `meshpacs COMMAND --help` prints the same
text in a terminal. The [simulator](simulator.md) has its own command, `meshpacs-sim`.

Most commands accept two common options, as their usage lines show:

- `--json`: Print a [JSON document](json-output.md) for scripts.
- `--home DIRECTORY`: The node's data directory. The default is `$MESHPACS_HOME`, then your own
  node, then the system service.

`AE` is a listed AE title, `TITLE@HOST:PORT`, or `HOST:PORT` with `--called`. Port 0 means any free
port, and IPv6 addresses are written in brackets. See also the
[spellings of values](typed-values.md) and the [exit codes](admin-api.md#exit-codes-and-errors)."""

MARKED_UP = re.compile(
    r"`meshpacs help (?P<page>[a-z][\w-]*)`"
    r"|(?P<code>`[^`]+`)"
    r"|(?P<option>(?<![\w-])--[a-z][\w-]*)"
    r"|[\\`*<>&~\[\]]|\b_|_\b"
)
"""The parts of a help text that get markup, and the characters that Markdown would misread."""


def lines() -> Iterator[str]:
    """The whole page: each group of `meshpacs --help` with an index, and then its commands."""
    yield from ("# Commands", "", INTRODUCTION)
    for group, commands in command_groups().items():
        yield from ("", f"## {group}", "")
        yield from (f"- [`{name}`](#{name}): {_markdown(summary)}" for name, summary in commands)
        for name, _ in commands:
            for block in _blocks(_subcommand(meshpacs, name), name):
                yield from ("", block)


def _subcommand(group: click.Group, name: str) -> click.Command:
    command = group.get_command(click.Context(group), name)
    assert command is not None, name
    return command


def _blocks(command: click.Command, path: str) -> Iterator[str]:
    """The heading, usage, description and options of a command, then those of its subcommands."""
    if command.hidden:
        return
    context = click.Context(command)
    options = [
        each for each in command.params if isinstance(each, click.Option) and not each.hidden
    ]
    common = [each for each in options if each.opts[0] in COMMON_OPTIONS]
    own = [each for each in options if each not in common]

    yield f"#### {path}" if " " in path else f"### {path}"
    if not isinstance(command, click.Group):
        usage = [piece for each in command.params for piece in each.get_usage_pieces(context)]
        if own:
            usage.append("[OPTIONS]")
        usage += (f"[{_spelling(each, context)}]" for each in common)
        yield f"Usage: `meshpacs {' '.join((path, *usage))}`"
    yield from _paragraphs(command.help or "")
    if own:
        yield "\n".join(_option_item(each, context) for each in own)

    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from _blocks(_subcommand(command, name), f"{path} {name}")
    elif isinstance(command, CommandWithOthers):
        for other in command.others:
            yield from _blocks(other, f"{path} {other.name}")


def _paragraphs(help_text: str) -> Iterator[str]:
    """Prose is wrapped. Examples, which are indented or follow click's backspace, become code."""
    for paragraph in inspect.cleandoc(help_text).split("\n\n"):
        if paragraph.startswith((" ", "\b")):
            example = textwrap.dedent(paragraph.split("\b\n")[-1])
            yield textwrap.indent(example, "    ")
        else:
            yield wrapped(_markdown(paragraph))


def _spelling(option: click.Option, context: click.Context) -> str:
    names = " / ".join((*option.opts, *option.secondary_opts))
    if option.is_flag or option.count:
        return names
    return f"{names} {option.make_metavar(context).removesuffix(' RANGE')}"


def _option_item(option: click.Option, context: click.Context) -> str:
    assert option.help, f"{option.opts[0]} of `{context.command.name}` needs a help text."
    sentences = [_markdown(option.help)]
    extra = option.get_help_extra(context)
    if option.required:
        sentences.append("Required.")
    if "default" in extra:
        sentences.append(f"Default: `{extra['default']}`.")
    if "range" in extra:
        sentences.append(f"Range: `{extra['range']}`.")
    if option.multiple and "repeat" not in option.help.lower():
        sentences.append("Can be repeated.")
    return wrapped(f"- `{_spelling(option, context)}`: {' '.join(sentences)}", indent="  ")


def _markdown(text: str) -> str:
    """A plain text as one line of Markdown."""

    def marked_up(match: re.Match[str]) -> str:
        if match["code"]:
            return match["code"]
        if match["page"]:
            return f"[{match[0]}]({match['page']}.md)"
        if match["option"]:
            return f"`{match['option']}`"
        return "\\" + match[0]

    return MARKED_UP.sub(marked_up, " ".join(text.split()))


def wrapped(text: str, indent: str = "") -> str:
    """Break lines only before a letter or code, since "1." or "-" would begin a list."""
    first, *pieces = re.split(r" (?=[A-Za-z`])", text)
    rows = [first]
    for piece in pieces:
        if len(rows[-1]) + len(piece) < WIDTH:
            rows[-1] += f" {piece}"
        else:
            rows.append(indent + piece)
    return "\n".join(rows)
