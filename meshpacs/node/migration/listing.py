"""Lists the studies of a source, and the instances of a study, though answers are cut off.

Many archives limit the number of matches, and do not say so. Their limit is at least as large as
their largest answer, so a smaller answer is complete. Any other query is divided:

1. by Study Date and then Study Time, the newest first. This misses studies without a date;
2. by the beginning of the Patient ID. This misses those whose ID is empty or unusual.

No key divides all studies, as UIDs have no wildcards (PS3.4 C.2.2.2.4). So the list is only proven
complete if these queries find no study that the first answer lacks.
"""

import string
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from datetime import date

from meshpacs.common.errors import Unavailable
from meshpacs.common.structs import Component, Frozen, Mutable, field
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    SERIES_INSTANCE_UID,
    SOP_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    Level,
)
from meshpacs.node.migration.source import Answer, Keys
from meshpacs.node.migration.views import Completeness
from meshpacs.query.delivery import is_uid
from meshpacs.query.order import STUDY_DATE, STUDY_TIME
from meshpacs.typed.times import DAY_MINUTES

INSTANCES_OF_STUDY = 0x0020_1208
INSTANCES_OF_SERIES = 0x0020_1209

RETURNED = dict.fromkeys(
    (STUDY_DATE, STUDY_TIME, PATIENT_ID, STUDY_INSTANCE_UID, INSTANCES_OF_STUDY), ""
)

LEAST_LIMIT = 10
"""The lowest limit on matches that a source is expected to have."""

FIRST_DAY, LAST_DAY = date(1900, 1, 1).toordinal(), date(2099, 12, 31).toordinal()

NO_DAY = "18000101"
"""A day without studies, to see whether the source answers a kind of query at all."""

LONGEST = 64
"""Maximum characters of a Patient ID."""

FIRST_CHARACTERS = frozenset(string.ascii_letters + string.digits + string.punctuation)
"""Characters tried at the start of a Patient ID. Later positions use only those seen in one."""

Find = Callable[[Level, Keys], Awaitable[Answer]]


class ListedStudy(Frozen):
    """A study at the source."""

    uid: str
    moment: str
    """Study Date and Study Time; empty without a date."""
    instances: int | None
    """The study's instances; None if the source does not count them."""


def _count(row: Keys, tag: int) -> int | None:
    text = row.get(tag, "").strip()
    return int(text) if text.isascii() and text.isdigit() and len(text) < 10 else None


def _digits(row: Keys, tag: int) -> str:
    return "".join(each for each in row.get(tag, "") if each in string.digits)


def _day(ordinal: int) -> str:
    return f"{date.fromordinal(ordinal):%Y%m%d}"


def _time(minute: int) -> str:
    return f"{minute // 60:02}{minute % 60:02}"


async def check_answers(find: Find) -> None:
    """Raise a `MeshError` unless the source answers queries."""
    answer = await find(Level.STUDY, {**RETURNED, STUDY_DATE: NO_DAY})
    if answer.refusal and not answer.rows:
        raise Unavailable(answer.refusal, "Check its address, and that this node may query it.")


