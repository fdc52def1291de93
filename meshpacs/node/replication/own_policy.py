"""`OwnPolicy`: runs the class that `copies.policy` names, and the default once that has failed.

The class runs in a process of its own, because a thread that hangs cannot be ended.

Its output is discarded. A failure is reported without the exception's text, which could name a
study.
"""

import pickle
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import trio

from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.mesh.replication.lru import CachedCopy
from meshpacs.mesh.replication.policy import POLICY, Policy
from meshpacs.node.replication import policy_process

T = TypeVar("T")

LOAD_S = 20.0
"""Seconds for starting the process and importing the class."""

ANSWER_S = 10.0
"""Seconds for one answer."""

MEAN_ANSWER_S = 0.1
"""Seconds that answers may take on average, since all other work on copies waits for them."""


async def consult(policy: Policy, method: Callable[..., T], *given: object) -> T:
    """Call a method of `policy` from a task. Only the default is sure not to block."""
    if policy is POLICY:
        return method(*given)
    return await trio.to_thread.run_sync(method, *given, abandon_on_cancel=True)


class OwnPolicy(Policy):
    """A user's policy on a node. Its methods block, and the first call starts its process."""

    def __init__(self, name: str, folder: Path) -> None:
        """`name` is `module:Class`. A module that is not installed is looked for in `folder`."""
        self._name = name
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        self._one_call = threading.Lock()
        self._left_s = ANSWER_S
        """The time for the next answer. Answers use it up, and each adds `MEAN_ANSWER_S`."""
        self._has_ended = False
        self._fault = ""

    def wanted_copies(self, *given: Any) -> Any:
        return self._call("wanted_copies", *given)

    def choose_partners(self, *given: Any) -> Any:
        return self._call("choose_partners", *given)

    def place_copy(self, *given: Any) -> Any:
        return self._call("place_copy", *given)

    def extend_hours(self, *given: Any) -> Any:
        return self._call("extend_hours", *given)

    def make_way(self, *given: Any) -> Any:
        return self._call("make_way", *given)

    def choose_surplus(self, *given: Any) -> Any:
        return self._call("choose_surplus", *given)

    def drop_order(self, cached: Iterable[CachedCopy]) -> Any:
        return self._call("drop_order", list(cached))

    def problem(self) -> Problem:
        """What `health` says: why the default is used instead, or a note that it is not."""
        if not self._fault:
            return Problem(
                Health.FINE, "This clinic's copies follow the policy {name} (copies.policy)."
            ).format(name=self._name)
        return Problem(
            Health.DEGRADED,
            "The policy {name} has failed, so copies follow the default policy: {cause}.",
            "Correct the class, which must be installed or in {home}, and run `meshpacs restart`. "
            "Or remove copies.policy from config.toml.",
        ).format(name=self._name, cause=self._fault, home=self._folder)

    def close(self) -> None:
        """End the process, even in the middle of a call."""
        self._has_ended = True
        if self._process is not None:
            self._process.kill()
        with self._one_call:
            self._end_process()

    def _call(self, method: str, *given: object) -> Any:
        with self._one_call:
            try:
                if not self._has_ended:
                    return self._ask(method, given)
            except ChildProcessError as error:
                self._fail(error.args[0])
        return getattr(POLICY, method)(*given)

    def _ask(self, method: str, given: tuple[object, ...]) -> Any:
        if self._process is None:
            self._process = self._start()
            self.gain_hours = _exchange(self._process, b"", "import", LOAD_S)
            log.info("policy_loaded", policy=self._name)
        call = pickle.dumps((method, given))
        began_s = time.monotonic()
        result = _exchange(self._process, call, f"{method}()", self._left_s)
        self._left_s = min(ANSWER_S, self._left_s - (time.monotonic() - began_s) + MEAN_ANSWER_S)
        return result

    def _start(self) -> subprocess.Popen[bytes]:
        # -B: no bytecode in the home. -P: no modules from the working directory.
        python = sys.executable, "-B", "-P", "-m", policy_process.__name__
        try:
            return subprocess.Popen(  # noqa: S603
                [*python, str(self._folder), self._name],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0),
                start_new_session=True,  # Ctrl-C is for the node
            )
        except OSError as error:
            raise ChildProcessError(str(error)) from error

    def _fail(self, fault: str) -> None:
        if not self._has_ended:
            log.warning("policy_failed", policy=self._name, cause=fault)
            self._fault = fault
        self._has_ended = True
        self.gain_hours = POLICY.gain_hours
        self._end_process()

    def _end_process(self) -> None:
        if self._process is not None:
            with suppress(OSError), self._process:  # closes the pipes, and waits
                self._process.kill()


def _exchange(process: subprocess.Popen[bytes], call: bytes, step: str, limit_s: float) -> Any:
    """Send a call to a policy's process, and return the result. A late process is killed.

    Raises:
        ChildProcessError: there is no result; the text says why, and names no study.
    """
    assert process.stdin is not None
    assert process.stdout is not None
    is_late = threading.Event()

    def give_up() -> None:
        is_late.set()
        process.kill()

    watchdog = threading.Timer(limit_s, give_up)
    watchdog.start()
    try:
        process.stdin.write(call)
        process.stdin.flush()
        fault, result = pickle.load(process.stdout)  # noqa: S301
    except (OSError, EOFError, pickle.UnpicklingError):
        fault = phrase("its process ended during {step}", step=step)
        result = None
    finally:
        watchdog.cancel()
    if is_late.is_set():
        fault = phrase("{step} took too long", step=step)
    if fault:
        raise ChildProcessError(fault)
    return result
