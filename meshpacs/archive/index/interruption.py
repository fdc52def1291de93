"""`Interruption`: stops a thread's reads of the index when nobody waits for their result."""

import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TypeVar

from meshpacs.common.errors import MeshError

T = TypeVar("T")


class Interruption:
    """The connections on which one piece of work reads.

    A progress handler would do the same, but each of its calls waits for Python's global lock.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connections: set[sqlite3.Connection] = set()
        self._is_requested = False

    @property
    def is_requested(self) -> bool:
        return self._is_requested

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Apply to the reads of this thread or task, and of the threads that the task starts."""
        token = CURRENT.set(self)
        try:
            yield
        finally:
            CURRENT.reset(token)

    def run(self, work: Callable[[], T]) -> T | None:
        """Do the work in this thread; None if it was interrupted."""
        try:
            with self.applied():
                return None if self._is_requested else work()
        except MeshError:
            if self._is_requested:
                return None  # the error's traceback would keep cursors open, with their snapshot
            raise

    def request(self) -> None:
        """Make the running statements fail. Any thread may call this."""
        with self._lock:
            self._is_requested = True
            for con in self._connections:
                con.interrupt()

    def add(self, con: sqlite3.Connection) -> None:
        with self._lock:
            self._connections.add(con)

    def remove(self, con: sqlite3.Connection) -> bool:
        """Return whether the connection may have been interrupted, and must not be used again."""
        with self._lock:
            self._connections.discard(con)
            return self._is_requested


CURRENT: ContextVar[Interruption | None] = ContextVar("interruption", default=None)
"""The interruption of the work that this thread does, if it has one."""