class StudyLister(Component):
    """One listing of the studies.

    `_found` gets each study at least once. `largest` is that of an earlier listing.
    """

    _find: Find
    _found: Callable[[Sequence[ListedStudy]], Awaitable[None]]
    largest: int = 0
    """The number of matches in the largest answer."""

    def __post_init__(self) -> None:
        self.is_limited = False
        """Whether the first answer has turned out to be cut off."""
        self._first: frozenset[str] | None = None
        self._characters = {*string.digits}
        self._ignores_case = False
        self._has_gaps = False
        self._splits_times: bool | None = None

    async def run(self, dated: Callable[[], object], since: date | None = None) -> Completeness:
        """List all studies, or those from a day on.

        `dated` is called once those with a date are listed.
        """
        first = FIRST_DAY if since is None else since.toordinal()
        keys = {} if since is None else {STUDY_DATE: f"{_day(first)}-{_day(LAST_DAY)}"}
        is_full = self._is_full(await self._ask(keys))
        if is_full:
            await self._by_date(first, LAST_DAY)
        dated()
        if is_full and not await self._accepts(keys, ""):
            self._has_gaps = self._has_gaps or self.is_limited
        elif is_full:
            await self._by_prefix(keys, "")
        if is_full and since is None:  # some sources take an empty date for the earliest
            await self._ask({STUDY_DATE: f"-{_day(FIRST_DAY)}"})
        if self._has_gaps:
            return Completeness.CUT_OFF
        return Completeness.UNPROVEN if self.is_limited else Completeness.PROVEN

    async def _ask(self, keys: Keys) -> Answer:
        answer = await self._find(Level.STUDY, {**RETURNED, **keys})
        self.largest = max(self.largest, len(answer.rows))
        studies = []
        for row in answer.rows:
            if not is_uid(uid := row.get(STUDY_INSTANCE_UID, "")) or {"*", "?"} & {*uid}:
                self._has_gaps = True
                continue
            self._characters.update(row.get(PATIENT_ID, ""))
            day = _digits(row, STUDY_DATE)[:8]
            moment = day and day + _digits(row, STUDY_TIME)[:6]
            studies.append(ListedStudy(uid, moment, _count(row, INSTANCES_OF_STUDY)))
        uids = frozenset(each.uid for each in studies)
        if self._first is None:
            self._first, self.is_limited = uids, answer.cut
        elif not uids <= self._first:
            self.is_limited = True
        if studies:
            await self._found(studies)
        return answer

    def _is_full(self, answer: Answer) -> bool:
        return answer.cut or len(answer.rows) >= max(self.largest, LEAST_LIMIT)

    async def _by_date(self, first: int, last: int) -> None:
        if first == last:
            if self._splits_times is None:
                probe = await self._ask({STUDY_DATE: NO_DAY, STUDY_TIME: "000000-115959"})
                self._splits_times = not probe.refusal
            if self._splits_times:
                await self._by_time(_day(first), 0, DAY_MINUTES - 1)
            return
        middle = (first + last) // 2
        for begin, end in ((middle + 1, last), (first, middle)):
            if await self._is_full_between({}, STUDY_DATE, _day(begin), _day(end)):
                await self._by_date(begin, end)

    async def _by_time(self, day: str, first: int, last: int) -> None:
        middle = (first + last) // 2
        for begin, end in ((middle + 1, last), (first, middle)) if first < last else ():
            low, high = f"{_time(begin)}00", f"{_time(end)}59"
            if await self._is_full_between({STUDY_DATE: day}, STUDY_TIME, low, high):
                await self._by_time(day, begin, end)

    async def _is_full_between(self, keys: Keys, tag: int, low: str, high: str) -> bool:
        """Ask for a range. It is not divided if the source ignores it: that would never end."""

        def matches(row: Keys) -> bool:
            value = _digits(row, tag)
            return bool(value) and low <= value.ljust(len(low), "0")[: len(low)] <= high

        answer = await self._ask({**keys, tag: low if low == high else f"{low}-{high}"})
        return self._is_full(answer) and (not answer.rows or any(map(matches, answer.rows)))

    async def _by_prefix(self, keys: Keys, prefix: str) -> None:
        """List the studies whose Patient ID has a prefix, for which one answer is too small."""
        if prefix.strip():
            answer = await self._ask({**keys, PATIENT_ID: prefix})
            has_undated = not (answer.rows and all(row.get(STUDY_DATE) for row in answer.rows))
            if self._is_full(answer) and has_undated and self.is_limited:
                self._has_gaps = True
        tried, first = {*"*?\\"}, frozenset() if prefix else FIRST_CHARACTERS
        while len(prefix) < LONGEST and (left := (self._characters | first) - tried):
            tried.add(character := min(left))
            if not (longer := prefix + character).strip():
                continue  # leading spaces do not count
            answer = await self._ask({**keys, PATIENT_ID: f"{longer}*"})
            begins = {row.get(PATIENT_ID, "")[: len(longer)] for row in answer.rows}
            matching = {each for each in begins if each.lower() == longer.lower()}
            self._ignores_case = self._ignores_case or bool(matching - {longer})
            is_repeated = self._ignores_case and character.swapcase() in tried - {character}
            if is_repeated or not self._is_full(answer):
                continue
            # If the source ignores or refuses such a key, dividing would never end.
            if matching or (not begins and await self._accepts(keys, longer)):
                await self._by_prefix(keys, longer)
            elif character.isalnum():
                self._has_gaps = True

    async def _accepts(self, keys: Keys, prefix: str) -> bool:
        """Whether the source answers a query for a prefix that matches nothing."""
        return not (await self._ask({**keys, PATIENT_ID: f"{prefix}zqzq0*"})).refusal


