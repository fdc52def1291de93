"""The AE registry: the modalities, workstations and archives that this node knows.

The registry is a TOML file that administrators may edit and that `meshpacs dicom ae` writes. A
running node checks it every `POLL_S` and applies each change as a whole. A file with an error
changes nothing and is reported; a copy of the last valid file is kept beside it, so that this is
true after a restart, too.
"""

import contextlib
import difflib
import ipaddress
import re
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator
from pathlib import Path

import msgspec
import trio
from msgspec.structs import asdict

from meshpacs.common import addresses, quoting
from meshpacs.common.disk import locked, write_durably
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.file_watch import FileWatch
from meshpacs.common.limits import MAX_SHARED_DESTINATIONS
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, replace
from meshpacs.common.text_files import in_toml_terms, parse_toml, read_text
from meshpacs.common.workers import Worker
from meshpacs.dataset.uids import SYNTAX_KEYWORDS, syntax_uid
from meshpacs.node.core.own_addresses import is_own_address
from meshpacs.node.core.pending_changes import record_change

POLL_S = 1.0
"""Seconds between checks of the file. A change must take effect within 2 s."""

LOOK_UP_S = 60.0
"""Seconds between two resolutions of all host names: an AE may get a new address."""

UNKNOWN_LOOK_UP_S = 3.0
"""Seconds between retries of unresolved names. After a power cut the DNS may start later."""

LOOK_UP_WAIT_S = 1.0
"""Seconds that a changed file waits for the addresses of its host names."""

MAX_ENTRIES = 1024
"""Maximum entries in one registry."""


SERVICES = ("echo", "store", "find", "get", "move", "worklist", "commit")
"""DICOM services that an entry can allow."""

ANY_HOST = "*"
"""Host of an entry that applies wherever the AE calls from."""

FILE_HEADER = """\
# The modalities, workstations and archives that this node knows. `meshpacs dicom ae` writes this
# file anew, without your comments. A running node applies a change by itself.
"""

_RIGHTS = "shared", "may_reject"
"""The fields of `RemoteAe` that give a right, beside its services."""


class RemoteAe(Frozen, forbid_unknown_fields=True):
    """One AE: an entry of the registry."""

    title: str
    host: str
    """An address, a network (192.0.2.0/24), a host name, or `*`."""
    port: int = 0
    """Port at which the AE listens; 0 if nothing is ever sent to it."""
    services: tuple[str, ...] = SERVICES
    """Services that the AE may use here."""
    tls: bool = False
    """Whether this node connects to the AE over TLS."""
    prefer: str = ""
    """The preferred transfer syntax for instances sent to this AE, by keyword or UID.

    It is used if the AE accepts it and the instances can be converted. If it is empty, instances
    are sent as they are stored, if the AE accepts that.
    """
    shared: bool = False
    """Whether other members may have this node send to the AE (PROTOCOL 12)."""
    online: bool = False
    """Whether other members' studies are reported to the AE as ONLINE: some viewers hide
    NEARLINE."""
    incomplete_fails: bool = False
    """Whether a missing member makes the AE's C-FIND fail, and its retrievals warn."""
    incomplete_succeeds: bool = False
    """Whether the AE's searches for a patient succeed even while a clinic is absent."""
    may_reject: bool = False
    """Whether the AE's rejection notes also count for instances that others have sent."""
    local_ids: bool = False
    """Whether the AE finds and gets confirmed priors under this clinic's Patient IDs."""

    def __post_init__(self) -> None:
        """Normalise a typed host."""
        msgspec.structs.force_setattr(self, "host", addresses.plain_host(self.host))

    @property
    def address(self) -> str:
        """`host:port`, or the host alone if there is no port."""
        return addresses.write_address(self.host, self.port) if self.port else self.host

    @property
    def is_one_host(self) -> bool:
        """Whether the entry names one host, and not a network or any address."""
        return self.host != ANY_HOST and "/" not in self.host

    @property
    def is_workstation(self) -> bool:
        """Whether the AE may find and retrieve, and serves this clinic alone."""
        retrieves = not {"get", "move"}.isdisjoint(self.services)
        return "find" in self.services and retrieves and not self.shared

    @property
    def credential(self) -> str:
        """Identifies the entry in the signed note about its removal."""
        return f"AE {self.title} at {self.host}"

    @property
    def credentials(self) -> list[str]:
        """The entry's credential, and one for each of its rights."""
        rights = (*self.services, *(right for right in _RIGHTS if getattr(self, right)))
        return [self.credential, *(f"{right} {self.credential}" for right in rights)]

    def without(self, is_removed: Callable[[str], bool]) -> "RemoteAe | None":
        """The entry without its removed rights; None if it was removed, or no service is left."""

        def is_kept(right: str) -> bool:
            return not is_removed(f"{right} {self.credential}")

        services = tuple(filter(is_kept, self.services))
        if is_removed(self.credential) or (self.services and not services):
            return None
        shared, may_reject = (getattr(self, right) and is_kept(right) for right in _RIGHTS)
        return replace(self, services=services, shared=shared, may_reject=may_reject)


