"""Decides which AE may open an association, and what it may do."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from cachetools import FIFOCache

from meshpacs.common import quoting
from meshpacs.common.addresses import is_ae_title, is_loopback
from meshpacs.common.clock import wall_us
from meshpacs.common.limits import MIN_PDU_BYTES
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Mutable, field
from meshpacs.dataset.dates import DAY_US
from meshpacs.dataset.uids import Service
from meshpacs.dicom.ae_activity import silent_entries
from meshpacs.dicom.ae_registry import AeRegistry, RemoteAe, move_command
from meshpacs.dicom.local_accounts import Account
from meshpacs.dicom.protocol import pdu
from meshpacs.node.core.checks import time_of
from meshpacs.node.incoming.recent_callers import RecentCaller, RecentCallers

MAX_REMEMBERED = 1024
"""Log entries that `RepeatFilter` remembers."""

REPEATED = 3
"""Rejections in a row from which a listed device is a problem."""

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
        """Name the listed devices that keep being refused an association or a service."""
        yield from self._rejected_titles()
        yield from self._denied_services()

    def _denied_services(self) -> Iterator[Problem]:
        now_us = wall_us()
        for caller in self.recent.all():
            allowed = self.ae_registry.allows(caller.title, caller.host)
            denied = sorted(
                service
                for service, (count, _) in caller.recent_denials(now_us).items()
                if count >= REPEATED and service not in allowed
            )
            if allowed and denied:
                yield Problem(
                    Health.DEGRADED,
                    "The AE {calling} at {host} keeps asking for services that it may not use: "
                    "{services}.",
                    "To allow them, run `{command}`. Otherwise turn them off at the device.",
                ).format(
                    calling=caller.title,
                    host=caller.host,
                    services=", ".join(denied),
                    command=self.command_that_allows(caller.title, caller.host, denied),
                )

    def _rejected_titles(self) -> Iterator[Problem]:
        """Name the listed titles that keep being rejected, each once, whoever uses them."""
        now_us = wall_us()
        callers = self.recent.all()
        trying: dict[str, list[RecentCaller]] = {}
        for caller in callers:
            if caller.keeps_trying(now_us):
                trying.setdefault(caller.title, []).append(caller)
        for title, rejected in trying.items():
            # A title that was served while others used it has to be silent for a day. Otherwise a
            # outsider could cause an alert in each pause of the device, from a new address.
            first_us = max(min(caller.rejected_since_us for caller in rejected), now_us - DAY_US)
            silent = partial(
                silent_entries, title, entries=self.ae_registry.titled(title), callers=callers
            )
            refused = [
                caller
                for caller in rejected
                if caller.rejections >= REPEATED
                if self._is_device(caller, silent(min(caller.rejected_since_us, first_us)))
            ]
            if refused:
                since_us = min(caller.rejected_since_us for caller in refused)
                hosts = [caller.host for caller in refused]
                yield Problem(
                    Health.DEGRADED,
                    "The AE {calling} keeps being refused: {n} times since {time}, from {hosts}.",
                    self._remedy(refused, silent(since_us)),
                ).format(
                    calling=title,
                    n=sum(caller.rejections for caller in refused),
                    time=time_of(since_us, now_us),
                    hosts=", ".join(hosts[:NAMED_HOSTS]) + (", …" if hosts[NAMED_HOSTS:] else ""),
                )

    def _is_device(self, caller: RecentCaller, silent: Sequence[RemoteAe]) -> bool:
        """Whether a rejected caller may be a listed device, and would be rejected again."""
        is_listed = bool(self.ae_registry.allows(caller.title, caller.host))
        if caller.rejected == "address":
            return not is_listed and bool(silent)
        if caller.rejected == "called":
            return is_listed and caller.detail not in self.own_titles()
        return is_listed and caller.rejected == "other" and bool(caller.listed_as)

    def _remedy(self, refused: Sequence[RecentCaller], silent: Sequence[RemoteAe]) -> str:
        """The remedy for the rejected callers of one title. Its listed address comes first."""
        caller = next((caller for caller in refused if caller.listed_as), refused[0])
        if caller.rejected == "called":
            return phrase(
                "It calls another AE title. Enter {title} at the device.",
                title=self.own_titles()[0],
            )
        if caller.rejected == "other":
            return caller.detail
        host = caller.host if len(refused) == 1 else "ADDRESS"
        return self._address_remedy(caller.title, host, silent)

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
        self.recent.note(request.calling, host, kind, detail, listed_as=listed_as)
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
