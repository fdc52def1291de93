"""Retention periods of this clinic's studies: `[retention]` in config.toml.

During the period or a legal hold, a part can be erased only as `wrong-patient`, or as `faulty` if
it is a report, attachment or measurement, and never the last image. Its files stay for the period
that was configured on that day. All hidden files of a study are deleted together.
"""

from collections.abc import Collection, Iterator
from contextlib import aclosing
from datetime import date, datetime, timedelta

from meshpacs.archive.index.search import START, Position
from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, Record, tag_of
from meshpacs.dataset.attributes import first_text as text_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.views import ExpiredList, ExpiredView
from meshpacs.node.ownership.absent_studies import AbsentStudies
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.query.query import Query, Row

STUDY_DATE = tag_of("StudyDate")
BIRTH_DATE = tag_of("PatientBirthDate")
DATES = STUDY_DATE, BIRTH_DATE


def keep_until(record: Record, years: int, birthday: int) -> date | None:
    """The last day on which a study must be kept; None if its date is unknown.

    `birthday`: studies of minors must be kept until this birthday at least.
    """
    made = _day(text_of(record, STUDY_DATE))
    born = _day(text_of(record, BIRTH_DATE))
    if made is None:
        return None
    until = _after(made, years)
    if birthday and born is not None and made < _after(born, 18):
        until = max(until, _after(born, birthday))
    return until


def _day(text: str) -> date | None:
    try:
        return datetime.strptime(text.replace(".", "")[:8], "%Y%m%d").date()  # noqa: DTZ007
    except ValueError:
        return None


def _after(day: date, years: int) -> date:
    if day.year + years > date.max.year:  # a wrong date, such as 99991231
        return date.max
    try:
        return day.replace(year=day.year + years)
    except ValueError:  # 29 February
        return day.replace(year=day.year + years, day=28) + timedelta(days=1)


def _dates_of(study_uid: str) -> Query:
    return Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),), returns=DATES)


class Retained(LocalFault):
    """A study is within its retention period, or that is unknown."""


class Retention:
    """Refuses to delete studies within their retention period, and lists expired ones."""

    def __init__(self, context: NodeContext, ownership: Ownership, absent: AbsentStudies) -> None:
        self._absent = absent
        self._ownership = ownership
        self._context = context

    async def check(self, study_uid: str) -> None:
        """Check that a study may be deleted or erased here.

        Raises:
            Retained: this clinic owns it, and it must still be kept.
        """
        config = self._context.config.config
        rows, unheard = await self._retained(study_uid)
        if unheard and not rows:
            raise Retained(
                "This study is not in this archive, so its retention period is unknown.",
                "Try again when {names} can be reached.",
            ).format(names=", ".join(unheard))
        for row in rows:
            until = keep_until(row.record, config.retention_years, config.retention_birthday)
            if until is None:
                raise Retained(
                    "This study has no date, so its retention period is unknown.",
                    "To delete it, temporarily set years = 0 under [retention] in config.toml.",
                )
            if until >= self._today():
                raise Retained(
                    "This study must be kept until {until}.",
                    "The period is set under [retention] in config.toml.",
                ).format(until=until)

    def keeps_all_of(self, day: date) -> bool:
        """Whether the period of all own studies of this day, or of a later one, still runs."""
        years = self._context.config.config.retention_years
        return bool(years) and _after(day, years) >= self._today()

    async def hidden_until(self, study_uid: str) -> date | None:
        """The last day on which hidden instances of a study must be kept; None if it has passed.

        A study without a date counts as made today.
        """
        config = self._context.config.config
        today = self._today()
        period = config.retention_years, config.retention_birthday
        rows, _ = await self._retained(study_uid)
        days = (
            keep_until(row.record, *period)
            or keep_until({**row.record, STUDY_DATE: (f"{today:%Y%m%d}",)}, *period)
            for row in rows
        )
        return max((day for day in days if day and day >= today), default=None)

    async def _retained(self, study_uid: str) -> tuple[Collection[Row], tuple[str, ...]]:
        """A row for each patient of a study, and the members that have not answered.

        There are no rows if this clinic has no period for it.
        """
        if not self._context.config.config.retention_years:
            return (), ()
        if not await self._context.executor.read(self._ownership.owns, study_uid):
            return (), ()
        rows, _ = await self._context.executor.search(_dates_of(study_uid))
        if rows:
            return rows, ()
        (absent,) = [study async for study in self._absent.at_holders([study_uid], DATES)]
        return absent.rows, absent.unheard

    async def kept_until(self, study_uid: str) -> str:
        """The last day of a study's retention period as YYYY-MM-DD; empty if none is known."""
        config = self._context.config.config
        archive = self._context.archive
        if not config.retention_years:
            return ""
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),))
        rows = await self._context.executor.read(lambda: archive.search(query).rows)
        days = (
            keep_until(r.record, config.retention_years, config.retention_birthday) for r in rows
        )
        return max((day.isoformat() for day in days if day is not None), default="")

    async def expired(self, among: Collection[str] | None = None) -> ExpiredList:
        """This clinic's studies whose retention period has ended, whether or not they are here.

        If `among` is given, only these studies are considered.

        Raises:
            LocalFault: no time is configured.
            Unavailable: the mesh could not be asked.
        """
        config = self._context.config.config
        if not config.retention_years:
            raise LocalFault(
                "No retention period is configured.", "Set years under [retention] in config.toml."
            )
        found = await self._context.executor.read(lambda: set(self._expired_here(among)))
        unchecked = []
        unheard = set[str]()
        uids = await self._absent.uids(among)
        async with aclosing(self._absent.at_holders(uids, DATES)) as absent:
            async for study in absent:
                if not study.rows:
                    unchecked.append(study.study_uid)
                    unheard.update(study.unheard)
                elif view := self._if_expired(study.study_uid, study.rows):
                    found.add(view)
        studies = sorted(found, key=lambda study: (study.kept_until, study.study_uid))
        return ExpiredList(tuple(studies), tuple(unchecked), tuple(sorted(unheard)))

    def _expired_here(self, among: Collection[str] | None) -> Iterator[ExpiredView]:
        if among is None:
            last_day = _after(self._today(), -self._context.config.config.retention_years)
            old = Query(Level.STUDY, ((STUDY_DATE, (f"-{last_day:%Y%m%d}",)),))
            among = {text_of(row.record, STUDY_INSTANCE_UID) for row in self._all_rows(old)}
        for uid in filter(None, among):
            view = self._if_expired(uid, self._context.archive.search(_dates_of(uid)).rows)
            if view and self._ownership.owns(uid):
                yield view

    def _if_expired(self, study_uid: str, rows: Collection[Row]) -> ExpiredView | None:
        """A study's view, if the periods of all its patients have ended."""
        config = self._context.config.config
        period = config.retention_years, config.retention_birthday
        until = max((keep_until(row.record, *period) or date.max for row in rows), default=date.max)
        return ExpiredView(study_uid, until.isoformat()) if until < self._today() else None

    def _all_rows(self, query: Query) -> Iterator[Row]:
        after: Position | None = START
        while after is not None:
            page = self._context.archive.search_page(query, after)
            yield from page.rows
            after = page.end

    def _today(self) -> date:
        return datetime.fromtimestamp(self._context.clock.wall_s()).astimezone().date()
