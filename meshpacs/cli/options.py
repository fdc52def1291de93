"""Options that several commands share."""

import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import click

from meshpacs.admin_client.run_as_service import continue_as, other_owner
from meshpacs.cli.main import HOME_HELP
from meshpacs.cli.typed_options import LIST, WORDS
from meshpacs.node.core.home import Home, locate, select

Command = TypeVar("Command", bound=Callable[..., Any])

LEVELS = click.Choice(["patient", "study", "series", "image"], case_sensitive=False)


FOLDER = click.Path(path_type=Path, file_okay=False)

yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")

if_missing_option = click.option(
    "--if-missing", is_flag=True, help="If it already exists, change nothing and exit with 0."
)


class CommandWithOthers(click.Command):
    """A command that delegates to another command if the first argument is that one's name."""

    def __init__(self, *arguments: Any, others: tuple[click.Command, ...], **options: Any) -> None:
        """The names of `others` must never be valid as this command's first argument."""
        super().__init__(*arguments, **options)
        self.others = others

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        """Read the arguments for this command, or for another one."""
        for command in self.others:
            if args[:1] == [command.name]:
                name = f"{info_name} {command.name}"
                return command.make_context(name, args[1:], parent, **extra)
        return super().make_context(info_name, args, parent, **extra)


def add_options(command: Command, *options: Callable[[Command], Command]) -> Command:
    """Add options and arguments to a command, in the order in which `--help` shows them."""
    for option in reversed(options):
        command = option(command)
    return command


def home_option(command: Command) -> Command:
    """Add `--home`; it overrides the one before the command's name.

    If the home belongs to the user of this host's service, that user runs the command.
    """

    def chosen(ctx: click.Context, option: click.Parameter, value: Path | None) -> Home:
        home = _chosen_home(ctx, option, value)
        # Shell completion also calls this, and the Tab key must never start sudo.
        if not ctx.resilient_parsing and (owner := other_owner(home.folder)) is not None:
            continue_as(owner, home.folder, sys.argv[1:])
        return home

    return click.option("--home", type=FOLDER, callback=chosen, help=HOME_HELP)(command)


def home_option_of_caller(command: Command) -> Command:
    """Like `home_option`, for a command that uses the caller's files, and so runs as the caller."""
    return click.option("--home", type=FOLDER, callback=_chosen_home, help=HOME_HELP)(command)


def _chosen_home(ctx: click.Context, _option: click.Parameter, value: Path | None) -> Home:
    folder = value if value is not None else ctx.find_root().obj
    select(folder)
    return Home(locate(folder))


def address_options(command: Command) -> Command:
    """Add the options that say where the node listens and what it is called."""
    port = click.IntRange(0, 65535)
    return add_options(
        command,
        click.option(
            "--mesh-listen",
            multiple=True,
            callback=WORDS,
            metavar="HOST:PORT",
            help="Where other clinics' nodes connect. 0.0.0.0:7117 accepts them from every "
            "network. Default: port 7117, from this host only.",
        ),
        click.option(
            "--advertise",
            multiple=True,
            callback=WORDS,
            metavar="HOST:PORT",
            help="The address that other clinics use, if it differs, for example behind a router.",
        ),
        click.option(
            "--http-listen",
            metavar="HOST:PORT",
            help="Where the meshpacs commands connect. Default: 127.0.0.1:7118.",
        ),
        click.option(
            "--web-listen",
            metavar="HOST:PORT",
            help="Where browsers and DICOMweb clients connect. Default: 127.0.0.1:8117.",
        ),
        click.option(
            "--dicom-listen",
            multiple=True,
            callback=WORDS,
            metavar="HOST:PORT",
            help="Where modalities and workstations connect. 0.0.0.0:11112 accepts them from "
            "every network. Default: port 11112, from this host only.",
        ),
        click.option(
            "--dicom-port",
            type=port,
            metavar="PORT",
            help="Accept DICOM on this port, from this host only.",
        ),
        click.option(
            "--dicom-tls-listen",
            multiple=True,
            callback=WORDS,
            metavar="HOST:PORT",
            help="Where DICOM clients connect over TLS, usually 0.0.0.0:2762. Default: nowhere.",
        ),
        click.option(
            "--dicom-tls-port",
            type=port,
            metavar="PORT",
            help="Accept DICOM over TLS on this port, from this host only.",
        ),
        click.option("--no-plain-dicom", is_flag=True, help="Accept DICOM only over TLS."),
        click.option(
            "--ae-title",
            "ae_titles",
            multiple=True,
            callback=LIST,
            metavar="TITLE",
            help="AE title of this node, as entered at modalities. Default: MESHPACS.",
        ),
    )


def config_fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that were given, as fields of `Config`.

    The options are named after those fields.
    """
    fields = {name: value for name, value in options.items() if value not in (None, ())}
    for name in ("dicom", "dicom_tls"):
        if (port := fields.pop(f"{name}_port", None)) is not None:
            fields[f"{name}_listen"] = (*options[f"{name}_listen"], f"127.0.0.1:{port}")
    if fields.pop("no_plain_dicom"):
        if "dicom_listen" in fields:
            raise click.UsageError(
                "--no-plain-dicom cannot be combined with --dicom-listen or --dicom-port."
            )
        fields["dicom_listen"] = ()
    return fields


keep_option = click.option(
    "--keep",
    is_flag=True,
    help="If a clinic is absent, repeat the search when it is back, and fetch the studies "
    "found. `meshpacs kept` lists these searches.",
)

KEPT = (
    "The search is kept: the node fetches its studies when it can reach them. See `meshpacs kept`."
)


def check_keep(*, keep: bool, emergency: str | None) -> None:
    if keep and emergency is not None:
        raise click.UsageError("A search with emergency access cannot be kept.")
