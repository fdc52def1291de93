"""`change_settings`: changes values in `config.toml`, and keeps its comments and order."""

import shutil
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from meshpacs.common.disk import disk_faults, locked, write_durably
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import NodeId
from meshpacs.common.phrases import phrase
from meshpacs.common.quantities import size
from meshpacs.common.text_files import parse_toml, read_text
from meshpacs.node.core import config_file
from meshpacs.node.core.config import DEFAULTS, SETTINGS, Config, Value, see_example, shown_value
from meshpacs.node.core.config_checks import naming_key
from meshpacs.node.core.home import Home
from meshpacs.node.core.pending_changes import record_change
from meshpacs.typed.lists import read_list, read_words
from meshpacs.typed.modalities import read_modality
from meshpacs.typed.numbers import read_gigabytes, read_number
from meshpacs.typed.speed_limits import clean_limits
from meshpacs.typed.times import read_time
from meshpacs.typed.weekly_hours import read_weekdays

Prepare = Callable[[Config], None]
"""A callback that gets the validated configuration before it is written.

It may refuse the change by raising a `MeshError`.
"""


def change_settings(
    file: Path,
    values: Mapping[str, Value],
    prepare: Prepare | None = None,
    *,
    may_set_policy: bool = False,
    clinics: Mapping[NodeId, str] | None = None,
) -> tuple[str, ...]:
    """Write these values by key, all or none; return the keys whose value has changed.

    A running node notices the changed file by itself. The change is audited.
    `copies.policy` runs code, so only a caller that could edit the file anyway `may_set_policy`.
    The names of the `clinics` are written beside their ids.

    Raises:
        LocalFault: a key is unknown, or the file would be invalid. It is unchanged then.
    """
    fields = {key: config_file.field_of(key, file.name) for key in values}
    names = clinics or {}
    with disk_faults(file), locked(file):
        text = read_text(file)
        before: Config | None = None
        lost: Mapping[str, str] = {}
        with suppress(LocalFault):  # the change may correct the mistake
            before = config_file.parse_config(text, file.name)
            lost = config_file.lost_settings(file)
        changes = {
            key: value
            for key, value in values.items()
            if before is None or getattr(before, fields[key]) != value or key in lost
        }
        policy = written_policy(text, file.name)
        text = _with_values(text, changes, file.name, names)
        config = config_file.parse_config(text, file.name)
        if config.copies_policy != policy and not may_set_policy:
            raise LocalFault(
                "copies.policy cannot be changed from here, because it runs code.",
                "Edit config.toml on the node's computer.",
            )
        # Not a check of the file: one from 0.9.0 that lists no devices keeps its orders coming.
        changes_gdt = "gdt.folder" in changes or "gdt.devices" in changes
        if changes_gdt and config.gdt_folder and not config.gdt_devices:
            raise LocalFault(
                "No GDT device is named, so the node would take other equipment's requests, too.",
                see_example("gdt.devices"),
            )
        if "archive.delete_until_free_gb" in changes:
            _check_free_space(Home(file.parent), config)
        if prepare is not None:
            prepare(config)
        if changes:
            write_durably(file.resolve(), text.encode())
        if not changes.keys().isdisjoint(config_file.VITAL_KEYS):
            _note_vital_settings(file, config)
    for key, value in changes.items():
        # The address of a webhook is often its password, too.
        shown = "***" if value and key == "notify.webhook" else shown_value(key, value)
        written = config_file.toml_value(config_file.with_names(shown, names))
        record_change(file.parent, f"setting {key} = {written}")
    return tuple(changes)


def _check_free_space(home: Home, config: Config) -> None:
    """Refuse to keep more free than the disk has: that would delete every study."""
    with suppress(OSError):  # the disk is not mounted; the node then applies no such value
        total = shutil.disk_usage(home.folder_id(config.images).images.root).total
        if config.delete_until_free_gb * 10**9 >= total:
            raise LocalFault(
                "The whole disk has only {size}.", "Choose less for archive.delete_until_free_gb."
            ).format(size=size(total))


