"""Decides which AE may open an association, and what it may do.

One rule watches the devices. A listed title or host is a problem once the same request has failed
`REPEATED` times in a row: its association, a service that it may not use, its C-STOREs or its
C-MOVEs. The problem ends when that request succeeds, the node's settings would let it succeed, or
the device gives up. Images that do not arrive cost more than a needless alert, so a caller that
only may be a listed device counts, too, while that device is silent.

A device has given up if it has not tried for three days. Refused images are settled by an
association that stores all its images, and an undelivered C-MOVE by the next one that arrives.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from cachetools import FIFOCache

from meshpacs.common import quoting
from meshpacs.common.addresses import is_ae_title, is_loopback
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import Micros
from meshpacs.common.limits import MIN_PDU_BYTES
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Mutable, field
from meshpacs.dataset.dates import DAY_US
from meshpacs.dataset.uids import Service, service_of
from meshpacs.dicom.ae_activity import activity_of, silent_entries
from meshpacs.dicom.ae_registry import AeRegistry, RemoteAe, move_command
from meshpacs.dicom.local_accounts import Account
from meshpacs.dicom.protocol import pdu
from meshpacs.node.core.checks import time_of
from meshpacs.node.incoming.recent_callers import Failure, RecentCaller, RecentCallers

MAX_REMEMBERED = 1024
"""Log entries that `RepeatFilter` remembers."""

REPEATED = 3
"""Failed attempts in a row from which a listed device is a problem."""

NAMED_HOSTS = 3
"""Addresses that a problem names."""


class RepeatFilter(Mutable):
    """Recognises repeated log entries.

    An AE that retries every minute would otherwise fill the log.
    """

    _seen: FIFOCache[tuple[str, ...], None] = field(
        default_factory=lambda: FIFOCache(MAX_REMEMBERED)
    )

    def is_new(self, *entry: str) -> bool:
        """Whether this entry is not among the last `MAX_REMEMBERED` different ones."""
        if entry in self._seen:
            return False
        self._seen[entry] = None
        return True


class AccessControl(Mutable):
    """Decides whether an association is accepted, and which services it may use."""

    own_titles: Callable[[], tuple[str, ...]]
    """AE titles of this node, as configured at the moment."""
    ae_registry: AeRegistry
    recent: RecentCallers = field(default_factory=RecentCallers)
    has_local_senders: Callable[[], bool] = lambda: False
    """Whether every account of this host may store, as in a home that once trusted its host."""
    _logged: RepeatFilter = field(default_factory=RepeatFilter)

    def services(
        self, calling: str, host: str, account: Account = Account.OTHER
    ) -> frozenset[Service]:
        """Services that a caller may use. `account` counts only for a caller on this host."""
        allowed = self.ae_registry.allows(calling, host)
        if is_loopback(host):
            if account is Account.OWN:
                return frozenset(Service)
            if account is Account.UNKNOWN or self.has_local_senders():
                allowed |= {Service.ECHO.value, Service.STORE.value}  # these reveal no patient
        return frozenset(service for service in Service if service.value in allowed)

    def problems(self) -> Iterator[Problem]:
        """Name the local callers that lost a service when the host was no longer trusted.

        A caller that has not tried for a day drops out.
        """
        if not self.has_local_senders():
            return
        for caller in self.recent.all():
            allowed = self.ae_registry.allows(caller.title, caller.host)
            refused = [name for name in caller.refused_services if name not in allowed]
            if refused and is_loopback(caller.host) and caller.at_us > wall_us() - DAY_US:
                yield Problem(
                    Health.DEGRADED,
                    "The program {calling} on this host may store, but was refused: {services}.",
                    "If it is yours, run `{command}`.",
                ).format(
                    calling=caller.title,
                    services=", ".join(refused),
                    command=self.command_that_allows(caller.title, caller.host, refused),
                )

    def refused_devices(self) -> Iterator[Problem]:
        """Name the listed devices that keep failing; each title once, whoever uses it."""
        now_us = wall_us()
        by_title: dict[str, list[tuple[RecentCaller, Failure]]] = {}
        for caller in self.recent.all():
            for failure in caller.recent_failures(now_us).values():
                by_title.setdefault(caller.title, []).append((caller, failure))
        for title, failing in by_title.items():
            # A title that was served while others used it has to be silent for a day. Otherwise an
            # outsider could cause an alert in each pause of the device, from a new address.
            first_us = max(min(failure.since_us for _, failure in failing), now_us - DAY_US)
            lasting = [
                (caller, failure)
                for caller, failure in failing
                if failure.attempts >= REPEATED and self._would_fail(caller, failure, first_us)
            ]
            if not lasting:
                continue
            hosts = list(dict.fromkeys(caller.host for caller, _ in lasting))
            caller, failure = max(
                lasting, key=lambda pair: (bool(pair[0].listed_as), pair[1].last_us)
            )
            if self.ae_registry.allows(title, caller.host):
                remedy = self._remedy(caller, failure)
            else:
                silent = self._silent_devices(caller, failure, first_us)
                remedy = self._entry_remedy(title, "ADDRESS" if hosts[1:] else caller.host, silent)
            yield Problem(
                Health.DEGRADED,
                "The AE {calling} keeps being refused: {n} times since {time}, from {hosts}.",
                remedy,
            ).format(
                calling=title,
                n=failure.attempts,
                time=time_of(failure.since_us, now_us),
                hosts=", ".join(hosts[:NAMED_HOSTS]) + (", …" if hosts[NAMED_HOSTS:] else ""),
            )

    def _would_fail(self, caller: RecentCaller, failure: Failure, first_us: Micros) -> bool:
        """Whether a caller may be a listed device, and its next attempt would fail, too."""
        allowed = self.ae_registry.allows(caller.title, caller.host)
        if not allowed:
            return bool(self._silent_devices(caller, failure, first_us))
        match failure.why:
            case "unlisted" | "address":
                return False
            case "disk_full":  # it is a problem of its own
                return False
            case "called":
                return failure.detail not in self.own_titles()
            case "service":
                return failure.detail not in allowed
            case "no_port":
                return not self.ae_registry.destination(failure.detail)
            case _:
                return bool(caller.listed_as)

    def _silent_devices(
        self, caller: RecentCaller, failure: Failure, first_us: Micros
    ) -> list[RemoteAe]:
        """The entries that a rejected caller may belong to: by its title, or else by its host.

        Of a host's entries, the likeliest comes first. For a sender, only a stored image shows that
        they still work: a renamed modality may keep its former title for C-ECHO or the worklist.
        """
        if failure.why not in ("unlisted", "address", "called") or not is_ae_title(caller.title):
            return []
        since_us = min(failure.since_us, first_us)
        callers = self.recent.all()
        titled = self.ae_registry.titled(caller.title) if failure.why == "address" else ()
        if silent := silent_entries(caller.title, since_us, titled, callers):
            return silent
        at_host = self.ae_registry.at_host(caller.host)
        ranks = {}
        for entry in at_host:
            last = activity_of(entry, self.ae_registry.titled(entry.title), callers)
            if (last.last_study_us if caller.is_sender else last.last_contact_us) > since_us:
                return []
            ranks[entry] = (caller.is_sender and "store" in entry.services, last.last_contact_us)
        return sorted(at_host, key=ranks.__getitem__, reverse=True)

    def _remedy(self, caller: RecentCaller, failure: Failure) -> str:
        """The reason and the remedy for a caller that has an entry."""
        match failure.why:
            case "called":
                return phrase(
                    "It calls another AE title. Enter {title} at the device.",
                    title=self.own_titles()[0],
                )
            case "service":
                return phrase(
                    "It may not use the service {service}. To allow it, run `{command}`. Otherwise "
                    "turn it off at the device.",
                    service=failure.detail,
                    command=self.command_that_allows(caller.title, caller.host, [failure.detail]),
                )
            case "no_port":
                listed = next(iter(caller.listed_as), caller.host)
                host = listed if failure.detail == caller.title else "HOST"
                words = [failure.detail, f"[{host}]:PORT" if ":" in host else f"{host}:PORT"]
                return phrase(
                    "It retrieves to {title}, for which no port is listed. Run `{command}`.",
                    title=failure.detail,
                    command=f"meshpacs dicom ae add {quoting.join(words)}",
                )
            case "not_delivered":
                return phrase(
                    "Its C-MOVE fails: {reason}. Check the destination's port and firewall, and "
                    "retrieve again.",
                    reason=failure.detail,
                )
            case "image" | "failed":
                return phrase(
                    "It sends images that are not stored: {reason} Correct that, and send them "
                    "again.",
                    reason=failure.detail,
                )
            case _:
                return failure.detail

    def _entry_remedy(self, calling: str, host: str, silent: Sequence[RemoteAe]) -> str:
        """The reason and the remedy for a caller without an entry. One of `silent` may be its."""
        if silent[0].title == calling:
            return self._address_remedy(calling, host, silent)
        return phrase(
            "Its address is listed for {title}. If it is that device, enter that AE title there "
            "again, or run `{command}`.",
            title=silent[0].title,
            command=self.command_that_allows(calling, host, silent[0].services),
        )

    def _address_remedy(self, calling: str, host: str, silent: Sequence[RemoteAe]) -> str:
        """The remedy for a listed title at another address. One of `silent` may be its entry."""
        entries = self.ae_registry.titled(calling)
        movable = [entry.host for entry in silent if entry.is_one_host]
        if not movable:  # moving the entry of a network would shut its other devices out
            services = dict.fromkeys(service for entry in silent for service in entry.services)
            command = self.command_that_allows(calling, host, services)
        elif len(entries) == 1:
            command = move_command(calling, host)
        else:
            command = move_command(calling, host, movable[0] if len(movable) == 1 else "FORMER")
        return phrase(
            "It is listed at {listed}. If its address has changed, run `{command}`. Check the "
            "address at the device first: any host can use this title, and would get its rights.",
            listed=", ".join(entry.host for entry in silent),
            command=command,
        )

    def listed_as(self, calling: str, host: str) -> tuple[str, ...]:
        """The hosts of the entries that apply to a caller."""
        return tuple(entry.host for entry in self.ae_registry.entries_for(calling, host))

    def command_that_allows(self, calling: str, host: str, services: Iterable[str]) -> str:
        """The shell command that additionally allows a caller these services."""
        entry = next(iter(self.ae_registry.entries_for(calling, host)), None)
        words = [calling, entry.host if entry else host]
        for service in services:
            words += ["--service", service]
        return f"meshpacs dicom ae add {quoting.join(words)}"

    def _is_attempt_of_device(self, request: pdu.AssociateRequest, host: str) -> bool:
        """Whether a rejected request counts towards a problem.

        A C-ECHO counts only with a listed title: some modalities send nothing until it is answered.
        """
        services = {service_of(context.abstract_syntax) for context in request.contexts}
        is_from_device = bool(self.ae_registry.at_host(host)) and services != {Service.ECHO}
        return is_from_device or bool(self.ae_registry.titled(request.calling))

    def rejection_of(
        self,
        request: pdu.AssociateRequest,
        host: str,
        certificate_fits: Callable[[str], bool] = lambda _: True,
        account: Account = Account.OTHER,
    ) -> pdu.AssociateReject | None:
        """Return the rejection of a request, or None if it is to be accepted.

        `certificate_fits` tells whether the certificate of a caller over TLS fits an AE title.
        """
        kind = "other"
        detail = ""
        listed_as = self.listed_as(request.calling, host)
        if request.application_context != pdu.APPLICATION_CONTEXT:
            reject = pdu.APPLICATION_CONTEXT_NOT_SUPPORTED
            mend = "That system does not use the DICOM application context (PS3.7 A.2.1)."
        elif request.called not in self.own_titles():
            reject = pdu.CALLED_TITLE_NOT_RECOGNIZED
            kind = "called"
            detail = request.called
            mend = f"Call {' or '.join(self.own_titles())} there, or set dicom.ae_titles here."
        elif not is_ae_title(request.calling):
            reject = pdu.CALLING_TITLE_NOT_RECOGNIZED
            mend = "Give that AE a title of 1 to 16 ASCII characters, without backslashes."
        elif not certificate_fits(request.calling):
            reject = pdu.CALLING_TITLE_NOT_RECOGNIZED
            mend = (
                "Another certificate is trusted for that title. To trust this one: "
                f"meshpacs dicom tls trust {quoting.quote(request.calling)} FILE"
            )
        elif 0 < request.user.max_length < MIN_PDU_BYTES:
            reject = pdu.NO_REASON_GIVEN
            mend = phrase(
                "Set its maximum PDU length to at least {n}; 0 means no limit.", n=MIN_PDU_BYTES
            )
        elif not self.services(request.calling, host, account):
            reject = pdu.CALLING_TITLE_NOT_RECOGNIZED
            entries = self.ae_registry.titled(request.calling)
            if fault := self.ae_registry.fault:
                mend = str(fault)
            elif entries and not listed_as:
                kind = "address"
                mend = self._address_remedy(request.calling, host, entries)
            else:
                kind = "unlisted"
                mend = self.command_that_allows(request.calling, host, ())
        else:
            return None
        detail = mend if kind == "other" else detail
        counts = self._is_attempt_of_device(request, host)
        wanted = {service_of(context.abstract_syntax) for context in request.contexts}
        is_sender = Service.STORE in wanted and Service.GET not in wanted  # C-GET proposes storage
        self.recent.note(
            request.calling, host, kind, detail,
            listed_as=listed_as, counts=counts, is_sender=is_sender,
        )  # fmt: skip
        why = pdu.describe_reject(reject)
        if self._logged.is_new(request.called, request.calling, host, why):
            log.warning(
                "dicom_caller_refused",
                calling=request.calling,
                called=request.called,
                host=host,
                why=why,
                mend=mend,
            )
        return reject
