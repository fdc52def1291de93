"""`ListedClinics`: the clinics that the entries of settings such as `readers.blocked` mean.

Commands and the page write whole ids. A file that was written by hand can have names and short ids,
too. Such an entry is bound to the clinic that it matches first, for as long as it is in the file,
so no later choice of a name changes its meaning.

In doubt, an entry allows nobody and blocks all that it may mean.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from threading import Lock

import trio

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.members import folded_name
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, field
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.transport.join import is_name_taken
from meshpacs.node.core import clinic_names
from meshpacs.node.core.config import (
    ALL_MEMBERS,
    AUTO,
    FOUNDERS,
    SETTINGS,
    UNCONFIRMED,
    WHOLE_ID,
    Config,
    Value,
)
from meshpacs.node.core.config_checks import naming_key
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.home import Home

FIELDS = {
    setting.key: name for name, setting in SETTINGS.items() if setting.kind in ("member", "members")
}
"""The settings that name clinics, with their fields in `Config`."""

BLOCKED = "readers.blocked"

HOLDER_KEYS = frozenset({"copies.members", "readers.browse", BLOCKED})
"""The settings that decide who may hold copies."""

_KEYWORDS = {
    "copies.members": (ALL_MEMBERS, UNCONFIRMED),
    "health.share": (ALL_MEMBERS, AUTO, FOUNDERS),
    "sharing.through": ("",),
}

Meanings = dict[str, dict[str, tuple[NodeId, ...]]]
"""By key and entry, the present and past members that it means."""


class _Stored(Frozen):
    """The contents of `listed-clinics.json`."""

    bound: Meanings = field(default_factory=dict)


def _is_keyword(key: str, entry: str) -> bool:
    return entry.strip().casefold() in _KEYWORDS.get(key, (ALL_MEMBERS,))


def _entries_of(value: Value) -> tuple[str, ...]:
    """The entries of a setting that names one clinic or several."""
    return value if isinstance(value, tuple) else (str(value),)


class ListedClinics:
    """Reads and shows the entries of one home's settings. For any thread."""

    def __init__(self, home: Home, roster: Roster, own: NodeId) -> None:
        self._home = home
        self._roster = roster
        self._own = own
        self._file = JsonFile(home.listed_clinics, _Stored)
        self._saving = Lock()
        self._saved = self._file.now.bound
        self._latest: tuple[object, Config | None, Meanings] = None, None, self._saved
        """The roster's state and the configuration of the last call, and its result."""

    # ------------------------------------------------------------ entries in the file

    def meanings(self, config: Config) -> Meanings:
        """What each entry means, except for words such as `*`. This binds new entries."""
        state = self._roster.state
        last_state, last_config, earlier = self._latest
        if state is last_state and config is last_config:
            return earlier
        meanings = {
            key: {
                entry: self._meaning(key, entry, earlier)
                for entry in _entries_of(getattr(config, name))
                if not _is_keyword(key, entry)
            }
            for key, name in FIELDS.items()
        }
        self._latest = state, config, meanings
        return meanings

    def meaning(self, key: str, entry: str) -> tuple[NodeId, ...]:
        """What an entry would mean, also if it is not in the settings that apply."""
        return () if _is_keyword(key, entry) else self._meaning(key, entry, self._latest[2])

    def holders(self, config: Config) -> set[NodeId]:
        """The members that these settings would allow to hold copies. This binds no entry."""

        def meant(key: str, entries: tuple[str, ...]) -> set[NodeId]:
            return {node for entry in entries for node in self.meaning(key, entry)}

        named = meant("copies.members", config.holders)
        allowed = set(self._roster.members()) if ALL_MEMBERS in config.holders else named
        return allowed - meant(BLOCKED, config.readers_blocked)

    def _meaning(self, key: str, entry: str, earlier: Meanings) -> tuple[NodeId, ...]:
        bound = earlier.get(key, {}).get(entry, ())
        if key == BLOCKED:
            return tuple(sorted(self._blocked_by(entry, set(bound))))
        if bound:
            return bound
        names = clinic_names.chosen_names(self._roster)
        if digits := clinic_names.id_in(entry):
            found = clinic_names.with_id(digits, names)
        else:
            found = clinic_names.with_name(entry, names) & self._roster.members().keys()
        return tuple(found) if len(found) == 1 else ()

    def _blocked_by(self, entry: str, bound: set[NodeId]) -> set[NodeId]:
        """The block of a clinic that has left also applies if it joins again under its name."""
        names = clinic_names.chosen_names(self._roster)
        names.pop(self._own, None)
        by_id = clinic_names.with_id(clinic_names.id_in(entry), names)
        found = (bound | by_id) or clinic_names.with_name(entry, names)
        if not found.isdisjoint(self._roster.members()):
            return found
        former_names = (names[node] for node in found if node in names)
        return found.union(*(clinic_names.with_name(name, names) for name in former_names))

    def _bound(self) -> Meanings:
        """The latest meanings, without those that an entry states itself."""
        bound: Meanings = {}
        for key, entries in self._latest[2].items():
            for entry, nodes in entries.items():
                if any(node.hex() != entry for node in nodes):
                    bound.setdefault(key, {})[entry] = nodes
        return bound

    async def save(self, config: Config) -> None:
        """Bind new entries, and store the bindings if they have changed."""
        self.meanings(config)
        if self._bound() != self._saved:
            with suppress(MeshError):  # `health` reports the disk, and the next call tries again
                await trio.to_thread.run_sync(self._write)

    def _write(self) -> None:
        with self._saving:
            bound = self._bound()
            self._file.write(_Stored(bound))
            self._saved = bound

    # ------------------------------------------------------------ entries for users

    def names(self) -> dict[NodeId, str]:
        return clinic_names.shown_names(self._roster)

    def shown_values(self, config: Config) -> dict[str, tuple[str, ...]]:
        """The settings that name clinics, by key, with each entry as it is `shown`."""
        return {
            key: tuple(self.shown(key, entry) for entry in _entries_of(getattr(config, name)))
            for key, name in FIELDS.items()
        }

    def shown(self, key: str, entry: str) -> str:
        """An entry for users: the present name of its clinic, and never a whole id."""
        nodes = self.meaning(key, entry)
        members = self._roster.members()
        nodes = tuple(node for node in nodes if node in members) or nodes
        if len(nodes) == 1 and (name := self.names().get(nodes[0])):
            return name
        return entry[:8] if WHOLE_ID.fullmatch(entry) else entry

    def problems(self, config: Config) -> Iterator[Problem]:
        """Report the entries that do not mean exactly one member."""
        members = self._roster.members()
        for key, entries in self.meanings(config).items():
            for entry, nodes in entries.items():
                present = sum(node in members for node in nodes)
                if present == 1 or (key == BLOCKED and nodes and not present):
                    continue
                what = phrase(
                    "{which} in config.toml has {entry!r}, which {fault}.",
                    which=key,
                    entry=self.shown(key, entry),
                    fault=phrase("is no longer a member")
                    if nodes and not present
                    else phrase("does not name exactly one member"),
                )
                remedy = (
                    "Set it again with `meshpacs config set`. `meshpacs peers` shows the members."
                )
                yield Problem(Health.DEGRADED, what, phrase(remedy))

    # ------------------------------------------------------------ typed entries

    def _check_new_name(self, name: str) -> None:
        """Raise `LocalFault` if this clinic would take the name of another member."""
        names = clinic_names.chosen_names(self._roster)
        is_new = self._own not in clinic_names.with_name(name, names)
        if is_new and is_name_taken(name, self._roster, self._own):
            raise LocalFault(
                "The mesh already has a clinic named {name}.", "Choose another name."
            ).format(name=name)

    def with_ids(self, values: Mapping[str, Value]) -> dict[str, Value]:
        """New values of settings, with whole ids in place of the typed names and ids.

        An entry that the file has already may stay, even if it matches no member.

        Raises:
            LocalFault: another entry does not match exactly one member, or `name` is taken.
        """
        if "name" in values:
            self._check_new_name(str(values["name"]).strip())
        resolved = dict(values)
        for key in filter(FIELDS.__contains__, values):
            written = self._written(key)
            with naming_key("config.toml", key):
                ids = [self._id_of(key, typed, written) for typed in _entries_of(values[key])]
            resolved[key] = tuple(dict.fromkeys(ids)) if isinstance(values[key], tuple) else ids[0]
        return resolved

    def _written(self, key: str) -> tuple[str, ...]:
        try:
            return _entries_of(getattr(load_config(self._home.config), FIELDS[key]))
        except LocalFault:  # the change may correct the mistake
            return ()

    def _id_of(self, key: str, typed: str, written: tuple[str, ...]) -> str:
        if _is_keyword(key, typed):
            return typed
        names = clinic_names.present_names(self._roster)
        if key == BLOCKED:
            names.pop(self._own, None)
        if not clinic_names.matching_clinics(typed, names):
            for entry in written:
                if folded_name(typed) in (folded_name(entry), folded_name(self.shown(key, entry))):
                    return entry
        kind = phrase("other member") if key == BLOCKED else clinic_names.MEMBER
        return clinic_names.find_clinic(typed, names, kind).hex()
