"""The settings of a new node: from its options, a prepared config.toml, and the defaults.

An option, or the invite of a separate practice, replaces a prepared value with a warning.
"""

import shutil
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import GIB
from meshpacs.common.members import Role
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import replace
from meshpacs.node.core.config import (
    ALL_MEMBERS,
    COPIES_LEAST,
    COPIES_MOST,
    DEFAULTS,
    SETTINGS,
    Config,
)
from meshpacs.node.core.config_change import change_settings, preview_settings
from meshpacs.node.core.config_file import (
    default_toml,
    load_config,
    parse_config,
    toml_value,
    written_fields,
)
from meshpacs.node.core.default_issuer import default_issuer
from meshpacs.node.core.home import Home

ESSENTIAL = frozenset({"name", "readers_browse", "copies_members"})
"""Settings without which no node is created: it would not start, or would disclose patients."""

RELAY_SETTINGS = {"relay_connections": 128, "relay_limits": ("unlimited",)}
"""The settings of a new node of the role relay. The defaults suit a clinic that helps out."""


def new_config(
    home: Home,
    name: str | None,
    copies: int | None = None,
    space_gib: int | None = None,
    **fields: Any,
) -> Config:
    """The settings of a new node: the given ones, then those of a prepared config.toml.

    All others have the defaults for a new node, with space limits that suit the disk.

    Raises:
        LocalFault: a value would be refused in that file, or the file has an error.
    """
    prepared = written_fields(home.config)
    defaults = {"copies_least": COPIES_LEAST, **default_space(home)}
    values: dict[str, Any] = {field: v for field, v in defaults.items() if field not in prepared}
    values |= fields
    if name is not None:
        values["name"] = name
    elif "name" not in prepared:
        raise LocalFault("The clinic has no name.", "Give it one with --name.")
    if space_gib is not None:
        values["copies_space_gib"] = space_gib
    if copies is not None:
        values["copies_least"] = copies
        most = prepared.get("copies_most", COPIES_MOST)
        if isinstance(most, int) and most < copies:
            values["copies_most"] = copies
    if home.config.exists():
        return preview_settings(home.config, {SETTINGS[f].key: v for f, v in values.items()})
    return parse_config(default_toml(Config(**values)), "the command line")


def prepared_settings(home: Home) -> dict[str, Any]:
    """The checked values that config.toml sets, by field of `Config`. It need not have a name yet.

    Raises:
        LocalFault: the file has an error.
    """
    written = written_fields(home.config)
    config = new_config(home, None if "name" in written else "unnamed")
    return {field: getattr(config, field) for field in written}


def default_space(home: Home) -> dict[str, int]:
    """The space limits for a new node, by field of `Config`."""
    folder = home.folder.absolute()
    while not folder.exists():
        folder = folder.parent
    free_gib = shutil.disk_usage(folder).free // GIB
    return {"copies_space_gib": free_gib // 2, "copies_cache_gib": max(1, free_gib // 4)}


def with_issuer(home: Home, config: Config, node: NodeId) -> Config:
    """The settings with an issuer. One that config.toml sets is kept, even if it is empty."""
    default = written_fields(home.config).get("issuer", default_issuer(config.name, node))
    return replace(config, issuer=config.issuer or default)


def with_browsing(config: Config, separate: bool | None) -> Config:
    """The settings with `readers.browse` as `separate` says. A list that agrees with it stays."""
    if separate is None or separate is config.is_separate_practice:
        return config
    config = replace(config, readers_browse=() if separate else (ALL_MEMBERS,))
    return replace(config, copies_members=config.holders)


def for_role(home: Home, config: Config, role: Role) -> Config:
    """The settings that suit a role: only a member stores copies. Prepared values stay."""
    if role is Role.MEMBER:
        return config
    prepared = written_fields(home.config)
    values: dict[str, Any] = {"copies_space_gib": prepared.get("copies_space_gib", 0)}
    if role is Role.RELAY:
        values |= {field: RELAY_SETTINGS[field] for field in RELAY_SETTINGS.keys() - prepared}
    return replace(config, **values)


def update_prepared(
    home: Home, config: Config, clinics: Mapping[NodeId, str] | None = None
) -> tuple[Config, str]:
    """Write the changed values into a prepared config.toml, if there is one.

    Returns the settings that apply, and a warning if the file is read-only and lacks some.

    Raises:
        LocalFault: the file is read-only, and contradicts a value or lacks one of `ESSENTIAL`.
    """
    if not home.config.exists():
        return config, ""
    prepared = written_fields(home.config)
    try:
        before = load_config(home.config)
    except LocalFault:  # the new values complete the file, for example by the name
        before = replace(Config(name=""), **prepared)
    changed = [field for field in SETTINGS if getattr(config, field) != getattr(before, field)]
    values = {SETTINGS[field].key: getattr(config, field) for field in changed}
    try:
        if values:
            change_settings(home.config, values, clinics=clinics)
    except MeshError as error:
        lines = ", ".join(f"{key} = {toml_value(value)}" for key, value in values.items())
        if ESSENTIAL.union(prepared).isdisjoint(changed):
            return before, phrase(
                "{file} cannot be written, so these settings do not apply until you add them: "
                "{values}.",
                file=home.config,
                values=lines,
            )
        remedy = phrase(
            "Make the file writable, or put these values into it, and repeat the command: "
            "{values}.",
            values=lines,
        )
        raise LocalFault(error.what, remedy) from error
    return config, ""


def is_separate_practice(home: Home) -> bool | None:
    """Whether config.toml keeps members from browsing; None if the file has an error."""
    with suppress(LocalFault):
        return load_config(home.config).is_separate_practice
    return None


def needs_health_choice(home: Home) -> bool:
    """Whether this is a separate practice that has not said who may see its health."""
    if not is_separate_practice(home):
        return False
    return load_config(home.config).health_share == DEFAULTS.health_share


def refuse_changes(home: Home, separate: bool | None, fields: Mapping[str, Any]) -> None:
    """Raise `LocalFault` if options contradict an existing node's settings. None is no option."""
    present = load_config(home.config)
    given = {field: value for field, value in fields.items() if value is not None}
    wanted = with_browsing(replace(present, **given), separate)
    changed = [field for field in SETTINGS if getattr(wanted, field) != getattr(present, field)]
    if changed:
        raise LocalFault(
            "There is already a node in {folder}, and `join` does not change its {keys}.",
            "To update its roster, give only the invite. For a new node, choose another folder "
            "with --home.",
        ).format(folder=home.folder, keys=", ".join(SETTINGS[field].key for field in changed))
