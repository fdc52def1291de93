"""Sends problems as alerts by mail or to a webhook, once each."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import SECOND
from meshpacs.common.json_file import JsonFile
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, asdict, replace
from meshpacs.common.workers import Worker, logged
from meshpacs.node.core.config import Config
from meshpacs.operation.health.channels import TEST_ALERT, PartlyDelivered, post_webhook, send_mail
from meshpacs.operation.health.clinic_alerts import (
    is_out_of_sight,
    is_resolved,
    is_unsettled,
    may_begin,
)
from meshpacs.operation.health.clinic_views import ClinicProblem, ClinicsView
from meshpacs.operation.health.health_reporter import SETTLED_US
from meshpacs.operation.health.views import HealthView

CHECK_S = 60.0
"""Seconds between two checks for problems."""

SETTLE_S = 600.0
"""A problem must last, or be gone, this long before an alert: flapping sends nothing."""

RETRY_S = Backoff(CHECK_S, 1800.0)
"""The pauses after a channel's failures (RFC 5321, 4.5.4.1).

Mail servers ban an address, and so the whole clinic, after a few refused logins.
"""

OWED = 50
"""Maximum problems queued for a failing channel while another channel works."""


Channel = Callable[[Config, Sequence[Problem], Sequence[Problem]], None]
Alert = tuple[tuple[Problem, ...], tuple[Problem, ...]]
"""New problems, and those that are over."""


class SentProblem(ClinicProblem):
    """A problem in the file of sent alerts. Those of this node's own `health` have no `kind`."""

    key: str = ""
    """The problem's identity."""

    def problem(self) -> Problem:
        """The problem as it was sent."""
        if self.kind:
            return ClinicProblem(
                self.level, self.what, self.mend, self.clinic, self.kind, self.reporters
            )
        return Problem(self.level, self.what, self.mend)


class _Failure(Frozen):
    """A channel's last error, with the settings that have caused it."""

    settings: object
    fault: Unavailable
    pause_s: float = 0.0
    retry_s: float = -inf
    """The time before which no alert is tried with these settings."""


