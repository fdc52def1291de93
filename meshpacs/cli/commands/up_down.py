"""`meshpacs up`, `restart` and `down`: run the node in the foreground, and stop it."""

import atexit
import re
import signal
import time
from functools import partial
from typing import Any

import click

from meshpacs.admin_client.transport import Client, NodeNotRunning
from meshpacs.admin_client.wording import count_studies
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.node_imports import import_node
from meshpacs.cli.options import address_options, config_fields, home_option
from meshpacs.cli.output import Line
from meshpacs.cli.typed_options import say_readings
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.node.core.home import Home

COMMANDS = {
    "Node": {
        "up": "Run the node.",
        "restart": "Restart the running node, with changed settings.",
        "down": "Stop the node.",
    }
}

RESTART_S = 120.0
"""Seconds that `restart` waits."""

LAST_COPIES_S = 25.0
"""Seconds that `down` waits for the number of studies without a copy; the node takes at most 16."""

STOP_S = 25.0
"""Seconds that `down` then waits; a clean stop takes at most 20."""

POLL_S = 0.05
"""Seconds between two polls of whether the node has stopped."""


def _node_ids(
    _ctx: click.Context, _option: click.Parameter, values: tuple[str, ...]
) -> tuple[NodeId, ...]:
    for value in values:
        if not re.fullmatch("[0-9a-f]{64}", value):
            raise click.BadParameter(f"{value!r} is not a node id of 64 hexadecimal digits.")
    return tuple(NodeId(bytes.fromhex(value)) for value in values)


@click.command()
@address_options
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    help="The least important messages that are logged.",
)
@click.option(
    "--log-format",
    type=click.Choice(["auto", "console", "json"]),
    help="console is readable text, and json is for log collectors. auto chooses console in "
    "a terminal, and json otherwise.",
)
@click.option(
    "--only-neighbour",
    multiple=True,
    hidden=True,  # for measurements and tests, see docs/admin-api.md
    callback=_node_ids,
)
@home_option
def up(only_neighbour: tuple[NodeId, ...], home: Home, **options: Any) -> int:
    """Run the node until Ctrl-C or `meshpacs down`.

    Prints a line that begins with `ready` when it accepts connections. The log goes to standard
    error. Options given here override config.toml. `meshpacs help install` shows how to start the
    node at boot.
    """
    say_readings()
    import_node()
    import trio

    from meshpacs.common.logger import log
    from meshpacs.daemon import serve, upgrade_home
    from meshpacs.node.core.config_file import ConfigFile
    from meshpacs.node.core.logs import log_warnings_without_text, set_up_logs

    home.require_node()
    if home.needs_upgrade:  # already here, because a step may change config.toml
        set_up_logs(options["log_level"] or "info", options["log_format"] or "auto")
        trio.run(upgrade_home, home)
    config = ConfigFile(home.config, config_fields(options))
    set_up_logs(config.config.log_level, config.config.log_format)
    log_warnings_without_text()
    if differing := config.overridden:
        log.info(
            "options_for_this_run_only",
            differ=differing,
            mend=f"To keep them, set them in {home.config}.",
        )
    trio.run(partial(serve, home, config, only_neighbours=only_neighbour))
    # `down` returns before Python has ended. A SIGTERM until then must not spoil the exit code.
    atexit.register(signal.signal, signal.SIGTERM, signal.SIG_IGN)
    return 0


@node_command()
def down(home: Home) -> Output:
    """Stop the node and wait until it has stopped. Does nothing if none is running.

    It accepts no more images, and other clinics get up to 15 seconds to copy the newest studies.
    """
    pid = None
    uncopied = 0
    try:
        client = Client(home)
        pid = (home.running() or {}).get("pid")
        stopping = client.post("/v1/stop", {"wait": True}, answer_s=LAST_COPIES_S)
    except NodeNotRunning:
        stopped = False
    else:
        stopped = True
        uncopied = stopping.get("uncopied", 0)
        _wait_for_end(home, pid)
    yield Answer({"stopped": stopped, "pid": pid if stopped else None, "uncopied": uncopied})
    yield "Stopped." if stopped else f"No node is running in {home.folder}."
    if uncopied:
        yield Line(
            f"No other clinic has a copy of {count_studies(uncopied)} yet: out of reach until "
            "this node is back.",
            "yellow",
        )


@node_command()
def restart(home: Home) -> Output:
    """Restart the running node, so that all settings take effect. Users stay signed in.

    If the node cannot start with the changed settings, it restores the previous ones.
    """
    restart_node(home)
    yield Answer({"restarted": True})
    yield "The node has restarted."


def restart_node(home: Home) -> None:
    """Restart the running node, and wait until it is ready.

    Raises:
        LocalFault: no node is running, or it could not use the changed settings.
        Unavailable: it has not come back.
    """
    boot = Client(home).post("/v1/restart")["boot"]
    deadline = time.monotonic() + RESTART_S
    while time.monotonic() < deadline:
        time.sleep(POLL_S)
        if "http" not in (home.running() or {}):
            continue
        try:
            status = Client(home).get("/v1/status")
        except MeshError:  # it is still stopping
            continue
        if status["boot"] != boot:
            if reverted := status["config"]["reverted"]:
                raise LocalFault(reverted, "The node is running with the previous settings.")
            return
    raise Unavailable(f"The node has not come back within {RESTART_S:.0f} s.", "Its log says why.")


def _wait_for_end(home: Home, pid: int | None) -> None:
    deadline = time.monotonic() + STOP_S
    while (running := home.running()) is not None and running.get("pid") == pid:
        # A clean stop removes `running.json` before it unlocks the home.
        if home.is_unlocked() and home.running() == running:
            raise Unavailable(
                f"Process {pid} has ended without a clean stop.",
                "Its log may say why. The next start checks the archive.",
            )
        if time.monotonic() > deadline:
            raise Unavailable(
                f"Process {pid} has not stopped within {STOP_S:.0f} s.",
                "Its log may say why. If it does not end, end it with your system's tools.",
            )
        time.sleep(POLL_S)
