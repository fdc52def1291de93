"""Interrupts work at random moments by killing a process, and starts nodes again."""

import json
import random
import subprocess
from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from statistics import median
from threading import Event, Thread
from time import monotonic, sleep
from typing import Generic, TypeVar

from meshpacs.common.errors import MeshError
from testbed.nodes import Broken, Json, NodeProcess
from tests.campaigns.acknowledged import Acknowledged
from tests.campaigns.campaign import Outcome

T = TypeVar("T")

RESTART_LIMIT_S = 5.0
"""For a start after a kill, with 10,000 instances in the archive."""

LATEST = 1.1
"""Moments are drawn up to this share of the usual work, so that some come just after its end, when
the last of it may still be on its way to the disk."""

TASK_LIMIT_S = 60.0
"""For a piece of work."""

BAD_REPAIRS = ("lost", "damaged", "made anew")
"""Words in a start's report that no kill explains."""


class BackgroundTask(Generic[T]):
    """A function that runs in a thread. Its result or error is there after `join`."""

    def __init__(self, act: Callable[[], T]) -> None:
        self._act = act
        self.result: T | None = None
        self.error: Exception | None = None
        """An error of the node or of its machine, as an interruption causes it."""
        self._bug: Exception | None = None
        self._thread = Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self.result = self._act()
        except (MeshError, Broken, OSError) as error:
            self.error = error
        except Exception as bug:  # noqa: BLE001  the thread ends here; `join` raises it
            self._bug = bug

    @property
    def running(self) -> bool:
        """Whether the function has not returned yet."""
        return self._thread.is_alive()

    def join(self) -> "BackgroundTask[T]":
        """Wait for the end.

        Raises:
            Broken: the function does not return, though the process that it waits for is gone.
            Exception: any error that no interruption explains.
        """
        self._thread.join(TASK_LIMIT_S)
        if self._thread.is_alive():
            raise Broken(f"A request did not end within {TASK_LIMIT_S:g} s after a kill.")
        if self._bug is not None:
            raise self._bug
        return self


class Interruptions:
    """Kills processes while they work, starts nodes again, and measures how long that takes."""

    def __init__(self, outcome: Outcome, draw: random.Random) -> None:
        self._outcome = outcome
        self._draw = draw
        self._usual: dict[str, list[float]] = {}
        """How far each kind of work went that was not interrupted."""
        self._restarts_s: list[tuple[float, float]] = []
        """Without and with the time that the process waited for a processor."""

    def interrupt(
        self,
        work: str,
        act: Callable[[], T],
        kill: Callable[[], None] | None,
        position: Callable[[], float] = monotonic,
    ) -> BackgroundTask[T]:
        """Begin a piece of work, and kill at a random moment; never if `kill` is None.

        `position` says how far the work is: seconds, or bytes on a recorded disk, which do not
        depend on how busy the machine is. The first work of each kind goes to its end.

        Raises:
            Broken: the work failed, and nothing was killed.
        """
        usual = self._usual.setdefault(work, [])
        began = position()
        end = inf
        if usual and kill is not None:
            end = began + self._draw.uniform(0, LATEST) * median(usual[-9:])
        task = BackgroundTask(act)
        while task.running and position() < end:
            sleep(0.001)
        interrupted = task.running
        if not interrupted:
            usual.append(position() - began)
        if kill is not None:
            kill()
            self._outcome.counts[f"killed {'during' if interrupted else 'after'} {work}"] += 1
        task.join()
        if kill is None and task.error is not None:
            raise Broken(f"{work}: {task.error}") from task.error
        if not interrupted:
            self._outcome.check(task.error is None, f"{work} failed before the kill: {task.error}")
        return task

    def restart(self, node: NodeProcess, acknowledged: Acknowledged) -> None:
        """Start a node again, and check that the interruption has no consequences."""
        began = monotonic()
        node.up()
        took_s = monotonic() - began
        own_s = took_s - queued_s(node.pid)
        self._restarts_s.append((own_s, took_s))
        check = self._outcome.check
        check(own_s < RESTART_LIMIT_S, f"{node.name} took {own_s:.1f} s to start again")
        while not (status := node.client().get("/v1/status"))["archive"]["checked"]:
            sleep(0.05)
        boot = status["boot"]
        check(boot > acknowledged.boot, f"{node.name}: boot {boot} after {acknowledged.boot}")
        acknowledged.boot = boot
        check(status["archive"]["conflicts"] == 0, f"{node.name} has an unexplained conflict")
        for sentence in status["archive"]["repaired"]:
            kind = sentence.partition(":")[0]
            self._outcome.counts[f"start reported: {kind}"] += 1
            check(not any(word in sentence for word in BAD_REPAIRS), f"{node.name}: {sentence}")

    def stop(self, node: NodeProcess) -> None:
        """Stop a node with `meshpacs down`; it must exit with 0."""
        process = node.process
        assert process is not None
        node.down()
        code = process.returncode
        self._outcome.check(code == 0, f"{node.name} exited with {code}")
        self._outcome.counts["clean stops"] += 1

    def restart_times(self) -> str:
        """A line for the outcome."""
        own, wall = (sorted(times) for times in zip(*self._restarts_s, strict=True))
        return (
            f"{len(own)} restarts: median {median(own):.2f} s, p99 {own[len(own) * 99 // 100]:.2f} "
            f"s, max {own[-1]:.2f} s; with the time that they waited for a processor, "
            f"median {median(wall):.2f} s, max {wall[-1]:.2f} s"
        )


def queued_s(pid: int) -> float:
    """How long the threads of a process waited for a processor. 0 where Linux does not tell.

    All threads count, because a start's main thread waits for the one that opens the archive.
    """
    waited_ns = 0
    with suppress(OSError, IndexError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            waited_ns += int((thread / "schedstat").read_text(encoding="ascii").split()[1])
    return waited_ns / 1e9


class Command:
    """A `meshpacs` command that can be killed."""

    def __init__(self, command: list[str]) -> None:
        self._command = command
        self._process: subprocess.Popen[str] | None = None
        self._started = Event()

    def run(self) -> Json:
        """Run it to its end. Its output with --json.

        Raises:
            Broken: it was killed, or failed.
        """
        self._process = subprocess.Popen(
            [*self._command, "--json"],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
        )
        self._started.set()
        output, errors = self._process.communicate()
        if self._process.returncode:
            raise Broken(f"exit code {self._process.returncode}: {errors.strip()[-300:]}")
        result: Json = json.loads(output)
        return result

    def kill(self) -> None:
        """Kill it as soon as it has started."""
        self._started.wait()
        assert self._process is not None
        self._process.kill()