class Notifier:
    """Watches the problems that `health` reports, and optionally those of `health --all`."""

    def __init__(
        self,
        config: Callable[[], Config],
        health: Callable[[], Awaitable[HealthView]],
        file: Path,
        clinics: Callable[[], Awaitable[ClinicsView]],
    ) -> None:
        """`file` keeps the sent problems over restarts."""
        self._file = JsonFile(file, tuple[SentProblem, ...])
        self._config = config
        self._health = health
        self._clinics = clinics
        self._since_s: dict[str, float] = {}
        """The time since which each problem has been present without a break."""
        self._sent: dict[str, tuple[Problem, float]] | None = None
        """Problems that were sent, and when each was seen last. None until the file is read."""
        self._owed: dict[Channel, Alert] = {}
        """For each channel, the alert that it failed to deliver while another channel succeeded."""
        self._failures: dict[Channel, _Failure] = {}
        self.worker = Worker("alerts", self._send_due, CHECK_S, delay_s=CHECK_S)

    def problems(self) -> Iterator[Problem]:
        """Report the channels whose last alert was not delivered, until their settings change."""
        settings = _channels(self._config())
        for channel, failure in self._failures.items():
            if settings.get(channel) == failure.settings:
                fault = failure.fault
                yield Problem(
                    Health.DEGRADED, "An alert was not delivered. {cause}", fault.mend
                ).format(cause=fault.what)

    async def _send_due(self) -> None:
        if _channels(self._config()):
            with suppress(Unavailable):  # `problems` and the log have it
                await self.look(trio.current_time())

    async def look(self, now_s: float) -> None:
        """Send alerts for the problems that are new or over.

        Raises:
            Unavailable: the mail server or webhook has refused.
        """
        problems = {problem.identity: problem for problem in (await self._health()).troubles}
        clinics = await self._clinics() if self._config().notify_all_clinics else None
        if clinics is not None:
            problems |= {problem.identity: problem for problem in clinics.troubles}
        if self._sent is None:
            self._sent = self._read_sent(now_s)
        self._since_s = {key: self._since_s.get(key, now_s) for key in problems}
        # A sent problem counts as seen while it is listed, or may go on unseen.
        for key, (sent, _) in self._sent.items():
            if key in problems or is_out_of_sight(sent, clinics):
                self._sent[key] = (problems.get(key, sent), now_s)
        # A problem must last, or be gone, for `SETTLE_S`, so that flapping sends nothing.
        new = {
            key: problem
            for key, problem in problems.items()
            if key not in self._sent and now_s - self._since_s[key] >= SETTLE_S
            if may_begin(problem, clinics)
        }
        over = {
            key: problem
            for key, (problem, seen_s) in self._sent.items()
            if key not in problems and now_s - seen_s >= SETTLE_S
            if not is_unsettled(problem, clinics)
        }
        # A problem is announced as ended only if the reports show that. Else it is just dropped.
        resolved = (problem for problem in over.values() if is_resolved(problem, clinics))
        await self._deliver(tuple(new.values()), tuple(resolved), now_s)
        if new or over:
            self._sent |= {key: (problem, now_s) for key, problem in new.items()}
            for key in over:
                del self._sent[key]
            await self._write_sent()

    def _read_sent(self, now_s: float) -> dict[str, tuple[Problem, float]]:
        """The problems that were sent before this start, each with the time it counts as seen."""
        # `health` reports some problems late, so their absence proves nothing yet.
        seen_s = now_s + SETTLED_US / SECOND
        return {old.key: (old.problem(), seen_s) for old in self._file.read()}

    async def _deliver(
        self, new: tuple[Problem, ...], over: tuple[Problem, ...], now_s: float
    ) -> None:
        """Send an alert, together with the problems that each channel has missed.

        Raises if no channel delivers it.
        """
        channels = _channels(self._config())
        failed = {}
        self._owed = {
            channel: alert for channel, alert in self._owed.items() if channel in channels
        }
        for channel in channels:
            missed_new, missed_over = self._owed.get(channel, ((), ()))
            alert = (*missed_new[-OWED:], *new), (*missed_over[-OWED:], *over)
            fault = await self._try_if_due(channel, alert, now_s) if any(alert) else None
            if fault is None or isinstance(fault, PartlyDelivered):
                self._owed.pop(channel, None)
            else:
                failed[channel] = alert, fault
        if (new or over) and failed and len(failed) == len(channels):
            raise next(fault for _, fault in failed.values())
        self._owed |= {channel: alert for channel, (alert, _) in failed.items()}

    async def _try_if_due(self, channel: Channel, alert: Alert, now_s: float) -> Unavailable | None:
        """Like `_try`, but a channel that pauses after a failure only returns that error again."""
        config = self._config()
        pause_s = RETRY_S.first
        before = self._failures.get(channel)
        if before is not None and before.settings == _channels(config).get(channel):
            if now_s < before.retry_s:
                return before.fault
            pause_s = RETRY_S.after(before.pause_s)
        fault = await self._try(channel, alert, config)
        if fault is not None and not isinstance(fault, PartlyDelivered):
            failure = self._failures[channel]
            self._failures[channel] = replace(failure, pause_s=pause_s, retry_s=now_s + pause_s)
        return fault

    async def _try(self, channel: Channel, alert: Alert, config: Config) -> Unavailable | None:
        """Send on one channel; returns its error, which is logged if it is new."""
        before = self._failures.get(channel)
        try:
            await trio.to_thread.run_sync(channel, config, *alert, abandon_on_cancel=True)
        except Unavailable as fault:
            if before is None or before.fault.what != fault.what:
                log.warning("notification_failed", what=fault.what, mend=fault.mend)
            self._failures[channel] = _Failure(_channels(config).get(channel), fault)
            return fault
        self._failures.pop(channel, None)
        return None

    async def _write_sent(self) -> None:
        """Write the sent problems. Errors are only logged: the disk may be the problem."""
        sent = [
            SentProblem(**asdict(problem), key=key)
            for key, (problem, _) in (self._sent or {}).items()
        ]
        with logged("notifications_not_written"):
            await trio.to_thread.run_sync(self._file.write, tuple(sent))

    async def send(self, new: Iterable[Problem], config: Config | None = None) -> None:
        """Send these problems on all configured channels, or on those of an unsaved `config`.

        Raises:
            LocalFault: none is configured.
            Unavailable: the mail server or webhook has refused.
        """
        alert = tuple(new), ()
        config = config or self._config()
        faults = [await self._try(channel, alert, config) for channel in _channels(config)]
        if not faults:
            raise LocalFault(
                "No recipient of alerts is configured.",
                "Set mail or webhook under [notify] in config.toml.",
            )
        for fault in filter(None, faults):
            raise fault

    async def send_test(self, config: Config | None = None) -> None:
        """Send a test message; raises as `send` does."""
        await self.send([TEST_ALERT], config)


def _channels(config: Config) -> dict[Channel, object]:
    """The configured channels, each with its settings."""
    channels: dict[Channel, object] = {}
    if config.notify_mail:
        channels[send_mail] = (
            config.notify_mail,
            config.notify_smtp,
            config.notify_from,
            config.notify_ca,
        )
    if config.notify_webhook:
        channels[post_webhook] = config.notify_webhook, config.notify_format, config.notify_ca
    return channels
