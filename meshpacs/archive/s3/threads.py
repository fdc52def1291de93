"""`S3Threads`: threads for requests. Unlike a `ThreadPoolExecutor` they never delay the exit."""

from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from functools import partial
from threading import Condition, Thread
from typing import Any, TypeVar

T = TypeVar("T")
A = TypeVar("A")

IDLE_S = 2.0
"""Seconds that a thread waits for another job: starting one for each file slows a study down."""


class S3Threads:
    """Runs jobs in their order, in threads that end when there is nothing to do."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiting: deque[tuple[Future[Any], Callable[[], Any]]] = deque()
        self._idle = 0
        self._lock = Condition()

    def submit(self, job: Callable[[], T], *, first: bool = False) -> Future[T]:
        """Queue a job. With `first`, it overtakes the jobs that are waiting."""
        future = Future[T]()
        with self._lock:
            (self._waiting.appendleft if first else self._waiting.append)((future, job))
            self._lock.notify()
            if self._free and len(self._waiting) > self._idle:
                Thread(target=self._work, name="s3", daemon=True).start()
                self._free -= 1
        return future

    def each(self, job: Callable[[A], T], items: Iterable[A]) -> dict[A, Future[T]]:
        """Run a job for each item, and wait for all."""
        futures = {item: self.submit(partial(job, item)) for item in items}
        wait(futures.values())
        return futures

    def _work(self) -> None:
        while True:
            with self._lock:
                self._idle += 1
                self._lock.wait_for(lambda: self._waiting, IDLE_S)
                self._idle -= 1
                if not self._waiting:
                    self._free += 1
                    return
                future, job = self._waiting.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(job())
                except Exception as error:  # noqa: BLE001 - whoever waits gets it
                    future.set_exception(error)
