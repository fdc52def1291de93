"""Reads and writes `config.toml`. The file is accepted as a whole or not at all."""

import difflib
import re
import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import Any, get_args, get_type_hints

import msgspec

from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.file_watch import FileWatch
from meshpacs.common.ids import Micros, NodeId, short
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, replace
from meshpacs.common.text_files import in_toml_terms, parse_toml, read_text
from meshpacs.node.core.config import (
    COPIES_LEAST,
    COPIES_MOST,
    DEFAULTS,
    SETTINGS,
    WHOLE_ID,
    Config,
    Setting,
    Value,
    see_example,
)
from meshpacs.node.core.config_checks import check_config, with_clean_values
from meshpacs.node.core.home import Home

TABLES = {setting.table for setting in SETTINGS.values()} - {""}
FIELDS = {setting.key: field for field, setting in SETTINGS.items()}

RETIRED_KEYS = "readers.hide_patients", "dicom.trust_host"
"""Are ignored. The upgrade removes them, but backups of 0.9.0 and read-only files keep them."""

VITAL_KEYS = (
    "dicom.issuer", "readers.browse", "readers.blocked", "readers.consent", "copies.least",
    "copies.members",
)  # fmt: skip
"""Settings whose silent return to the default would mix up patients, disclose or lose studies."""

NAMES_COMMENT = "  # ids of "
"""Begins the comment that says whom a value means. It is replaced together with the value."""


class ConfigView(Frozen):
    """The configuration that the node uses."""

    file: Path
    in_force_since_us: Micros
    refused: str = ""
    """Why the current file was refused; empty if it is in use."""
    mend: str = ""
    waits_for_restart: tuple[str, ...] = ()
    """Keys whose new value is used from the next start on."""
    reverted: str = ""
    """Why the last restart has written the previous values back; empty if it has not."""


def load_config(file: Path, flags: Mapping[str, Any] | None = None) -> Config:
    """Read and check the whole file. `flags`, by field of `Config`, override it.

    Raises:
        LocalFault: the file cannot be read or is not TOML, or a key is unknown or has an invalid
            value. The error names the file, the key and what was expected.
    """
    if not file.exists():
        raise LocalFault(
            "{file} does not exist.", "`meshpacs setup` writes one, as `init` and `join` do."
        ).format(file=file)
    return parse_config(read_text(file), str(file), flags)


def parse_config(text: str, file: str, flags: Mapping[str, Any] | None = None) -> Config:
    """Like `load_config`, but from the file's text; errors mention `file`.

    Raises:
        LocalFault: as for `load_config`.
    """
    tree = parse_toml(text, file)
    try:
        config = msgspec.convert(_fields_of(tree, file), Config)
    except msgspec.ValidationError as error:
        raise _explained(str(error), file) from error
    config = with_clean_values(config, file)
    check_config(config, file)
    if flags:
        config = replace(config, **flags)
        check_config(config, "the command line")
    return config


def written_fields(file: Path) -> dict[str, Any]:
    """The unchecked values that a file sets, by field of `Config`; none if there is no file.

    Raises:
        LocalFault: the file cannot be read or is not TOML, or a key is unknown.
    """
    return _fields_of(parse_toml(read_text(file), str(file)), str(file)) if file.exists() else {}


def _fields_of(tree: Mapping[str, Any], file: str) -> dict[str, Any]:
    """The file's values by field of `Config`. Refuse unknown keys."""
    values: dict[str, Any] = {}
    for name, value in tree.items():
        if name in TABLES and not isinstance(value, dict):
            raise LocalFault("{file}: {name} is not a table.", "See `[{name}]`.").format(
                file=file, name=name
            )
        keys = {f"{name}.{key}": v for key, v in value.items()} if name in TABLES else {name: value}
        values |= {field_of(key, file): keys[key] for key in keys if key not in RETIRED_KEYS}
    if "copies" in tree:
        least = values.setdefault("copies_least", COPIES_LEAST)
        if isinstance(least, int):
            values.setdefault("copies_most", max(least, COPIES_MOST))
    return values


def field_of(key: str, file: str) -> str:
    """The field of `Config` that a key sets.

    Raises:
        LocalFault: the key is unknown; the error mentions `file`.
    """
    if key not in FIELDS:
        near = difflib.get_close_matches(key, [*FIELDS, *TABLES], n=1)
        known = phrase("Known keys: {fields}.", fields=", ".join(sorted(FIELDS)))
        raise LocalFault(
            "{file}: the key {key} is not known.",
            phrase("Did you mean {near}?", near=near[0]) if near else known,
        ).format(file=file, key=key)
    return FIELDS[key]


_MESSAGE = re.compile(r"^(?P<what>.*?)(?: - at `\$\.(?P<field>\w+)(?P<index>[^`]*)`)?$", re.DOTALL)


def _explained(message: str, file: str) -> LocalFault:
    """Translate an error of msgspec for the administrator."""
    found = _MESSAGE.match(message)
    assert found is not None
    if not found["field"]:
        return LocalFault(
            "{file}: the key name is missing.", 'Add name = "…", the clinic\'s name.'
        ).format(file=file)
    what = in_toml_terms(found["what"])
    key = SETTINGS[found["field"]].key
    if what.startswith("Invalid enum value"):
        kind = get_type_hints(Config)[found["field"]]
        choices = ", ".join(get_args(kind) or kind)
        value = what.removeprefix("Invalid enum value ")
        what = phrase("the value {value} is not one of {choices}", value=value, choices=choices)
    return LocalFault("{file}: {key}{index}: {what}.", see_example(key)).format(
        file=file, key=key, index=found["index"], what=what
    )