# ---------------------------------------------------------------- the file


class _File(Frozen, forbid_unknown_fields=True):
    ae: tuple[RemoteAe, ...] = ()


def read_ae_registry(file: Path) -> tuple[RemoteAe, ...]:
    """Read all entries; none if there is no file.

    Raises:
        LocalFault: the file cannot be read, or an entry is invalid; the error names it.
    """
    if not file.exists():
        return ()
    try:
        entries = msgspec.convert(parse_toml(read_text(file), str(file)), _File).ae
    except msgspec.ValidationError as error:
        raise LocalFault("{file}: {mistake}.", "Correct or delete that entry.").format(
            file=file, mistake=_explained(str(error))
        ) from error
    if len(entries) > MAX_ENTRIES:
        raise LocalFault("{file} has {n} entries.", "At most {limit} are read.").format(
            file=file, n=len(entries), limit=MAX_ENTRIES
        )
    for entry in entries:
        check_entry(entry, str(file))
    shared = {entry.title for entry in entries if entry.shared}
    if len(shared) > MAX_SHARED_DESTINATIONS:
        raise LocalFault(
            "{file} shares {n} destinations.", "At most {limit} can be shared."
        ).format(file=file, n=len(shared), limit=MAX_SHARED_DESTINATIONS)
    return entries


def _explained(message: str) -> str:
    """Translate an error of msgspec for the user who has written the file."""
    what = in_toml_terms(message)
    if place := re.search(r"at `\$\.ae\[(\d+)\]\.?(.*)`$", message):
        key = f"{place[2]}: " if place[2] else ""
        what = phrase("entry {n}: {key}{what}", n=int(place[1]) + 1, key=key, what=what)
    return what


def write_ae_registry(file: Path, entries: Iterable[RemoteAe]) -> None:
    """Replace the file by one with these entries."""
    import tomlkit  # late: a node mostly only reads the file

    ordered = sorted(entries, key=lambda entry: (entry.title, entry.host))
    tables = "".join(f"\n[[ae]]\n{tomlkit.dumps(asdict(entry))}" for entry in ordered)
    write_durably(file, (FILE_HEADER + tables).encode())


def add_ae(
    file: Path,
    title: str,
    host: str,
    *,
    services: tuple[str, ...] = (),
    prefer: str = "",
    tls: bool = False,
    shared: bool = False,
    online: bool = False,
    incomplete_fails: bool | None = None,
    may_reject: bool = False,
    local_ids: bool | None = None,
) -> RemoteAe:
    """List an AE at `HOST` or `HOST:PORT`, and return its entry.

    An AE that is listed already keeps its services, its port and its options, and gets the new ones
    in addition. A new AE may use all services if none is given.

    With `local_ids` None, a new AE gets them if it may find and retrieve, and is not shared. A
    listed one keeps its choice, because a workstation has cached priors under the IDs that it got.
    If `incomplete_fails` is False, the entry gets `incomplete_succeeds`.

    Raises:
        LocalFault: a value is wrong, or the file cannot be read.
    """
    name, port = _split_port(host)
    with locked(file):
        entries = read_ae_registry(file)
        others = [entry for entry in entries if (entry.title, entry.host) != (title, name)]
        same = [entry for entry in entries if entry not in others]
        before = same[0] if same else RemoteAe(title, name, services=() if services else SERVICES)
        entry = RemoteAe(
            title,
            name,
            port or before.port,
            (
                *before.services,
                *(service for service in services if service not in before.services),
            ),
            tls=tls or before.tls,
            prefer=prefer or before.prefer,
            shared=shared or before.shared,
            online=online or before.online,
            incomplete_fails=before.incomplete_fails,
            incomplete_succeeds=before.incomplete_succeeds,
            may_reject=may_reject or before.may_reject,
            local_ids=before.local_ids if local_ids is None else local_ids,
        )
        if incomplete_fails is not None:
            entry = replace(
                entry, incomplete_fails=incomplete_fails, incomplete_succeeds=not incomplete_fails
            )
        if not same:
            _check_new_host(name)
        if local_ids is None and not same:
            entry = replace(entry, local_ids=entry.is_workstation)
        check_entry(entry, phrase("The new AE"))
        write_ae_registry(file, [*others, entry])
    rights = " ".join(entry.services) + (", may reject" if entry.may_reject else "")
    record_change(file.parent, f"AE {title} at {name} added for {rights}", (), entry.credentials)
    return entry