class Contents(Mutable):
    """The instances of a study at the source."""

    series_of: dict[str, str] = field(default_factory=dict)
    """The Series Instance UID by SOP Instance UID."""
    unnamed: int = 0
    """Further instances that the source counts, and that it neither lists nor this archive has."""
    cut: set[str] = field(default_factory=set)
    """Series that may have further instances. An empty text: there may be further series."""
    is_empty: bool = False
    """The source counts no instances, or no longer has the study."""


async def list_instances(
    find: Find, study_uid: str, known: Mapping[str, str], limit: int = 0
) -> Contents:
    """List a study. Where an answer is cut off, ask for the `known` instances by their UIDs.

    `known` has the series of each instance in this archive. `limit` is the source's, if one was
    seen: it only matters for a source that counts nothing.

    Raises:
        Unavailable: the source refuses the query.
    """

    async def ask(level: Level, keys: Keys, unique: int) -> tuple[dict[str, Keys], bool]:
        answer = await find(level, {STUDY_INSTANCE_UID: study_uid, **keys})
        if answer.refusal and not answer.rows and level is not Level.IMAGE:
            raise Unavailable(answer.refusal)
        rows = {row[unique]: row for row in answer.rows if is_uid(row.get(unique, ""))}
        return rows, answer.cut or len(answer.rows) == limit >= LEAST_LIMIT

    async def confirmed(series: str, uids: Collection[str], size: int) -> set[str]:
        found, left = set[str](), sorted(uids)
        for at in range(0, len(left), size):
            keys = {SERIES_INSTANCE_UID: series, SOP_INSTANCE_UID: "\\".join(left[at : at + size])}
            found.update((await ask(Level.IMAGE, keys, SOP_INSTANCE_UID))[0])
        return found

    contents = Contents()
    study, _ = await ask(Level.STUDY, {INSTANCES_OF_STUDY: ""}, STUDY_INSTANCE_UID)
    total = _count(study.get(study_uid, {}), INSTANCES_OF_STUDY)
    wanted = {SERIES_INSTANCE_UID: "", INSTANCES_OF_SERIES: ""}
    listed, lacks_series = await ask(Level.SERIES, wanted, SERIES_INSTANCE_UID)
    for series in dict.fromkeys((*listed, *known.values())):
        keys = {SERIES_INSTANCE_UID: series, SOP_INSTANCE_UID: ""}
        rows, is_cut = await ask(Level.IMAGE, keys, SOP_INSTANCE_UID)
        uids, count = set(rows), _count(listed.get(series, {}), INSTANCES_OF_SERIES)
        if count is None or count > len(rows):
            others = [uid for uid, its in known.items() if its == series and uid not in uids]
            size = LEAST_LIMIT if is_cut and not rows else min(len(rows), 50)
            uids |= await confirmed(series, others, size) if size else set()
        contents.series_of |= dict.fromkeys(sorted(uids), series)
        if count is not None and count > len(uids):
            contents.unnamed += count - len(uids)
            contents.cut.add(series)
        elif count is None and (is_cut or len(uids) > len(rows)):
            contents.cut.add(series)
    if total is None:
        contents.cut |= {""} if lacks_series else set()
    elif total > len(contents.series_of) + contents.unnamed:
        contents.unnamed = total - len(contents.series_of)
        contents.cut.add("")
    elif not contents.unnamed:
        contents.cut.clear()
    contents.is_empty = not contents.series_of and (total == 0 or not study)
    return contents
