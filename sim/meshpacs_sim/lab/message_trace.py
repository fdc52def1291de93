"""Collects the table `trace`, which has a row for each message that the engine sends."""

from typing import Any, NamedTuple

import pyarrow as pa

from meshpacs.common.ids import Micros

MAX_MESSAGES = 20_000_000
"""Maximum rows of a trace; they take about 1 GB of memory."""

BATCH = 10_000
"""Rows that are kept as Python objects before they are packed into columns."""

TRACE = pa.schema(
    [
        ("when_us", pa.int64()),
        ("sender", pa.int32()),
        ("receiver", pa.int32()),
        ("purpose", pa.string()),
        ("type", pa.string()),
        ("query", pa.int32()),
        ("bytes", pa.int64()),
    ]
)


class SentMessage(NamedTuple):
    """One row of `trace`."""

    when_us: Micros
    sender: int
    receiver: int
    purpose: str
    type: str
    query: int | None
    """The search's number in the table `queries`; None for other messages."""
    bytes: int


class MessageTrace:
    """The first `MAX_MESSAGES` messages of a run."""

    def __init__(self) -> None:
        self._batches = [TRACE.empty_table()]
        self._rows: list[SentMessage] = []
        self._count = 0

    def add(self, message: SentMessage) -> None:
        """Append a message, unless the trace is full."""
        self._count += 1
        if self._count <= MAX_MESSAGES:
            self._rows.append(message)
        if len(self._rows) == BATCH:
            self._pack()

    def table(self) -> Any:
        """The messages so far, as a pyarrow table."""
        if self._rows:
            self._pack()
        return pa.concat_tables(self._batches)

    def warnings(self) -> list[str]:
        """A warning if messages were left out."""
        if self._count <= MAX_MESSAGES:
            return []
        return [f"The trace has only the first {MAX_MESSAGES:,} messages: use a shorter run."]

    def _pack(self) -> None:
        self._batches.append(pa.table(list(zip(*self._rows, strict=True)), schema=TRACE))
        self._rows.clear()