def move_ae(file: Path, title: str, host: str, former: str | None = None) -> RemoteAe:
    """Give an AE's entry the address `HOST` or `HOST:PORT`, and return the new entry.

    `former` is the entry's present host, if the title has several. An entry that the title has at
    the new host is replaced, and only its port stays: it was added when the AE should have moved.

    Raises:
        LocalFault: the entry is not listed or ambiguous, a value is wrong, or the file cannot be
            read.
    """
    name, port = _split_port(host)
    _check_new_host(name)
    with locked(file):
        entries = read_ae_registry(file)
        named = _named(entries, title, former)
        old, *further = [entry for entry in named if entry.host != name] or named
        if further:
            raise LocalFault(
                "{title} is listed at {hosts}.", "Choose the entry to move with --from HOST."
            ).format(title=title, hosts=", ".join(entry.host for entry in (old, *further)))
        replaced = [entry for entry in entries if (entry.title, entry.host) == (title, name)]
        ports = (port, *(entry.port for entry in replaced), old.port)
        moved = replace(old, host=name, port=next(filter(None, ports), 0))
        check_entry(moved, phrase("The changed AE"))
        gone = (old, *replaced)
        write_ae_registry(file, [*(entry for entry in entries if entry not in gone), moved])
    before = [credential for entry in gone for credential in entry.credentials]
    detail = f"AE {title} moved from {old.host} to {name}"
    record_change(file.parent, detail, before, moved.credentials)
    return moved


def change_ae(file: Path, title: str, host: str, *, port: int, services: tuple[str, ...]) -> None:
    """Replace the port and the services of a listed AE.

    Raises:
        LocalFault: it is not listed, a value is wrong, or the file cannot be read.
    """
    with locked(file):
        entries = read_ae_registry(file)
        old = _named(entries, title, host)[0]
        new = replace(old, port=port, services=services)
        check_entry(new, phrase("The changed AE"))
        write_ae_registry(file, [new if entry == old else entry for entry in entries])
    detail = f"AE {title} at {new.address} changed to {' '.join(services)}"
    record_change(file.parent, detail, old.credentials, new.credentials)


def move_command(title: str, host: str, former: str | None = None) -> str:
    """The shell command for `move_ae`."""
    words = [title, host] if former is None else [title, host, "--from", former]
    return f"meshpacs dicom ae move {quoting.join(words)}"


def remove_ae(file: Path, title: str, host: str | None = None) -> tuple[RemoteAe, ...]:
    """Remove an AE from the list, or only its entry with this host. Return the removed entries.

    Raises:
        LocalFault: it is not listed, or the file cannot be read.
    """
    with locked(file):
        entries = read_ae_registry(file)
        removed = _named(entries, title, host)
        write_ae_registry(file, [entry for entry in entries if entry not in removed])
    for entry in removed:
        record_change(file.parent, f"AE {title} at {entry.host} removed", entry.credentials)
    return removed


def _named(entries: Iterable[RemoteAe], title: str, host: str | None) -> tuple[RemoteAe, ...]:
    """The entries with this title, and this host if one is given. Raises LocalFault for none."""
    wanted = None if host is None else addresses.plain_host(host)
    named = tuple(
        entry for entry in entries if entry.title == title and wanted in (None, entry.host)
    )
    if not named:
        at_host = "" if host is None else phrase(" at {host}", host=host)
        raise LocalFault(
            "No AE {title!r}{at_host} is listed.", "`meshpacs dicom ae list` shows the list."
        ).format(title=title, at_host=at_host)
    return named