def _note_vital_settings(file: Path, config: Config) -> None:
    """Record the settings that a node's file must not lose; see `ConfigFile`."""
    home = Home(file.parent)
    if file == home.config and home.has_node:
        # A setting that the file has lost stays on record, even if another one is set.
        written = {SETTINGS[field].key for field in config_file.written_fields(file)}
        renewed = written.intersection(config_file.VITAL_KEYS)
        facts = {key: fact for key, fact in home.facts().items() if key not in renewed}
        home.write_mesh_file({"format": "1"} | facts | config_file.vital_settings(config))


def remove_setting(file: Path, key: str, comment: str) -> None:
    """Remove the lines of a key, if the file has any, and the `comment` that was written for it."""
    with disk_faults(file), locked(file):
        text = read_text(file)
        table, _, name = key.partition(".")
        written = parse_toml(text, file.name).get(table)
        if isinstance(written, dict) and name in written:
            from meshpacs.node.core.config_editor import without_setting

            text = without_setting(text, table, name)
            write_durably(file.resolve(), text.replace(comment, "").encode())


def written_policy(text: str, file: str) -> object:
    """The unchecked value of `copies.policy` in a file's text, whose other keys may be wrong.

    Raises:
        LocalFault: the text is not TOML.
    """
    copies = parse_toml(text, file).get("copies")
    return copies.get("policy", "") if isinstance(copies, dict) else ""


def preview_settings(file: Path, values: Mapping[str, Value]) -> Config:
    """The configuration that a file would have with these values, by key. Nothing is written.

    Raises:
        LocalFault: as for `change_settings`.
    """
    text = _with_values(read_text(file), values, str(file), {})
    return config_file.parse_config(text, str(file))


def typed_value(key: str, text: str, members: Iterable[str] = ()) -> Value:
    """The value that a user has typed for a key. The names of `members` may contain commas.

    Raises:
        LocalFault: the key is unknown, or the text is not of its type or is ambiguous.
    """
    field = config_file.field_of(key, "config.toml")
    text = text.strip()
    default = getattr(DEFAULTS, field)
    kind = SETTINGS[field].kind
    with naming_key("config.toml", key):
        if kind in ("members", "titles"):
            return read_list(text, names=members)
        if kind == "lines":
            lines = read_list(text) if text.startswith("[") else text.splitlines()
            return tuple(" ".join(line.split()) for line in lines if line.strip())
        if kind == "bandwidth":
            return clean_limits(text)
        if kind == "modality":
            return text and read_modality(text)
        if kind == "size":
            return read_gigabytes(text)
        if kind == "days":
            return read_weekdays(" ".join(read_list(text)))
        if isinstance(default, tuple):
            return read_words(text)
        if isinstance(default, str):
            return read_time(text) if kind == "time" else text
        if isinstance(default, float):
            with suppress(ValueError):
                return read_number(text)
    try:
        if isinstance(default, bool):
            return {"true": True, "false": False}[text.lower()]
        return int(text)
    except (KeyError, ValueError):
        remedy = see_example(key)
        if type(default) is int:
            remedy = phrase("Use a whole number, such as {number}.", number=SETTINGS[field].example)
        raise LocalFault("{key} cannot be {text!r}.", remedy).format(key=key, text=text) from None


def _with_values(
    text: str, values: Mapping[str, Value], file: str, names: Mapping[NodeId, str]
) -> str:
    """The file's text with these values set.

    Raises:
        LocalFault: it is not TOML, or a value has a control character.
    """
    from meshpacs.node.core.config_editor import with_settings

    tree = parse_toml(text, file)
    if "copies" not in tree and any(key.startswith("copies.") for key in values):
        values = {"copies.least": 0, **values}  # a new table alone would switch replication on
    for key, value in values.items():
        if isinstance(value, str | tuple) and not "".join(value).isprintable():
            raise LocalFault("{file}: {key} has a control character.", "Type it again.").format(
                file=file, key=key
            )
    return with_settings(text, values, names)
