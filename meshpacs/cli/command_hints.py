"""Finds the command that was meant by a mistyped or guessed name."""

from difflib import get_close_matches

import click

GUESSES = {
    "up": "start run serve",
    "down": "stop shutdown",
    "find": "search query list ls",
    "fetch": "get pull download retrieve",
    "import": "add upload store",
    "delete": "remove rm",
    "init": "create new",
    "service": "install",
    "config": "settings configure",
    "peers": "members nodes clinics neighbours neighbors",
    "ping": "traceroute",
    "away": "holiday vacation",
    "status": "info",
    "health": "check doctor",
    "schedule": "worklist",
    "deidentify": "anonymise anonymize pseudonymise pseudonymize",
    "dicom ae": "ae modality modalities",
    "dicom echo": "echo",
    "echo": "ping",
    "dicom send": "send push",
    "list": "ls show",
    "add": "create new",
    "new": "create add init",
    "remove": "rm del delete uninstall",
    "cancel": "rm delete remove",
    "change": "edit set update password passwd",
    "help": "man manual docs",
    "--help": "help",
    "--version": "version",
}
"""For a command, the names that other programs have for it. An entry applies in every group that
has its first word as a command or option."""

ADVICE = {
    ("log", "logs"): "The node logs to the standard error of `meshpacs up`; for the service, run "
    "`journalctl -u meshpacs`. `meshpacs audit` shows who has accessed a study.",
    ("config get", "config show", "config list"): "`meshpacs config check` shows all settings.",
}
"""Hints for guessed commands that need more than another name."""

SIMILAR = 0.7
"""The similarity from which a name is suggested; `fnid` and `find` have 0.75."""


def unknown_command(ctx: click.Context, group: click.Group, typed: str) -> click.UsageError:
    """The error for a name that `group` does not have, with up to three suggestions."""
    names = group.list_commands(ctx)
    word = typed.casefold()
    guess = " ".join([*ctx.command_path.split()[1:], word])
    for guesses, advice in ADVICE.items():
        if guess in guesses:
            return click.UsageError(f"No such command {typed!r}. {advice}", ctx)
    known = {*names, *(flag for option in group.get_params(ctx) for flag in option.opts)}
    meant = (
        [
            it
            for it, guesses in GUESSES.items()
            if word in guesses.split() and it.split()[0] in known
        ]
        or [name for name in names if name.startswith(word)]
        or get_close_matches(word, names, cutoff=SIMILAR)
    )
    commands = " or ".join(f"`{ctx.command_path} {command}`" for command in meant[:3])
    hint = f" Did you mean {commands}?" if meant else ""
    return click.UsageError(f"No such command {typed!r}.{hint}", ctx)