def withdraw_ae_rights(file: Path, is_removed: Callable[[str], bool]) -> bool:
    """Take AEs and their rights away again after a restore. False if there are none."""
    if all(entry.without(is_removed) == entry for entry in read_ae_registry(file)):
        return False
    with locked(file):
        left = {entry: entry.without(is_removed) for entry in read_ae_registry(file)}
        write_ae_registry(file, filter(None, left.values()))
    for entry in (entry for entry in left if left[entry] != entry):
        detail = f"AE {entry.title} at {entry.host}: rights withdrawn again after a restore"
        record_change(file.parent, detail)
    return True


def relabelled_images_note(file: Path) -> Iterator[str]:
    """Yield what staff must know after taking back a match, if any AE has `local_ids`."""
    with contextlib.suppress(LocalFault):  # `status` reports a file that cannot be read
        if titles := sorted({entry.title for entry in read_ae_registry(file) if entry.local_ids}):
            yield phrase(
                "Workstations keep any priors that they received under this clinic's Patient ID. "
                "If the match was wrong, delete those at {titles}.",
                titles=", ".join(titles),
            )


def _split_port(host: str) -> tuple[str, int]:
    """Split `HOST:PORT`. The port is 0 if there is none; an IPv6 address needs no brackets then."""
    without_port = ":" not in host or (host.count(":") > 1 and not host.startswith("["))
    return (addresses.plain_host(host), 0) if without_port else addresses.parse_address(host)


def _check_new_host(host: str) -> None:
    """Refuse a mistyped IPv4 address. A file that has one still loads."""
    if re.fullmatch(r"[0-9.,]+", host) and addresses.ip_version(host) is None:
        raise LocalFault(
            "{host} is not an IP address.", "Write four numbers from 0 to 255, such as 192.0.2.7."
        ).format(host=host)


def check_entry(entry: RemoteAe, where: str) -> None:
    """Check the values of an entry whose types are already known to be right.

    Raises:
        LocalFault: a value is invalid; the error names `where`, the entry and the value.
    """

    def invalid(what: str, mend: str) -> LocalFault:
        return LocalFault("{where}: {title}: {what}", mend).format(
            where=where, title=entry.title, what=what
        )

    if not addresses.is_ae_title(entry.title):
        raise LocalFault("{where}: {title!r} is not an AE title.", addresses.AE_TITLE_RULE).format(
            where=where, title=entry.title
        )
    unknown = next((name for name in entry.services if name not in SERVICES), None)
    if unknown is not None:
        raise invalid(
            phrase("there is no service {unknown!r}.", unknown=unknown),
            phrase("Services are {services}.", services=", ".join(SERVICES)),
        )
    if entry.prefer and syntax_uid(entry.prefer) is None:
        near = difflib.get_close_matches(entry.prefer, SYNTAX_KEYWORDS, n=1, cutoff=0.3)
        raise invalid(
            phrase("{prefer!r} is not a transfer syntax.", prefer=entry.prefer),
            phrase("Did you mean {near}?", near=near[0])
            if near
            else phrase("Use one of {keywords}.", keywords=", ".join(SYNTAX_KEYWORDS)),
        )
    if not 0 <= entry.port <= 65535:
        raise invalid(phrase("{port} is not a port number.", port=entry.port), "Use 1 to 65535.")
    if entry.shared and not entry.port:
        raise invalid(
            phrase("without a port nothing can be sent there for others."),
            "Give the port at which it listens, or do not share it.",
        )
    if entry.host == ANY_HOST or _network(entry.host) is not None:
        if entry.port and not entry.is_one_host:
            raise invalid(
                phrase("nothing can be sent to {host}.", host=entry.host),
                "Give the address of the AE, or no port.",
            )
        return
    try:
        addresses.parse_address(addresses.write_address(entry.host, 1))
    except LocalFault as error:
        raise invalid(error.what, error.mend) from error


