"""Shell completion of clinics and settings."""

import os
import shlex

import click

from meshpacs.admin_client.run_as_service import other_owner
from meshpacs.admin_client.transport import Client
from meshpacs.common.errors import MeshError
from meshpacs.node.core.home import Home, locate


def clinics(ctx: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """The other clinics whose names begin with `typed`; none unless this user's node runs."""
    home = ctx.params.get("home")
    if not home or ctx.get_parameter_source("home") is not click.core.ParameterSource.COMMANDLINE:
        home = Home(locate(ctx.find_root().params.get("home")))
    try:
        if other_owner(home.folder) is not None:  # the Tab key must never start sudo
            return []
        names = [peer["name"] for peer in Client(home).get("/v1/peers")["peers"]]
    except MeshError:
        return []
    names = sorted(name for name in names if name.casefold().startswith(typed.casefold()))
    if os.environ.get("_MESHPACS_COMPLETE") == "bash_complete":  # bash inserts names unquoted
        return [name if name.isalnum() else shlex.quote(name) for name in names]
    return names


def settings(_ctx: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """The keys of config.toml that begin with `typed`, each with its equals sign."""
    from meshpacs.node.core.config import SETTINGS

    return [f"{setting.key}=" for setting in SETTINGS.values() if setting.key.startswith(typed)]