def vital_settings(config: Config) -> dict[str, str]:
    """Those of `VITAL_KEYS` that differ from their default, with their values as TOML."""
    values = {key: getattr(config, FIELDS[key]) for key in VITAL_KEYS}
    return {
        key: toml_value(value)
        for key, value in values.items()
        if value != getattr(DEFAULTS, FIELDS[key])
    }


def lost_settings(file: Path) -> dict[str, str]:
    """The `vital_settings` that were chosen for a node, and that its file no longer has."""
    written = written_fields(file)
    home = Home(file.parent)
    facts = home.facts() if file == home.config and home.has_node else {}
    return {key: facts[key] for key in VITAL_KEYS if key in facts and FIELDS[key] not in written}


class ConfigFile:
    """The configuration file and its current values. A changed file replaces all values or none."""

    def __init__(self, file: Path, flags: Mapping[str, Any] | None = None) -> None:
        """Load the file.

        Raises:
            LocalFault: as for `load_config`, or the file has lost a vital setting of its node.
        """
        self.file = file
        self._flags = dict(flags or {})
        self._watch = FileWatch(lambda: [file])
        self._watch.note_reading()
        self.config = self._load()
        self.started_with = self.config
        self._since_us = wall_us()
        self._fault: MeshError | None = None
        """Why the last change of the file was refused."""
        self.reverted = ""
        """Why the last restart wrote the previous values back; empty if it did not."""

    def _load(self) -> Config:
        """Refuse a file that has replaced the node's own, as a script's template does."""
        config = load_config(self.file, self._flags)
        if lost := lost_settings(self.file):
            settings = ", ".join(f"{key} = {value}" for key, value in lost.items())
            raise LocalFault(
                "{file} has lost settings that were chosen for this node: {settings}.",
                "If another file has replaced it, put the node's own back, for example from a "
                "backup. Otherwise add these settings, and check who may read your studies.",
            ).format(file=self.file, settings=WHOLE_ID.sub(lambda found: found[0][:8], settings))
        return config

    @property
    def view(self) -> ConfigView:
        """The state that `status` shows."""
        waits_for_restart = tuple(
            setting.key
            for field, setting in SETTINGS.items()
            if setting.restart and getattr(self.config, field) != getattr(self.started_with, field)
        )
        return ConfigView(
            file=self.file,
            in_force_since_us=self._since_us,
            refused=self._fault.what if self._fault else "",
            mend=self._fault.mend if self._fault else "",
            waits_for_restart=waits_for_restart,
            reverted=self.reverted,
        )

    @property
    def overridden(self) -> tuple[str, ...]:
        """Keys to which the command line has given other values than the file."""
        written = load_config(self.file)
        return tuple(
            SETTINGS[field].key
            for field, value in self._flags.items()
            if getattr(written, field) != value
        )

    def for_restart(self) -> "ConfigFile":
        """Load the same file with the same flags, for a restart.

        Raises:
            LocalFault: as for `load_config`.
        """
        return ConfigFile(self.file, self._flags)

    @property
    def touched(self) -> bool:
        """Whether the file has changed since it was last read."""
        return self._watch.has_changed

    def reload(self) -> ConfigView:
        """Read the file again. If it has an error, keep the current values and store the error."""
        self._watch.note_reading()
        try:
            config = self._load()
        except LocalFault as fault:
            self._fault = fault
            return self.view
        self._fault = None
        if config != self.config:
            self.config = config
            self._since_us = wall_us()
        return self.view


def default_toml(config: Config, clinics: Mapping[NodeId, str] | None = None) -> str:
    """The text of the file that `init` and `join` write."""
    lines = [
        "# The configuration of one meshpacs node. `meshpacs config check` checks it.",
        "# A running node applies changes by itself; `meshpacs status` shows if it could not.",
        "",
    ]
    table = ""
    for field, setting in SETTINGS.items():
        if setting.table != table:
            table = setting.table
            lines += ["", f"[{table}]"]
        value = getattr(config, field)
        lines += setting_comments(setting, value)
        lines.append(f"{setting.name} = {toml_value(value)}{names_comment(value, clinics or {})}")
    return "\n".join(lines) + "\n"


def setting_comments(setting: Setting, value: Value) -> list[str]:
    """The lines of the comment above a setting."""
    comment = setting.comment + (" Takes effect at the next start." if setting.restart else "")
    lines = [f"# {line}" for line in textwrap.wrap(comment, 98, break_on_hyphens=False)]
    if value in ("", ()):
        lines.append(f"# Example: {setting.example}")
    return lines


def _label(entry: Value, clinics: Mapping[NodeId, str]) -> str:
    """The name and short id of the clinic whose whole id this is; otherwise empty."""
    node = next((node for node in clinics if node.hex() == entry), None)
    if node is None:
        return ""
    suffix = f" ({short(node)})"
    return "".join(filter(str.isprintable, clinics[node])).removesuffix(suffix) + suffix


def names_comment(value: Value, clinics: Mapping[NodeId, str]) -> str:
    """The comment after a value that has ids of these clinics; otherwise empty."""
    entries = value if isinstance(value, tuple) else (value,)
    labels = ", ".join(filter(None, (_label(entry, clinics) for entry in entries)))
    return labels and NAMES_COMMENT + labels


def with_names(value: Value, clinics: Mapping[NodeId, str]) -> Value:
    """A value with names and short ids in place of the whole ids of these clinics."""
    if isinstance(value, tuple):
        return tuple(_label(entry, clinics) or entry for entry in value)
    return _label(value, clinics) or value


def toml_value(value: Value) -> str:
    """Write the value of a setting in TOML."""
    import tomlkit  # late: reading the file does not need it

    # Without ".0", and without the noise of a calculation.
    return f"{value:.15g}" if isinstance(value, float) else tomlkit.item(value).as_string()