def _network(host: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    try:
        return ipaddress.ip_network(host, strict=False)
    except ValueError:
        return None


# ---------------------------------------------------------------- the registry of a running node


class AeRegistry:
    """The entries that are in effect, kept up to date by its workers."""

    def __init__(
        self, file: Path, on_change: Callable[[tuple[str, ...]], Awaitable[None]] | None = None
    ) -> None:
        """`on_change` gets the titles of shared destinations each time the file was read."""
        self._file = file
        self._on_change = on_change
        self._entries: tuple[RemoteAe, ...] = ()
        self._addresses: dict[str, frozenset[str]] = {}
        """The last known addresses of the host names in the entries; empty if there are none."""
        self._watch = FileWatch(lambda: [file])
        self._has_copied = False
        self._reading = trio.Lock()
        self.fault: LocalFault | None = None
        """The error that keeps the file from taking effect."""
        self._all_s = 0.0
        """When all host names are looked up next, in trio's clock."""
        self.workers = (
            Worker("ae_registry", self.refresh, POLL_S, delay_s=POLL_S),
            Worker(
                "ae_host_names", self._look_up_again, UNKNOWN_LOOK_UP_S, delay_s=UNKNOWN_LOOK_UP_S
            ),
        )

    async def load(self) -> None:
        """Read the file; if it has an error, read the copy of the last valid file instead."""
        await self._reload()
        if self.fault is not None:
            with contextlib.suppress(LocalFault):
                last_valid = await trio.to_thread.run_sync(read_ae_registry, self._last_valid)
                await self._apply(last_valid)
        self._all_s = trio.current_time() + LOOK_UP_S

    async def refresh(self) -> None:
        """Read the file now if it has changed."""
        async with self._reading:
            if self._watch.has_changed:
                await self._reload()

    @property
    def _last_valid(self) -> Path:
        return self._file.with_suffix(".last-valid.toml")

    def problems(self) -> tuple[Problem, ...]:
        """The problems for `meshpacs status`."""
        if self.fault is None:
            return ()
        what = "The list of AEs has an error, and the last valid one stays in force: {cause}"
        return (Problem(Health.DEGRADED, what, self.fault.mend).format(cause=self.fault.what),)

    async def _reload(self) -> None:
        """Read the file and apply it, or log its error."""
        self._watch.note_reading()
        try:
            entries = await trio.to_thread.run_sync(read_ae_registry, self._file)
        except LocalFault as fault:
            self.fault = fault
            log.warning("ae_book_kept_out", what=fault.what, mend=fault.mend)
            return
        self.fault = None
        try:
            await trio.to_thread.run_sync(self._keep_as_valid, entries)
        except (OSError, MeshError) as error:
            log.warning("ae_book_not_copied", cause=str(error))
        await self._apply(entries)

    def _keep_as_valid(self, entries: tuple[RemoteAe, ...]) -> None:
        """Record which AEs have come or gone, even by an edit of the file, and copy the entries.

        At the start, new entries do not count: a restore may have brought them back.
        """
        with contextlib.suppress(LocalFault):  # the copy is damaged
            before = {c for entry in read_ae_registry(self._last_valid) for c in entry.credentials}
            after = {c for entry in entries for c in entry.credentials}
            record_change(
                self._file.parent, "", before, after if self._has_copied else after & before
            )
        write_ae_registry(self._last_valid, entries)
        self._has_copied = True

    async def _apply(self, entries: tuple[RemoteAe, ...]) -> None:
        self._entries = entries
        with trio.move_on_after(LOOK_UP_WAIT_S):
            await self._look_up(self._host_names())
        shared = self.shared()
        log.info("ae_book_in_force", entries=len(self._entries), shared=len(shared))
        for title in sorted({entry.title for entry in self._entries if entry.shared} - set(shared)):
            log.warning(
                "ae_not_shared",
                title=title,
                why="several entries of the AE registry have this title and a port",
                mend="Give each its own title: `meshpacs dicom ae remove TITLE --host HOST`.",
            )
        if self._on_change is not None:
            await self._on_change(shared)

    def _host_names(self) -> list[str]:
        hosts = {entry.host for entry in self._entries}
        return sorted(host for host in hosts if host != ANY_HOST and _network(host) is None)

    async def _look_up_again(self) -> None:
        """Resolve the host names again, those without an address more often."""
        names = self._host_names()
        if trio.current_time() >= self._all_s:
            self._all_s = trio.current_time() + LOOK_UP_S
        else:
            names = [name for name in names if not self._addresses.get(name)]
        await self._look_up(names)

    async def _look_up(self, names: Iterable[str]) -> None:
        """Resolve host names.

        A name that does not resolve at the moment keeps its last addresses.
        """
        for name in names:
            found = await trio.to_thread.run_sync(_addresses_of, name, abandon_on_cancel=True)
            if found:
                self._addresses[name] = found
            elif name not in self._addresses:
                self._addresses[name] = found
                log.warning(
                    "ae_host_unknown", host=name, mend="The node keeps trying to resolve it."
                )

    def titled(self, title: str) -> tuple[RemoteAe, ...]:
        """Entries with this title, at whichever host."""
        return tuple(entry for entry in self._entries if entry.title == title)

    def at_host(self, host: str) -> tuple[RemoteAe, ...]:
        """Entries for this one address, with whichever title."""
        return tuple(ae for ae in self._entries if ae.is_one_host and self._applies(ae, host))

    def entries_for(self, title: str, host: str) -> tuple[RemoteAe, ...]:
        """Entries that apply to a caller with this title and address."""
        return tuple(entry for entry in self.titled(title) if self._applies(entry, host))

    def allows(self, title: str, host: str) -> frozenset[str]:
        """Services that this caller may use; none if no entry applies to it."""
        return frozenset(name for entry in self.entries_for(title, host) for name in entry.services)

    def may_reject(self, title: str) -> bool:
        """Whether this AE title may reject any instance, from whichever listed host it calls."""
        entries = self.titled(title)
        return bool(entries) and all(entry.may_reject for entry in entries)

    def has_local_ids(self, title: str, host: str) -> bool:
        """Whether an entry with `local_ids` applies to this caller. Each C-STORE asks."""
        return any(
            entry.local_ids and entry.title == title and self._applies(entry, host)
            for entry in self._entries
        )

    def prefers(self, title: str, host: str) -> str | None:
        """UID of the transfer syntax that this caller prefers to receive."""
        entries = self.entries_for(title, host)
        return next((syntax_uid(entry.prefer) for entry in entries if entry.prefer), None)

    def destination(self, title: str) -> tuple[RemoteAe, ...]:
        """Entries with this title and a port. The destination is unambiguous only if there is
        one.
        """
        return tuple(entry for entry in self._entries if entry.title == title and entry.port)

    def own_destination(self, title: str, host: str) -> tuple[RemoteAe, ...]:
        """As `destination`, for a caller that retrieves to its own title: only at its own host.

        If the port is listed only for another address, the caller may have both, or another host
        may have that one by now. Sending to the caller's address is right in either case. But an
        entry for a whole network must not turn its right to move into a right to receive.
        """
        listed = self.destination(title)
        if here := tuple(entry for entry in listed if self._is_at(entry, host)):
            return here
        own = self.entries_for(title, host)
        if own and not any(entry.is_one_host or "get" in entry.services for entry in own):
            return ()
        return tuple({entry.port: replace(entry, host=host) for entry in listed}.values())

    def _is_at(self, entry: RemoteAe, host: str) -> bool:
        """Whether an entry names the host that calls from this address."""
        if self._applies(entry, host):
            return True
        listed = self._addresses.get(entry.host) or (entry.host,)
        return is_own_address(host) and any(map(is_own_address, listed))

    def shared(self) -> tuple[str, ...]:
        """Sorted titles of the destinations that other members may have this node send to."""
        titles = sorted({entry.title for entry in self._entries if entry.shared})
        return tuple(title for title in titles if len(self.destination(title)) == 1)

    def _applies(self, entry: RemoteAe, host: str) -> bool:
        if entry.host == ANY_HOST:
            return True
        network = _network(entry.host)
        if network is None:
            return host in self._addresses.get(entry.host, frozenset())
        try:
            address = ipaddress.ip_address(host.partition("%")[0])
        except ValueError:
            return False
        mapped = getattr(address, "ipv4_mapped", None)
        return (mapped or address) in network


def _addresses_of(name: str) -> frozenset[str]:
    try:
        return frozenset(str(found[4][0]) for found in socket.getaddrinfo(name, None))
    except OSError:
        return frozenset()
