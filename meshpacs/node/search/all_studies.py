"""`ask_for_all_studies`: asks the members for all studies that they have.

If an answer is truncated, the query is repeated for shorter date ranges.
"""

from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, date, datetime, timedelta

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.logger import log
from meshpacs.dataset.attributes import UNIQUE_KEYS, Level
from meshpacs.query.matching import EMPTY
from meshpacs.query.query import CompletenessReport, Query, QueryPurpose, Row, Rules, Status

STUDY_DATE = 0x0008_0020
FIRST_DAY = date(1900, 1, 1)
DAY = timedelta(days=1)

Rows = Mapping[NodeId, tuple[Row, ...]]
Statuses = Mapping[NodeId, Status]

Ask = Callable[[Query], Awaitable[tuple[Rows, CompletenessReport]]]
"""Sends a query to all members."""

Days = tuple[date, date] | None
"""The first and the last study date of a query. None: studies without a date."""


async def ask_for_all_studies(ask: Ask, collect: Callable[[Rows, Statuses], bool]) -> bool:
    """Pass the rows of all members to `collect`, which returns False to stop.

    Returns False if that happened, or if there may be further studies.
    """
    last_day = datetime.now(UTC).date() + 2 * DAY
    open_days: list[Days] = [
        None,
        (date(1000, 1, 1), FIRST_DAY - DAY),  # this range and the next catch wrong dates
        (last_day + DAY, date(9999, 12, 31)),
        (FIRST_DAY, last_day),
    ]
    complete = True
    while open_days:
        days = open_days.pop()
        try:
            rows, report = await ask(_query(days))
        except MeshError as fault:
            log.info("studies_not_compared", cause=fault.what)
            return False
        statuses = {member.node: member.status for member in report.members}
        truncated = Status.TRUNCATED in statuses.values()
        if truncated and days is not None and days[0] < days[1]:
            middle = days[0] + (days[1] - days[0]) // 2
            open_days += [(middle + DAY, days[1]), (days[0], middle)]
            continue
        complete = complete and not truncated
        if not collect(rows, statuses):
            return False
    return complete


def _query(days: Days) -> Query:
    wanted = EMPTY if days is None else f"{days[0]:%Y%m%d}-{days[1]:%Y%m%d}"
    return Query(
        Level.STUDY,
        keys=((STUDY_DATE, (wanted,)),),
        returns=(UNIQUE_KEYS[Level.STUDY],),
        rules=Rules(empty_value=days is None),
        purpose=QueryPurpose.ADMIN,
    )
